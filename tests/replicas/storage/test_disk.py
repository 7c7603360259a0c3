# SPDX-License-Identifier: Apache-2.0
"""Storage in a real directory on the test machine's file system, and the guarantees of the simulated disk."""

import errno
import gc
import os
import random
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from replicas.storage import JournalMark, Storage, StorageFailed, StorageLocked, StorageRefused, disk
from replicas.storage.disk import Directory
from replicas.storage.end_mark import END_MARK_NAME
from replicas.storage.files import SECTOR
from replicas.storage.journal import KEY_BYTES
from tests.faults.sim.core.disk import PowerCut, SimulatedDisk
from tests.replicas.storage.harness import INCARNATION, Run, accepted, header, take_snapshot, view_of

SEGMENT_BYTES = 64 * SECTOR


def open_directory(path: Path) -> Storage:
    return Storage.open(Directory(path), segment_bytes=SEGMENT_BYTES)


def test_real_directory_is_private_locked_and_recovers_data(tmp_path: Path) -> None:
    """Missing parent directories are created too."""
    path = tmp_path / "a" / "b"
    storage = open_directory(path)
    storage.format(INCARNATION)
    storage.form(b"formation")
    for slot in range(1, 200):
        storage.sync([accepted(slot, b"v" * 300)])
        storage.prepare()
    take_snapshot(storage, 150, b"contents" * 1000)
    storage.close()
    storage = open_directory(path)
    view = view_of(storage)
    assert view.snapshot == (150, b"contents" * 1000)
    assert view.entries == tuple(accepted(slot, b"v" * 300) for slot in range(151, 200))
    storage.close()
    assert stat.S_IMODE(path.stat().st_mode) == 0o700
    assert {stat.S_IMODE(file.stat().st_mode) for file in path.iterdir()} == {0o600}


def test_snapshots_do_not_leak_file_descriptors(tmp_path: Path) -> None:
    """An open descriptor would also keep the replaced snapshot's disk space in use."""
    storage = open_directory(tmp_path)
    storage.format(INCARNATION)
    gc.collect()  # close what earlier tests have left open
    used = []
    for slot in range(1, 5):
        storage.sync([accepted(slot)])
        take_snapshot(storage, slot)
        used.append(len([*Path("/dev/fd").iterdir()]))
    storage.close()
    assert used[-1] <= used[0]


OPEN_MAX = 7
"""The directory, its lock, the log's last file (twice) and the next one, the end mark, and the snapshot."""


def test_random_workload_on_real_directory_recovers_and_leaks_no_files(tmp_path: Path) -> None:
    """This is the workload of the crash tests, with restarts and aborted snapshots."""

    class OnDirectory(Run):
        def reopen(self) -> None:
            self.storage.close()
            self.storage = open_directory(tmp_path)

    rng = random.Random(3)
    run = OnDirectory(SimulatedDisk(rng), rng)
    gc.collect()  # close what earlier tests have left open
    before = len([*Path("/dev/fd").iterdir()])
    run.storage = open_directory(tmp_path)
    for _ in range(10):
        run.go(20)
        for writer in (run.storage.begin_snapshot(header(10**6)), run.storage.receive_snapshot(header(10**6))):
            writer.abort()
        assert len([*Path("/dev/fd").iterdir()]) <= before + OPEN_MAX
        run.reopen()
        assert view_of(run.storage) == run.before.view()
    run.storage.close()
    assert len([*Path("/dev/fd").iterdir()]) <= before


def test_directory_is_locked_until_owning_process_exits(tmp_path: Path) -> None:
    program = (
        "import sys; from replicas.storage.disk import Directory; from replicas.storage import Storage;"
        f"storage = Storage.open(Directory({str(tmp_path)!r})); print('open', flush=True); sys.stdin.read()"
    )
    other = subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    try:
        assert other.stdout is not None
        assert other.stdout.readline() == "open\n"
        with pytest.raises(StorageLocked, match=rf"is in use by another process \(pid {other.pid}\)"):
            open_directory(tmp_path)
    finally:
        other.kill()
        other.communicate()
    open_directory(tmp_path).close()


