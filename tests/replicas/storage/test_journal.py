# SPDX-License-Identifier: Apache-2.0
"""What recovery takes from a journal."""

import errno
import random

import pytest

from replicas.storage import JournalMark, StorageFailed
from replicas.storage.journal import JOURNAL_NAME, KEY_BYTES, Journal, read_journal
from replicas.storage.segments import segment_name
from tests.faults.sim.core.disk import SimulatedDisk
from tests.replicas.storage.crashes import states
from tests.replicas.storage.crashes.crash_model import Unsynced
from tests.replicas.storage.crashes.recorder import RecordingDisk
from tests.replicas.storage.harness import accepted, formatted, open_storage, reopen

MARK = JournalMark(b"k" * KEY_BYTES, fence_limit=100)


def logs_after_power_cut(disk: RecordingDisk) -> set[tuple[bytes, ...]]:
    """The values that are recovered from each crash state."""
    unsynced = Unsynced(disk.base)
    for index, op in enumerate(disk.ops):
        unsynced.apply(index, op)
    found = [open_storage(RecordingDisk(state.files)).recovered for state in states.untorn(unsynced, random.Random(0))]
    assert all(recovered.rot is None for recovered in found)
    return {tuple(entry.value for entry in recovered.durable.entries) for recovered in found}


def test_recovery_moves_entries_into_the_log_and_keeps_the_mark() -> None:
    disk = RecordingDisk()
    storage = formatted(disk)
    assert storage.write_journal([accepted(1), accepted(2)], MARK)
    storage.sync([accepted(1)])
    for _ in range(2):
        storage = reopen(disk)
        assert storage.recovered.durable.entries == (accepted(1), accepted(2))
        assert storage.recovered.durable.chosen == 2
        assert storage.identity.journal == MARK
        assert JOURNAL_NAME not in disk.names()


def test_power_cut_leaves_a_prefix_of_a_rewound_journal() -> None:
    disk = RecordingDisk()
    storage = formatted(disk)
    values = tuple(bytes([slot]) * 300 * slot for slot in range(1, 6))
    entries = [accepted(slot, value) for slot, value in enumerate(values, 1)]
    storage.write_journal(entries[:2], MARK)
    storage.sync(entries[:2])
    storage.rewind_journal()
    for entry in entries[2:]:
        storage.write_journal([entry], MARK)
    assert logs_after_power_cut(disk) == {values[:length] for length in (2, 3, 4, 5)}


def test_entry_beyond_a_gap_never_returns() -> None:
    disk = RecordingDisk()
    formatted(disk).write_journal([accepted(2, b"beyond")], MARK)
    reopen(disk).sync([accepted(1, b"new")])
    assert logs_after_power_cut(disk) == {(b"new",)}


def test_frame_with_another_key_is_ignored() -> None:
    disk = RecordingDisk()
    formatted(disk).write_journal([accepted(1)], MARK)
    Journal(disk, b"x" * KEY_BYTES).append([accepted(1, b"stale")])
    assert reopen(disk).recovered.durable.entries == ()


def test_frame_that_is_torn_at_any_byte_is_ignored() -> None:
    disk = RecordingDisk()
    entry = accepted(1, b"value")
    Journal(disk, MARK.key).append([entry])
    frame = bytes(disk.files()[JOURNAL_NAME])
    for cut in range(len(frame) + 1):
        start, end = frame[:cut], frame[cut:]
        for data in (start, start + bytes(len(end)), bytes(len(start)) + end):
            expected = [entry] if data == frame else []
            assert read_journal(RecordingDisk({JOURNAL_NAME: data}), MARK.key, last_slot=0) == expected


def test_closing_restores_the_files_of_format_1() -> None:
    disk = RecordingDisk()
    storage = formatted(disk)
    storage.sync([accepted(1)])
    before = disk.files()
    storage.write_journal([accepted(1)], MARK)
    storage.close_journal()
    assert disk.files() == before


