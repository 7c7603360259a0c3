# SPDX-License-Identifier: Apache-2.0
"""Checks, logs and sends a change of an object, for subcommands such as `purge` and `retry`.

A change is sent in one of two ways. `call_queue` makes an ordinary call, as a program would. `send_order` sends an
*order*, which is a request that only operators may send, such as "delete".

`entry` is always a replica's description of the object. An object's *place* is its namespace, or in the embedded group
its project.
"""

import argparse
import os
import socket
import sys
from typing import Any, Final
lazy import getpass

from dthreading._client.session.calls import CALL, CallPolicy, Target
from dthreading._client.settings.config import Settings
from dthreading._client.transport import runtime
from dthreading._system.advice import option_words, shell_line
from dthreading._system.modules.module_names import readable
from dthreading._system.platforms import IS_POSIX
from dthreading.commands.common import CommandFailed, CommandRefused
from dthreading.commands.output import described, place_of, print_error
from dthreading.commands.queries import NoAnswer, ask_one, own_place
from dthreading.errors import DThreadingError, NotAllowed, ObjectGone, ShutDown
from dthreading.wire.admin.answers import ShownObject
from dthreading.wire.admin.status import ReplicaStatus
from dthreading.wire.kinds.queue_items import LABEL_BYTES_MAX
from dthreading.wire.kinds.queue_rules import ALL_LEFT_OUT, FAILED_SUFFIX
from dthreading.wire.messages import Lifetime

SIGNATURE_MAX: Final = 200
"""The maximum length of a signature, in characters. Replicas refuse a long signature, since it goes into their log."""


def check_place(settings: Settings, arguments: argparse.Namespace, entry: ShownObject, verb: str) -> None:
    """Refuses to `verb` an object of another place, unless --namespace is given or the user agrees at a terminal."""
    own = own_place(settings)
    place = place_of(entry)
    is_own = not own or _without_file(place) == _without_file(own)  # without a place of our own, none is foreign
    if is_own or arguments.namespace is not None:
        return
    if _confirm(f"{described(entry)} belongs to another namespace or project. {verb.capitalize()} it?"):
        return
    option = shell_line(*option_words([("--namespace", place)]))
    raise CommandRefused(
        f"{described(entry)} belongs to another namespace or project, and is left alone; {option} {verb}s it"
    )


def _without_file(place: str) -> str:
    """Returns the project of a place. In the embedded group, a place may have the form "PROJECT: FILE"."""
    return place.partition(": ")[0]


def _confirm(question: str) -> bool:
    """Asks the user at the terminal, and returns whether the answer is yes. Without a terminal, it returns False."""
    if not sys.stdin or not sys.stdin.isatty():
        return False
    try:
        return input(f"{question} [y/N] ").strip().lower() in {"y", "yes"}
    except EOFError:
        return False


def job_id_in(entry: ShownObject, text: str) -> bytes:
    """Encodes the option --id. Refuses an invalid id, and an object that cannot have jobs."""
    if "class" in entry or entry["kind"] not in {"Queue", "LifoQueue", "PriorityQueue"}:
        raise CommandRefused(f"{described(entry)} has no jobs with ids")
    job_id = text.encode(errors="surrogatepass")
    if not 0 < len(job_id) <= LABEL_BYTES_MAX:
        raise CommandRefused(f"--id must not be empty, or have more than {LABEL_BYTES_MAX} bytes (LABEL_BYTES_MAX)")
    return job_id


def call_queue(entry: ShownObject, operation: str, *arguments: object, policy: CallPolicy = CALL) -> Any:
    """Calls a queue as a program would, so that the user's rights apply. Returns its answer.

    If the entry has "arguments", a queue that does not exist is created with them. `dthreading retry` adds that key
    when the group has forgotten an empty queue, and only its failed items are left. The message for a queue that was
    shut down is meant for that subcommand too, since such a queue cannot take its failed items back.
    """
    identity = entry["namespace"], entry["name"], entry["kind"]
    if entry.get("arguments"):
        target = Target(*identity, tuple(entry["arguments"]), Lifetime.NAMED, create=True)
    else:
        # PRIVATE is the shortest lifetime, and so leaves the queue's own as it is.
        target = Target(*identity, (), Lifetime.PRIVATE, create=False)
        target.flags = ALL_LEFT_OUT  # accepts whatever arguments the queue has
    try:
        return runtime.client().call(target, operation, arguments, policy, timeout=None).value
    except ObjectGone:
        raise CommandRefused(f"{described(entry)} no longer exists") from None
    except ShutDown:
        failed = entry["name"] + FAILED_SUFFIX
        raise CommandRefused(f"{described(entry)} was shut down, so its failed items stay in {failed!r}") from None
    except (NotAllowed, TypeError, ValueError) as error:  # a TypeError says that the group is too old
        raise CommandRefused(str(error)) from None
    except DThreadingError as error:
        raise CommandFailed(str(error)) from None


def send_order(settings: Settings, server: str, outcome: str, order: str, *arguments: object) -> bool:
    """Sends an order to one replica, and returns whether there was anything to do.

    `outcome` is a word such as "deleted", for the error that is raised if the replica does not answer.
    """
    try:
        return bool(ask_one(settings, server, order, *arguments))
    except NoAnswer as error:
        if error.is_denied:  # a secret, right or certificate is wrong, and the error says so already
            raise
        raise CommandFailed(f"{server} did not say whether it is {outcome}: {error.reason}") from None


def record_request(settings: Settings, status: ReplicaStatus, action: str, entry: ShownObject | None = None) -> None:
    """Has the replicas log who asks for `action`. Call it first, so that an interrupted command is logged too.

    `status` is that of the replica to tell. A failure is only printed, since the command itself may still succeed.
    """
    target = ("", "") if entry is None else (entry["namespace"], entry["name"])
    try:
        ask_one(settings, status["asked"], "record", action, *target, signature())
    except NoAnswer as error:
        print_error(f"the replicas may not have logged this command: {error}")


def signature() -> str:
    """Returns the user's name and this host's name, which the replicas log with a command."""
    try:
        user = getpass.getuser()
    except ImportError, KeyError, OSError:  # a user without a name, as in containers
        user = "an unknown user"
        if IS_POSIX:
            user = f"user {os.getuid()}"
    return readable(f"{user} on {socket.gethostname()}")[:SIGNATURE_MAX]