def test_acknowledged_records_survive_sigkill(tmp_path: Path) -> None:
    """The process prints each number after syncing it, and is killed at an arbitrary point."""
    program = (
        "from replicas.storage.disk import Directory; from replicas.storage import Storage;"
        "from tests.replicas.storage.harness import accepted, take_snapshot;"
        f"storage = Storage.open(Directory({str(tmp_path)!r}), segment_bytes={SEGMENT_BYTES});"
        "storage.identity or storage.format(b'i' * 16);"
        "slot = max([storage.recovered.durable.snapshot_slot] + [e.slot for e in storage.recovered.durable.entries])\n"
        "while True:\n"
        "    slot += 1; storage.sync([accepted(slot)]); print(slot, flush=True); storage.prepare()\n"
        "    slot % 50 or take_snapshot(storage, slot - 10)\n"
    )
    acknowledged = 0
    for lines in (40, 130, 75):
        process = subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True)
        assert process.stdout is not None
        for _ in range(lines):
            acknowledged = int(process.stdout.readline())
        process.kill()
        rest, _ = process.communicate()
        acknowledged = max([acknowledged, *(int(line) for line in rest.split("\n")[:-1] if line)])
        storage = open_directory(tmp_path)
        last = max([storage.recovered.durable.snapshot_slot, *(told.slot for told in view_of(storage).entries)])
        assert acknowledged <= last <= acknowledged + 1
        storage.close()
    assert acknowledged >= 245


def test_unusable_directory_is_refused_with_clear_message(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("x")
    with pytest.raises(StorageRefused, match="cannot be used as a data directory: Not a directory"):
        Directory(file / "below")
    with pytest.raises(StorageRefused, match="cannot be used as a data directory"):
        Directory(file)
    with pytest.raises(StorageRefused, match="is not a dthreading directory and is not empty"):
        open_directory(tmp_path)
    (tmp_path / "lock").unlink()
    (tmp_path / "lock").mkdir()
    with pytest.raises(StorageRefused, match="is not writable"):
        open_directory(tmp_path)


@pytest.mark.parametrize("number", [errno.ENOSYS, errno.ENOLCK, errno.EOPNOTSUPP])
def test_file_system_without_flock_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int) -> None:
    def refuse(_: int) -> None:
        raise OSError(number, os.strerror(number))

    monkeypatch.setattr(disk.system, "lock", refuse)
    with pytest.raises(StorageRefused, match=r"cannot lock files with flock .* XDG_STATE_HOME"):
        open_directory(tmp_path)


@pytest.mark.skipif(os.geteuid() == 0, reason="nothing is closed to root")
def test_read_only_directory_is_refused(tmp_path: Path) -> None:
    tmp_path.chmod(0o500)
    with pytest.raises(StorageRefused, match="is not writable: Permission denied"):
        open_directory(tmp_path)


@pytest.fixture(params=["direct", "cached"])
def way(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Whether batches are written directly or through the page cache."""
    if request.param == "cached":
        monkeypatch.setattr(disk, "TRUSTED", frozenset())
    return str(request.param)


def test_direct_and_cached_batches_are_read_back(tmp_path: Path, way: str) -> None:
    """The page cache still has the zeroed pages of the segment, and large batches go through it."""
    values = [bytes([number]) * (1 if number % 3 else 100_000) for number in range(1, 20)]
    storage = open_directory(tmp_path)
    storage.format(INCARNATION)
    for number, value in enumerate(values, 1):
        storage.sync([accepted(number, value)])
    storage.close()
    storage = open_directory(tmp_path)
    assert view_of(storage).entries == tuple(accepted(number, value) for number, value in enumerate(values, 1))
    storage.close()


def test_durable_write_is_followed_by_explicit_file_sync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Some file systems (9p, FUSE with direct_io) accept O_DSYNC and ignore it, so batches on an untrusted file system
    need an explicit sync.
    """
    monkeypatch.setattr(disk, "TRUSTED", frozenset())
    unsynced: set[int] = set()
    write, sync = os.pwrite, disk._sync_file

    def written(descriptor: int, data: bytes, at: int) -> int:
        unsynced.add(os.fstat(descriptor).st_ino)
        return write(descriptor, data, at)

    def synced(descriptor: int) -> None:
        sync(descriptor)
        unsynced.discard(os.fstat(descriptor).st_ino)

    storage = open_directory(tmp_path)
    storage.format(INCARNATION)
    monkeypatch.setattr(os, "pwrite", written)
    monkeypatch.setattr(os, "pwritev", lambda descriptor, data, at, _: written(descriptor, b"".join(data), at))
    monkeypatch.setattr(disk, "_sync_file", synced)
    storage.sync([accepted(1)])
    assert unsynced == {(tmp_path / END_MARK_NAME).stat().st_ino}
    storage.close()


def test_short_writes_are_continued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write = os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda fd, data, at: write(fd, bytes(data)[:700], at))
    storage = open_directory(tmp_path)
    storage.format(INCARNATION)
    storage.sync([accepted(1, b"v" * 5000)])
    storage.close()
    monkeypatch.undo()
    storage = open_directory(tmp_path)
    assert view_of(storage).entries == (accepted(1, b"v" * 5000),)
    storage.close()


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC, errno.EDQUOT])
def test_os_error_fails_storage_permanently(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int) -> None:
    """Later calls fail without doing any I/O."""
    storage = open_directory(tmp_path)
    storage.format(INCARNATION)
    calls = []

    def fail(*arguments: object) -> int:
        calls.append(arguments)
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "pwritev", fail)
    monkeypatch.setattr(os, "pwrite", fail)
    for _ in range(3):
        with pytest.raises(StorageFailed, match=os.strerror(code)):
            storage.sync([accepted(1)])
    assert len(calls) == 1
    storage.close()


