# SPDX-License-Identifier: Apache-2.0
"""The replicated part of the group's clock."""

from replicas.objects.clock import GroupClock, HostClocks, Time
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
    bench = bench_of()
    bench.do(Time(100, 1, 0, 2, 0, 1, 1, is_leaders=True))
    bench.leads(2, 2)
    bench.do(Time(100, 3, 0, 4, 0, 2, 2, is_leaders=True))
    assert (list(bench.machine.clock.offsets), list(bench.machine.clock.read_at)) == ([3, 4], [3, 4])


def test_reading_without_a_recorded_time_has_an_age_only_if_it_has_set_the_clock() -> None:
    """Older machine versions do not record when a host's clocks were read."""
    clock, leader, follower = GroupClock(), HostClocks(1, 0, 2, 50), HostClocks(3, 0, 4, 70)
    clock.set(Time(100, *leader, 1, 1, is_leaders=True), 1)
    clock.set(Time(90, *follower, 1, 1, is_leaders=False), 2)
    assert [clock.age_us(host.boot, host) for host in (leader, follower)] == [0, None]
    assert clock.age_us(5, leader._replace(boot=5)) is None


def test_reading_is_as_old_as_the_time_that_has_passed_since() -> None:
    clock, host = GroupClock(), HostClocks(3, 0, 4, 70)
    clock.set(Time(100, 1, 0, 2, 0, 1, 1, is_leaders=True), 1)
    clock.note_reading(Time(90, *host, 1, 1, is_leaders=False))
    assert clock.age_us(host.boot, host) == 10


def test_restored_clock_keeps_the_offsets_at_the_next_reading_of_the_same_leader() -> None:
    clock, restored = GroupClock(), GroupClock()
    clock.set(Time(100, 1, 0, 2, 0, 1, 1, is_leaders=True), 1)
    clock.set(Time(100, 3, 0, 4, 0, 1, 1, is_leaders=False), 2)
    restored.load(clock.dump())
    restored.set(Time(110, 1, 10, 2, 10, 1, 1, is_leaders=True), 3)
    assert list(restored.offsets) == [1, 2, 3, 4]
