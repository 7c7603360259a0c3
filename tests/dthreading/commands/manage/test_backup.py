# SPDX-License-Identifier: Apache-2.0
"""`dthreading backup`."""

import errno
import json
import os
import stat
import sys

import pytest

from dthreading.commands.manage import backup
from dthreading.wire.admin.backup_format import sealed
from tests.dthreading.commands.harness import FIRST, LEADER, THIRD
from tests.replicas.machine.harness import new_machine

WHOLE = b"".join(sealed([b"state"], "g1", 0))


@pytest.fixture
def file(tmp_path, fake_group):
    """An earlier backup, alone in its folder."""
    fake_group.answer("members.list", {"done": True, "chosen": 0})
    fake_group.answer("backup.begin", 9)
    fake_group.answer("backup.proof", {"faults": [], "hindrance": ""})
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
    assert "no replica has sent a backup" in result.err
    assert {path: path.read_bytes() for path in file.parent.iterdir()} == {file: b"earlier"}


def test_backup_of_group_that_is_too_old_says_what_to_do(command, fake_group, file):
    for status in fake_group.statuses.values():
        status.update(machine_version=10)
    result = command("backup", file)
    assert result.code == 1
    assert f"{LEADER} has a release that is too old for this command: back the group up with" in result.err
    assert fake_group.queries == []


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
    assert {server for server, *_ in fake_group.queries} == {LEADER}


def test_empty_file_name_is_refused(command, fake_group):
    assert command("backup", "") == (2, "", "dthreading: the file's name is empty\n")


@pytest.mark.parametrize("target", ["last", "missing"])
def test_links_are_followed_and_kept(command, fake_group, file, target):
    fake_group.answer("backup.next", WHOLE, b"")
    outer, inner = file.parent.with_name("outer"), file.with_name("inner")
    outer.symlink_to("backups/inner")
    inner.symlink_to(target)
    assert command("backup", outer).code == 0
    assert outer.is_symlink()
    assert inner.is_symlink()
    assert file.with_name(target).read_bytes() == WHOLE


def test_loop_of_links_fails(command, fake_group, file):
    file.with_name("loop").symlink_to("loop")
    result = command("backup", file.with_name("loop"))
    assert (result.code, fake_group.queries) == (1, [])
    assert "symbolic links" in result.err


@pytest.mark.parametrize("name", ["pipe", "link"])
def test_pipe_is_refused_and_kept(command, fake_group, file, name):
    os.mkfifo(file.with_name("pipe"))
    file.with_name("link").symlink_to("pipe")
    result = command("backup", file.with_name(name))
    assert (result.code, fake_group.queries) == (2, [])
    assert "is not a regular file" in result.err
    assert file.with_name(name).is_fifo()


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a link away")
def test_link_of_another_user_is_refused(command, file):
    link = file.with_name("link")
    link.symlink_to(file)
    os.lchown(link, 12345, 12345)
    result = command("backup", link)
    assert (result.code, file.read_bytes()) == (2, b"earlier")
    assert "another user's link" in result.err


def test_folder_is_synced_after_the_rename(command, fake_group, file, monkeypatch):
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append((os.fstat(descriptor).st_ino, file.read_bytes())))
    fake_group.answer("backup.next", WHOLE, b"")
    assert command("backup", file).code == 0
    assert synced == [(file.stat().st_ino, b"earlier"), (file.parent.stat().st_ino, WHOLE)]


@pytest.mark.parametrize(("error", "code"), [(errno.EIO, 1), (errno.EINVAL, 0), (errno.EPERM, 0)])
def test_failed_sync_of_folder_is_reported_unless_unsupported(command, fake_group, file, monkeypatch, error, code):
    def fsync(descriptor):
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(error, os.strerror(error))

    monkeypatch.setattr("dthreading.commands.manage.backup.sync_fully", fsync)
    fake_group.answer("backup.next", WHOLE, b"")
    assert command("backup", file).code == code


@pytest.mark.parametrize(
    "answer",
    [{"done": False, "elsewhere": True}, TimeoutError("timed out"), {"done": True, "chosen": 10**6}],
    ids=["no leader", "a leader that does not answer", "a replica that stays behind"],
)
def test_backup_that_may_be_stale_is_kept_and_fails(command, fake_group, file, monkeypatch, answer):
    monkeypatch.setattr(backup, "CATCH_UP_S", 0)
    fake_group.answer("members.list", answer)
    fake_group.answer("backup.next", WHOLE, b"")
    result = command("backup", file)
    assert (result.code, file.read_bytes()) == (1, WHOLE)
    assert "may lack the latest changes" in result.err


def test_backup_waits_until_replica_has_what_the_leader_had(command, fake_group, file, monkeypatch):
    status = fake_group.statuses[LEADER]
    monkeypatch.setattr(backup.time, "sleep", lambda _: status.update(chosen=status["chosen"] + 1))
    fake_group.answer("members.list", {"done": True, "chosen": status["chosen"] + 3})
    fake_group.answer("backup.next", WHOLE, b"")
    assert command("backup", file).code == 0


