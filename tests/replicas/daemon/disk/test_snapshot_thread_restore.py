# SPDX-License-Identifier: Apache-2.0
"""The garbage collector is disabled while a snapshot loads, and its state is restored even after an error."""

import gc
from collections.abc import Iterable

import pytest

from replicas.daemon.disk.snapshot_thread import restore_machine
from replicas.machine.bugs import UnusableState
from replicas.machine.core import Machine
from replicas.paxos.values import Configuration, Member
from replicas.storage import MemoryStorage, SnapshotHeader
from tests.replicas.machine.harness import Bench, settings_of

CONFIGURATION = Configuration("test", 1, (Member(1, "r1", b"1"),), settings_of())


def stored(data: bytes, slot: int) -> MemoryStorage:
    storage = MemoryStorage()
    storage.format(b"here")
    writer = storage.begin_snapshot(SnapshotHeader(slot, CONFIGURATION, 0, b""))
    writer.write(data)
    writer.finish()
    return storage


@pytest.mark.parametrize("collects", [True, False])
def test_gc_is_disabled_during_snapshot_load_and_then_restored(collects: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    bench = Bench(Machine(CONFIGURATION))
    bench.open().attach("Lock", "l").acquire(True, 1)
    whole = bench.machine.dump()
    seen: list[bool] = []
    restore = Machine.restore

    def watched(chunks: Iterable[bytes]) -> Machine:
        seen.append(gc.isenabled())
        return restore(chunks)

    monkeypatch.setattr(Machine, "restore", watched)
    before = gc.isenabled()
    try:
        (gc.enable if collects else gc.disable)()
        assert restore_machine(stored(whole, bench.machine.applied)).dump() == whole
        assert gc.isenabled() == collects
        with pytest.raises(UnusableState, match="cut short"):
            restore_machine(stored(whole[:-1], bench.machine.applied))
        assert gc.isenabled() == collects
    finally:
        (gc.enable if before else gc.disable)()
    assert seen == [False, False]