# --- the simulated disk
# -------------------------------------------------------------------------------------------------


def written(disk: SimulatedDisk) -> None:
    file = disk.create("file")
    file.write(0, b"old" * 2000)
    file.sync()
    disk.sync()
    file.write(0, b"new" * 2000)


def test_simulated_crash_keeps_synced_data_and_tears_the_rest() -> None:
    """Each sector is old or new, all mixtures occur, and nothing else does."""
    outcomes = set()
    for seed in range(300):
        disk = SimulatedDisk(random.Random(seed))
        written(disk)
        disk.crash()
        data = disk.contents("file")
        assert len(data) == 6000
        kinds = []
        for at in range(0, 6000, SECTOR):
            sector = data[at : at + SECTOR]
            versions = {(word * 2000)[at : at + SECTOR]: word for word in (b"old", b"new")}
            kinds.append(versions[sector])
        outcomes.add(tuple(kinds))
    assert len(outcomes) > 100
    assert (b"old",) * 12 in outcomes
    assert (b"new",) * 12 in outcomes


def test_simulated_crash_keeps_names_only_after_directory_sync() -> None:
    """A rename is atomic, and a file whose name was never synced may be lost entirely."""
    outcomes = set()
    for seed in range(60):
        disk = SimulatedDisk(random.Random(seed))
        written(disk)
        disk.open("file").sync()
        other = disk.create("other")
        other.write(0, b"other")
        other.sync()
        disk.rename("other", "file")
        disk.crash()
        outcomes.add(tuple((name, disk.contents(name)[:3]) for name in disk.names()))
    assert outcomes == {
        (("file", b"new"),),
        (("file", b"new"), ("other", b"oth")),
        (("file", b"oth"),),
    }


def test_simulated_kill_keeps_data_and_invalidates_open_files() -> None:
    disk = SimulatedDisk(random.Random(0))
    written(disk)
    file = disk.open("file")
    disk.kill()
    assert disk.contents("file") == b"new" * 2000
    with pytest.raises(AssertionError):
        file.write(0, b"x")


def test_simulated_power_cut_fails_all_later_operations() -> None:
    disk = SimulatedDisk(random.Random(0))
    file = disk.create("file")
    disk.cut_power_after = 1
    file.write(0, b"a")
    with pytest.raises(PowerCut):
        file.sync()
    with pytest.raises(PowerCut):
        disk.sync()
    disk.crash()
    disk.sync()


def test_simulated_crash_is_deterministic_for_a_seed() -> None:
    contents = []
    for _ in range(2):
        disk = SimulatedDisk(random.Random(77))
        written(disk)
        disk.crash()
        contents.append(disk.contents("file"))
    assert contents[0] == contents[1]


