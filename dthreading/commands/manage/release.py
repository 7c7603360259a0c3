# SPDX-License-Identifier: Apache-2.0
"""`dthreading release`: takes a lock from its holder by force, or ends a session."""

from __future__ import annotations

import argparse
from typing import Any, Final

from dthreading._client.kinds import Family, kinds_of
from dthreading._client.settings.config import Settings
from dthreading.commands.failures import CommandRefused
from dthreading.commands.lookup import add_name, described, find_one, send_order, signature
from dthreading.commands.printing import escaped, print_json, say, who
from dthreading.commands.queries import best_answer, settings_of

__all__ = ["add_parser"]

ABOUT: Final = "take a lock from its holder, or end a program's session"

LOCKS: Final = kinds_of(Family.LOCK)
"""Only locks can be released by force, since a fence identifies the hold. A permit could be given back
twice unnoticed.
"""


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    releasing = commands.add_parser("release", parents=[common], help=ABOUT, description=ABOUT)
    add_name(releasing, optional=True)
    ending = "the session to end, as `dthreading sessions` lists it"
    releasing.add_argument("--session", type=int, metavar="ID", help=ending)
    doing = "do it, instead of only saying what would be taken"
    releasing.add_argument("--force", action="store_true", help=doing)
    releasing.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    settings = settings_of(arguments)
    if bool(arguments.name) == (arguments.session is not None):
        raise CommandRefused("name a lock, or a session with --session")
    return _end(settings, arguments) if arguments.session is not None else _release(settings, arguments)


def _release(settings: Settings, arguments: argparse.Namespace) -> int:
    answer, entry = find_one(settings, arguments)
    if entry["kind"] not in LOCKS:
        raise CommandRefused(f"{described(entry)} is no lock: --session takes from a program all that it has")
    if not entry["holders"]:
        raise CommandRefused(f"{described(entry)} is held by nobody")
    holders = " and ".join(map(who, entry["holders"]))
    if entry.get("kept"):
        raise CommandRefused(
            f"{described(entry)} is kept by {holders}, whose threads take turns with it: --session takes it"
        )
    if not arguments.force:
        raise CommandRefused(f"{described(entry)} is held by {holders}; --force takes it away")
    order = ("release", entry["namespace"], entry["name"], entry["fence"])
    return _take(settings, arguments, answer["asked"], f"{described(entry)} from {holders}", entry["holders"], *order)


def _end(settings: Settings, arguments: argparse.Namespace) -> int:
    answer, sessions = best_answer(settings, "sessions", arguments.session)
    party = next((each for each in sessions if each["session"] == arguments.session), None)
    if party is None:
        raise CommandRefused(
            f"there is no session {arguments.session}; `dthreading sessions` shows those that there are"
        )
    has = ", ".join(party["holds"]) or "nothing"
    if not arguments.force:
        raise CommandRefused(f"{who(party)} has {has}; --force ends it")
    order = ("end", arguments.session)
    return _take(settings, arguments, answer["asked"], f"{has} from {who(party)}", [party], *order)


def _take(
    settings: Settings, arguments: argparse.Namespace, server: str, what: str, parties: list[Any], *order: Any
) -> int:
    """Sends the order, and prints what was taken."""
    if not send_order(settings, server, "done", *order, signature()):
        raise CommandRefused(
            f"nothing was taken, since the lock has changed hands, or its holder has dropped it ({what})"
        )
    if arguments.json:
        print_json({"taken_from": parties[0]} | ({"also_from": parties[1:]} if parties[1:] else {}))
    else:
        say(escaped(f"took {what}"))
    return 0
