# SPDX-License-Identifier: Apache-2.0
"""Writing, verifying and reading backup files."""

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.admin.backup_format import PART_BYTES, Backup, BackupChecker, sealed

SMALL = b"".join(sealed([b"state"], "g1", 1_800_000_000))


@pytest.mark.parametrize("state", [[], [b"a", b"", b"bc"], [b"a" * PART_BYTES, b"b" * (PART_BYTES + 1)]])
def test_state_group_and_time_round_trip(tmp_path, state):
    path = tmp_path / "backup"
    path.write_bytes(b"".join(sealed(state, "g1", 1_800_000_000)))
    backup = Backup.open(path)
    assert (backup.group, backup.time_s, backup.size) == ("g1", 1_800_000_000, sum(map(len, state)))
    assert b"".join(backup.state()) == b"".join(state)


def test_large_state_is_written_in_parts():
    *full, last = sealed([bytes(2 * PART_BYTES)], "g1", 0)
    assert list(map(len, full)) == [PART_BYTES, PART_BYTES]
    assert len(last) < 100


def test_checker_is_whole_only_after_last_byte():
    checker = BackupChecker()
    for byte in SMALL:
        assert not checker.is_whole
        checker.update(bytes([byte]))
    assert (checker.is_whole, checker.size) == (True, len(SMALL))


def test_open_detects_any_changed_byte_and_any_truncation(tmp_path):
    path = tmp_path / "backup"
    for at in range(len(SMALL)):
        for damaged in SMALL[:at], SMALL[:at] + bytes([SMALL[at] ^ 1]) + SMALL[at + 1 :]:
            path.write_bytes(damaged)
            with pytest.raises(ProtocolError, match=r"is no backup|is damaged"):
                Backup.open(path)


@pytest.mark.parametrize(("start", "is_newer"), [(b"dthreading backup 2\n", True), (b"PK\x03\x04", False)])
def test_open_tells_newer_format_from_other_file(tmp_path, start, is_newer):
    (tmp_path / "backup").write_bytes(start + bytes(100))
    with pytest.raises(ProtocolError, match="is no backup") as raised:
        Backup.open(tmp_path / "backup")
    assert ("made by a newer one" in str(raised.value)) is is_newer
