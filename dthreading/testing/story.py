# SPDX-License-Identifier: Apache-2.0
"""What happened during a test, in order, and short enough to be read."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple

__all__ = ["LAST_LINES", "Event", "tell"]

LAST_LINES: Final = 20
"""So much is shown of the end of a program's output: a traceback, as a rule."""


class Event(NamedTuple):
    """One line of the story."""

    at: float
    """By `time.monotonic`, which all processes of a host share."""
    who: str
    what: str
    routine: bool = False
    """There may be thousands like it. Between two other events, only the first and the last of each party are told."""


def tell(events: Iterable[Event], began: float) -> str:
    """A line for each, with the seconds since `began`."""
    told: list[Event] = []
    between: dict[str, list[Event]] = defaultdict(list)

    def shorten() -> None:
        for who, alike in between.items():
            if len(alike) > 3:
                alike[1:-1] = [Event(alike[1].at, who, f"... {len(alike) - 2} more")]
            told.extend(alike)
        between.clear()

    for event in sorted(events, key=_time):
        if event.routine:
            between[event.who].append(event)
        else:
            shorten()
            told.append(event)
    shorten()
    width = max((len(event.who) for event in told), default=0)
    return "\n".join(f"{one.at - began:7.2f} s  {one.who:{width}}  {one.what}" for one in sorted(told, key=_time))


def _time(event: Event) -> float:
    return event.at
