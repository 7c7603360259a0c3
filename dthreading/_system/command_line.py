# SPDX-License-Identifier: Apache-2.0
"""Adds two conveniences to our command-line parsers: shell completion, and suggestions for mistyped names.

`add_completion` adds the option `--completion SHELL`, which prints a script that is generated from the program's
parser. `did_you_mean` suggests the nearest name for a mistyped one, in messages and in `SuggestingParser`.
"""

import argparse
import sys
from collections.abc import Iterable, Sequence
from typing import Any, Final
lazy import difflib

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


def did_you_mean(name: str, names: Iterable[str]) -> str:
    """Returns a "did you mean" suffix for an error about `name`; "" if none of `names` is close."""
    by_lower = {candidate.lower(): candidate for candidate in names}
    # All options begin with dashes, which would make short ones look similar whatever their letters are.
    by_word = {candidate.lstrip("-"): candidate for candidate in by_lower}
    near = [by_word[word] for word in difflib.get_close_matches(name.lower().lstrip("-"), by_word, n=1)]
    if not near:  # try the names that contain it, the shortest first
        near = sorted((candidate for candidate in by_lower if name.lower() in candidate), key=len)
    if not near:
        return ""
    return f"; did you mean {by_lower[near[0]]!r}?"


class SuggestingParser(argparse.ArgumentParser):
    """A parser whose error for a mistyped option, subcommand or choice names the nearest one."""

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> tuple[Any, list[str]]:
        """Refuses a mistyped option here, since the parent of a subcommand's parser does not know its options."""
        parsed, unknown = super().parse_known_args(args, namespace)
        shown = [action for action in self._actions if action.help != argparse.SUPPRESS]
        options = [option for action in shown for option in action.option_strings]
        for word in unknown:
            option = word.partition("=")[0]
            if option.startswith("-") and (suggestion := did_you_mean(option, options)):
                self.error(f"unrecognized arguments: {option}{suggestion}")
        return parsed, unknown

    def _check_value(self, action: argparse.Action, value: object) -> None:
        try:
            super()._check_value(action, value)
        except argparse.ArgumentError:
            suggestion = did_you_mean(str(value), map(str, action.choices or ()))
            if not suggestion:
                raise
            raise argparse.ArgumentError(action, f"invalid choice: {value!r}{suggestion}") from None
