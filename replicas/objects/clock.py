# SPDX-License-Identifier: Apache-2.0
"""The group's clock, which only `Time` entries move, and the objects' alarms.

The clock never runs faster than real time, but it is only logged while an alarm is due, so between those entries
`now_us` may be days old. An object therefore never adds a delay to it in an operation. It notes the delay, sets its
alarm to `SOON`, and adds the delay in `on_time`: that time was read after all earlier entries had reached the leader.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from replicas.objects.timers import Timers

__all__ = ["SOON", "WORK_AT_ONCE", "GroupClock", "HostClocks", "Time"]

SOON: Final = 0
"""An alarm that the next `Time` entry rings."""

WORK_AT_ONCE: Final = 2048
"""The most items that one `Time` entry has the objects handle. Other calls wait meanwhile, for some milliseconds."""


class HostClocks(NamedTuple):
    """A reading of a replica's own clocks. Readings can be compared only if they have the same name."""

    boot: int
    """The name of the steady clock, which starts anew with each boot."""
    steady_us: int
    host: int
    """The name of the wall clock."""
    wall_us: int


class Time(NamedTuple):
    """The group's time, and the `HostClocks` of the replica that has read it. Ignored unless the ballot (round,
    replica) is in force, and below machine version 5.
    """

    now_us: int
    boot: int
    steady_us: int
    host: int
    wall_us: int
    round: int
    replica: int
    is_leaders: bool
    """If not, it only records that replica's clocks."""
    is_brief: bool = False
    """Whether it does only a fraction of `WORK_AT_ONCE`. Any number of such entries may be in flight."""


class GroupClock:
    """The replicated part of the clock; `Timekeeper` proposes the entries."""

    def __init__(self) -> None:
        self.now_us = 0
        """The latest time in the log. Only differences have a meaning."""
        self.wall_us = 0
        """The leader's wall clock at that time, in microseconds since 1970: for display only."""
        self.slot = 0
        """The entry that has set it; 0: none yet."""
        self.is_current = False
        """Whether the leader in force has set it."""
        self.offsets: dict[int, int] = {}
        """By the name of a host's clock, how far the group's clock is ahead of it, at least."""
        self.alarms = Timers()
        """By object number, when its `on_time` is to be called. An object is touched before its alarm changes."""

    def set_alarm(self, number: int, due_us: int) -> None:
        """Has that object's `on_time` called once the clock has reached `due_us`, unless it has an earlier alarm."""
        if due_us < self.alarms.due.get(number, due_us + 1):
            self.alarms.set(number, due_us)

    def set(self, time: Time, slot: int) -> None:
        """Applies an entry, without ringing the alarms."""
        if time.is_leaders:
            if not self.is_current:
                self.offsets.clear()  # a new leader may have lost time, which must not be made up later
            self.now_us, self.wall_us = max(self.now_us, time.now_us), time.wall_us
            self.slot, self.is_current = slot, True
        self.offsets[time.boot] = time.now_us - time.steady_us
        self.offsets[time.host] = time.now_us - time.wall_us

    def dump(self) -> tuple[Any, ...]:
        """Its state as plain values. Each alarm is saved with its object."""
        return self.now_us, self.wall_us, self.slot, self.is_current, tuple(self.offsets.items())

    def load(self, state: tuple[Any, ...]) -> None:
        """The inverse of `dump`."""
        self.now_us, self.wall_us, self.slot, self.is_current, offsets = state
        self.offsets = dict(offsets)
