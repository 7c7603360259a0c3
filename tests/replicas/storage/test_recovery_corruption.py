# SPDX-License-Identifier: Apache-2.0
"""Corruption at rest is detected, distinguished from the effects of a power cut, and never silently ignored."""

import random

import pytest

from replicas.paxos.values import NO_BALLOT, Ballot, ChosenTo, Entry, EntryKind, Promised
from replicas.storage import Storage, StorageError, StorageFailed, StorageRefused, batches
from replicas.storage.end_mark import END_MARK_NAME
from replicas.storage.files import SECTOR
from tests.faults.sim.core.disk import PowerCut, SimulatedDisk
from tests.replicas.storage.harness import accepted, formatted, header, open_storage, reopen, take_snapshot

FIRST = "log-0000000001"


def small_log() -> tuple[SimulatedDisk, dict[int, Entry]]:
    """Three acknowledged batches: small, of many sectors, and a last one of three records in two sectors."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([Promised(Ballot(1, 1)), accepted(1, b"one")])
    storage.sync([Promised(Ballot(2, 1)), accepted(2, b"two" * 300, Ballot(2, 1)), accepted(1, b"new", Ballot(2, 1))])
    storage.sync([Promised(Ballot(3, 2)), *(accepted(slot, b"x" * 150, Ballot(3, 2)) for slot in (3, 4, 5))])
    entries = {told.slot: told for told in reopen(disk).recovered.durable.entries}
    assert len(entries) == 5
    return disk, entries


def simulation_of(disk: SimulatedDisk) -> SimulatedDisk:
    return disk.clone(random.Random(0))


def last_batch(disk: SimulatedDisk, name: str = FIRST) -> tuple[int, int]:
    """The start and end of the last batch."""
    data, position, found = disk.contents(name), 0, (0, 0)
    while (batch := batches.read(data, position)) is not None:
        found = position, position + batch.header.sectors * SECTOR
        position = found[1]
    return found


@pytest.mark.parametrize("mask", [0x01, 0x80, 0xFF])
def test_corrupt_log_byte_never_loses_records_silently(mask: int) -> None:
    """Each acknowledged record is recovered or marked doubtful, or corruption is reported. Damage before the last batch
    is always corruption, damage in the last batch is never taken for a torn tail, and the promise is never lost.
    """
    disk, entries = small_log()
    start, end = last_batch(disk)
    for offset in range(end + SECTOR):
        simulation = simulation_of(disk)
        simulation.flip(FIRST, offset, mask)
        recovered = open_storage(simulation).recovered
        durable = recovered.durable
        if offset < start:
            assert recovered.rot is not None
        elif offset < end:
            assert recovered.rot is None
            assert durable.promised == Ballot(3, 2)
            assert durable.doubtful <= {3, 4, 5}
            for told in durable.entries:
                assert told.slot in durable.doubtful or told == entries[told.slot]
            assert {told.slot for told in durable.entries} | durable.doubtful == entries.keys()
            assert len(durable.doubtful) < 3 or offset < start + SECTOR
        elif offset < end + SECTOR:
            # The sector after the end is neither part of a batch nor blank, which no power cut can cause.
            assert recovered.rot is not None


def test_corrupt_identity_or_snapshot_byte_is_detected_on_open() -> None:
    disk, _ = small_log()
    storage = reopen(disk)
    storage.form(b"formation")
    take_snapshot(storage, 3)
    for name in ("identity", "snapshot"):
        for offset in range(len(disk.contents(name))):
            simulation = simulation_of(disk)
            simulation.flip(name, offset, 0x10)
            try:
                rot = open_storage(simulation).recovered.rot
            except StorageRefused as refusal:
                rot = str(refusal)
                assert name == "identity"
            assert rot is not None
            assert name in rot or "format version" in rot


@pytest.mark.parametrize("sectors", range(1, 4))
def test_zeroed_sector_in_unmarked_last_batch_is_torn_tail(sectors: int) -> None:
    """A power cut leaves zeros, so the batch was never acknowledged and is discarded."""
    disk, entries = small_log()
    disk.remove(END_MARK_NAME)
    start, end = last_batch(disk)
    for first in range(start, end, SECTOR):
        simulation = simulation_of(disk)
        file = simulation.open(FIRST)
        file.write(first, bytes(min(end, first + sectors * SECTOR) - first))
        storage = open_storage(simulation)
        assert storage.recovered.rot is None
        assert storage.recovered.durable.promised == Ballot(2, 1)
        assert storage.recovered.durable.entries == (entries[1], entries[2])
        assert not storage.recovered.durable.doubtful
        assert simulation.contents(FIRST)[start:] == bytes(len(simulation.contents(FIRST)) - start)


def test_corrupt_or_missing_older_segment_is_detected() -> None:
    """A later batch or segment proves that the earlier ones were durable."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    for slot in range(1, 60):
        storage.sync([accepted(slot, b"v" * 300)])
    segments = [name for name in disk.names() if name.startswith("log-")]
    assert len(segments) >= 4
    for name in segments[:-1]:
        for offset in range(3, len(disk.contents(name)), SECTOR):
            simulation = simulation_of(disk)
            simulation.flip(name, offset)
            assert open_storage(simulation).recovered.rot is not None
        simulation = simulation_of(disk)
        simulation.remove(name)
        rot = open_storage(simulation).recovered.rot
        assert rot is not None
        assert "is missing" in rot or "damaged at its beginning" in rot or "is not" in rot


