# SPDX-License-Identifier: Apache-2.0
"""`dthreading purge`: empties a queue, whose workers go on."""

from __future__ import annotations

import argparse
from typing import Any, Final

from dthreading._client.kinds import Family, kinds_of
from dthreading.commands.failures import CommandRefused
from dthreading.commands.lookup import add_name, call_queue, check_place, described, find_one, own_place
from dthreading.commands.printing import counted, print_json, say
from dthreading.commands.queries import settings_of

__all__ = ["add_parser"]

ABOUT: Final = "discard the waiting and delayed items of a queue, but not its failed items"


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    purging = commands.add_parser("purge", parents=[common], help=ABOUT, description=ABOUT)
    add_name(purging)
    purging.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    settings = settings_of(arguments)
    _, entry = find_one(settings, arguments, own=own_place(settings), or_failed=True)
    if entry["kind"] not in kinds_of(Family.QUEUE) or "class" in entry:
        raise CommandRefused(f"{described(entry)} cannot be purged: only a queue can")
    check_place(settings, arguments, entry, "purge")
    count = call_queue(entry, "clear") if entry["name"] == arguments.name else 0  # else only failed items are left
    entry["name"] = arguments.name
    if arguments.json:
        print_json({"purged": entry, "count": count})
    else:
        say(f"purged {counted(count, 'item')} from {described(entry)}")
    return 0
