# SPDX-License-Identifier: Apache-2.0
"""`dthreading retry`: moves the failed items of a queue back into it."""

from __future__ import annotations

import argparse
from typing import Any, Final

from dthreading._client.session.calls import CALL_GUARDED
from dthreading.commands.failures import CommandRefused
from dthreading.commands.lookup import add_name, call_queue, described, find_one, own_place
from dthreading.commands.printing import counted, print_json, say
from dthreading.commands.queries import settings_of
from dthreading.commands.show.contents import ask_contents
from dthreading.wire.kinds.deliveries import FAILED_SUFFIX

__all__ = ["add_parser"]

ABOUT: Final = "move the failed items of a queue back into it"


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    retrying = commands.add_parser("retry", parents=[common], help=ABOUT, description=ABOUT)
    add_name(retrying)
    retrying.add_argument("--limit", type=int, metavar="N", help="only the first N (default: all)")
    retrying.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    if not 0 <= (arguments.limit or 0) < 2**63:
        raise CommandRefused(f"--limit takes a number of items, not {arguments.limit}")
    settings = settings_of(arguments)
    arguments.name = arguments.name.removesuffix(FAILED_SUFFIX)
    answer, entry = find_one(settings, arguments, own=own_place(settings), or_failed=True)
    if entry["name"] != arguments.name:  # the queue is empty and unused, so it has to be made again
        origin = ask_contents(settings, answer, entry, 0)["origin"]
        if not origin or entry["lifetime"] != "named":
            raise CommandRefused(f"the queue of the items in {described(entry)} has gone: start a program that uses it")
        entry |= {"name": arguments.name, "kind": origin[0], "arguments": origin[1]}
    elif "failed" not in entry:
        raise CommandRefused(f"{described(entry)} has no failed items: only a queue with max_deliveries has")
    count = call_queue(entry, "retry_failed", -1 if arguments.limit is None else arguments.limit, policy=CALL_GUARDED)
    if arguments.json:
        print_json({"retried": entry, "count": count})
    else:
        say(f"moved {counted(count, 'failed item')} back to {described(entry)}")
    return 0