def test_new_files_belong_to_the_owner_of_the_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a replica could not start after root has run an offline command."""
    given: list[int] = []
    monkeypatch.setattr(disk, "chown_to_folder_owner", lambda descriptor, _: given.append(os.fstat(descriptor).st_ino))
    directory = disk.Directory(tmp_path)
    directory.lock()
    directory.create("new").close()
    for _ in range(2):  # an existing file keeps its owner
        directory.open("new").close()
    directory.close()
    assert sorted(given) == sorted(path.stat().st_ino for path in tmp_path.iterdir())


@pytest.mark.parametrize("closes_journal", [False, True])
def test_storage_with_a_journal_leaks_no_files(tmp_path: Path, closes_journal: bool) -> None:
    before = len(list(Path("/dev/fd").iterdir()))
    storage = open_directory(tmp_path)
    storage.format(INCARNATION)
    assert storage.write_journal([accepted(1)], JournalMark(b"k" * KEY_BYTES, fence_limit=100))
    storage.sync([accepted(1)])
    if closes_journal:
        storage.close_journal()
    storage.close()
    assert len(list(Path("/dev/fd").iterdir())) <= before


def test_refused_attempt_to_lock_leaves_no_file_open(tmp_path: Path) -> None:
    """A replica tries again for as long as its predecessor is stopping."""
    storage = open_directory(tmp_path)
    gc.collect()  # close what earlier tests have left open
    before = len([*Path("/dev/fd").iterdir()])
    with pytest.raises(StorageLocked):
        open_directory(tmp_path)
    assert len([*Path("/dev/fd").iterdir()]) <= before
    storage.close()


@pytest.mark.parametrize("name", ["snapshot", "log-0000000001"])
@pytest.mark.parametrize("is_at_start", [False, True])
def test_damaged_storage_leaks_no_files(tmp_path: Path, name: str, is_at_start: bool) -> None:
    """On Windows, an open file could not be moved aside."""
    storage = open_directory(tmp_path)
    storage.format(INCARNATION)
    storage.sync([accepted(1), accepted(2, b"contents" * 10)])
    take_snapshot(storage, 1)
    storage.close()
    data = bytearray((tmp_path / name).read_bytes())
    data[0 if is_at_start else data.index(b"contents")] ^= 1
    (tmp_path / name).write_bytes(data[: -1 if is_at_start else None])
    gc.collect()  # close what earlier tests have left open
    before = len([*Path("/dev/fd").iterdir()])
    open_directory(tmp_path).close()
    assert len([*Path("/dev/fd").iterdir()]) <= before


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux can be told to drop the cache of a file")
def test_start_reads_the_log_and_the_snapshot_from_the_disk_and_not_from_the_cache(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a failed sync, the cache may have data that the disk lacks."""
    storage = open_directory(tmp_path)
    storage.format(INCARNATION)
    storage.sync([accepted(1), accepted(2)])
    forgotten = []
    monkeypatch.setattr(os, "posix_fadvise", lambda fd, *_: forgotten.append(os.fstat(fd).st_ino))
    take_snapshot(storage, 1)
    storage.close()
    snapshot, log = ((tmp_path / name).stat().st_ino for name in ("snapshot", "log-0000000001"))
    assert snapshot in forgotten, "a new snapshot is read back"
    forgotten.clear()
    open_directory(tmp_path).close()
    assert {snapshot, log} <= set(forgotten)


def test_closing_frees_the_file_of_a_prepared_segment(tmp_path: Path) -> None:
    """On Windows, an open file could not be moved aside."""
    before = len([*Path("/dev/fd").iterdir()])
    storage = open_directory(tmp_path)
    storage.format(INCARNATION)
    storage.prepare()
    storage.close()
    assert len([*Path("/dev/fd").iterdir()]) <= before


def test_large_and_then_small_batches_are_recovered_from_allocated_segments(tmp_path: Path) -> None:
    entries = [accepted(slot, b"v" * size) for slot, size in enumerate([700_000] * 4 + [100] * 20, 1)]
    for written in (entries, []):
        storage = Storage.open(Directory(tmp_path), segment_bytes=2048 * SECTOR)
        if written:
            storage.format(INCARNATION)
        for entry in written:
            storage.sync([entry])
        recovered = storage.recovered
        storage.close()
    assert list(recovered.durable.entries) == entries
    assert (recovered.rot, recovered.loss, recovered.doubt) == (None, None, None)
