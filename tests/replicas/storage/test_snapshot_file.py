# SPDX-License-Identifier: Apache-2.0
"""Snapshots: written in slices, received in parts, replaced as a whole."""

import contextlib
import random
import threading

import msgpack
import pytest

from replicas.paxos.values import Ballot, Configuration, Member, Promised
from replicas.storage import MemoryStorage, SnapshotDamaged, SnapshotFileWriter, SnapshotHeader, Storage, StorageFailed
from replicas.storage.memory import MemorySnapshotWriter
from replicas.storage.snapshot_file import SYNC_SLICE_BYTES
from tests.faults.sim.core.disk import PowerCut, SimulatedDisk
from tests.replicas.storage.crashes.recorder import RecordingDisk
from tests.replicas.storage.harness import accepted, formatted, header, open_storage, reopen, take_snapshot, view_of


@pytest.fixture
def disk() -> SimulatedDisk:
    return SimulatedDisk(random.Random(0))


@pytest.fixture(params=["disk", "memory"])
def storage(request: pytest.FixtureRequest, disk: SimulatedDisk) -> Storage | MemoryStorage:
    if request.param == "disk":
        return formatted(disk)
    memory = MemoryStorage()
    memory.format(b"i" * 16)
    return memory


def test_snapshot_is_replaced_during_backup_on_disk_that_replaces_no_open_file(disk: SimulatedDisk) -> None:
    disk.replaces_open_files = False
    storage = formatted(disk)
    first = random.Random(1).randbytes(SYNC_SLICE_BYTES + 1)
    take_snapshot(storage, 5, first)
    backup = storage.whole_snapshot()
    beginning = next(backup)
    take_snapshot(storage, 6, b"second")
    assert beginning + b"".join(backup) == first
    assert storage.read_snapshot(0, 100) == b"second"


def test_snapshot_is_written_and_read_in_parts(storage: Storage | MemoryStorage) -> None:
    """The reader chooses the size of the parts, and a short part marks the end."""
    contents = random.Random(1).randbytes(10_000)
    writer = storage.begin_snapshot(header(5))
    for offset in range(0, len(contents), 333):
        assert writer.offset == offset
        writer.write(contents[offset : offset + 333])
    assert storage.snapshot is None
    finished = writer.finish()
    assert storage.snapshot == finished
    assert finished.size == len(contents)
    assert finished[:4] == header(5)[:4]
    parts = [storage.read_snapshot(offset, 1000) for offset in range(0, 11_000, 1000)]
    assert b"".join(parts) == contents
    assert parts[-1] == b""
    assert storage.read_snapshot(20_000, 10) == b""


def test_snapshot_received_from_peer_matches_source(storage: Storage | MemoryStorage) -> None:
    source = MemoryStorage()
    announced = take_snapshot(source, 7, b"contents" * 100)
    writer = storage.receive_snapshot(SnapshotHeader.decode(announced.encode()))
    while writer.offset < announced.size:
        writer.write(source.read_snapshot(writer.offset, 150))
    assert writer.finish() == announced
    assert storage.snapshot == announced
    assert storage.read_snapshot(0, 10_000) == b"contents" * 100


def test_aborted_snapshot_keeps_previous_one(storage: Storage | MemoryStorage) -> None:
    before = take_snapshot(storage, 3, b"before")
    writer = storage.begin_snapshot(header(5))
    writer.write(b"after")
    writer.abort()
    writer.abort()
    assert storage.snapshot == before
    assert storage.read_snapshot(0, 100) == b"before"
    assert take_snapshot(storage, 6).slot == 6


def write_all(writer: SnapshotFileWriter | MemorySnapshotWriter, contents: bytes) -> SnapshotHeader:
    writer.write(contents)
    return writer.finish()


@pytest.mark.parametrize("damage", ["other bytes", "too short", "too long"])
def test_corrupt_transfer_is_refused_and_keeps_previous_snapshot(storage: Storage | MemoryStorage, damage: str) -> None:
    """The local disk is not at fault, so the process continues and may fetch the snapshot again."""
    before = take_snapshot(storage, 3, b"before")
    announced = take_snapshot(MemoryStorage(), 7, b"contents")
    writer = storage.receive_snapshot(announced)
    with pytest.raises(SnapshotDamaged):
        write_all(writer, {"other bytes": b"cOntents", "too short": b"content", "too long": b"contents!"}[damage])
    assert storage.snapshot == before
    writer = storage.receive_snapshot(announced)
    writer.write(b"contents")
    assert writer.finish() == announced


def test_older_snapshot_does_not_replace_newer(storage: Storage | MemoryStorage) -> None:
    """A peer's newer snapshot arrives while a local one is being written."""
    own = storage.begin_snapshot(header(5))
    own.write(b"own")
    announced = take_snapshot(MemoryStorage(), 9, b"received")
    received = storage.receive_snapshot(announced)
    received.write(b"received")
    received.finish()
    assert own.finish() == announced
    assert storage.read_snapshot(0, 100) == b"received"