@pytest.mark.parametrize(("trouble", "code"), [("", 0), ("connection refused", 1)])
def test_follower_of_a_database_is_current_while_it_reads_that(command, fake_group, file, trouble, code):
    fake_group.statuses[LEADER].update(role="follower", database="locks", database_trouble=trouble)
    fake_group.statuses[FIRST] = fake_group.statuses[THIRD] = TimeoutError("timed out")
    fake_group.answer("members.list", {"done": False, "elsewhere": True})
    fake_group.answer("backup.next", WHOLE, b"")
    assert command("backup", file, "--servers", LEADER).code == code


def backup_of(group, slot):
    machine = new_machine()
    machine.applied = slot
    return b"".join(sealed([machine.dump()], group, 0))


@pytest.mark.parametrize(("group", "leader"), [("g1", 2), ("g1", None), ("g1.restored", None)])
def test_newer_backup_of_same_group_is_kept(command, fake_group, file, group, leader):
    file.write_bytes(backup_of(group, 10))
    fake_group.statuses[LEADER]["leader"] = leader
    fake_group.answer("backup.next", WHOLE, b"")
    result = command("backup", file)
    assert (result.code, result.out) == (1, "")
    assert f"{file} was kept" in result.err
    assert {path: path.read_bytes() for path in file.parent.iterdir()} == {file: backup_of(group, 10)}


@pytest.mark.parametrize(
    "earlier",
    [backup_of("g1", 8), backup_of("g1", 9), backup_of("g2", 10), backup_of("g1.copy", 10), backup_of("g1", 10)[:-1]],
    ids=["older", "as old", "another group", "a copy of the live group", "damaged"],
)
def test_any_other_backup_is_replaced(command, fake_group, file, earlier):
    file.write_bytes(earlier)
    fake_group.answer("backup.next", WHOLE, b"")
    assert command("backup", file).code == 0
    assert file.read_bytes() == WHOLE


@pytest.fixture
def backup_to(command, monkeypatch, file):
    """Runs `backup -` with a path or a descriptor as its standard output."""
    monkeypatch.chdir(file.parent)

    def run(output, *options):
        with open(output, "w") as stream, monkeypatch.context() as patch:  # noqa: PTH123
            patch.setattr(sys, "stdout", stream)
            return command("backup", "-", *options)

    return run


@pytest.mark.parametrize("options", [(), ("--json",)])
def test_standard_output_gets_only_the_backup(backup_to, fake_group, file, options):
    fake_group.answer("backup.next", ConnectionResetError("reset"), WHOLE[:10], WHOLE[10:], b"")
    result = backup_to(file, *options)
    assert (result.code, file.read_bytes()) == (0, WHOLE)
    assert "g1" in result.err


@pytest.mark.parametrize(("before", "after"), [(0o644, 0o600), (0o664, 0o600), (0o640, 0o640)])
def test_redirected_backup_is_synced_and_closed_to_others(backup_to, fake_group, file, monkeypatch, before, after):
    synced = []
    monkeypatch.setattr(
        "dthreading.commands.manage.backup.sync_fully", lambda descriptor: synced.append(os.fstat(descriptor).st_size)
    )
    fake_group.answer("backup.next", WHOLE, b"")
    file.chmod(before)
    assert backup_to(file).code == 0
    assert (file.stat().st_mode & 0o777, synced) == (after, [len(WHOLE)])


def test_backup_to_standard_output_does_not_start_over(backup_to, fake_group, file):
    fake_group.answer("backup.next", WHOLE[:10], ConnectionResetError("reset"), WHOLE, b"")
    result = backup_to(file)
    assert (result.code, file.read_bytes()) == (1, WHOLE[:10])
    assert "is incomplete: reset" in result.err


def test_backup_to_closed_pipe_fails(backup_to, fake_group):
    fake_group.answer("backup.next", WHOLE, b"")
    reading, writing = os.pipe()
    os.close(reading)
    assert backup_to(writing) == (1, "", "dthreading: standard output cannot be written: Broken pipe\n")


def test_backup_to_terminal_is_refused(backup_to, fake_group):
    fake_group.answer("backup.next", WHOLE, b"")
    controller, terminal = os.openpty()
    result = backup_to(terminal)
    os.close(controller)
    assert (result.code, fake_group.queries) == (2, [])


def test_backup_with_a_fault_fails_and_is_kept_beside_the_earlier_one(command, fake_group, file):
    fake_group.answer("backup.next", WHOLE, b"")
    fake_group.answer("backup.proof", None, {"faults": [{"text": "Event 'faulty'"}], "hindrance": ""})
    result = command("backup", file)
    partial = file.with_name("last.partial")
    assert (result.code, result.out) == (1, "")
    assert "Event 'faulty'" in result.err
    assert str(partial) in result.err
    assert {path: path.read_bytes() for path in file.parent.iterdir()} == {file: b"earlier", partial: WHOLE}


def test_backup_without_a_verdict_succeeds_with_a_warning(command, fake_group, file):
    fake_group.answer("backup.next", WHOLE, b"")
    fake_group.answer("backup.proof", {"faults": [], "hindrance": "no memory"})
    result = command("backup", file)
    assert (result.code, file.read_bytes()) == (0, WHOLE)
    assert result.err == f"{LEADER} could not check whether this backup can be restored: no memory\n"
