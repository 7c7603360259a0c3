# SPDX-License-Identifier: Apache-2.0
"""Suggests the nearest name for a mistyped one, in messages and on the command line."""

import argparse
import difflib
from collections.abc import Iterable
from typing import Any

__all__ = ["SuggestingParser", "did_you_mean"]


def did_you_mean(name: str, names: Iterable[str]) -> str:
    """A "did you mean" suffix for an error about `name`; "" if none of `names` is close."""
    by_lower = {candidate.lower(): candidate for candidate in names}
    near = difflib.get_close_matches(name.lower(), by_lower, n=1)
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
