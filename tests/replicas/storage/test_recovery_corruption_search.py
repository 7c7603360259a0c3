# SPDX-License-Identifier: Apache-2.0
"""Corruption anywhere in a synced directory is reported, makes slots doubtful, or affects only unused bytes.

To corrupt more directories, run `python -m tests.replicas.storage.crashes --rot --workloads 20`.
"""

import random

import pytest

from replicas.paxos.values import Ballot, Promised
from replicas.storage import batches
from replicas.storage.files import SECTOR
from tests.faults.sim.core.disk import SimulatedDisk
from tests.replicas.storage.crashes import corruption
from tests.replicas.storage.crashes.oracle import Outcome
from tests.replicas.storage.crashes.package_copy import load
from tests.replicas.storage.crashes.recorder import Files
from tests.replicas.storage.crashes.search import opened
from tests.replicas.storage.crashes.workload import Workload
from tests.replicas.storage.harness import accepted, formatted, open_storage, reopen, take_snapshot, view_of
from tests.scale import SCALE

DIRECTORIES = 2 * SCALE


@pytest.mark.deep
@pytest.mark.parametrize("number", range(DIRECTORIES))
def test_corruption_of_any_byte_sector_or_file_is_detected_or_harmless(number: int) -> None:
    """Bits are flipped in each byte, each sector is zeroed or replaced, and each file is removed, truncated or
    replaced. Unreported corruption must change nothing, or be one of the few undetectable cases.
    """
    workload, files = corruption.synced_directory(load("small"), 112 * number)
    search = corruption.RotSearch(load("small"), files)
    search.all(corruption.sectors(workload, files, random.Random(number)))
    search.all(corruption.wholes(files))
    search.all(corruption.flips(files, (corruption.ALL_BITS,) if number % 2 else (corruption.ONE_BIT,)))
    assert not search.problems, "\n".join(search.problems[:5])
    outcomes = {outcome for _, outcome in search.told}
    assert {"told", "harmless"} <= outcomes
    assert search.count > sum(map(len, files.values()))


@pytest.mark.deep
@pytest.mark.parametrize("number", range(4 * DIRECTORIES))
def test_sector_and_file_corruption_is_detected_in_more_directories(number: int) -> None:
    workload, files = corruption.synced_directory(load("small"), 77 * number)
    if number % 2:
        files = corruption.unmarked(files)
    search = corruption.RotSearch(load("small"), files)
    search.all(corruption.sectors(workload, files, random.Random(number), misdirected=20))
    search.all(corruption.wholes(files))
    assert not search.problems, "\n".join(search.problems[:5])


# --- regressions ------------------------------------------------------------------------------------------------------


def test_foreign_batch_at_start_of_oldest_segment_is_detected() -> None:
    """After a misdirected write, starting the log at any intact batch would lose everything before it."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    for slot in range(1, 40):
        storage.sync([accepted(slot, b"v" * 300)])
    take_snapshot(storage, 20)
    while True:  # until the newest segment begins with a one-sector batch without entries
        storage.sync([Promised(Ballot(2, 1))])
        segments = [name for name in disk.names() if name.startswith("log-")]
        storage.sync([Promised(Ballot(2, 1))])
        if (opening := batches.read(disk.contents(segments[-1]), 0)) and not opening.header.last:
            break
    disk.open(segments[0]).write_durable(0, disk.contents(segments[-1])[:SECTOR])
    rot_found = reopen(disk).recovered.rot
    assert rot_found is not None
    assert f"{segments[0]} is damaged at its beginning" in rot_found


def test_own_last_batch_at_start_of_oldest_segment_is_detected() -> None:
    """A segment may end early, so the log would seem to continue in the next segment."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    for slot in range(1, 40):
        storage.sync([accepted(slot, b"v" * 200)])
    take_snapshot(storage, 20)
    oldest = next(name for name in disk.names() if name.startswith("log-"))
    assert oldest != "log-0000000001"
    last = max(at for at in range(0, len(disk.contents(oldest)), SECTOR) if batches.read(disk.contents(oldest), at))
    disk.open(oldest).write_durable(0, disk.contents(oldest)[last : last + SECTOR])
    assert f"{oldest} is damaged at its beginning" in (reopen(disk).recovered.rot or "")