@pytest.mark.parametrize("is_marked", [True, False])
def test_zeroed_sector_of_durable_batch_is_corruption(is_marked: bool) -> None:
    """In the last batch, only the end mark tells a zeroed sector from one that was never written."""
    disk, _ = small_log()
    if not is_marked:
        disk.remove(END_MARK_NAME)
    start, end = last_batch(disk)
    for at in range(0, end, SECTOR):
        simulation = simulation_of(disk)
        simulation.open(FIRST).write(at, bytes(SECTOR))
        rot = open_storage(simulation).recovered.rot
        assert (rot is not None) == (is_marked or at < start)


def test_segment_from_another_log_is_detected() -> None:
    """Its name and batch numbers match and its sectors are intact, so only the hash chain differs."""
    disks = []
    for value in (b"ours" * 75, b"not!" * 75):
        disk = SimulatedDisk(random.Random(0))
        storage = formatted(disk)
        for slot in range(1, 14):
            storage.sync([accepted(slot, value)])
            disks.append(disk.clone(random.Random(0)))
    second = "log-0000000002"
    ours = next(disk for disk in disks if second in disk.names())
    others = [disk for disk in disks[13:] if second in disk.names()]
    assert others
    for other in others:
        simulation = simulation_of(ours)
        simulation.open(second).write(0, other.contents(second))
        assert open_storage(simulation).recovered.rot is not None


def test_identity_without_log_is_reported_as_loss() -> None:
    disk, _ = small_log()
    for name in [name for name in disk.names() if name.startswith("log")]:
        disk.remove(name)
    assert "its log is gone" in (reopen(disk).recovered.rot or "")


def test_missing_oldest_segment_without_snapshot_is_detected() -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    for slot in range(1, 60):
        storage.sync([accepted(slot, b"v" * 300)])
    disk.remove(FIRST)
    assert "slot 1 is missing" in (reopen(disk).recovered.rot or "")


def test_corrupt_storage_reports_corruption_and_refuses_writes() -> None:
    """Its identity can still be read, but nothing on its disk may change."""
    disk, _ = small_log()
    disk.flip(FIRST, 100)
    before = {name: disk.contents(name) for name in disk.names()}
    storage = reopen(disk)
    assert storage.identity is not None
    assert storage.recovered.rot == (
        "The data in the simulated disk is damaged: "
        "batch 1 of its log was durable and cannot be read in log-0000000001."
    )
    for attempt in (
        lambda: storage.sync([accepted(6)]),
        lambda: storage.sync([]),
        storage.prepare,
        lambda: storage.begin_snapshot(header(1)),
        lambda: storage.form(b"x"),
    ):
        with pytest.raises(StorageFailed, match="damaged"):
            attempt()
    assert before == {name: disk.contents(name) for name in disk.names()}


# --- doubtful slots ---------------------------------------------------------------------------------------------------


def doubtful_log() -> tuple[SimulatedDisk, dict[int, Entry]]:
    """A log whose last batch is damaged in its second record, so that slot 4 and later ones cannot be read."""
    disk, entries = small_log()
    start, _ = last_batch(disk)
    disk.flip(FIRST, start + batches.STAMP_BYTES + batches.HEADER_BYTES + 200)
    return disk, entries


def test_damaged_last_batch_marks_slots_doubtful_and_keeps_promise() -> None:
    """All its sectors were written, so the batch may have been acknowledged."""
    disk, entries = doubtful_log()
    durable = reopen(disk).recovered.durable
    assert durable.doubtful == {4, 5}
    assert durable.entries == (entries[1], entries[2], entries[3])
    assert durable.promised == Ballot(3, 2)


