# SPDX-License-Identifier: Apache-2.0
"""Reports the errors of `@at` and `@left` methods, which have no caller to receive them."""

import sys
import traceback
from typing import Final

from replicas.classes.class_loader import LoadedProgram

__all__ = ["ErrorLog"]

_LOGGED_TEXT_MAX: Final = 500
"""The most characters that are logged of an exception."""


class ErrorLog:
    """Writes the errors of one object, whose program is `loaded`, to standard error."""

    def __init__(self, loaded: LoadedProgram) -> None:
        self._loaded = loaded
        self.last = ""
        """The text of the last error, for operators; empty if there was none since `clear`."""

    def log_exception(self, error: BaseException) -> None:
        """Logs a summary of the exception, with its place in the program."""
        module, line = self._loaded.place_of(error)
        lines = traceback.format_exception_only(error)
        # The indented place of a SyntaxError precedes its summary, and any notes follow.
        summary = next((text for text in lines if not text.startswith(" ")), lines[0])
        text = summary.strip()[:_LOGGED_TEXT_MAX].encode(errors="backslashreplace").decode()  # escapes lone surrogates
        self.log(f"{text} ({module}, line {line})")

    def log(self, error: str) -> None:
        """Logs the text, unless it repeats the last one: a failing `@at` method is retried again and again."""
        if error != self.last:
            self.last = error
            sys.stderr.write(f"an @at or @left method has failed: {error}\n")

    def clear(self) -> None:
        """Forgets the last error, so that it is logged again if it recurs."""
        self.last = ""