@pytest.mark.parametrize(
    "damage",
    [b"", b"\xc1", b"\x90", b"\x96\x01\x02\x03\x04\x05\x06", header(5).encode(), header(5)._replace(slot=0).encode()],
)
def test_malformed_header_raises_snapshot_damaged(damage: bytes) -> None:
    with pytest.raises(SnapshotDamaged):
        SnapshotHeader.decode(damage)


@pytest.mark.parametrize("configuration", [b"cut short", [0] * 24, dict.fromkeys("abcdefgh"), None])
def test_header_with_malformed_configuration_raises_snapshot_damaged(configuration: object) -> None:
    slot, _, *rest = msgpack.unpackb(header(5)._replace(checksum=b"c" * 16).encode())
    with pytest.raises(SnapshotDamaged):
        SnapshotHeader.decode(msgpack.packb([slot, configuration, *rest]))


def test_header_decode_raises_only_snapshot_damaged() -> None:
    whole = header(5)._replace(size=3, checksum=b"c" * 16).encode()
    for offset in range(len(whole)):
        for mask in (0x01, 0x20, 0x80, 0xFF):
            damaged = bytearray(whole)
            damaged[offset] ^= mask
            with contextlib.suppress(SnapshotDamaged):
                SnapshotHeader.decode(bytes(damaged))


def test_install_keeps_promise_and_later_entries(disk: SimulatedDisk) -> None:
    storage = formatted(disk)
    storage.sync([Promised(Ballot(4, 2)), *(accepted(slot) for slot in range(1, 9))])
    announced = take_snapshot(MemoryStorage(), 5, b"contents")
    writer = storage.receive_snapshot(announced)
    writer.write(b"contents")
    writer.finish()
    for view in (view_of(reopen(disk)), view_of(reopen(disk))):
        assert view.promised == Ballot(4, 2)
        assert view.entries == (accepted(6), accepted(7), accepted(8))
        assert view.snapshot == (5, b"contents")


def test_log_continues_after_installed_snapshot(disk: SimulatedDisk) -> None:
    """A replica that was far behind has no entries between its old log and the snapshot."""
    storage = formatted(disk)
    storage.sync([accepted(1), accepted(2)])
    take_snapshot(storage, 100)
    storage.sync([accepted(101)])
    assert view_of(reopen(disk)).entries == (accepted(101),)


def test_interrupted_transfer_can_be_restarted(disk: SimulatedDisk) -> None:
    """The peer falls silent, or this process ends. The leftovers do not obstruct the next transfer."""
    storage = formatted(disk)
    announced = take_snapshot(MemoryStorage(), 5, b"contents")
    storage.receive_snapshot(announced).write(b"cont")
    writer = storage.receive_snapshot(announced)
    writer.write(b"con")
    assert "snapshot.received" in disk.names()
    storage = reopen(disk)
    assert "snapshot.received" not in disk.names()
    writer = storage.receive_snapshot(announced)
    writer.write(b"contents")
    assert writer.finish() == announced


