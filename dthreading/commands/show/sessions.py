# SPDX-License-Identifier: Apache-2.0
"""`dthreading sessions`: lists the programs that use the group, one per line."""

import argparse
from typing import Final

from dthreading.commands.common import Subcommands
from dthreading.commands.output import (
    and_more,
    duration_cell,
    print_error,
    print_json,
    print_table,
    say,
    session_for_json,
)
from dthreading.commands.queries import best_answer, configure_client
from dthreading.wire.admin.answers import ShownSession
from dthreading.wire.admin.listing import with_elections
from dthreading.wire.limits import OBJECTS_LISTED_MAX

ABOUT: Final = "list the programs, with what each holds and waits for"

COLUMNS: Final = ("session", "program", "namespace", "here", "lease", "holds", "waits for")
"""The column "here" says how long the session has existed."""


def add_parser(commands: Subcommands, common: argparse.ArgumentParser) -> None:
    """Registers the subcommand."""
    parser = commands.add_parser("sessions", parents=[common], help=ABOUT, description=ABOUT)
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    status, sessions = best_answer(configure_client(arguments), "sessions")
    if arguments.json:
        entries = list(map(session_for_json, sessions))
        print_json({"asked": status["asked"], "replica": status.get("replica"), "sessions": entries})
    elif sessions:
        print_table(COLUMNS, map(_row, sessions))
    else:
        say("no sessions: no program uses the group")
    if len(sessions) == OBJECTS_LISTED_MAX and status.get("sessions", 0) > OBJECTS_LISTED_MAX:
        print_error(f"{OBJECTS_LISTED_MAX} sessions of {status['sessions']} are listed, beginning with the oldest")
    return 0


def _row(session: ShownSession) -> tuple[str, ...]:
    lease = f"{session['ttl_ms'] / 1000:g} s"
    if "lease_left_s" in session:  # present only if the session has been silent for half its lease
        lease += f", ends in {session['lease_left_s']:.0f} s: it is silent"
    elif session.get("is_stopped"):
        lease = "none: it is stopped or hangs"
    return (
        str(session["session"]),
        session["label"] or "?",
        session["namespace"],
        duration_cell(session),
        lease,
        _names_cell(with_elections(session["holds"])),
        _names_cell(with_elections(session["waits"])),
    )


def _names_cell(names: list[str]) -> str:
    if not names:
        return "-"
    return and_more(names[0], len(names))
