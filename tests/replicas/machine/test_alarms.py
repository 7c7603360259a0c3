# SPDX-License-Identifier: Apache-2.0
"""What `Time` entries do to the group's clock and to the objects' alarms."""

import pytest

from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine import alarms
from replicas.machine.log_commands import Time
from replicas.migration.versions import READING_AGES_SINCE
from replicas.objects.clock import SOON
from tests.replicas.machine.harness import bench_of
from tests.replicas.machine.test_lifetimes import wait


@pytest.mark.parametrize(("is_brief", "left"), [(False, 0), (True, 2)])
def test_brief_entry_wakes_fewer_objects(monkeypatch: pytest.MonkeyPatch, is_brief: bool, left: int) -> None:
    monkeypatch.setattr(alarms, "_ALARMS_AT_ONCE", alarms._BRIEF_DIVISOR)
    bench = bench_of()
    client = bench.open()
    for name in "abc":
        client.attach("Dict", name).store_for(b"key", 1000, b"value", None)
    bench.do(Time(1, 1, 0, 2, 0, *bench.machine.ballot_in_force, is_leaders=True, is_brief=is_brief))
    assert list(bench.machine.clock.alarms.due.values()).count(SOON) == left


@pytest.mark.parametrize(("round", "is_current"), [(1, True), (2, False)])
def test_clock_is_current_until_another_ballot_is_in_force(round: int, is_current: bool) -> None:
    bench = bench_of()
    wait(bench, 1)
    bench.leads(round)
    assert bench.machine.clock.is_current == is_current


@pytest.mark.parametrize(("version", "fields"), [(READING_AGES_SINCE - 1, 5), (MACHINE_VERSION, 7)])
def test_clock_keeps_the_ages_of_readings_except_in_older_logs(version: int, fields: int) -> None:
    bench = bench_of(version)
    wait(bench, 1)
    assert len(bench.machine.clock.dump()) == fields
