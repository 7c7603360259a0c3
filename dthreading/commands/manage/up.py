# SPDX-License-Identifier: Apache-2.0
"""`dthreading up`: sets up and manages a group on other hosts, over ssh.

The work is done by `replicas.installing.remote`. This module only parses the arguments and passes them on.
"""

import argparse
import os
import sys
from typing import Final

from dthreading.commands.common import Subcommands

VERBS: Final = {
    "check": "check the hosts, and change nothing",
    "prepare": "check the hosts and copy the package there, but start nothing",
    "status": "show what runs on each host, and the group's status",
    "logs": "print the last lines of each replica's log",
    "upgrade": "upgrade the replicas to the version that is installed here, one at a time",
    "replace": "replace a member with a new replica, and set its old data aside",
    "run": "run a command of dthreading on one of the hosts, as in `run members list`",
    "down": "stop all replicas, and keep their data",
}


def add_parser(commands: Subcommands) -> None:
    """Registers the subcommand."""
    about = "set up, start or update the group that a TOML file describes, on other hosts over ssh"
    up = commands.add_parser("up", help=about, description=about, epilog="`dthreading docs ssh` says more.")
    up.add_argument("file", metavar="FILE", help="a TOML file with a table for each host")
    up.set_defaults(run=_run, verb="up", host="", successor="", words=[])
    verbs = up.add_subparsers(metavar="[COMMAND]")
    parsers = {verb: verbs.add_parser(verb, help=text, description=text) for verb, text in VERBS.items()}
    for verb, parser in parsers.items():
        parser.set_defaults(verb=verb)
    parsers["logs"].add_argument("host", nargs="?", default="", metavar="HOST", help="only this host's log")
    parsers["replace"].add_argument("host", metavar="HOST", help="the member's name in the file, or its address")
    parsers["replace"].add_argument(
        "successor",
        nargs="?",
        default="",
        metavar="NEW",
        help="the new replica's host (default: a spare host, else HOST itself)",
    )
    parsers["run"].add_argument("words", nargs=argparse.REMAINDER, metavar="WORDS", help="the command")


def _run(arguments: argparse.Namespace) -> int:
    """Replaces this process with the deployer, since `dthreading` may not import `replicas`."""
    if sys.platform == "win32":
        raise ValueError("`up` runs on Linux and macOS; on Windows use it in WSL")
    # The deployer takes its arguments by position, with "" for those that the verb lacks.
    words = [arguments.file, arguments.verb, arguments.host, arguments.successor, *arguments.words]
    # -P keeps modules in the current folder from hiding ours.
    command = [sys.executable, "-P", "-m", "replicas.installing.remote", *words]
    os.execv(sys.executable, command)  # noqa: S606 - our own program
