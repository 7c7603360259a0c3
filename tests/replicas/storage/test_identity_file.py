# SPDX-License-Identifier: Apache-2.0
"""The identity file of a data directory, and the errors for directories that are refused."""

import contextlib
import random
import struct

import pytest

from replicas.storage import Identity, StorageFailed, StorageLocked, StorageRefused
from replicas.storage.directory import IDENTITY_NAME, read_identity
from replicas.storage.files import StorageDamaged
from tests.faults.sim.core.disk import PowerCut, SimulatedDisk
from tests.replicas.storage.harness import INCARNATION, accepted, formatted, open_storage, reopen


@pytest.fixture
def disk() -> SimulatedDisk:
    return SimulatedDisk(random.Random(0))


def put(disk: SimulatedDisk, name: str, data: bytes) -> None:
    file = disk.create(name)
    file.write(0, data)
    file.sync()
    disk.sync()


def test_empty_directory_has_no_identity(disk: SimulatedDisk) -> None:
    """Opening it writes nothing."""
    storage = open_storage(disk)
    assert storage.identity is None
    assert storage.recovered.rot is None
    assert disk.names() == []
    with pytest.raises(StorageFailed, match="not formatted"):
        storage.sync([accepted(1)])


def test_format_and_form_persist_identity(disk: SimulatedDisk) -> None:
    """The formation is opaque bytes; each version replaces the one before."""
    storage = formatted(disk)
    assert storage.identity == Identity(INCARNATION, None)
    assert reopen(disk).identity == Identity(INCARNATION, None)
    storage = reopen(disk)
    storage.form(b"first")
    storage.form(b"second")
    assert storage.identity == Identity(INCARNATION, b"second")
    assert reopen(disk).identity == Identity(INCARNATION, b"second")


def test_identity_update_is_atomic_under_power_cut() -> None:
    found = set()
    for moment in range(6):
        for seed in range(40):
            disk = SimulatedDisk(random.Random(seed))
            storage = formatted(disk)
            storage.form(b"old" * 1000)
            disk.cut_power_after = moment
            with contextlib.suppress(PowerCut):
                storage.form(b"new" * 1000)
            disk.crash()
            identity = open_storage(disk).identity
            assert identity is not None
            assert identity.formation in (b"old" * 1000, b"new" * 1000)
            found.add(identity.formation)
    assert len(found) == 2


def test_second_open_raises_storage_locked(disk: SimulatedDisk) -> None:
    storage = formatted(disk)
    for _ in range(2):
        with pytest.raises(StorageLocked, match="is in use by another process"):
            open_storage(disk)
    storage.close()
    open_storage(disk)


def test_refused_directory_is_not_left_locked(disk: SimulatedDisk) -> None:
    put(disk, "letter.txt", b"Dear Sir")
    for _ in range(2):
        with pytest.raises(
            StorageRefused, match=r"is not a dthreading directory and is not empty \(it holds letter.txt\)"
        ):
            open_storage(disk)


def test_unrelated_files_in_data_directory_are_ignored(disk: SimulatedDisk) -> None:
    """Any other file is tolerated after formatting. Before that, only hidden and system files are."""
    put(disk, "lost+found", b"")
    put(disk, ".hidden", b"")
    storage = formatted(disk)
    put(disk, "letter.txt", b"Dear Sir")
    storage.sync([accepted(1)])
    assert len(reopen(disk).recovered.durable.entries) == 1
    assert disk.contents("letter.txt") == b"Dear Sir"


def test_unknown_format_version_is_refused(disk: SimulatedDisk) -> None:
    formatted(disk)
    disk.open("identity").write(8, struct.pack(">I", 3))
    disk.kill()
    with pytest.raises(StorageRefused, match="has format version 3; this server knows up to version 2"):
        open_storage(disk)


@pytest.mark.parametrize("damage", [b"", b"dthr", b"something else that is long enough"])
def test_corrupt_identity_file_is_refused(disk: SimulatedDisk, damage: bytes) -> None:
    formatted(disk)
    put(disk, "identity", damage)
    disk.kill()
    with pytest.raises(StorageRefused, match=r"identity file .* is damaged"):
        open_storage(disk)


def test_log_without_identity_file_is_refused(disk: SimulatedDisk) -> None:
    """Formatting again would forget what was promised."""
    storage = formatted(disk)
    storage.sync([accepted(1)])
    disk.remove("identity")
    with pytest.raises(StorageRefused, match="log, but its identity file is missing"):
        reopen(disk)
    put(disk, "snapshot", b"")
    with pytest.raises(StorageRefused, match="snapshot and log, but its identity file is missing"):
        reopen(disk)


@pytest.mark.parametrize(
    ("offset", "mask"), [(0, 1), (8, 1), (11, 1), (11, 16), (11, 3)], ids=["magic", "huge", "zero", "17", "journal"]
)
def test_damaged_magic_or_version_is_not_taken_for_a_later_release(offset: int, mask: int) -> None:
    """`--recover-unsafe` refuses a later release's directory, but salvages a damaged one."""
    disk = SimulatedDisk(random.Random(0))
    formatted(disk)
    disk.flip(IDENTITY_NAME, offset, mask)
    with pytest.raises(StorageDamaged):
        read_identity(disk)
