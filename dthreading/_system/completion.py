# SPDX-License-Identifier: Apache-2.0
"""`--completion SHELL`: prints a shell completion script, generated from the program's parser."""

import argparse
import sys
from collections.abc import Sequence
from typing import Final

__all__ = ["add_completion"]

SHELLS: Final = ("bash", "zsh", "fish")


def add_completion(parser: argparse.ArgumentParser) -> None:
    """Adds the option to a program's parser."""
    about = "print a completion script, and exit (needs the extra `completion`)"
    parser.add_argument("--completion", action=_Completion, choices=SHELLS, default=argparse.SUPPRESS, help=about)


class _Completion(argparse.Action):
    """Prints the script, as `--version` prints the version."""

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: str | Sequence[object] | None,
        option_string: str | None = None,
    ) -> None:
        del namespace, option_string
        try:
            import shtab  # noqa: PLC0415 - an optional dependency
        except ImportError:
            parser.error("--completion needs one more package: pip install shtab")
        _complete_paths(parser, {"FILE": shtab.FILE, "DIR": shtab.DIRECTORY})
        sys.stdout.write(shtab.complete(parser, shell=str(values)))
        parser.exit()


def _complete_paths(parser: argparse.ArgumentParser, completers: dict[str, object]) -> None:
    """Makes the shell offer files or folders for the options that take them."""
    for action in parser._actions:  # noqa: SLF001 - argparse has no other way to ask
        if isinstance(action.choices, dict):  # the parsers of the subcommands
            for command in action.choices.values():
                _complete_paths(command, completers)
        elif action.metavar in completers:
            action.complete = completers[str(action.metavar)]  # type: ignore[attr-defined]  # shtab reads it