def test_slot_stays_doubtful_until_accepted_again() -> None:
    """The doubt is recorded in the log, so a restart or later batches neither lose it nor turn it into corruption."""
    disk, entries = doubtful_log()
    for restart in range(3):
        durable = reopen(disk).recovered.durable
        assert durable.doubtful == {4, 5}, restart
        disk.kill()
    storage = reopen(disk)
    storage.sync([accepted(4, b"anew", Ballot(5, 1))])
    storage = reopen(disk)
    durable = storage.recovered.durable
    assert storage.recovered.rot is None
    assert durable.doubtful == {5}
    assert durable.entries == (entries[1], entries[2], entries[3], accepted(4, b"anew", Ballot(5, 1)))
    storage.sync([accepted(5, b"anew", Ballot(5, 1))])
    assert not reopen(disk).recovered.durable.doubtful


def test_snapshot_clears_doubtful_slots_it_covers() -> None:
    disk, _ = doubtful_log()
    storage = reopen(disk)
    take_snapshot(storage, 4)
    assert reopen(disk).recovered.durable.doubtful == {5}
    storage = reopen(disk)
    take_snapshot(storage, 9)
    durable = reopen(disk).recovered.durable
    assert not durable.doubtful
    assert durable.promised == Ballot(3, 2)


def test_doubtful_batch_repair_survives_power_cut() -> None:
    """The damaged batch stays until its replacement is durable."""
    disk, entries = doubtful_log()
    disk.kill()
    cuts = 0
    for moment in range(14):
        for seed in range(20):
            simulation = disk.clone(random.Random(seed))
            simulation.cut_power_after = moment
            try:
                open_storage(simulation)
            except PowerCut:
                cuts += 1
            simulation.crash()
            storage = open_storage(simulation)
            assert storage.recovered.rot is None
            assert storage.recovered.durable.doubtful == {4, 5}
            assert storage.recovered.durable.entries == (entries[1], entries[2], entries[3])
            storage.sync([accepted(4, b"anew"), accepted(5, b"anew"), accepted(6, b"more")])
            simulation.crash()
            durable = open_storage(simulation).recovered.durable
            assert not durable.doubtful
            assert len(durable.entries) == 6
    assert cuts > 100


def test_corrupt_replacement_batch_is_detected() -> None:
    """If it is the last batch, it is written again. If others follow it, corruption is reported."""
    disk, _ = doubtful_log()
    storage = reopen(disk)
    second = "log-0000000002"
    assert second in disk.names()
    simulation = simulation_of(disk)
    simulation.flip(second, 300)
    assert open_storage(simulation).recovered.durable.doubtful == {4, 5}
    storage.sync([accepted(4), accepted(5)])
    disk.flip(second, 300)
    assert reopen(disk).recovered.rot is not None


def test_doubtful_slot_leaves_no_gap_in_entries() -> None:
    """Consensus needs contiguous entries, so an older record or a no-op without a ballot is the placeholder."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([accepted(slot, b"old" * 50) for slot in range(1, 6)] + [ChosenTo(4)])
    storage.sync([accepted(slot, b"new" * 50, Ballot(2, 1)) for slot in (3, 4)])
    start, _ = last_batch(disk)
    disk.flip(FIRST, start + batches.STAMP_BYTES + batches.HEADER_BYTES + 20)
    for _ in range(2):  # the second time, the doubt is read from the log
        storage = reopen(disk)
        durable = storage.recovered.durable
        assert durable.doubtful == {3, 4}
        assert [told.slot for told in durable.entries] == [1, 2, 3, 4, 5]
        assert durable.entries[2] == accepted(3, b"old" * 50)
        assert durable.chosen == 2  # not 4, because the chosen values of slots 3 and 4 are lost
    take_snapshot(storage, 5)
    storage.sync([accepted(slot, b"x" * 150) for slot in (6, 7)])
    name = max(name for name in disk.names() if name.startswith("log-") and disk.contents(name).strip(b"\0"))
    start, _ = last_batch(disk, name)
    disk.flip(name, start + batches.STAMP_BYTES + batches.HEADER_BYTES + 20)
    storage = reopen(disk)
    assert storage.recovered.durable.doubtful == {6, 7}
    storage.sync([accepted(7)])
    durable = reopen(disk).recovered.durable
    assert durable.doubtful == {6}
    assert durable.entries == (Entry(6, NO_BALLOT, EntryKind.NOOP, b""), accepted(7))


def test_promise_survives_damage_at_either_end_of_batch() -> None:
    """The promise is stored at both ends. Losing it could undo a chosen value."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([Promised(Ballot(7, 3))])
    for offset in range(SECTOR):
        simulation = simulation_of(disk)
        simulation.flip(FIRST, offset, 0x55)
        recovered = open_storage(simulation).recovered
        assert recovered.rot is None
        assert recovered.durable.promised == Ballot(7, 3)
        assert not recovered.durable.doubtful


