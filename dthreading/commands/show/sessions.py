# SPDX-License-Identifier: Apache-2.0
"""`dthreading sessions`: the programs that use the group, one a line."""

from __future__ import annotations

import argparse
from typing import Any, Final

from dthreading.commands.printing import duration_of, print_error, print_json, print_table, say
from dthreading.commands.queries import best_answer, settings_of
from dthreading.wire.limits import OBJECTS_LISTED_MAX

__all__ = ["add_parser"]

ABOUT: Final = "list the programs, with what each holds and waits for"

COLUMNS: Final = ("session", "program", "namespace", "here", "lease", "holds", "waits for")


def add_parser(commands: Any, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    listing = commands.add_parser("sessions", parents=[common], help=ABOUT, description=ABOUT)
    listing.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    answer, sessions = best_answer(settings_of(arguments), "sessions")
    if arguments.json:
        print_json({"asked": answer["asked"], "replica": answer.get("replica"), "sessions": sessions})
    elif sessions:
        print_table(COLUMNS, map(_row, sessions))
    else:
        say("no sessions: no program uses the group")
    if answer.get("sessions", 0) > len(sessions) == OBJECTS_LISTED_MAX:
        print_error(f"{OBJECTS_LISTED_MAX} sessions of {answer['sessions']} are listed, the oldest")
    return 0


def _row(session: dict[str, Any]) -> tuple[str, ...]:
    lease = f"{session['ttl_ms'] / 1000:g} s"
    if "lease_left_s" in session:
        lease += f", ends in {session['lease_left_s']:.0f} s: it is silent"
    return (
        str(session["session"]),
        session["label"] or "?",
        session["namespace"],
        duration_of(session).removeprefix("for ") or "-",
        lease,
        _some(session["holds"]),
        _some(session["waits"]),
    )


def _some(names: list[str]) -> str:
    first, *others = names or ["-"]
    return first + (f" and {len(others)} more" if others else "")
