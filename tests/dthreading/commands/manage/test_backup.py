# SPDX-License-Identifier: Apache-2.0
"""`dthreading backup`."""

import json

import pytest

from dthreading.wire.admin.backup_format import sealed
from tests.dthreading.commands.harness import FIRST, LEADER

WHOLE = b"".join(sealed([b"state"], "g1", 0))


@pytest.fixture
def file(tmp_path, fake_group):
    """An earlier backup, alone in its folder."""
    fake_group.answer("backup.begin", 9)
    (tmp_path / "backups").mkdir()
    (tmp_path / "backups" / "last").write_bytes(b"earlier")
    return tmp_path / "backups" / "last"


def test_backup_waits_for_snapshot_and_replaces_file_with_private_one(command, fake_group, file):
    fake_group.answer("backup.next", None, WHOLE[:10], WHOLE[10:], b"")
    result = command("backup", file, "--json")
    assert json.loads(result.out) == {"file": str(file), "bytes": len(WHOLE), "slot": 9, "group": "g1"}
    assert (file.read_bytes(), file.stat().st_mode & 0o777) == (WHOLE, 0o600)


def test_incomplete_backup_leaves_earlier_file_and_no_other(command, fake_group, file):
    fake_group.answer("backup.next", WHOLE[:-1], b"")
    result = command("backup", file)
    assert result.code == 1
    assert "no replica gave a backup" in result.err
    assert {path: path.read_bytes() for path in file.parent.iterdir()} == {file: b"earlier"}


def test_backup_starts_over_at_next_replica_if_connection_breaks(command, fake_group, file):
    fake_group.answer("backup.next", WHOLE[:10], ConnectionResetError("reset"), WHOLE, b"")
    result = command("backup", file)
    assert (result.code, result.err) == (0, f"{LEADER} gave no backup: reset\n")
    assert fake_group.queries[-1] == (FIRST, "backup.next")
    assert file.read_bytes() == WHOLE


@pytest.mark.parametrize(("folder", "reason"), [("missing", "No such file"), ("last", "Not a directory")])
def test_unwritable_file_fails_without_asking_other_replicas(command, fake_group, file, folder, reason):
    fake_group.answer("backup.next", WHOLE, b"")
    result = command("backup", file.parent / folder / "last")
    assert result.code == 1
    assert f"cannot be written: {reason}" in result.err
    assert {server for server, _ in fake_group.queries} == {LEADER}


def test_empty_file_name_is_refused(command, fake_group):
    assert command("backup", "") == (2, "", "dthreading: the file's name is empty\n")