def test_damage_at_both_ends_of_batch_is_corruption() -> None:
    """The promise is lost, so the replica must not vote again."""
    disk, _ = small_log()
    start, end = last_batch(disk)
    disk.flip(FIRST, start + 50)
    disk.flip(FIRST, end - 50)
    assert "the votes that it recorded" in (reopen(disk).recovered.rot or "")


@pytest.mark.parametrize("byte", [b"\xa5", b"older"])
def test_damaged_batch_followed_by_data_is_corruption(byte: bytes) -> None:
    """Even unreadable data or an older batch's sector after it shows that acknowledged records are gone, since a power
    cut leaves neither.
    """
    disk, _ = small_log()
    start, end = last_batch(disk)
    disk.flip(FIRST, start + SECTOR // 2)
    assert reopen(disk.clone(random.Random(0))).recovered.rot is None, "alone, it is doubtful"
    beyond = disk.contents(FIRST)[:SECTOR] if byte == b"older" else byte * SECTOR
    disk.open(FIRST).write(end, beyond)
    assert "was durable" in (reopen(disk).recovered.rot or "")


def test_value_containing_log_bytes_is_not_parsed_as_batch() -> None:
    """A user may put a log file into a queue. If that batch is torn, its value must not look like a later batch."""
    disk, _ = small_log()
    forged = disk.contents(FIRST)[: last_batch(disk)[1]]
    for shift in range(0, batches.PAYLOAD_BYTES, 7):
        simulation = SimulatedDisk(random.Random(0))
        storage = Storage.open(simulation, segment_bytes=64 * SECTOR)
        storage.format(b"i" * 16)
        storage.sync(
            [accepted(1, bytes(shift) + b"".join(forged[at + 8 : at + SECTOR] for at in range(0, len(forged), SECTOR)))]
        )
        assert reopen(simulation).recovered.rot is None
        simulation.kill()
        simulation.open(FIRST).write(0, bytes(SECTOR))  # torn: its first sector was never written
        simulation.remove(END_MARK_NAME)
        recovered = Storage.open(simulation, segment_bytes=64 * SECTOR).recovered
        assert recovered.rot is None
        assert recovered.durable.entries == ()


def test_random_sector_damage_never_loses_records_silently() -> None:
    """Each acknowledged record is recovered or marked doubtful, or corruption is reported. Zeros at the end of the log
    are not tried, because they look like a batch that was never written.
    """
    disk, entries = small_log()
    _, end = last_batch(disk)
    for seed in range(1500):
        rng = random.Random(seed)
        simulation = simulation_of(disk)
        for _ in range(rng.randint(1, 4)):
            sector = rng.randrange(end // SECTOR) * SECTOR
            for _ in range(rng.choice((1, 2, 40))):
                simulation.flip(FIRST, sector + rng.randrange(SECTOR), rng.randint(1, 255))
        damaged = simulation.contents(FIRST) != disk.contents(FIRST)
        try:
            recovered = open_storage(simulation).recovered
        except StorageError:
            pytest.fail("damage of the log is reported, not raised")
        if recovered.rot is None and damaged:
            durable = recovered.durable
            assert durable.promised == Ballot(3, 2)
            assert {told.slot for told in durable.entries} | durable.doubtful == entries.keys()
            assert all(told == entries[told.slot] or told.slot in durable.doubtful for told in durable.entries)


def segments(disk: SimulatedDisk) -> list[str]:
    return sorted(name for name in disk.names() if name.startswith("log-"))


def full_segments(disk: SimulatedDisk, storage: Storage) -> int:
    """Fills two segments and begins a third. Returns the last slot."""
    slot = 0
    while len(segments(disk)) < 3:
        slot += 1
        storage.sync([accepted(slot, b"x" * 900)])
    return slot


def test_interrupted_drop_may_leave_replaced_segment_as_oldest() -> None:
    """That segment began with a doubtful batch, so its start is unreadable, but it is no longer needed."""
    cuts, oldest = 0, set()
    for moment in range(40):
        disk = SimulatedDisk(random.Random(moment))
        last = full_segments(disk, formatted(disk))
        opened = segments(disk)[2]
        disk.flip(opened, batches.STAMP_BYTES + batches.HEADER_BYTES + 100)
        storage = reopen(disk)
        assert storage.recovered.durable.doubtful == {last}
        storage.sync([Promised(Ballot(2, 1)), accepted(last, b"anew", Ballot(2, 1)), accepted(last + 1)])
        disk.cut_power_after = moment
        try:
            take_snapshot(storage, last)
        except PowerCut:
            cuts += 1
        disk.crash()
        oldest.add(segments(disk)[0])
        recovered = open_storage(disk).recovered
        assert recovered.rot is None, (moment, segments(disk))
        assert recovered.durable.entries[-1] == accepted(last + 1)
        assert recovered.durable.promised == Ballot(2, 1)
    assert cuts > 5
    assert opened in oldest


def test_misplaced_sector_in_replaced_batch_is_not_corruption() -> None:
    """An older batch's sector is written into the last batch of a segment, which later becomes the oldest."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    last = full_segments(disk, storage) + 1
    storage.sync([accepted(last, b"y" * 900)])
    name = segments(disk)[-1]
    start, end = last_batch(disk, name)
    contents = disk.contents(name)
    assert end - start >= 2 * SECTOR
    for at in range(SECTOR):  # the second sector of the segment's first batch
        disk.flip(name, start + SECTOR + at, contents[start + SECTOR + at] ^ contents[SECTOR + at])
    storage = reopen(disk)
    assert storage.recovered.durable.doubtful == {last}
    storage.sync([accepted(last, b"anew", Ballot(2, 1)), accepted(last + 1)])
    take_snapshot(storage, last - 2)
    assert segments(disk)[0] == name
    recovered = reopen(disk).recovered
    assert recovered.rot is None
    assert [told.slot for told in recovered.durable.entries] == [last - 1, last, last + 1]


def test_damaged_batch_that_fills_its_segment_is_corruption_if_the_next_segment_is_begun() -> None:
    """Both batches begin at position 0, so the later one lies within the extent of the damaged one."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([accepted(1, bytes(7_700))])
    storage.sync([accepted(2)])
    assert len(segments(disk)) == 2
    disk.remove(END_MARK_NAME)
    disk.flip(FIRST, 3 * SECTOR + 100)
    assert "batch 1 of its log was durable" in (reopen(disk).recovered.rot or "")


@pytest.mark.parametrize(("floor", "doubtful"), [(4, {5}), (5, set())])
def test_damaged_last_batch_leaves_no_doubt_about_slots_in_the_snapshot(floor: int, doubtful: set[int]) -> None:
    disk, _ = small_log()
    start, _ = last_batch(disk)
    take_snapshot(reopen(disk), floor)
    disk.flip(FIRST, start + batches.STAMP_BYTES + batches.HEADER_BYTES + 200)
    assert reopen(disk).recovered.durable.doubtful == doubtful


def test_intact_slot_between_doubtful_ones_stays_certain_after_the_repair() -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([accepted(slot) for slot in (1, 2, 3)])
    storage.sync([accepted(slot, b"x" * 150, Ballot(2, 1)) for slot in (2, 1, 3)])
    start, _ = last_batch(disk)
    disk.flip(FIRST, start + batches.STAMP_BYTES + batches.HEADER_BYTES + 200)
    assert [reopen(disk).recovered.durable.doubtful for _ in range(2)] == [{1, 3}] * 2


def test_damage_that_the_caller_finds_keeps_the_storage_from_being_written() -> None:
    disk, _ = small_log()
    disk.kill()
    storage = Storage.open(disk, check=lambda _: "the state cannot be loaded")
    assert storage.recovered.rot == "the state cannot be loaded"
    assert not storage.recovered.durable.entries
    with pytest.raises(StorageError):
        storage.sync([accepted(6)])


def test_check_that_finds_nothing_does_not_hide_damage_of_the_snapshot() -> None:
    disk, _ = small_log()
    take_snapshot(reopen(disk), 3)
    disk.flip("snapshot", 0)
    disk.kill()
    assert "snapshot of slot 3 is damaged" in (Storage.open(disk, check=lambda _: None).recovered.rot or "")


def test_stray_sector_in_the_previous_segment_does_not_make_a_damaged_batch_look_torn() -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([accepted(1)])
    storage.sync([accepted(2, bytes(7_700))])
    disk.remove(END_MARK_NAME)
    disk.flip(segments(disk)[1], 3 * SECTOR + 100)
    disk.flip(FIRST, 5 * SECTOR)
    recovered = reopen(disk).recovered
    assert recovered.rot is not None or recovered.durable.doubtful == {2}
