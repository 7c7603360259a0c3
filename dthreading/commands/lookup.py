# SPDX-License-Identifier: Apache-2.0
"""Looks up objects by name for the commands, and sends orders about them."""

from __future__ import annotations

import argparse
import contextlib
import os
import shlex
import socket
import sys
from pathlib import Path
from typing import Any

from dthreading._client.calls import runtime
from dthreading._client.session.calls import CALL, CallPolicy, Target
from dthreading._client.settings.config import Settings
from dthreading._client.settings.projects import shown
from dthreading._system.modules.module_names import readable
from dthreading._system.modules.project_root import project_of
from dthreading.commands.failures import CommandFailed, CommandRefused
from dthreading.commands.printing import did_you_mean, escaped, moment_of
from dthreading.commands.queries import NoAnswer, ask_one, best_answer
from dthreading.errors import DThreadingError, NotAllowed, ObjectGone, ObjectMismatch, ShutDown
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX
from dthreading.wire.limits import OBJECTS_LISTED_MAX
from dthreading.wire.messages import Lifetime
from dthreading.wire.versions import too_old, version_needed

__all__ = [
    "add_name", "add_projects", "call_queue", "check_place", "claimed", "described", "failed_of", "find_one",
    "list_objects", "own_place", "place_of", "send_order", "signature", "similar_name",
]  # fmt: skip


def add_name(command: argparse.ArgumentParser, *, optional: bool = False) -> None:
    """Adds the arguments that select one object."""
    command.add_argument("name", nargs="?" if optional else None, metavar="NAME", help="the object's name")
    where = "the object's namespace or project, if several have an object of that name"
    command.add_argument("--namespace", "--project", metavar="TEXT", help=where)


def find_one(
    settings: Settings, arguments: argparse.Namespace, *, own: str | None = None, or_failed: bool = False
) -> tuple[dict[str, Any], dict[str, Any]]:
    """The status of the replica that was asked, and its entry for the object. `own`: the namespace or project to
    prefer where several have that name. `or_failed`: a queue that is empty and unused is not listed, so the queue of
    its failed items may stand in for it.
    """
    answer, listed = list_objects(settings, arguments.name)
    name, namespace = arguments.name, arguments.namespace
    named = [entry for entry in listed if entry["name"] == name]
    if or_failed:
        taken = {entry["namespace"] for entry in named}
        named += [one for one in listed if _is_failed_of(one, name) and one["namespace"] not in taken]
    objects = [entry for entry in named if namespace is None or namespace in {entry["namespace"], entry.get("project")}]
    objects = [entry for entry in objects if place_of(entry) == own] or objects
    if len(objects) == 1:
        return answer, objects[0]
    places = "; ".join(place_of(entry) or "''" for entry in objects or named)
    if objects:
        why = (
            f"there are {len(objects)} objects of the name {name!r}: say with --namespace which one is meant: {places}"
        )
    elif named:
        why = f"there is no object of the name {name!r} in {namespace!r}, but in: {places}"
    elif len(listed) == OBJECTS_LISTED_MAX:
        why = f"too many names contain {name!r} to find it: dthreading.delete(name, namespace=...) needs not look"
    else:
        hint = similar_name(settings, answer["asked"], name) or "; `dthreading locks` shows those that there are"
        why = f"there is no object of the name {name!r} (an empty queue that nobody uses is forgotten){hint}"
    raise CommandRefused(why)


def _is_failed_of(entry: dict[str, Any], name: str) -> bool:
    return (entry["name"], entry["kind"]) == (name + FAILED_SUFFIX, "Queue")


def failed_of(settings: Settings, server: str, entry: dict[str, Any]) -> dict[str, Any] | None:
    """The queue of the object's failed items, if it has one."""
    listed = ask_one(settings, server, "locks", entry["name"] + FAILED_SUFFIX) if "failed" in entry else []
    add_projects(settings, listed)
    space = entry["namespace"]
    return next((one for one in listed if _is_failed_of(one, entry["name"]) and one["namespace"] == space), None)


def own_place(settings: Settings) -> str:
    """The namespace, or the project, in which the command is typed."""
    return project_of(str(Path.cwd() / "here.py")) if settings.embedded else settings.namespace


