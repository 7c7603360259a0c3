# SPDX-License-Identifier: Apache-2.0
"""The replicated part of the group's clock."""

from __future__ import annotations

from replicas.objects.clock import GroupClock, Time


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