def test_snapshot_io_is_limited_to_one_slice_per_step(disk: SimulatedDisk) -> None:
    storage = formatted(disk)
    writer = storage.begin_snapshot(header(5))
    for _ in range(40):
        writer.write(bytes(SYNC_SLICE_BYTES // 8))
    steps = 0
    while writer.advance():
        steps += 1
    assert steps >= 5
    assert not writer.advance()
    assert storage.snapshot is not None
    assert storage.snapshot.size == 5 * SYNC_SLICE_BYTES


def test_snapshot_is_verified_before_replacing_previous_one(disk: SimulatedDisk) -> None:
    storage = formatted(disk)
    take_snapshot(storage, 3, b"before")
    writer = storage.begin_snapshot(header(5))
    writer.write(b"after")
    assert writer.advance()
    disk.flip("snapshot.new", 2)
    with pytest.raises(StorageFailed, match="did not keep"):
        writer.finish()
    with pytest.raises(StorageFailed):
        storage.sync([accepted(1)])
    assert view_of(reopen(disk)).snapshot == (3, b"before")


def test_snapshot_replacement_is_atomic_under_power_cut() -> None:
    found = set()
    for moment in range(14):
        for seed in range(15):
            disk = SimulatedDisk(random.Random(seed))
            storage = formatted(disk)
            take_snapshot(storage, 3, b"before" * 500)
            disk.cut_power_after = moment
            with contextlib.suppress(PowerCut):
                take_snapshot(storage, 5, b"after" * 500)
            disk.crash()
            snapshot = view_of(open_storage(disk)).snapshot
            assert snapshot in ((3, b"before" * 500), (5, b"after" * 500))
            found.add(snapshot)
    assert len(found) == 2


def test_recovered_entries_are_released_from_memory(disk: SimulatedDisk) -> None:
    """Consensus has its own copy of them."""
    storage = formatted(disk)
    storage.sync([accepted(slot) for slot in range(1, 100)])
    storage = reopen(disk)
    assert len(storage.recovered.durable.entries) == 99
    take_snapshot(storage, 99)
    assert storage.recovered.durable.entries == ()


def test_snapshot_promise_is_recovered_and_survives_next_snapshot() -> None:
    """After installing a snapshot, a replica must refuse a deposed leader. The promise that came with the snapshot may
    be stored nowhere else, so it is part of the snapshot file, and a later snapshot with a lower promise does not lower
    it.
    """
    disk = SimulatedDisk(random.Random(1))
    storage = Storage.open(disk, segment_bytes=64 * 1024)
    storage.format(b"incarnation")
    configuration = Configuration("cluster", 1, (Member(1, "a", b"i"),), b"")
    for slot, promised in ((10, Ballot(7, 2)), (20, Ballot(4, 1))):
        peers = Storage.open(SimulatedDisk(random.Random(2)), segment_bytes=64 * 1024)
        peers.format(b"another")
        writer = peers.begin_snapshot(SnapshotHeader(slot, configuration, 5, b"digest", promised))
        writer.write(b"contents")
        header = SnapshotHeader.decode(writer.finish().encode())
        receiver = storage.receive_snapshot(header)
        receiver.write(b"contents")
        receiver.finish()
        storage.close()
        disk.crash()
        storage = Storage.open(disk, segment_bytes=64 * 1024)
        assert storage.recovered.durable.promised == Ballot(7, 2)
        assert storage.recovered.durable.snapshot_slot == slot


def test_snapshot_is_synced_once_for_each_slice(monkeypatch: pytest.MonkeyPatch) -> None:
    """A sync for each chunk would be slow, and a single one at the end would hold up the log's syncs."""
    monkeypatch.setattr("replicas.storage.snapshot_file.SYNC_SLICE_BYTES", 4)
    disk = RecordingDisk()
    writer = formatted(disk).begin_snapshot(header(5))
    disk.ops.clear()
    for _ in range(5):
        writer.write(b"ab")
    assert [op.kind for op in disk.ops] == ["write", "write", "sync"] * 2 + ["write"]


@pytest.mark.parametrize(
    ("index", "value"),
    [(0, 0), (0, 1.0), (2, [1]), (3, "digest"), (4, [1, "1"]), (5, -1), (5, 1.0), (6, b"short"), (6, None)],
)
def test_header_with_a_bad_field_raises_snapshot_damaged(disk: SimulatedDisk, index: int, value: object) -> None:
    fields = msgpack.unpackb(take_snapshot(formatted(disk), 1, b"").encode())
    assert SnapshotHeader.decode(msgpack.packb(fields)).slot == 1
    fields[index] = "x" * len(fields[index]) if value is None else value
    with pytest.raises(SnapshotDamaged, match="wrong type"):
        SnapshotHeader.decode(msgpack.packb(fields))


def test_snapshot_of_the_same_slot_does_not_replace_the_promise(storage: Storage | MemoryStorage) -> None:
    """The promise that came with a peer's snapshot may be stored nowhere else."""
    own = storage.begin_snapshot(header(5))
    announced = take_snapshot(MemoryStorage(), 5)._replace(promised=Ballot(7, 2))
    write_all(storage.receive_snapshot(announced), b"contents")
    assert write_all(own, b"contents") == announced


def test_aborted_snapshot_is_not_installed_by_a_later_step(storage: Storage | MemoryStorage) -> None:
    writer = storage.begin_snapshot(header(5))
    writer.write(b"cont")
    writer.abort()
    assert not writer.advance()
    assert storage.snapshot is None


def test_transfer_that_is_too_long_leaves_no_file(disk: SimulatedDisk) -> None:
    storage = formatted(disk)
    before = disk.names()
    with pytest.raises(SnapshotDamaged):
        storage.receive_snapshot(take_snapshot(MemoryStorage(), 5, b"contents")).write(b"contents!")
    assert disk.names() == before


def test_closed_storage_begins_no_snapshot(disk: SimulatedDisk) -> None:
    """The directory may belong to another process by then."""
    storage = formatted(disk)
    storage.close()
    for begin in storage.begin_snapshot, storage.receive_snapshot:
        with pytest.raises(StorageFailed, match="not open"):
            begin(header(5))


def test_file_of_a_snapshot_is_needed_only_once_there_is_one(disk: SimulatedDisk) -> None:
    """A replica takes a needed file that is missing for a deleted one."""
    assert formatted(disk).needed_files() == ["identity", "log-0000000001"]


def test_snapshot_can_be_read_while_its_successor_is_renamed(
    disk: SimulatedDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A reader must not wait for a slow disk."""
    storage = formatted(disk)
    take_snapshot(storage, 5, b"first")
    rename, read = disk.rename, []

    def read_and_rename(old: str, new: str) -> None:
        reader = threading.Thread(target=lambda: read.append(storage.read_snapshot(0, 100)), daemon=True)
        reader.start()
        reader.join(10)
        rename(old, new)

    monkeypatch.setattr(disk, "rename", read_and_rename)
    take_snapshot(storage, 6, b"second")
    assert read == [b"first"]
