# SPDX-License-Identifier: Apache-2.0
"""What a replica makes of a directory that is a copy, has another replica's log, or is sought by another group."""

import os
import shutil
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest

from dthreading.wire.versions import MACHINE_VERSION
from replicas.daemon.disk import data_directory
from replicas.daemon.disk.data_directory import open_storage
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.settings.options import parse
from replicas.daemon.sockets.link_protocol import Introduction
from replicas.daemon.startup.joining import GroupEntry
from replicas.daemon.startup.start_mode import choose_start_mode
from replicas.machine.core import Machine
from replicas.objects.fence_floors import clock_floor
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration, EntryKind, Member
from replicas.recovery.salvage import salvage_directory
from replicas.replica.members.known_peers import Admission
from replicas.storage import Storage
from replicas.storage.directory import ANCHOR_NAME, SOUGHT_NAME
from replicas.storage.disk import Directory
from tests.replicas.storage.harness import SEGMENT_BYTES, accepted

SETTINGS = Limits(machine_version=MACHINE_VERSION).to_settings()


def make(directory: Path, members: int, incarnation: bytes = b"own") -> Path:
    """Makes a directory as an earlier release leaves it, without an anchor."""
    others = [Member(number, f"a:{number}", b"%d" % number) for number in range(2, members + 1)]
    genesis = Configuration(incarnation.hex(), 1, (Member(1, "a:1", incarnation), *others), SETTINGS)
    with closing(Storage.open(Directory(directory), segment_bytes=SEGMENT_BYTES)) as storage:
        storage.format(incarnation)
        storage.form(Admission(1, genesis, ()).encode())
        storage.sync([accepted(1, b"", kind=EntryKind.NOOP)])
    return directory


def run(directory: Path) -> Machine:
    """Starts, logs an entry and stops. Returns the state at the start."""
    with open_storage(parse(["--data-dir", str(directory)], {})) as storage:
        machine = Machine(Configuration("any", 1, (), SETTINGS))
        for entry in storage.recovered.durable.entries:
            machine.apply(entry)
        storage.sync([accepted(machine.applied + 1, b"", kind=EntryKind.NOOP)])
    return machine


def refusal(directory: Path) -> str:
    with pytest.raises(FatalError) as raised:
        run(directory)
    assert raised.value.code == ExitCode.DATA_GONE
    return str(raised.value)


@pytest.fixture
def births(tmp_path: Path) -> None:
    if not data_directory._birth_ns(tmp_path):
        pytest.skip("this file system has no times of birth")


def copy(source: Path, target: Path, after_ns: int = data_directory.BIRTH_TOLERANCE_NS) -> Path:
    """Copies a directory, once the file system's coarse clock is more than `after_ns` past the anchor's birth."""
    probe = source.with_name("probe")
    probe.touch()
    while 0 < data_directory._birth_ns(probe) <= data_directory._birth_ns(source / ANCHOR_NAME) + after_ns:
        probe.unlink()
        probe.touch()
    probe.unlink()
    return shutil.copytree(source, target, dirs_exist_ok=True)


def replace_all(old: Path, directory: Path) -> None:
    shutil.rmtree(directory)
    copy(old, directory)


def replace_log(old: Path, directory: Path) -> None:
    for path in [*old.glob("log-*"), old / "end"]:
        shutil.copy(path, directory)


@pytest.mark.usefixtures("births")
@pytest.mark.parametrize("put_back", [replace_all, copy, replace_log])
def test_member_refuses_older_copy_until_its_anchor_is_deleted(
    tmp_path: Path, put_back: Callable[[Path, Path], object]
) -> None:
    directory = make(tmp_path / "data", members=3)
    run(directory)
    old = copy(directory, tmp_path / "old")
    run(directory)
    put_back(old, directory)
    for _ in range(2):
        assert f"delete {directory / ANCHOR_NAME} and start it again" in refusal(directory)
    (directory / ANCHOR_NAME).unlink()
    assert run(directory).applied == 2