def check_place(settings: Settings, arguments: argparse.Namespace, entry: dict[str, Any], verb: str) -> None:
    """Refuses to discard what belongs elsewhere, unless --namespace names it or the user agrees at a terminal."""
    own, place = own_place(settings), place_of(entry)
    if not own or arguments.namespace is not None or place.partition(": ")[0] == own.partition(": ")[0]:
        return
    with contextlib.suppress(EOFError):
        question = f"{described(entry)} belongs elsewhere. {verb.capitalize()} it? [y/N] "
        if sys.stdin and sys.stdin.isatty() and input(question).strip().lower() in {"y", "yes"}:
            return
    where = shlex.quote(place)
    raise CommandRefused(f"{described(entry)} belongs elsewhere, and is left alone; --namespace {where} {verb}s it")


def call_queue(entry: dict[str, Any], operation: str, *about: object, policy: CallPolicy = CALL) -> int:
    """Calls a queue as a program would, so that grants apply. It is made only if the entry has its "arguments"."""
    made_of = tuple(entry.get("arguments", ()))
    lifetime = Lifetime.NAMED if made_of else Lifetime.PRIVATE  # the shortest, which leaves the queue's alone
    target = Target(entry["namespace"], entry["name"], entry["kind"], made_of, lifetime, create=bool(made_of))
    try:
        return int(runtime.client().call(target, operation, about, policy, None).value)
    except ObjectGone:
        raise CommandRefused(f"{described(entry)} has gone by itself") from None
    except ShutDown:
        failed = entry["name"] + FAILED_SUFFIX
        raise CommandRefused(f"{described(entry)} was shut down, so its failed items stay in {failed!r}") from None
    except (ObjectMismatch, TypeError):  # an older group takes neither this attachment nor this operation
        raise CommandRefused(too_old(operation, version_needed(entry["kind"], (), operation))) from None
    except NotAllowed as error:
        raise CommandRefused(str(error)) from None
    except DThreadingError as error:
        raise CommandFailed(str(error)) from None


def claimed(entry: dict[str, Any]) -> str:
    """Who has a `Claim`, and until when; "" if it is free, or another kind of object."""
    if "taken_until" not in entry:
        return ""
    return f"taken{entry['taken_by'] and ' by '}{entry['taken_by']} until {moment_of(entry['taken_until'])}"


def similar_name(settings: Settings, server: str, name: str) -> str:
    """`did_you_mean` among the group's objects. Not all may fit one answer, but a typo leaves half a name intact."""
    half = len(name) // 2
    names: list[str] = []
    for part in {"", name[:half], name[half:]}:
        with contextlib.suppress(NoAnswer):
            names += [entry["name"] for entry in ask_one(settings, server, "locks", part)]
    return did_you_mean(name, names)


def list_objects(settings: Settings, part: str) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    """The status of the most up-to-date replica, and the objects whose name contains `part`."""
    answer, objects = best_answer(settings, "locks", part)
    add_projects(settings, objects)
    return answer, objects


def add_projects(settings: Settings, objects: list[dict[str, Any]]) -> None:
    """In the embedded group a namespace is a project or one of its files: adds its short form to each object."""
    if settings.embedded:
        for entry in objects:
            entry["project"] = shown(entry["namespace"])


def send_order(settings: Settings, server: str, done: str, order: str, *about: object) -> bool:
    """Sends an order to one replica. False: there was nothing to do. `done` names the result, for an error."""
    try:
        return bool(ask_one(settings, server, order, *about))
    except NoAnswer as error:
        if error.is_denied:
            raise
        raise CommandFailed(f"{server} did not say whether it is {done}: {error.reason}") from None


def signature() -> str:
    """The user and host behind a --force, for the replicas' logs."""
    import getpass  # noqa: PLC0415 - slow to import

    try:
        user = getpass.getuser()
    except (KeyError, OSError):  # a user without a name, as in containers
        user = f"user {os.getuid()}"
    return readable(f"{user} on {socket.gethostname()}")[:200]


def described(entry: dict[str, Any]) -> str:
    """The object, for people."""
    place = place_of(entry)
    return escaped(f"{entry['kind']} {entry['name']!r}" + (f" of {place}" if place else ""))


def place_of(entry: dict[str, Any]) -> str:
    """The object's namespace or project, as `dthreading locks` shows it."""
    return str(entry.get("project", entry["namespace"]))
