# SPDX-License-Identifier: Apache-2.0
"""The wording of counts, times, sessions and objects in the commands' messages."""

import time
from typing import Final

from dthreading.commands.printing import escaped
from dthreading.wire.admin.answers import ObjectName, ShownAge, ShownObject, ShownParty
from dthreading.wire.admin.states import age_text, counted

__all__ = [
    "and_more",
    "claim_state",
    "counted",
    "described",
    "duration_cell",
    "duration_of",
    "moment_of",
    "place_of",
    "who",
]

_NEVER_S: Final = 2**34
"""This time (in the year 2514) or a later one stands for "never", and may be beyond what the system can format."""


def and_more(first: str, count: int) -> str:
    """The first of `count` things, with the number of the others."""
    if count <= 1:
        return first
    return f"{first} and {count - 1} more"


def moment_of(seconds: float) -> str:
    """Seconds since 1970 as a local date and time, with the zone.

    A time that stands for "never" gives "further notice", to follow "until": a `Claim` may be taken for ever.
    """
    if seconds < _NEVER_S:
        return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(seconds))
    return "further notice"


def duration_of(party: ShownAge) -> str:
    """How long a holder or waiter has held or waited, such as "for 3 min"; "" if the replica does not know."""
    return f"for {age_text(party)}" if "for_s" in party else ""


def duration_cell(party: ShownAge) -> str:
    """`duration_of` for a table."""
    return duration_of(party).removeprefix("for ") or "-"


def who(party: ShownParty) -> str:
    """A holder or waiter as messages name it, such as "job.py (session 7) in acquire, for 3 min"."""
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
    """Who has taken a `Claim`, and until when; "" unless the object is a `Claim` that is taken."""
    if "taken_until" not in entry:
        return ""
    until = moment_of(entry["taken_until"])
    if entry["taken_by"]:
        return f"taken by {entry['taken_by']} until {until}"
    return f"taken until {until}"


def described(entry: ObjectName) -> str:
    """The object as messages name it, such as "Lock 'orders' of shop"."""
    text = f"{entry['kind']} {entry['name']!r}"
    if place := place_of(entry):
        text += f" of {place}"
    return escaped(text)


def place_of(entry: ObjectName) -> str:
    """The object's namespace or project, as `dthreading locks` shows it."""
    return entry.get("project", entry["namespace"])
