# SPDX-License-Identifier: Apache-2.0
"""Formats the events of a test as a timeline that is short enough to read."""

from collections import defaultdict
from collections.abc import Iterable
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

LAST_LINES: Final = 20
"""How many lines from the end of a program's output are shown; enough for a traceback."""

RUN_MAX: Final = 3
"""The longest run of routine events that is shown whole. A shortened run also takes three lines."""


class Event(NamedTuple):
    """One line of the timeline."""

    at: float
    """The time, by `time.monotonic`, which all processes of a host share."""
    who: str
    """The party that the event concerns, such as a program or a machine."""
    what: str
    routine: bool = False
    """Whether the event may be omitted. Of consecutive routine events, each party's first and last are shown."""


def format_timeline(events: Iterable[Event], began: float) -> str:
    """Returns one line for each event, with the seconds since `began`."""
    shown: list[Event] = []
    for is_routine, run in groupby(sorted(events, key=attrgetter("at")), key=attrgetter("routine")):
        if is_routine:
            shown += _shorten(run)
        else:
            shown += run
    shown.sort(key=attrgetter("at"))  # `_shorten` has grouped the events by party
    width = max((len(event.who) for event in shown), default=0)
    return "\n".join(f"{event.at - began:7.2f} s  {event.who:{width}}  {event.what}" for event in shown)


def _shorten(run: Iterable[Event]) -> Iterable[Event]:
    """Yields each party's first and last event, and a count in place of those between them.

    A party with at most `RUN_MAX` events keeps them all.
    """
    by_party: dict[str, list[Event]] = defaultdict(list)
    for event in run:
        by_party[event.who].append(event)
    for who, events in by_party.items():
        if len(events) <= RUN_MAX:
            yield from events
        else:
            first, *omitted, last = events
            yield first
            yield Event(omitted[0].at, who, f"... {len(omitted)} more")
            yield last
