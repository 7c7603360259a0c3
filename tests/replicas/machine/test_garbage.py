# SPDX-License-Identifier: Apache-2.0
"""Large dicts are freed in parts."""

import pytest

from dthreading.wire.kinds.containers import pack_strings
from replicas.machine.garbage import FREED_AT_ONCE, Garbage
from replicas.objects.large_collections import BY_SERIAL
from tests.replicas.machine.harness import bench_of


def test_each_call_frees_one_part() -> None:
    garbage, large = Garbage(), dict.fromkeys(range(2 * FREED_AT_ONCE + 1))
    garbage.add({1: 2}, large)
    garbage.free_some()
    assert len(large) == FREED_AT_ONCE + 1
    for _ in range(3):
        garbage.free_some()
    assert not garbage._batches


def test_shards_are_dropped_one_by_one_and_stay_whole_for_a_snapshot() -> None:
    garbage, shard = Garbage(), dict.fromkeys(range(1 << BY_SERIAL))
    garbage.add(shard, shard)
    garbage.free_some()
    assert (len(shard), len(garbage._batches[0])) == (1 << BY_SERIAL, 1)


@pytest.mark.no_twins
def test_entries_that_only_a_snapshot_keeps_are_freed_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.machine.garbage.FREED_AT_ONCE", 2)
    bench = bench_of()
    shared = bench.open().attach("List", "x")
    shared.update(pack_strings([b"a", b"b", b"c"]), False)
    snapshot = bench.machine.snapshot()
    shared.cut(None, None)
    while snapshot.step(1000):
        pass
    assert [len(shard) for batch in bench.machine.garbage._batches for shard in batch] == [3]


@pytest.mark.no_twins
def test_entries_of_a_dropped_container_are_freed_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.machine.garbage.FREED_AT_ONCE", 2)
    bench = bench_of()
    bench.open().attach("List", "x").update(pack_strings([b"a", b"b", b"c"]), False)
    bench.object("x").dropped()
    assert [len(shard) for batch in bench.machine.garbage._batches for shard in batch] == [3]