def test_member_starts_after_rename_or_new_modes_or_with_unreadable_anchor(tmp_path: Path) -> None:
    directory = make(tmp_path / "data", members=3)
    run(directory)
    directory = directory.rename(tmp_path / "renamed")
    for path in directory.iterdir():
        path.chmod(0o640)
        path.touch()
    assert run(directory).applied == 2
    (directory / ANCHOR_NAME).write_bytes(bytes(20))
    assert run(directory).applied == 3


@pytest.mark.parametrize("has_inode", [True, False], ids=["today's anchor", "anchor of 0.15.0"])
@pytest.mark.parametrize(("shift_ms", "is_copy"), [(-100, False), (4, False), (100, False), (101, True), (-101, True)])
def test_time_of_birth_may_shift_a_little_at_a_remount(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shift_ms: int, is_copy: bool, has_inode: bool
) -> None:
    monkeypatch.setattr(data_directory, "_birth_ns", lambda _: 10**18)
    directory = make(tmp_path / "data", members=3)
    run(directory)
    if not has_inode:
        os.truncate(directory / ANCHOR_NAME, 20)
    monkeypatch.setattr(data_directory, "_birth_ns", lambda _: 10**18 + shift_ms * 10**6)
    if is_copy:
        assert ANCHOR_NAME in refusal(directory)
    else:
        assert run(directory).applied == 2


@pytest.mark.usefixtures("births")
def test_copy_that_a_script_makes_right_after_the_stop_is_refused(tmp_path: Path) -> None:
    directory = make(tmp_path / "data", members=3)
    run(directory)
    assert ANCHOR_NAME in refusal(copy(directory, tmp_path / "copy", after_ns=0))


@pytest.mark.usefixtures("births")
def test_only_replica_logs_a_copy_once(tmp_path: Path) -> None:
    original = make(tmp_path / "data", members=1)
    assert run(original).limits == Limits.from_settings(SETTINGS)
    before = clock_floor(time.time())
    moved = copy(original, tmp_path / "moved")
    limits = run(moved).limits
    assert limits.copied_at_slot == 2
    assert limits.number_floor == limits.fence_floor >= before
    assert run(moved).limits == limits


@pytest.mark.parametrize("patterns", [("log-*",), ("log-*", "end")])
def test_log_of_another_group_is_refused(tmp_path: Path, patterns: tuple[str, ...]) -> None:
    own, other = make(tmp_path / "own", members=1), make(tmp_path / "other", members=1, incarnation=b"other")
    run(other)
    for pattern in patterns:
        for path in other.glob(pattern):
            shutil.copy(path, own)
    assert "of different replicas" in refusal(own)


def test_log_of_another_group_is_not_salvaged(tmp_path: Path) -> None:
    own, other = make(tmp_path / "own", members=1), make(tmp_path / "other", members=1, incarnation=b"other")
    run(other)
    for path in other.glob("log-*"):
        shutil.copy(path, own)
    assert salvage_directory(own, "a:1").contents.machine.applied < 2


def seek(directory: Path) -> mock.Mock:
    """Starts a replica without --cluster and --join, and lets another group's member dial it."""
    options, handler = parse(["--data-dir", str(directory)], {}), mock.Mock()
    with open_storage(options) as storage:
        entry = GroupEntry(
            choose_start_mode(options, storage, 0), options, storage, mock.Mock(time=lambda: 0.0), handler
        )
        entry.start(mock.Mock(), mock.Mock(), mock.Mock())
        entry.on_foreign_peer(Introduction("former", 2, b"2", to=1), is_alone=True)
    return handler.on_data_gone


def test_founder_that_is_sought_stops_and_does_not_start_again(tmp_path: Path) -> None:
    (message,) = seek(tmp_path).call_args.args
    assert "--replace 1" in message
    assert refusal(tmp_path) == message
    (tmp_path / SOUGHT_NAME).unlink()
    seek(tmp_path).assert_not_called()