@pytest.mark.parametrize("operation", range(6))
def test_journal_is_marked_again_after_closing_on_a_full_disk(operation: int) -> None:
    disk = RecordingDisk(fail_with=errno.ENOSPC)
    storage = formatted(disk)
    storage.write_journal([accepted(1)], MARK)
    storage.sync([accepted(1)])
    disk.fail_at = len(disk.ops) + operation
    storage.close_journal()
    assert storage.write_journal([accepted(2)], MARK)
    assert reopen(disk).recovered.durable.last_slot == 2


def test_full_journal_declines_entries_until_it_is_rewound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.storage.journal.JOURNAL_BYTES_MAX", 200)
    disk = RecordingDisk()
    storage = formatted(disk)
    storage.rewind_journal()
    first, second = accepted(1, bytes(100)), accepted(2, bytes(100))
    assert (storage.write_journal([first], MARK), storage.write_journal([second], MARK)) == (True, False)
    storage.sync([first])
    storage.rewind_journal()
    assert storage.write_journal([second], MARK)
    assert reopen(disk).recovered.durable.entries == (first, second)


def test_new_mark_is_stored_before_the_entries_that_need_it() -> None:
    """Otherwise a fence could be granted again after a power cut."""
    disk = RecordingDisk()
    storage, raised = formatted(disk), MARK._replace(fence_limit=200)
    storage.write_journal([accepted(1)], MARK)
    operations = len(disk.ops)
    storage.write_journal([accepted(2)], MARK)
    assert len(disk.ops) == operations + 1, "an unchanged mark costs no sync"
    storage.write_journal([accepted(3)], raised)
    assert reopen(disk).identity.journal == raised


@pytest.mark.parametrize("action", ["write", "close"])
@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EIO])
def test_log_goes_on_without_the_journal_only_if_no_file_can_be_made(
    monkeypatch: pytest.MonkeyPatch, action: str, code: int
) -> None:
    def fail(*_: object) -> None:
        raise OSError(code, "failed")

    disk = RecordingDisk()
    storage = formatted(disk)
    monkeypatch.setattr(RecordingDisk, "create", fail)
    attempt = storage.close_journal if action == "close" else lambda: storage.write_journal([accepted(1)], MARK)
    if code == errno.EIO:
        with pytest.raises(StorageFailed, match="the journal"):
            attempt()
    else:
        assert not attempt()
        storage.sync([accepted(1)])


def test_failure_of_the_disk_while_the_journal_is_closed_is_not_tolerated() -> None:
    disk = RecordingDisk()
    storage = formatted(disk)
    storage.write_journal([accepted(1)], MARK)
    storage.sync([accepted(1)])
    disk.fail_at = len(disk.ops)
    with pytest.raises(StorageFailed, match="Closing the journal"):
        storage.close_journal()


@pytest.mark.parametrize("closes", [False, True])
def test_journal_is_not_touched_after_the_log_has_failed(monkeypatch: pytest.MonkeyPatch, closes: bool) -> None:
    """It may have the only copy of acknowledged entries."""

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "bad sector")

    disk = RecordingDisk()
    storage = formatted(disk)
    assert storage.write_journal([accepted(1)], MARK)
    with monkeypatch.context() as patch:
        patch.setattr(type(storage._log._file), "write_durable", fail)
        with pytest.raises(StorageFailed):
            storage.sync([accepted(1)])
    with pytest.raises(StorageFailed):
        storage.close_journal() if closes else storage.write_journal([accepted(2)], MARK)
    assert reopen(disk).recovered.durable.entries == (accepted(1),)


def test_journal_is_kept_and_not_appended_while_a_slot_is_doubtful() -> None:
    """Appending its entries would mark the doubtful slot as chosen."""
    disk = SimulatedDisk(random.Random(0))
    storage = formatted(disk)
    storage.sync([accepted(1)])
    storage.sync([accepted(1, b"damaged")])
    storage.write_journal([accepted(2)], MARK)
    disk.flip(segment_name(1), disk.contents(segment_name(1)).index(b"damaged"))
    durable = reopen(disk).recovered.durable
    assert (durable.doubtful, durable.chosen, durable.last_slot) == ({1}, 0, 1)
    assert JOURNAL_NAME in disk.names()
