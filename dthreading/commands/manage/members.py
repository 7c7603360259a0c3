# SPDX-License-Identifier: Apache-2.0
"""`dthreading members`: lists the group's members, and changes them while the group serves.

Each command states the desired result, and repeats that until it is reached; any replica passes it on to the leader. So
a command may be interrupted and given again, and what it began continues meanwhile.
"""

from __future__ import annotations

import argparse
import contextlib
import errno
import os
import subprocess
import sys
import time
from typing import Any, Final

from dthreading._client.settings.config import Settings
from dthreading.commands.failures import CommandFailed, CommandRefused
from dthreading.commands.printing import print_error, print_json, print_table, say
from dthreading.commands.queries import NoAnswer, ask_all, ask_one, configured_servers, is_same, settings_of
from dthreading.commands.show.diagnosis import zone_warning

__all__ = ["add_parser", "add_recovery"]

POLL_S: Final = 0.1
"""The interval of polling while the group works on a change."""

STARTING_S: Final = 5.0
"""How long a learner may take to listen: its process was started a moment ago, perhaps by the same script."""

TIMEOUT_S: Final = 15.0
"""How long no replica may answer before the command gives up: several elections, and every address tried."""

LIST_TIMEOUT_S: Final = 3.0
"""The same for `list`: long enough for an election."""

NOT_LISTENING: Final = (os.strerror(errno.ECONNREFUSED), os.strerror(errno.ENOENT))

COLUMNS: Final = ("replica", "address", "role", "state")


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    about = "list or change the members of the running group"
    members = commands.add_parser("members", help=about, description=about)
    verbs = members.add_subparsers(required=True, metavar="list|add|remove|replace|transfer-leader")
    listing = verbs.add_parser("list", parents=[common], help="list the members, and the replicas that are joining")
    listing.set_defaults(run=_run, verb=_list)
    adding = verbs.add_parser("add", parents=[common], help="add the replicas that were started there with --join")
    adding.add_argument("addresses", nargs="+", metavar="ADDRESS")
    adding.set_defaults(run=_run, verb=_add)
    removing = verbs.add_parser("remove", parents=[common], help="remove a member, given by its id or address")
    removing.add_argument("member", metavar="MEMBER")
    removing.set_defaults(run=_run, verb=_remove)
    replacing = verbs.add_parser("replace", parents=[common], help="put the new replica in the member's place")
    replacing.add_argument("member", metavar="MEMBER")
    replacing.add_argument("address", metavar="ADDRESS")
    replacing.set_defaults(run=_run, verb=_replace)
    transferring = verbs.add_parser("transfer-leader", parents=[common], help="make another member the leader")
    transferring.add_argument("member", nargs="?", default="", metavar="MEMBER")
    transferring.set_defaults(run=_run, verb=_transfer)


def add_recovery(commands: Any) -> None:
    """Adds `recover-unsafe`, which runs `dthreading-server` on a survivor's machine."""
    about = "make a new group from a surviving replica, when a majority is lost for good"
    recovering = commands.add_parser("recover-unsafe", help=about, description=about)
    recovering.add_argument("directory", metavar="DIR", help="the survivor's data directory, which is not changed")
    recovering.add_argument("new", metavar="NEW", help="an empty or new data directory for the new group")
    recovering.add_argument("--listen", metavar="ADDRESS", required=True, help="where the new replica will listen")
    recovering.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    recovering.set_defaults(run=_recover)


def _recover(arguments: argparse.Namespace) -> int:
    words = ["--recover-unsafe", arguments.directory, "--data-dir", arguments.new, "--listen", arguments.listen]
    words += ["--yes"] if arguments.yes else []
    return subprocess.call([sys.executable, "-m", "replicas.cli", *words])  # noqa: S603 - our own program


def _run(arguments: argparse.Namespace) -> int:
    settings, verb = settings_of(arguments), arguments.verb
    group = _Group(settings, is_change=verb is not _list)
    try:
        answer = verb(arguments, group)
    except KeyboardInterrupt:
        print_error("dthreading: interrupted; what was begun goes on, and the same command shows how far it is")
        return 130
    if arguments.json:
        print_json({key: value for key, value in answer.items() if key != "servers"})
    elif verb is _list:
        rows = answer["members"]
        print_table(COLUMNS, [tuple(str(row[column]) for column in COLUMNS) for row in rows])
    else:
        say(answer["say"])
    if verb in {_add, _remove, _replace} and (why := zone_warning(ask_all(settings))):
        print_error(why)
    return 0


# --- the commands --------------------------------------------------------------------------------------------------


def _list(arguments: argparse.Namespace, group: _Group) -> dict[str, Any]:
    del arguments
    return group.ask("list")


def _add(arguments: argparse.Namespace, group: _Group) -> dict[str, Any]:
    learners = [group.learner(address) for address in dict.fromkeys(arguments.addresses)]
    # Request all before waiting for any, so that they can join together.
    for learner in learners:
        group.ask("add", *learner, once=True)
    answers = [group.ask("add", *learner) for learner in learners]
    return {**answers[-1], "say": "\n".join(answer["say"] for answer in answers)}


