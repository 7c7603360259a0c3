# SPDX-License-Identifier: Apache-2.0
"""`dthreading recover-unsafe`: runs `dthreading-server --recover-unsafe` on the machine of a surviving replica.

The work is done by the server's package, `replicas`. This module only parses the arguments and passes them on.
"""

import argparse
import subprocess
import sys

from dthreading.commands.common import Subcommands


def add_parser(commands: Subcommands) -> None:
    """Registers the subcommand."""
    about = "make a new group from a surviving replica when a majority is lost for good, or from a damaged one"
    parser = commands.add_parser("recover-unsafe", help=about, description=about)
    parser.add_argument("directory", metavar="DIR", help="the survivor's data directory, which is not changed")
    parser.add_argument("new", metavar="NEW", help="an empty or new data directory for the new group")
    parser.add_argument("--listen", metavar="ADDRESS", required=True, help="where the new replica will listen")
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    """Runs the server as a child, since `dthreading` may not import `replicas`, and returns its exit code."""
    words = ["--recover-unsafe", arguments.directory, "--data-dir", arguments.new, "--listen", arguments.listen]
    if arguments.yes:
        words.append("--yes")
    # -P keeps the working directory off `sys.path`, where the user may have a `replicas.py`.
    return subprocess.call([sys.executable, "-P", "-m", "replicas.cli", *words])  # noqa: S603 - our own program
