# SPDX-License-Identifier: Apache-2.0
"""`dthreading secret`: make the file that all replicas and clients of a group share."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any

from dthreading._system.spellings import NOT_A_PATH, is_secret
from dthreading.commands.failures import CommandRefused
from dthreading.commands.printing import say
from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.keys import default_secret_path, make_keys

__all__ = ["add_parser"]


def add_parser(commands: Any) -> None:
    """Registers the subcommand."""
    making = commands.add_parser("secret", help="make the file that all replicas and clients of a group share")
    where = "where to write it (default: this user's secret file)"
    making.add_argument("file", nargs="?", default="", metavar="FILE", help=where)
    making.set_defaults(run=_run)


def _run(arguments: argparse.Namespace) -> int:
    """Print where the secret is, which is made if there is none."""
    if is_secret(arguments.file):
        raise CommandRefused(f"FILE {NOT_A_PATH}")
    try:
        path = Path(arguments.file).absolute() if arguments.file else Path(default_secret_path())
        make_keys(path)
    except (NotAuthenticated, RuntimeError) as error:
        raise CommandRefused(str(error)) from None
    except OSError as error:
        raise CommandRefused(f"the secret file cannot be written: {error.filename}: {error.strerror}") from None
    say(str(path))
    return 0
