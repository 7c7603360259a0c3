# SPDX-License-Identifier: Apache-2.0
"""The fences that a group has skipped, by which it recognises a grant of a lost history."""

from replicas.machine.core import Machine
from replicas.machine.log_commands import RaiseFences
from replicas.machine.snapshot_records import RecordType
from replicas.machine.snapshot_writer import image_of_head
from tests.replicas.machine.harness import Bench, bench_of


def test_skipped_fences_are_in_snapshots(bench: Bench) -> None:
    lock = bench.open().attach("Lock", "orders")
    bench.do(RaiseFences(1000))
    granted = lock.acquire(True, 1)
    bench.do(RaiseFences(2000))
    restored = Machine.restore([bench.machine.dump()])
    assert [fence for fence in range(1, 2100) if restored.may_have_granted(fence)] == [granted]


def test_snapshot_of_version_11_has_none() -> None:
    machine = bench_of(11).machine
    machine._skip_fences(1000, 11)
    assert machine.fence == 1000
    assert RecordType.SKIPPED_FENCES not in [record[0] for record in image_of_head(machine)]
