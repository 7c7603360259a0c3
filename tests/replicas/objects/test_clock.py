# SPDX-License-Identifier: Apache-2.0
"""The replicated part of the group's clock."""

from __future__ import annotations

from dthreading.wire.versions import MACHINE_VERSION
from replicas.objects.clock import GroupClock, Time
from tests.replicas.machine.harness import bench_of


def test_set_alarm_keeps_the_earlier_one() -> None:
    clock = GroupClock()
    for due_us in (20, 10, 30):
        clock.set_alarm(1, due_us)
    assert clock.alarms.due == {1: 10}


def test_clock_never_goes_back() -> None:
    clock = GroupClock()
    for slot, now_us in enumerate((20, 10), 1):
        clock.set(Time(now_us, 1, 0, 2, 0, 1, 1, is_leaders=True), slot)
    assert clock.now_us == 20


def test_first_reading_of_a_new_leader_discards_the_offsets_of_other_clocks() -> None:
    """The new leader may have lost time, which a later one must not make up, or delays would be cut short."""
    bench = bench_of(MACHINE_VERSION)
    bench.do(Time(100, 1, 0, 2, 0, 1, 1, is_leaders=True))
    bench.leads(2, 2)
    bench.do(Time(100, 3, 0, 4, 0, 2, 2, is_leaders=True))
    assert (list(bench.machine.clock.offsets), list(bench.machine.clock.read_at)) == ([3, 4], [3, 4])