def _remove(arguments: argparse.Namespace, group: _Group) -> dict[str, Any]:
    return group.ask("remove", group.member(arguments.member))


def _replace(arguments: argparse.Namespace, group: _Group) -> dict[str, Any]:
    return group.ask("replace", group.member(arguments.member), *group.learner(arguments.address))


def _transfer(arguments: argparse.Namespace, group: _Group) -> dict[str, Any]:
    former = 0 if arguments.member else group.ask("list")["leader"]
    return group.ask("transfer", group.member(arguments.member), former)


# --- asking --------------------------------------------------------------------------------------------------------


class _Group:
    """Asks the configured servers, and those that their answers name.

    Args:
        is_change: wait longer, and report progress on standard error.

    """

    def __init__(self, settings: Settings, *, is_change: bool) -> None:
        self._settings = settings
        self._servers = list(configured_servers(settings))
        self._is_change = is_change
        self._last_progress = ""

    def ask(self, verb: str, *about: object, once: bool = False) -> dict[str, Any]:
        """Repeats the request until the group has done it.

        Args:
            verb: the subcommand of `members`.
            about: its arguments.
            once: one answer is enough, whatever it says.

        Raises:
            Refused: the leader refuses it.
            Failed: nobody answers.

        """
        timeout_s = TIMEOUT_S if self._is_change else LIST_TIMEOUT_S
        deadline = time.monotonic() + timeout_s
        why = ""
        while True:
            denials = []
            for server in list(self._servers):
                try:
                    answer: dict[str, Any] = ask_one(self._settings, server, f"members.{verb}", *about)
                except NoAnswer as error:
                    why = f"{server}: {error.reason}"
                    denials += [str(error)] if error.is_denied else []
                    continue
                self._servers += [other for other in answer.get("servers", ()) if other not in self._servers]
                if answer.get("refused"):
                    raise CommandRefused(answer["say"])
                if answer.get("elsewhere"):
                    why = f"{server}: {answer['say']}"
                    continue
                if answer.get("done") or once:
                    return answer
                self._report_progress(answer["say"])
                deadline = time.monotonic() + timeout_s
                break
            if len(denials) == len(self._servers):
                raise CommandFailed(denials[0])
            if time.monotonic() > deadline:
                why = denials[0] if denials else why
                raise CommandFailed(f"no replica could answer for the group ({why}); `dthreading status` says more")
            time.sleep(POLL_S)

    def member(self, typed: str) -> str:
        """The member's address as the group spells it, given another spelling or only its host; else what was typed."""
        if not typed or typed.isdecimal():
            return typed
        listed = [row["address"] for row in self.ask("list")["members"]]
        if typed in listed:
            return typed
        if ":" in typed:
            same = [address for address in listed if is_same(typed, address)]
        else:
            same = [address for address in listed if address.rpartition(":")[0] == typed]
        return same[0] if len(same) == 1 else typed

    def learner(self, address: str) -> tuple[str, bytes]:
        """The address and incarnation of a replica that is to become a member, from its own status.

        Raises:
            Refused: no replica answers there, or it cannot become a member.

        """
        if ":" not in address or not (address.startswith("unix:") or address.rpartition(":")[2].isdecimal()):
            raise CommandRefused(f"{address!r} is not an address: write host:port, as the learner's --listen has it")
        about = self._status_when_started(address)
        if about["role"] == "forming":
            raise CommandRefused(
                f"the replica at {address} waits to form a group of its own (--cluster): clear its data directory and"
                " start it with --join and the address of a member"
            )
        cluster = self._cluster()
        if about["cluster"] and cluster and about["cluster"] != cluster:
            raise CommandRefused(
                f"the replica at {address} belongs to another group, {about['cluster']}, and this one is {cluster}:"
                " start a learner on an empty data directory, with --join and the address of a member"
            )
        return about["address"], about["incarnation"]

    def _status_when_started(self, address: str) -> Any:
        """The status of a learner, which may not listen yet."""
        deadline = time.monotonic() + STARTING_S
        while True:
            try:
                return ask_one(self._settings, address, "status")
            except NoAnswer as error:
                if error.is_denied:
                    raise CommandRefused(str(error)) from None
                if error.reason not in NOT_LISTENING or time.monotonic() >= deadline:
                    raise CommandRefused(
                        f"no learner answers at {address} ({error.reason}): start it first, with dthreading-server"
                        f" --listen {address} --join and the address of a member, and the secret file of the group"
                    ) from None
                self._report_progress(f"nobody answers at {address} yet ({error.reason})")
                time.sleep(POLL_S)

    def _cluster(self) -> str:
        """The id of the group, from the first replica that knows it."""
        for server in self._servers:
            with contextlib.suppress(NoAnswer):
                if cluster := ask_one(self._settings, server, "status")["cluster"]:
                    return str(cluster)
        return ""

    def _report_progress(self, message: str) -> None:
        if self._is_change and message != self._last_progress:
            self._last_progress = message
            print_error(f"waiting: {message}")
