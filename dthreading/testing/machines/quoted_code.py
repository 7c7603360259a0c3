# SPDX-License-Identifier: Apache-2.0
"""Recognises the lines of a program's output in which Python quotes the program: in tracebacks and in warnings.

They contain the names and strings of code that may never have run, so a test must not take them for progress.
"""

import re
from typing import Final

__all__ = ["QuotedCode"]

_FRAME: Final = re.compile(r'(?P<margin>[ |]+)File ".*", line \d+')
"""The first line of a frame. An exception group has bars in its margin."""

_WARNING: Final = re.compile(r".*:\d+: \w*Warning: ")

_INDENT: Final = "  "
"""How much further than the line above it the code is indented."""


class QuotedCode:
    """Follows one stream, line by line."""

    def __init__(self) -> None:
        self._margin: str | None = None
        """What the next line begins with if it is code; None if it cannot be code."""

    def includes(self, line: str) -> bool:
        """Whether the stream's next line belongs to a frame of a traceback, or is the code below a warning."""
        if frame := _FRAME.match(line):
            self._margin = frame["margin"] + _INDENT
            return True
        if self._margin is not None and line.startswith(self._margin):
            return True
        self._margin = _INDENT if _WARNING.match(line) else None
        return False
