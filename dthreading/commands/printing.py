# SPDX-License-Identifier: Apache-2.0
"""Output of the commands: tables, JSON, and the wording of durations and sessions."""

from __future__ import annotations

import difflib
import json
import sys
import time
import unicodedata
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

__all__ = [
    "counted", "cut", "did_you_mean", "duration_of", "escaped", "moment_of", "print_error", "print_json", "print_table",
    "say", "table_of", "who",
]  # fmt: skip

_UNITS: Final = ((86400, "days"), (3600, "h"), (60, "min"))
"""A unit is used from twice its size on."""


CELL_WIDTH_MAX: Final = 64
"""A longer cell shifts only its own row, and does not widen the column: a name may have a thousand characters."""


def say(text: str) -> None:
    """Prints a result on standard output."""
    print(text)


def print_error(text: str) -> None:
    """Prints an error, a warning or progress on standard error."""
    print(text, file=sys.stderr, flush=True)


def print_json(value: object) -> None:
    """One JSON document."""
    print(json.dumps(value, indent=2, default=_plain))


def _plain(value: object) -> object:
    return value.hex() if isinstance(value, bytes) else repr(value)


def print_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Prints `table_of` on standard output."""
    print(*table_of(columns, rows), sep="\n")


def table_of(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> Iterator[str]:
    """The lines of a table. Cells are escaped, since names and labels come from clients."""
    table = [[column.upper() for column in columns], *([escaped(cell) for cell in row] for row in rows)]
    widths = [_column_width([_display_width(row[at]) for row in table]) for at in range(len(columns))]
    for row in table:
        cells = (cell + " " * (width - _display_width(cell)) for cell, width in zip(row, widths, strict=True))
        yield "  ".join(cells).rstrip()


def cut(line: str, width: int) -> str:
    """As much of the line as fits that many terminal columns."""
    line = line[:width]
    while _display_width(line) > width:
        line = line[:-1]
    return line


def _column_width(widths: list[int]) -> int:
    """The width of a column, given those of its header and cells. Long cells count only if all are long."""
    header, *cells = widths
    return max(header, *([width for width in cells if width <= CELL_WIDTH_MAX] or cells), 0)


def _display_width(text: str) -> int:
    """How many terminal columns the text takes."""
    if text.isascii():
        return len(text)
    wide = sum(unicodedata.east_asian_width(character) in "WF" for character in text)
    return len(text) + wide - sum(unicodedata.combining(character) > 0 for character in text)


def escaped(text: str) -> str:
    """Text from clients, with control characters escaped."""
    return text if text.isprintable() else text.encode("unicode_escape").decode()


def did_you_mean(name: str, names: Iterable[str]) -> str:
    """A "did you mean" suffix for an error about `name`; "" if none of `names` is close."""
    by_lower = {known.lower(): known for known in names}
    near = difflib.get_close_matches(name.lower(), by_lower, 1)
    near = near or sorted((known for known in by_lower if name.lower() in known), key=len)
    return f"; did you mean {by_lower[near[0]]!r}?" if near else ""


def counted(count: int, one: str, many: str = "") -> str:
    """The number with its noun."""
    return f"{count} {one if count == 1 else many or one + 's'}"


def moment_of(seconds: float) -> str:
    """Seconds since 1970 as a local date and time, with the zone. A `Claim` may have been taken for ever."""
    return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(seconds)) if seconds < 2**34 else "further notice"


def duration_of(party: dict[str, Any]) -> str:
    """How long a party has held or waited, in words; "" if the replica does not know."""
    seconds = party.get("for_s")
    if seconds is None:
        return ""
    size, unit = next(((size, unit) for size, unit in _UNITS if seconds >= 2 * size), (1, "s"))
    return f"for {'at least ' if party.get('or_longer') else ''}{int(seconds / size)} {unit}"


def who(party: dict[str, Any]) -> str:
    """A holder or waiter, for people."""
    operation = f" in {party['operation']}" if party.get("operation") else ""
    since = duration_of(party)
    return f"{party['label'] or '?'} (session {party['session']}){operation}{since and f', {since}'}"