def test_repair_does_not_salvage_records_of_another_batch() -> None:
    """A record's checksum does not cover its position, and another batch's sector may hold an older value of a slot."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([accepted(1, b"old"), accepted(2, b"v" * 600)])
    storage.sync([accepted(1, b"new", Ballot(2, 1))])
    storage.sync([accepted(slot, b"x" * 300, Ballot(2, 1)) for slot in (3, 4, 5)])
    first = "log-0000000001"
    newest = 3 * SECTOR
    batch = batches.read(disk.contents(first), newest)
    assert batch is not None
    assert batch.header.first == 3
    disk.open(first).write_durable(newest, disk.contents(first)[:SECTOR])
    recovered = reopen(disk).recovered
    assert recovered.rot is None
    assert recovered.durable.entries[0] == accepted(1, b"new", Ballot(2, 1))
    assert recovered.durable.doubtful == {3, 4, 5}


def test_missing_snapshot_is_detected_after_segments_were_dropped() -> None:
    """No slot above the snapshot was accepted, so the log has no gap that would show the loss."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    for slot in range(1, 40):
        storage.sync([accepted(slot, b"v" * 300)])
    for _ in range(40):  # only promises, which fill segments of their own
        storage.sync([Promised(Ballot(2, 1))])
    take_snapshot(storage, 39)
    assert "log-0000000001" not in disk.names()
    disk.remove("snapshot")
    rot_found = reopen(disk).recovered.rot
    assert rot_found is not None
    assert "snapshot" in rot_found


def test_unreadable_promise_error_names_the_file() -> None:
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([accepted(1)])
    disk.open("log-0000000001").write_durable(0, b"\xff" * SECTOR)
    assert "log-0000000001" in (reopen(disk).recovered.rot or "")


# --- undetectable cases -----------------------------------------------------------------------------------------------


def test_rolled_back_directory_opens_as_its_earlier_state() -> None:
    """One disk cannot show that it was restored from an image. Later promises and entries are lost, so such a replica
    must rejoin under a new id, as the manual says.
    """
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([Promised(Ballot(1, 1)), accepted(1)])
    earlier = disk.clone(random.Random(0))
    then = view_of(open_storage(earlier.clone(random.Random(0))))
    storage.sync([Promised(Ballot(5, 2)), accepted(2)])
    storage = open_storage(earlier)
    assert view_of(storage) == then
    assert storage.recovered.rot is None


def test_single_rolled_back_file_is_detected_if_others_contradict_it() -> None:
    """An older segment does not match its successors, and an older snapshot lacks the dropped entries. A rollback of
    only the identity is undetectable, since no other file refers to it.
    """
    told = [_roll_back_each_file(*corruption.synced_directory(load("small"), 50 * number)) for number in range(6)]
    assert sum(told) > 10


def _roll_back_each_file(workload: Workload, files: Files) -> int:
    """Rolls back each file to earlier points of the last process. Returns how often that was detected."""
    package, life, told = load("small"), workload.lives[-1], 0
    _, now, _ = opened(package, files)
    assert isinstance(now, Outcome)
    for prefix in range(0, len(life.ops), 3):
        unsynced = life.unsynced(prefix)
        earlier = unsynced.after((0,) * len(unsynced.atoms))
        for name in sorted(earlier.keys() & files.keys()):
            if earlier[name] == files[name]:
                continue
            _, outcome, _ = opened(package, files | {name: earlier[name]})
            assert isinstance(outcome, Outcome), outcome
            told += outcome.told is not None
            if outcome.told is None and name.startswith("log-"):
                assert outcome.view == now.view, f"{name} of operation {prefix} was rolled back"
            if outcome.told is None and name == "identity":
                assert outcome.view[1:] == now.view[1:]
    return told


def test_emptied_directory_opens_without_identity() -> None:
    """Only the group can tell that this replica has lost its data."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([Promised(Ballot(3, 1)), accepted(1)])
    disk.kill()
    for name in disk.names():
        disk.remove(name)
    storage = open_storage(disk)
    assert storage.identity is None
    assert storage.recovered.rot is None
    assert storage.recovered.durable.promised == Ballot(0, 0)
