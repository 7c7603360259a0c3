# SPDX-License-Identifier: Apache-2.0
"""The group's clock, and the alarms that wake objects.

Replicas must agree on when an item is due, so no object reads a host's clock. Instead the leader logs `Time` entries,
and only those move the group's clock.

The clock never runs faster than real time. But it is logged only while an alarm is set, so between those entries
`now_us` may be days old. If a put with a delay of one hour added that hour to such an old time, the item would be due
at once. So an operation only notes the delay, and sets its object's alarm to `SOON`. The object adds the delay in
`on_time`, whose time was read after all earlier entries had reached the leader.
"""

from heapq import heapify, heappop, heappush
from typing import Any, Final, NamedTuple

_STALE_ALLOWED: Final = 64
"""The heap is rebuilt when its outdated items outnumber the others by more than this."""


class Timers:
    """A heap of wake-up times, at most one for each object number. The times may be in any one unit.

    Removing an item from the middle of a heap is slow, so a replaced or cancelled timer stays there until it reaches
    the top, or the heap is rebuilt.
    """

    def __init__(self) -> None:
        self.due: dict[int, int] = {}
        """The time of each timer, by the number of its object."""
        # Invariant: each item of `due` is in the heap, as (time, number). Other items of the heap are out of date.
        self._heap: list[tuple[int, int]] = []
        self.earliest: int | None = None
        """The earliest time, which is at the top of the heap; None if no timer is set."""

    def set(self, number: int, due: int | None) -> None:
        """Sets the timer of the object `number` to `due`, or cancels it if `due` is None."""
        if due is None:
            self.due.pop(number, None)
        elif self.due.get(number) != due:
            self.due[number] = due
            heappush(self._heap, (due, number))
        if len(self._heap) > 2 * len(self.due) + _STALE_ALLOWED:
            self._heap = [(time, owner) for owner, time in self.due.items()]
            heapify(self._heap)
        # Discard outdated items until a current one is at the top.
        self.earliest = None
        while self._heap:
            time, first = self._heap[0]
            if self.due.get(first) == time:
                self.earliest = time
                return
            heappop(self._heap)

    def take(self, now: int) -> list[int]:
        """Removes and returns the objects that are due, earliest first."""
        taken: list[int] = []
        while self.earliest is not None and self.earliest <= now:
            _, number = self._heap[0]
            self.set(number, None)
            taken.append(number)
        return taken

    def first(self, now: int, most: int) -> list[int]:
        """Returns up to `most` objects that are due, earliest first, without removing their timers.

        A heap can be read in order only by popping, so the items are pushed back afterwards.
        """
        popped: dict[int, int] = {}
        while self._heap and len(popped) < most:
            time, number = self._heap[0]
            if time > now:
                break
            heappop(self._heap)
            if self.due.get(number) == time:
                popped[number] = time
        for number, time in popped.items():
            heappush(self._heap, (time, number))
        return list(popped)


SOON: Final = 0
"""The time of an alarm that is due at the next `Time` entry."""

WORK_AT_ONCE: Final = 2048
"""The most items that objects handle for one `Time` entry. Other calls wait meanwhile, for some milliseconds."""


class HostClocks(NamedTuple):
    """A reading of a replica's monotonic and wall clocks. Two readings are comparable only if the clock ids match."""

    boot: int
    """The id of the monotonic clock, which changes with each boot."""
    steady_us: int
    host: int
    """The id of the wall clock."""
    wall_us: int


class Time(NamedTuple):
    """A log entry with the group's time, and the `HostClocks` of the replica that has read it.

    The fields are flat because this is the format of the log. The entry is ignored below machine version 5, and unless
    the ballot (`round`, `replica`) is in force.
    """

    now_us: int
    boot: int
    steady_us: int
    host: int
    wall_us: int
    round: int
    replica: int
    is_leaders: bool
    """Whether the reading is the leader's. A follower's reading only updates `GroupClock.offsets` and `read_at`."""
    is_brief: bool = False
    """Whether the entry does only a fraction of `WORK_AT_ONCE`. Any number of such entries may be in flight."""


