# SPDX-License-Identifier: Apache-2.0
"""`dthreading secret`: makes the file that all replicas and clients of a group share."""

import argparse
from pathlib import Path

from dthreading._system.config_files import NOT_A_PATH, is_secret
from dthreading.commands.common import CommandRefused, Subcommands
from dthreading.commands.output import say
from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.keys import default_secret_path, make_keys


def add_parser(commands: Subcommands) -> None:
    """Registers the subcommand."""
    parser = commands.add_parser("secret", help="make the file that all replicas and clients of a group share")
    parser.add_argument(
        "file", nargs="?", default="", metavar="FILE", help="where to write it (default: this user's secret file)"
    )
    parser.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    """Makes the secret file unless it exists, and prints its path."""
    if is_secret(arguments.file):  # the user has given a secret itself instead of a path
        raise CommandRefused(f"FILE {NOT_A_PATH}")
    try:
        path = Path(arguments.file).absolute() if arguments.file else Path(default_secret_path())
        make_keys(path)
    except (NotAuthenticated, RuntimeError) as error:  # the existing file is unusable, or the user has no home
        raise CommandRefused(str(error)) from None
    except OSError as error:
        raise CommandRefused(f"the secret file cannot be written: {error.filename}: {error.strerror}") from None
    say(str(path))
    return 0
