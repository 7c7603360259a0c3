# SPDX-License-Identifier: Apache-2.0
"""`dthreading up`: parses its arguments, and hands over to `replicas.installing.remote`."""

from __future__ import annotations

import argparse
import os
import sys
from typing import Any, Final

__all__ = ["add_parser"]

VERBS: Final = {
    "check": "say what the hosts lack, and change nothing",
    "prepare": "check the hosts and copy the package there, but start nothing",
    "status": "what runs on each host, and what the group says of itself",
    "logs": "the last lines of each replica's log",
    "upgrade": "give the replicas the version that is installed here, one at a time",
    "replace": "let a new replica take the place of a member",
    "run": "give a command of dthreading's on one of the hosts, as in `run members list`",
    "down": "stop all replicas; their data stays",
}


def add_parser(commands: Any) -> None:
    """Registers the subcommand."""
    about = "set up and start a group on other hosts, over ssh; given again, it changes only what differs"
    up = commands.add_parser("up", help=about, description=about, epilog="`dthreading docs ssh` says more.")
    up.add_argument("file", metavar="FILE", help="a TOML file with a table for each host")
    up.set_defaults(run=_run, verb="up", host="", successor="", words=[])
    verbs = up.add_subparsers(metavar="[COMMAND]")
    parsers = {verb: verbs.add_parser(verb, help=text, description=text) for verb, text in VERBS.items()}
    for verb, parser in parsers.items():
        parser.set_defaults(verb=verb)
    parsers["logs"].add_argument("host", nargs="?", default="", metavar="HOST", help="of this one alone")
    parsers["replace"].add_argument("host", metavar="HOST", help="the member: its name in the file, or its address")
    where = "where the new one is to run (default: a spare host, else HOST itself)"
    parsers["replace"].add_argument("successor", nargs="?", default="", metavar="NEW", help=where)
    parsers["run"].add_argument("words", nargs=argparse.REMAINDER, metavar="WORDS", help="the command")


def _run(arguments: argparse.Namespace) -> int:
    if sys.platform == "win32":
        raise ValueError("`up` runs on Linux and macOS; on Windows use it in WSL")
    words = [arguments.file, arguments.verb, arguments.host, arguments.successor, *arguments.words]
    os.execv(sys.executable, [sys.executable, "-P", "-m", "replicas.installing.remote", *words])  # noqa: S606 - ours
