# SPDX-License-Identifier: Apache-2.0
"""`dthreading delete`: ends one object that nobody uses, or all the same with --force."""

from __future__ import annotations

import argparse
import shlex
import sys
from pathlib import Path
from typing import Any, Final

from dthreading.commands.failures import Refused
from dthreading.commands.lookup import add_name, described, find_one, have_done, place_of, signature
from dthreading.commands.printing import print_json, say, who
from dthreading.commands.questions import settings_of
from dthreading.wire.project_root import project_of

__all__ = ["add_parser"]

ABOUT: Final = "delete an object that nobody uses: who asks for it next gets a new one"


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Add the command to those of `dthreading`."""
    deleting = commands.add_parser("delete", parents=[common], help=ABOUT, description=ABOUT)
    add_name(deleting)
    deleting.add_argument(
        "--force", action="store_true", help="also if it is in use: calls of those who use it raise ObjectGone"
    )
    deleting.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    settings = settings_of(arguments)
    own = project_of(str(Path.cwd() / "here.py")) if settings.embedded else settings.namespace
    answer, known = find_one(settings, arguments, own=own)
    if not arguments.force and (use := _use(known)):
        raise Refused(f"{described(known)} is in use ({use}); --force deletes it all the same")
    place = place_of(known)
    is_foreign = own and place.partition(": ")[0] != own.partition(": ")[0]  # without a namespace nothing is foreign
    if is_foreign and arguments.namespace is None and not _agrees(known):
        where = shlex.quote(place)
        raise Refused(f"{described(known)} belongs elsewhere, and is left alone; --namespace {where} deletes it")
    whole_name = known["namespace"], known["name"]
    by = (signature(),) if arguments.force and "forced" in answer else ()  # replicas of 0.1.0 take none
    if not have_done(settings, answer["asked"], "deleted", "delete", *whole_name, *by):
        raise Refused(f"{described(known)} has gone by itself")
    if arguments.json:
        print_json({"deleted": known})
    else:
        say(f"deleted {described(known)}")
    return 0


def _agrees(known: dict[str, Any]) -> bool:
    """Asks whoever is at the terminal."""
    if not sys.stdin or not sys.stdin.isatty():
        return False
    try:
        return input(f"{described(known)} belongs elsewhere. Delete it? [y/N] ").strip().lower() in {"y", "yes"}
    except EOFError:
        return False


def _use(known: dict[str, Any]) -> str:
    """Who uses the object, in words; "" if nobody does."""
    if known["holders"]:
        return f"held by {who(known['holders'][0])}"
    if known["waiters"]:
        return f"{who(known['waiters'][0])} waits for it"
    return "a program that runs has it" if known["attached"] else ""