class SteadyClock(NamedTuple):
    """A log entry that ties the steady clock of classes to the group's clock, so that any leader can continue it.

    It is ignored below TWO_CLOCKS_SINCE, and unless the ballot (`round`, `replica`) is in force.
    """

    ahead_us: int
    """How far the steady clock is ahead of the group's."""
    wall_lead_ms: int
    """No leader's time of day has been further ahead of the steady clock. See `election_floor` for its use."""
    round: int
    replica: int


class GroupClock:
    """The replicated part of the clock; `Timekeeper` proposes the entries."""

    def __init__(self) -> None:
        self.now_us = 0
        """The latest time in the log. Only differences have a meaning."""
        self.wall_us = 0
        """The leader's wall clock at `now_us`, in microseconds since 1970. It is for display only."""
        self.slot = 0
        """The log slot of the entry that last set `now_us`, or 0."""
        self.is_current = False
        """Whether the present leader has set `now_us`. The state machine resets this when the leader changes."""
        self.offsets: dict[int, int] = {}
        """For the id of each host's clock, a lower bound on how far the group's clock is ahead of it. A new leader uses
        the offsets of its own clocks to continue the group's time.
        """
        self.read_at: dict[int, int] = {}
        """For the same ids, the group's time at the reading that gave the offset. Empty below READING_AGES_SINCE."""
        self.steady: SteadyClock | None = None
        """The last `SteadyClock` entry. Snapshots have it beside the time of users' classes."""
        self.alarms = Timers()
        """When each object's `on_time` is due. Call `Services.touch` on an object before changing its alarm."""

    def set_alarm(self, number: int, due_us: int) -> None:
        """Schedules `on_time` of the object `number` for `due_us`, unless the object has an earlier alarm."""
        current_us = self.alarms.due.get(number)
        if current_us is None or due_us < current_us:
            self.alarms.set(number, due_us)

    def set(self, time: Time, slot: int) -> None:
        """Applies a `Time` entry. The caller runs the alarms that have become due."""
        if time.is_leaders:
            if not self.is_current:
                self.offsets.clear()  # a new leader may have lost time, which must not be made up later
                self.read_at.clear()
            self.now_us = max(self.now_us, time.now_us)
            self.wall_us = time.wall_us
            self.slot = slot
            self.is_current = True
        self.offsets[time.boot] = time.now_us - time.steady_us
        self.offsets[time.host] = time.now_us - time.wall_us

    def note_reading(self, time: Time) -> None:
        """Records when the offsets of that entry's clocks were read."""
        self.read_at[time.boot] = self.read_at[time.host] = time.now_us

    def age_us(self, clock_id: int, host: HostClocks) -> int | None:
        """How long before `now_us` the offset of that clock of `host` was read; None if that is unknown."""
        if clock_id in self.read_at:
            return max(0, self.now_us - self.read_at[clock_id])
        # Below READING_AGES_SINCE, the age is known only for the host whose entry has set `now_us`. The offset of its
        # wall clock identifies that host.
        has_set_now = self.offsets.get(host.host) == self.now_us - self.wall_us
        if has_set_now and clock_id in self.offsets:
            return 0
        return None

    def to_wall_ms(self, steady_ms: int) -> int:
        """For display, the time of day at which the steady clock of users' classes shows `steady_ms`."""
        if self.steady is None or not self.wall_us:
            return steady_ms
        return steady_ms + (self.wall_us - self.now_us - self.steady.ahead_us) // 1000

    def dump(self) -> tuple[object, ...]:
        """Returns the clock's state as plain values. Each alarm is saved with its object."""
        state = self.now_us, self.wall_us, self.slot, self.is_current, tuple(self.offsets.items())
        # Below READING_AGES_SINCE nothing is appended, so that a stored log is replayed to the state that wrote it.
        return *state, *self.read_at.items()

    def load(self, state: tuple[Any, ...]) -> None:
        """The inverse of `dump`."""
        self.now_us, self.wall_us, self.slot, self.is_current, offsets, *read_at = state
        self.offsets = dict(offsets)
        self.read_at = dict(read_at)
