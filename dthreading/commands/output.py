# SPDX-License-Identifier: Apache-2.0
"""Formats and prints the commands' output as lines, tables and JSON.

Names, labels and other text from clients may contain control characters, which a terminal would obey. `table_of` and
`described` escape them. Any other text from a client must go through `escaped` before it is printed.
"""

import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import Final
lazy import json
lazy import unicodedata

from dthreading._system.advice import escape_controls
from dthreading.wire.admin.answers import ObjectName, ShownAge, ShownObject, ShownParty, ShownSession, with_text_names
from dthreading.wire.admin.listing import age_text, counted
from dthreading.wire.admin.status import OverviewObject

__all__ = [
    "and_more",
    "claim_state",
    "counted",
    "cut",
    "described",
    "duration_cell",
    "duration_of",
    "escaped",
    "moment_of",
    "object_for_json",
    "place_of",
    "print_error",
    "print_json",
    "print_table",
    "say",
    "session_for_json",
    "table_of",
    "who",
]


# --- Lines, tables and JSON

CELL_WIDTH_MAX: Final = 64
"""The widest cell that may widen its column. A longer one shifts only its own row: a name may have 1,000 characters."""


def say(text: str) -> None:
    """Prints a result on standard output."""
    print(text)


def print_error(text: str) -> None:
    """Prints an error, a warning or progress on standard error."""
    print(f"{text}\n", end="", file=sys.stderr, flush=True)  # one write, since children share the stream


def print_json(value: object) -> None:
    """Prints the value as one JSON document."""
    print(json.dumps(value, indent=2, default=_as_json_text))


def _as_json_text(value: object) -> object:
    """Returns the text for a value that JSON cannot express."""
    if isinstance(value, bytes):
        return value.hex()
    return repr(value)


def print_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    """Prints the lines of `table_of` on standard output."""
    print(*table_of(columns, rows), sep="\n")


def table_of(columns: Sequence[str], rows: Iterable[Sequence[str]], *, has_commands: bool = False) -> Iterator[str]:
    """Yields the lines of a table. Cells are escaped, since names and labels come from clients.

    With `has_commands`, only control characters are escaped, so that a command in a cell can still be pasted.
    """
    escape = escape_controls if has_commands else escaped
    table = [[column.upper() for column in columns]]
    table += [[escape(cell) for cell in row] for row in rows]
    widths = [_column_width(column) for column in zip(*table, strict=True)]
    for row in table:
        cells = (cell + " " * (width - _display_width(cell)) for cell, width in zip(row, widths, strict=True))
        yield "  ".join(cells).rstrip()


def cut(line: str, width: int) -> str:
    """Returns as much of the line as fits into `width` columns of a terminal."""
    line = line[:width]
    while _display_width(line) > width:
        line = line[:-1]
    return line


def _column_width(column: Sequence[str]) -> int:
    """Returns the width for a header and its cells. Cells beyond `CELL_WIDTH_MAX` count only if all are that long."""
    header, *cells = map(_display_width, column)
    if short := [width for width in cells if width <= CELL_WIDTH_MAX]:
        cells = short
    return max([header, *cells])


def _display_width(text: str) -> int:
    """Returns how many columns of a terminal the text takes."""
    if text.isascii():
        return len(text)
    wide = [character for character in text if unicodedata.east_asian_width(character) in {"W", "F"}]
    combining = [character for character in text if unicodedata.combining(character)]
    return len(text) + len(wide) - len(combining)


def escaped(text: str) -> str:
    """Escapes all characters that are not printable. In a text that has any, backslashes are doubled too.

    A command that the user should paste must not be changed like that. Use `escape_controls` for it.
    """
    if text.isprintable():
        return text
    return "".join(map(_escaped_character, text))


def _escaped_character(character: str) -> str:
    if character.isprintable() and character != "\\":
        return character
    return character.encode("unicode_escape").decode()


# --- The wording of counts, times, sessions and objects

_NEVER_S: Final = 2**34
"""This time (in the year 2514) or a later one stands for "never", and may be beyond what the system can format."""


def and_more(first: str, count: int) -> str:
    """Returns the name of the first of `count` things with the number of the others, such as "a and 2 more"."""
    if count <= 1:
        return first
    return f"{first} and {count - 1} more"


def moment_of(seconds: float) -> str:
    """Formats seconds since 1970 as a local date and time, with the zone.

    A time that stands for "never" gives "further notice", to follow "until": a `Claim` may be taken for ever.
    """
    if seconds < _NEVER_S:
        return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(seconds))
    return "further notice"


def duration_of(party: ShownAge) -> str:
    """How long a holder or waiter has held or waited, such as "for 3 min"; "" if the replica does not know."""
    return f"for {age_text(party)}" if "for_s" in party else ""


def duration_cell(party: ShownAge) -> str:
    """Returns the result of `duration_of` for a table: without "for", and "-" if it is unknown."""
    return duration_of(party).removeprefix("for ") or "-"


def who(party: ShownParty) -> str:
    """Describes a holder or a waiter for a message, such as "job.py (session 7) in acquire, for 3 min"."""
    label = party["label"] or "?"
    text = f"{label} (session {party['session']})"
    if operation := party.get("operation"):
        text += f" in {operation}"
    if jobs := party.get("jobs"):
        text += f" with {jobs}"
    if duration := duration_of(party):
        text += f", {duration}"
    return text


def claim_state(entry: ShownObject) -> str:
    """Says who has taken a `Claim`, and until when. Returns "" unless the object is a `Claim` that is taken."""
    if "taken_until" not in entry:
        return ""
    until = moment_of(entry["taken_until"])
    if entry["taken_by"]:
        return f"taken by {entry['taken_by']} until {until}"
    return f"taken until {until}"


def described(entry: ObjectName) -> str:
    """Describes an object for a message, such as "Lock 'orders' of shop"."""
    text = f"{entry['kind']} {entry['name']!r}"
    if place := place_of(entry):
        text += f" of {place}"
    return escaped(text)


def place_of(entry: ObjectName) -> str:
    """The object's namespace or project, as `dthreading locks` shows it."""
    return entry.get("project", entry["namespace"])


# --- Objects and sessions in JSON


def object_for_json(entry: ShownObject | OverviewObject) -> dict[str, object]:
    """Returns a copy of the object for `--json`, whose "holders" include the callers of a replicated object.

    Scripts look for the callers there, although the text output lists them separately.
    """
    return {**entry, "holders": [*map(_holder_for_json, entry["holders"]), *entry.get("used_by", ())]}


def _holder_for_json(holder: ShownParty) -> dict[str, object]:
    """Returns a copy of the holder. A holder of a queue's items also gets the "id" and "lane" of its first item."""
    if items := list(map(with_text_names, holder.get("items", ()))):
        return {**holder, **items[0], "items": items}
    return {**holder}


def session_for_json(session: ShownSession) -> ShownSession:
    """Returns a copy of the session for `--json`, whose "holds" include the replicated objects that it has called."""
    return {**session, "holds": [*session["holds"], *session.get("uses", ())]}
