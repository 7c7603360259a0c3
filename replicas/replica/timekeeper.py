# SPDX-License-Identifier: Apache-2.0
"""Proposes the `Time` entries that move the group's clock, when an alarm is due.

A leader runs the clock on from its last entry by its own steady clock. A new leader adds only the time that it knows to
have passed since that entry, so no alarm rings early, whatever the hosts' wall clocks say: the time since it applied
the entry, or what its own clock shows against the reading that it has logged. After a reboot, that is its wall clock.
"""

from __future__ import annotations

from collections.abc import Callable

from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.objects.clock import GroupClock, HostClocks, Time

__all__ = ["HostClocks", "Timekeeper"]


class Timekeeper:
    """One replica's side.

    Args:
        read: reads its host's clocks.
        propose: puts a command into the log, while it leads.

    """

    def __init__(self, read: Callable[[], HostClocks], propose: Callable[[bytes], None]) -> None:
        self._read, self._propose = read, propose
        self._offset_us = 0
        """How far the group's clock is ahead of the steady one, at least."""
        self._seen = -1
        """The entry from which that follows."""
        self._ballot = self._reported = (0, 0)
        self._proposed_us = 0
        self._full_us = 0
        """The time of the last proposal that was not brief."""
        self.is_stale = False
        """Whether an alarm is due while an entry is in flight. A call that arrives now needs a brief one before it."""

    @property
    def now_us(self) -> int:
        """The group's time, while it leads."""
        return self._read().steady_us + self._offset_us

    def follow(self, machine: Machine, ballot: tuple[int, int]) -> list[Time]:
        """To be called often on a follower of `ballot`. Returns its reading to submit, once for each leader."""
        clock = machine.clock
        self._observe(clock)
        if not clock.is_current or machine.ballot_in_force != ballot or self._reported == ballot:
            return []
        self._reported, host = ballot, self._read()
        time = Time(host.steady_us + self._offset_us, *host, *ballot, is_leaders=False)
        return [] if host.boot in clock.offsets else [time]

    def _observe(self, clock: GroupClock) -> None:
        if clock.slot != self._seen:
            self._seen, self._offset_us = clock.slot, clock.now_us - self._read().steady_us

    def start_leading(self, machine: Machine) -> None:
        """Its replica leads, and has applied all earlier entries."""
        clock, host = machine.clock, self._read()
        self._observe(clock)
        if host.boot in clock.offsets:
            self._offset_us = max(self._offset_us, clock.offsets[host.boot])
        elif host.host in clock.offsets:
            self._offset_us = max(self._offset_us, clock.offsets[host.host] + host.wall_us - host.steady_us)
        self._ballot, self._proposed_us, self._full_us = machine.ballot_in_force, clock.now_us, 0
        self.record(clock)

    def stop_leading(self) -> None:
        """It no longer leads."""
        self.is_stale = False

    def record(self, clock: GroupClock) -> None:
        """Proposes the time if any object waits for one, so that the next leader can go on from here."""
        if clock.alarms.due:
            self.propose()

    def check(self, clock: GroupClock) -> None:
        """Proposes the time if an alarm is due. One full entry is in flight at a time, so that calls come between."""
        due_us = clock.alarms.earliest
        self.is_stale = due_us is not None and due_us <= self.now_us
        if self.is_stale and self._full_us <= clock.now_us:
            self.propose()

    def propose(self, *, is_brief: bool = False) -> None:
        """Proposes the time."""
        host = self._read()
        self._proposed_us, self.is_stale = max(host.steady_us + self._offset_us, self._proposed_us + 1), False
        if not is_brief:
            self._full_us = self._proposed_us
        time = Time(self._proposed_us, *host, *self._ballot, is_leaders=True, is_brief=is_brief)
        self._propose(log_commands.codec.encode(time))

    def pause_ms(self, clock: GroupClock) -> int | None:
        """How long it is until `check` is due; None if no alarm is set, or a full entry is in flight."""
        due_us = clock.alarms.earliest
        if due_us is None or self._full_us > clock.now_us:
            return None
        return max(0, (due_us - self.now_us) // 1000) + 1
