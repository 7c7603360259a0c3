# SPDX-License-Identifier: Apache-2.0
"""Formats the events of a test as a timeline that is short enough to read."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Final, NamedTuple

__all__ = ["LAST_LINES", "Event", "tell"]

LAST_LINES: Final = 20
"""How much of the end of a program's output is shown; enough for a traceback."""


class Event(NamedTuple):
    """One line of the story."""

    at: float
    """By `time.monotonic`, which all processes of a host share."""
    who: str
    what: str
    routine: bool = False
    """There may be thousands like it. Of a run of them, only each party's first and last are shown."""


def tell(events: Iterable[Event], began: float) -> str:
    """One line for each event, with the seconds since `began`."""
    shown: list[Event] = []
    between: dict[str, list[Event]] = defaultdict(list)

    def shorten() -> None:
        for who, alike in between.items():
            if len(alike) > 3:
                alike[1:-1] = [Event(alike[1].at, who, f"... {len(alike) - 2} more")]
            shown.extend(alike)
        between.clear()

    for event in sorted(events, key=_time):
        if event.routine:
            between[event.who].append(event)
        else:
            shorten()
            shown.append(event)
    shorten()
    width = max((len(event.who) for event in shown), default=0)
    return "\n".join(f"{one.at - began:7.2f} s  {one.who:{width}}  {one.what}" for one in sorted(shown, key=_time))


def _time(event: Event) -> float:
    return event.at
