# SPDX-License-Identifier: Apache-2.0
"""The `dthreading` command: parses its arguments, runs a subcommand, and turns errors into exit codes."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from typing import Final

from dthreading import __version__
from dthreading._system.completion import add_completion
from dthreading._system.spellings import expanded
from dthreading.commands import docs, lock, settings
from dthreading.commands.failures import CommandFailed
from dthreading.commands.manage import (
    backup,
    delete,
    grant,
    members,
    objects,
    purge,
    release,
    resize,
    retry,
    secret,
    up,
)
from dthreading.commands.printing import print_error
from dthreading.commands.show import contents, locks, page, sessions, status, top, why
from dthreading.errors import GroupUnreachable

__all__ = ["main", "make_parser"]

EXIT_CODES_HELP: Final = """exit codes:
  0  the command succeeded; for status, the group has no problem
  1  no replica answered, or the output could not be written; for status, there is a problem
  2  bad arguments, or refused: nothing was changed
`dthreading lock --help` has those of that command.
"""


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command; returns its exit code."""
    parser = make_parser()
    words = list(sys.argv[1:] if argv is None else argv)
    # A command to be run is not for argparse to see, which drops a "--" among its words.
    end = words.index("--") if words[:1] == ["lock"] and "--" in words else len(words)
    arguments = parser.parse_args(words[:end])
    if "command" in arguments:
        arguments.command += words[end + 1 :]
    if "run" not in arguments:  # without a command, list them
        parser.print_help(sys.stderr)
        return 2
    try:
        _expand_paths(arguments)
        code: int = arguments.run(arguments)
        if sys.stdout is not None:  # there is none when it was closed
            sys.stdout.flush()
    except ValueError as error:
        print_error(f"dthreading: {error}")
        return 2
    except BrokenPipeError:
        # The reader (head, less) has seen enough; the interpreter must not complain about it at its end.
        sys.stdout = None
        return 0
    except KeyboardInterrupt:
        print_error("dthreading: interrupted")
        return 130
    except (CommandFailed, GroupUnreachable) as error:  # the latter: there is no home to look for the embedded group in
        if error.args:
            print_error(f"dthreading: {error}")
        return 1
    except OSError as error:  # errors of replicas are part of the answer, so this is an output error
        sys.stdout = None
        print_error(f"dthreading: the answer cannot be written: {error.strerror or error}")
        return 1
    return code


def _expand_paths(arguments: argparse.Namespace) -> None:
    """Expands `~`, which shells leave alone in `--trace=~/file` and in quotes."""
    for name in ("file", "directory", "trace"):
        if isinstance(path := getattr(arguments, name, None), str):
            try:
                setattr(arguments, name, expanded(path))
            except ValueError as error:
                raise ValueError(f"{path!r} {error}") from None


def make_parser() -> argparse.ArgumentParser:
    """The parser of all subcommands."""
    parser = argparse.ArgumentParser(
        prog="dthreading",
        description="Inspect and manage a group of dthreading replicas.",
        epilog=f"{EXIT_CODES_HELP}\nThe manual came with the package: `dthreading docs` lists its pages.",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--version", action="version", version=f"dthreading {__version__}")
    add_completion(parser)
    connection_options = argparse.ArgumentParser(add_help=False)
    where = "HOST:PORT,... (default: DTHREADING_SERVERS, else client.toml, else the embedded group)"
    connection_options.add_argument("--servers", metavar="ADDRESSES", help=where)
    connection_options.add_argument(
        "--secret-file", metavar="FILE", help="the group's secret, or a grant (default: DTHREADING_SECRET_FILE)"
    )
    own = "a certificate (PEM), in place of the secret (default: DTHREADING_TLS_CERT)"
    connection_options.add_argument("--tls-cert", metavar="FILE", help=own)
    connection_options.add_argument("--tls-key", metavar="FILE", help="its key, if that is in a separate file")
    connection_options.add_argument("--tls-ca", metavar="FILE", help="the authority for the replicas' certificates")
    common = argparse.ArgumentParser(add_help=False, parents=[connection_options])
    common.add_argument("--json", action="store_true", help="print JSON instead of a table")
    commands = parser.add_subparsers(metavar="COMMAND")
    status.add_parser(commands, common)
    locks.add_parser(commands, common)
    lock.add_parser(commands, connection_options)
    why.add_parser(commands, common)
    contents.add_parser(commands, common)
    top.add_parser(commands, common)
    page.add_parser(commands, connection_options)
    sessions.add_parser(commands, common)
    release.add_parser(commands, common)
    resize.add_parser(commands, common)
    purge.add_parser(commands, common)
    retry.add_parser(commands, common)
    delete.add_parser(commands, common)
    backup.add_parser(commands, common)
    settings.add_parser(commands, common)
    secret.add_parser(commands)
    grant.add_parser(commands, common)
    members.add_parser(commands, common)
    members.add_recovery(commands)
    up.add_parser(commands)
    objects.add_parser(commands, common)
    docs.add_parser(commands)
    return parser
