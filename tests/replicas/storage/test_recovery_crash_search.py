# SPDX-License-Identifier: Apache-2.0
"""The crash search over 50,000 distinct states, and tests of the crash model itself.

To search deeper, see `python -m tests.replicas.storage.crashes --help`.
"""

import random
import re

import pytest

from tests.replicas.storage.crashes import states
from tests.replicas.storage.crashes.crash_model import Unsynced
from tests.replicas.storage.crashes.package_copy import load
from tests.replicas.storage.crashes.recorder import Op, RecordingDisk
from tests.replicas.storage.crashes.replay import replay, state_of
from tests.replicas.storage.crashes.search import Search, digest_of
from tests.replicas.storage.crashes.workload import Workload
from tests.scale import SCALE

STATES = 50_000 * SCALE
PARTS = 5
KNOWN: set[bytes] = set()
"""Shared by all parts of the search, so that no state counts twice."""


@pytest.mark.every_part
@pytest.mark.timeout(600 + STATES // 100)
@pytest.mark.parametrize("part", range(PARTS))
@pytest.mark.deep
def test_no_crash_state_loses_acknowledged_records(part: int) -> None:
    """The search covers each prefix of the operations, subsets of the unsynced ones, torn sectors, and crashes during
    recovery. oracle.py says which results are allowed.
    """
    search = Search(load("small"), len(KNOWN) + STATES // PARTS, known=KNOWN)
    failure = search.run(seed=part * 1_000_000)
    assert failure is None, f"{failure}\nagain: python -m tests.replicas.storage.crashes --replay {failure.name}"
    assert sum(search.counts.values()) == STATES // PARTS
    assert all(count > STATES // PARTS // 100 for count in search.counts.values())
    assert len(search.counts) == 4


def test_workloads_cover_all_storage_operations() -> None:
    """A few workloads must already include each kind of operation, file and ending."""
    workloads = [Workload(load("small"), seed) for seed in range(20)]
    ops = [op for workload in workloads for life in workload.lives for op in life.ops]
    assert all(workload.ended_by is None for workload in workloads)
    assert {op.kind for op in ops} == {
        *("create", "truncate", "write", "rename", "remove", "sync", "sync range", "sync names"),
    }
    names = {op.name for op in ops}
    assert {"identity.new", "log.next", "snapshot.new", "snapshot.received", "log-0000000004"} <= names
    removed = {op.name for op in ops if op.kind == "remove"}
    assert {"snapshot.new", "snapshot.received", "log.next"} <= removed
    assert sum(op.kind == "remove" and op.name.startswith("log-") for op in ops) > 20
    assert sum(len(workload.lives) > 2 for workload in workloads) > 3
    # Several files are unsynced at once: a batch, and the work of another thread.
    unsynced = [
        life.unsynced(prefix) for life in workloads[0].lives + workloads[1].lives for prefix in range(len(life.ops))
    ]
    assert any(len({atom.op.name for atom in moment.atoms if atom.op.kind == "write"}) > 1 for moment in unsynced)


# --- the crash model --------------------------------------------------------------------------------------------------


def left(disk: RecordingDisk) -> set[tuple[tuple[str, bytes], ...]]:
    unsynced = Unsynced(disk.base)
    for index, op in enumerate(disk.ops):
        unsynced.apply(index, op)
    return {tuple(sorted(state.files.items())) for state in states.untorn(unsynced, random.Random(0))}


def test_crash_model_unsynced_file_may_lose_name_size_or_sectors() -> None:
    disk = RecordingDisk()
    disk.create("a").write(0, b"x" * 512 + b"y" * 10)
    nothing, empty = (), (("a", b""),)
    zeros = (("a", bytes(522)),)
    first, second = (("a", b"x" * 512),), (("a", bytes(512) + b"y" * 10),)
    assert left(disk) == {nothing, empty, zeros, first, second, (("a", b"x" * 512 + b"y" * 10),)}


def test_crash_model_file_sync_covers_contents_but_not_name() -> None:
    disk = RecordingDisk({"a": b"old"})
    file = disk.create("b")
    file.write(0, b"new")
    file.sync()
    assert left(disk) == {(("a", b"old"),), (("a", b"old"), ("b", b"new"))}
    disk.rename("b", "a")
    assert left(disk) == {(("a", b"old"),), (("a", b"old"), ("b", b"new")), (("a", b"new"),)}
    disk.sync()
    assert left(disk) == {(("a", b"new"),)}


def test_crash_model_durable_write_covers_only_its_range() -> None:
    disk = RecordingDisk({"a": bytes(1024)})
    file = disk.open("a")
    file.write(0, b"x" * 512)
    file.write_durable(512, b"y" * 512)
    assert left(disk) == {(("a", bytes(512) + b"y" * 512),), (("a", b"x" * 512 + b"y" * 512),)}


def test_crash_model_truncation_is_independent_of_later_write() -> None:
    disk = RecordingDisk({"a": b"old"})
    disk.create("a").write(0, b"n")
    assert left(disk) == {(("a", b"old"),), (("a", b""),), (("a", b"n"),), (("a", b"nld"),), (("a", b"\0"),)}


def test_crash_model_later_sync_does_not_cover_failed_sync() -> None:
    unsynced = Unsynced({"a": b"old"})
    for index, op in enumerate(
        (
            Op("write", 1, "a", 0, b"lost"),
            Op("sync", 1, "a", failed=True),
            Op("write", 1, "a", 4, b"kept"),
            Op("sync", 1, "a"),
        )
    ):
        unsynced.apply(index, op)
    assert {state.files["a"] for state in states.untorn(unsynced, random.Random(0))} >= {b"old\0kept"}


def test_crash_model_tears_write_at_every_byte() -> None:
    disk = RecordingDisk({"a": bytes(512)})
    disk.open("a").write(0, bytes(range(1, 101)))
    unsynced = Unsynced(disk.base)
    unsynced.apply(0, disk.ops[0])
    found = {state.files["a"] for _, state in states.torn(unsynced, random.Random(0), 1.0, 1.0)}
    assert {bytes(range(1, cut + 1)) + bytes(512 - cut) for cut in range(1, 100)} <= found
    assert {bytes(cut) + bytes(range(cut + 1, 101)) + bytes(412) for cut in range(1, 100)} <= found
    fewer = [number for number, _ in states.torn(unsynced, random.Random(0), 0.1, 0.5)]
    assert 5 < len(fewer) < 40


# --- names of states --------------------------------------------------------------------------------------------------


def test_crash_state_is_replayed_from_its_name() -> None:
    """The replay has the same files, and a readable listing."""
    package = load("small")
    life = Workload(package, 5).lives[0]
    prefix = next(n for n, op in enumerate(life.ops) if op.kind == "sync range")
    name = f"5:0:{prefix}:1"
    wanted = list(states.untorn(life.unsynced(prefix), random.Random(f"5:0:{prefix}")))[1]
    assert digest_of(state_of(package, name)) == digest_of(wanted.files)
    told = replay(package, name)
    assert re.search(r"\d+  write        log-0000000001 \[\d+:\d+\]", told)
    assert "of what was unsynced is left:" in told
    assert "lost" in told
    assert told.splitlines()[-1].startswith("opened, it says: formed by ")
    again = replay(package, f"{name}/1:0")
    assert "the power goes again, after 1 of its operations" in again
