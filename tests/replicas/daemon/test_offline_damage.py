# SPDX-License-Identifier: Apache-2.0
"""`--check` and `--recover-unsafe` on a damaged directory. tests/system/damage has the table of faults."""

import errno
import fcntl
import io
import os
import shlex
import shutil
import socket
import time
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import Mock

import pytest

from dthreading.wire.kinds.primitives import DELETE, NO_HANDLE, Deletion
from dthreading.wire.messages import Attach, Call, Lifetime, Open
from dthreading.wire.versions import MACHINE_VERSION
from replicas import cli
from replicas.daemon.disk.data_directory import open_storage
from replicas.daemon.disk.new_group import SLOT_LEAP, make_group
from replicas.daemon.process.exits import FatalError
from replicas.daemon.settings.options import parse
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Ballot, ChosenTo, Configuration, Entry, EntryKind, Member, encode_configuration
from replicas.recovery.salvage import read_directory
from replicas.replica.members.known_peers import Admission
from replicas.storage import JournalMark, SnapshotHeader, Storage, disk
from replicas.storage.disk import Directory
from replicas.storage.end_mark import END_MARK_NAME, EndMark
from replicas.storage.files import SECTOR
from tests.replicas.machine.harness import settings_of
from tests.replicas.machine.random_log import Chaos, check
from tests.replicas.storage.harness import INCARNATION

ITEMS = 10
LOG = "log-0000000001"
ALONE = Configuration("group", 1, (Member(1, "unix:/nowhere/1", INCARNATION),), settings_of())


class Result(NamedTuple):
    code: int
    output: str


def queue_log(first_slot: int = 1) -> list[Entry]:
    """A session's `Open` and `Attach`, and then a put of each item."""
    session = first_slot
    commands: list[Any] = [
        Open(b"n" * 16, 10_000, "test", "writer"),
        Attach(session, 1, "test", "jobs", "Queue", (0, False), Lifetime.NAMED, True),
        *(Call(session, 0, n + 1, 1, "put", (True, b"item-%d" % n, None), False) for n in range(ITEMS)),
    ]
    values = map(log_commands.codec.encode, commands)
    return [Entry(slot, Ballot(1, 1), EntryKind.COMMAND, value) for slot, value in enumerate(values, first_slot)]


def write(path: Path, entries: list[Entry], genesis: Configuration = ALONE) -> None:
    """Appends the entries to the log of replica 1. Each is a batch, which takes one sector unless it is large."""
    with closing(Storage.open(Directory(path), segment_bytes=256 * SECTOR)) as storage:
        if storage.identity is None:
            storage.format(INCARNATION)
            storage.form(Admission(1, genesis, seeds=((1, genesis.members[0].address),)).encode())
        for entry in entries:
            storage.sync([entry, ChosenTo(entry.slot)])


def zero_batch(path: Path, index: int) -> None:
    with (path / LOG).open("r+b") as file:
        file.seek(index * SECTOR)
        file.write(bytes(SECTOR))


def flip(path: Path, marker: bytes) -> None:
    path.write_bytes(path.read_bytes().replace(marker, marker.upper(), 1))


def state(path: Path) -> Machine:
    return read_directory(path, include_unchosen=False).machine


def items(path: Path) -> int:
    queue: Any = state(path).registry.find("test", "jobs")
    return int(queue.operations["qsize"].function(queue, None))


def files(path: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in path.iterdir()}


class Commands:
    """Runs the commands on the directory `old`, and verifies that they leave it as it is."""

    def __init__(self, base: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.old = base / "old"
        self.new = base / "new"
        self._capsys = capsys

    def check(self) -> Result:
        return self._run("--check", self.old)

    def recover(self, confirmation: tuple[str, ...] = ("--yes",), address: str = "unix:/new") -> Result:
        return self._run("--recover-unsafe", self.old, "--data-dir", self.new, "--listen", address, *confirmation)

    def continue_in_new(self) -> None:
        shutil.rmtree(self.old)
        self.new.rename(self.old)

    def _run(self, *words: object) -> Result:
        before = files(self.old)
        code = cli.main(list(map(str, words)))
        assert files(self.old) == before
        return Result(code, "".join(self._capsys.readouterr()))


@pytest.fixture
def commands(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Commands:
    return Commands(tmp_path, capsys)


def test_commands_leave_what_a_start_would_repair(commands: Commands) -> None:
    """The directory has a journal, a torn write and a temporary file, and is a copy without the lock file."""
    *logged, journaled = queue_log()
    write(commands.old, logged)
    with closing(Storage.open(Directory(commands.old))) as storage:
        storage.write_journal([journaled], JournalMark(b"k" * 16, fence_limit=5))
    with (commands.old / LOG).open("r+b") as file:
        file.seek((len(logged) + 1) * SECTOR)
        file.write(b"torn")
    (commands.old / "snapshot.new").write_bytes(b"unfinished")
    (commands.old / "lock").unlink()
    assert commands.check().code == 0
    assert commands.recover().code == 0
    assert items(commands.new) == ITEMS


def test_commands_need_no_write_access_nor_exclusive_lock(commands: Commands, monkeypatch: pytest.MonkeyPatch) -> None:
    """As on a read-only mount of NFS, which root cannot override."""
    write(commands.old, queue_log())
    open_, flock = os.open, fcntl.flock

    def open_read_only(path: Any, flags: int, *rest: int, **options: Any) -> int:
        if str(path).startswith(str(commands.old)) and flags & (os.O_RDWR | os.O_WRONLY | os.O_DIRECTORY):
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        return open_(path, flags, *rest, **options)

    def flock_of_nfs(descriptor: int, operation: int) -> None:
        if operation & fcntl.LOCK_EX and fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            raise OSError(errno.EBADF, os.strerror(errno.EBADF))
        flock(descriptor, operation)

    monkeypatch.setattr(os, "open", open_read_only)
    monkeypatch.setattr(fcntl, "flock", flock_of_nfs)
    assert commands.check().code == 0
    flip(commands.old / LOG, b"item-3")
    assert commands.recover().code == 0


def test_commands_refuse_directory_in_use(commands: Commands) -> None:
    write(commands.old, queue_log())
    with closing(Storage.open(Directory(commands.old))):
        assert commands.check().code == commands.recover().code == cli.ExitCode.TAKEN


@pytest.mark.parametrize("lost", [3, ITEMS - 1])
def test_bad_byte_costs_one_item_and_is_reported(commands: Commands, lost: int) -> None:
    write(commands.old, queue_log())
    flip(commands.old / LOG, b"item-%d" % lost)
    checked = commands.check()
    assert checked.code == cli.ExitCode.DATA_GONE
    assert "recover-unsafe" in checked.output
    report = commands.recover().output
    assert "kept: 1 object, from" in report
    assert f"lost: whatever was done in slot {lost + 3}." in report
    assert "ended: 1 session;" in report
    assert items(commands.new) == ITEMS - 1
    assert not state(commands.new).sessions


def test_lost_opening_of_session_costs_none_of_its_calls(commands: Commands) -> None:
    write(commands.old, queue_log())
    zero_batch(commands.old, 0)
    assert commands.recover().code == 0
    assert items(commands.new) == ITEMS


def test_calls_whose_attachment_is_lost_are_reported(commands: Commands) -> None:
    write(commands.old, queue_log())
    zero_batch(commands.old, 1)
    assert f"lost as well: {ITEMS} later calls" in commands.recover().output


@pytest.mark.parametrize(("file", "lost"), [(LOG, b"item-3"), (LOG, b"operator"), ("identity", b"nowhere")])
@pytest.mark.parametrize("is_call", [False, True])
def test_deletion_is_recovered_and_not_reported_as_lost(
    commands: Commands, file: str, lost: bytes, is_call: bool
) -> None:
    """Its session attaches to nothing, and only the identity says that the group's version has the call."""
    entries = queue_log()
    session = len(entries) + 1
    call = Call(session, 0, 1, NO_HANDLE, DELETE, tuple(Deletion("test", "jobs")), False)
    deletion = call if is_call else log_commands.Delete("test", "jobs")
    for command in Open(b"o" * 16, 10_000, "test", "operator"), deletion:
        entries.append(entries[-1]._replace(slot=len(entries) + 1, value=log_commands.codec.encode(command)))
    write(commands.old, entries)
    flip(commands.old / file, lost)
    report = commands.recover().output
    assert "is damaged" in report
    assert "kept: 0 objects" in report
    assert "lost as well" not in report


def test_damaged_identity_costs_no_entry(commands: Commands) -> None:
    write(commands.old, queue_log())
    flip(commands.old / "identity", b"group")
    assert commands.check().code == cli.ExitCode.DATA_GONE
    assert "is that of replica" not in commands.recover().output
    assert items(commands.new) == ITEMS


def version_after_loss_of_identity(commands: Commands, *entries: tuple[EntryKind, bytes]) -> int:
    """Recovers a log that begins with these entries, and returns the machine version of the result."""
    first = [Entry(slot, Ballot(1, 1), kind, value) for slot, (kind, value) in enumerate(entries, 1)]
    write(commands.old, first + queue_log(first_slot=len(first) + 1))
    flip(commands.old / "identity", b"group")
    assert commands.recover().code == 0
    assert items(commands.new) == ITEMS
    return state(commands.new).limits.machine_version


def test_log_without_identity_is_replayed_at_the_version_that_its_leader_had(commands: Commands) -> None:
    """A lower version would refuse the newer calls, without a word in the report."""
    floor = log_commands.codec.encode(log_commands.RaiseFences(1000))
    assert version_after_loss_of_identity(commands, (EntryKind.COMMAND, floor)) == MACHINE_VERSION


def test_log_of_version_11_without_identity_keeps_its_version(commands: Commands) -> None:
    """A higher version would refuse calls that were allowed then."""
    assert version_after_loss_of_identity(commands) == 11


@pytest.mark.parametrize("offset", range(24))
def test_start_with_damaged_identity_exits_with_the_code_for_damage(commands: Commands, offset: int) -> None:
    write(commands.old, queue_log())
    identity = bytearray((commands.old / "identity").read_bytes())
    identity[offset] ^= 0x20
    (commands.old / "identity").write_bytes(identity)
    with pytest.raises(FatalError) as refusal, open_storage(parse(["--data-dir", str(commands.old)], {})):
        pass
    assert refusal.value.code == cli.ExitCode.DATA_GONE


def restore_beside_another_group(commands: Commands) -> Path:
    """Gives `old` a snapshot with all items and a log with none. Returns the directory of a group without items."""
    other = commands.old.with_name("other")
    write(commands.old, queue_log())
    machine = Machine(ALONE)
    machine.applied = state(commands.old).applied  # so that its snapshot fits the log
    make_group(machine, "other", 1000, other, "unix:/other")
    assert commands.recover().code == 0
    commands.continue_in_new()
    write(commands.old, queue_log(first_slot=state(commands.old).applied + 1)[:1])
    return other


def test_snapshot_of_another_group_is_refused_and_not_recovered(commands: Commands) -> None:
    other = restore_beside_another_group(commands)
    shutil.copy(other / "snapshot", commands.old)
    assert commands.check().code == cli.ExitCode.DATA_GONE
    assert "its snapshot is of the group other." in start(commands.old)
    report = commands.recover().output
    assert "left out: the file snapshot" in report
    assert "from the snapshot" not in report
    assert not read_directory(commands.new, include_unchosen=False).genesis.cluster.startswith("other")


def test_snapshot_is_recovered_beside_identity_of_another_group(commands: Commands) -> None:
    other = restore_beside_another_group(commands)
    shutil.copy(other / "identity", commands.old)
    assert commands.check().code == cli.ExitCode.DATA_GONE
    assert "left out: the file identity" in commands.recover().output
    assert items(commands.new) == ITEMS
    assert read_directory(commands.new, include_unchosen=False).genesis.cluster.startswith("group.")


def test_report_says_how_to_keep_snapshot_if_no_end_mark_shows_that_identity_is_foreign(commands: Commands) -> None:
    other = restore_beside_another_group(commands)
    shutil.copy(other / "identity", commands.old)
    (commands.old / "end").unlink()
    assert "move the file identity elsewhere" in commands.recover().output
    shutil.rmtree(commands.new)
    (commands.old / "identity").unlink()
    assert commands.recover().code == 0
    assert items(commands.new) == ITEMS


def test_refusal_of_older_archive_names_the_end_mark_that_it_lacks(commands: Commands) -> None:
    *archived, last = queue_log()
    write(commands.old, archived)
    archive = (commands.old / LOG).read_bytes()
    with closing(Storage.open(Directory(commands.old))) as storage:
        storage.set_has_peers(has_peers=False)
        storage.sync([last])
    (commands.old / LOG).write_bytes(archive)
    assert "an archive without the file 'end'" in start(commands.old)
    (commands.old / "end").unlink()
    assert commands.check().code == 0


def test_bad_sector_is_damage(commands: Commands, monkeypatch: pytest.MonkeyPatch) -> None:
    write(commands.old, queue_log())
    read_at = disk.system.read_at

    def read_with_bad_sector(descriptor: int, length: int, offset: int) -> bytes:
        is_log = os.path.samestat(os.fstat(descriptor), (commands.old / LOG).stat())
        if is_log and offset <= 8 * SECTOR < offset + length:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return read_at(descriptor, length, offset)

    monkeypatch.setattr(disk.system, "read_at", read_with_bad_sector)
    assert "recover-unsafe" in commands.check().output
    assert "slots 9 to 12." in commands.recover().output
    assert items(commands.new) == 6


def start(path: Path) -> str:
    """Returns the refusal of a replica's start."""
    with pytest.raises(FatalError) as refusal, open_storage(parse(["--data-dir", str(path)], {})):
        pass
    return str(refusal.value)


def test_refusal_for_damaged_last_write_writes_no_data(commands: Commands) -> None:
    """Programs take any write for a repair, and start the embedded group again."""
    write(commands.old, queue_log())
    flip(commands.old / LOG, b"item-%d" % (ITEMS - 1))
    before = files(commands.old)
    assert "its last write" in start(commands.old)
    assert files(commands.old) == before


@pytest.mark.parametrize(
    ("version", "address", "is_embedded"),
    [
        ("0.10.0 4711\n", "unix:{folder}/socket", True),
        ("0.10.0 4711\n", "unix:{folder}/link/socket", True),
        ("", "unix:{folder}/socket", False),
        ("2.4.1 4711\n", "unix:{folder}/socket", False),
        ("0.10.0 4711\n", "127.0.0.1:7450", False),
        ("0.10.0 4711\n", "unix:{folder}/locks.sock", False),
        ("0.10.0 4711\n", "unix:/run/locks/socket", False),
        ("1.2.3\n", "unix:{folder}/socket", False),
        ("shop 12\n", "unix:{folder}/socket", False),
    ],
)
def test_recovery_omits_start_command_only_for_embedded_group(
    commands: Commands, tmp_path: Path, version: str, address: str, *, is_embedded: bool
) -> None:
    """A server's directory may have the same name, and the embedded group's data may be moved to a server."""
    commands.old = tmp_path / "replica"
    write(commands.old, queue_log())
    (tmp_path / "version").write_text(version)
    (tmp_path / "link").symlink_to(tmp_path)
    output = commands.recover(address=address.format(folder=tmp_path)).output
    assert ("The embedded group uses it" in output) == is_embedded
    assert ("dthreading-server --listen" in output) != is_embedded


@pytest.mark.parametrize(
    "options",
    [
        "--secret-file '/my secret'",
        "--tls-cert /cert --tls-ca /ca --tls-names /names --tls-key /key",
        "--tls-cert /cert --tls-ca /ca --tls-names /names --secret-file /secret",
        "--advertise 127.0.0.2:7450",
    ],
)
def test_start_command_after_recovery_repeats_credentials_and_address(commands: Commands, options: str) -> None:
    write(commands.old, queue_log())
    output = commands.recover(("--yes", *shlex.split(options)), address="127.0.0.1:7450").output
    assert f"  dthreading-server --listen 127.0.0.1:7450 --data-dir {commands.new} {options}\n" in output


def test_check_takes_no_server_for_embedded_group_beside_another_version_file(
    commands: Commands, tmp_path: Path
) -> None:
    commands.old = tmp_path / "replica"
    write(commands.old, queue_log())
    flip(commands.old / LOG, b"item-3")
    (tmp_path / "version").write_text("1.2.3\n")
    assert "--join and --replace" in commands.check().output


def test_embedded_group_is_recognised_after_its_first_start_has_found_damage(
    commands: Commands, tmp_path: Path
) -> None:
    """An earlier release has left an empty version file, as after a power cut."""
    commands.old = tmp_path / "replica"
    write(commands.old, queue_log())
    flip(commands.old / "identity", b"group")
    (tmp_path / "version").touch()
    assert "--join and --replace" in commands.check().output
    with pytest.raises(FatalError), open_storage(parse(["--embedded", str(tmp_path)], {})):
        pass
    assert "--yes" in commands.check().output


def test_member_whose_log_is_cut_short_is_refused_without_its_mark(commands: Commands) -> None:
    pair = ALONE._replace(members=(*ALONE.members, Member(2, "unix:/nowhere/2", b"2")))
    write(commands.old, queue_log(), pair)
    (commands.old / "end").unlink()
    os.truncate(commands.old / LOG, 5 * SECTOR)
    assert commands.check().code == cli.ExitCode.DATA_GONE
    assert f"{LOG} is cut short" in start(commands.old)


def test_lone_replica_whose_log_is_cut_short_starts_without_its_mark(commands: Commands) -> None:
    write(commands.old, queue_log())
    (commands.old / "end").unlink()
    os.truncate(commands.old / LOG, 5 * SECTOR)
    assert commands.check().code == cli.ExitCode.DATA_GONE
    with open_storage(parse(["--data-dir", str(commands.old)], {})) as storage:
        assert f"{LOG} is cut short" in (storage.recovered.loss or "")


@pytest.mark.parametrize("sectors", [0, 5])
@pytest.mark.parametrize("floor", [0, 2**52], ids=["new group", "clock is behind"])
def test_fences_jump_once_after_warning_of_lost_end(commands: Commands, floor: int, sectors: int) -> None:
    write(commands.old, queue_log(), ALONE._replace(settings=settings_of(fence_floor=floor)))
    (commands.old / "end").unlink()
    os.truncate(commands.old / LOG, sectors * SECTOR)
    options = parse(["--data-dir", str(commands.old)], {})
    with open_storage(options) as storage:
        warning = storage.recovered.loss or ""
    fence = state(commands.old).fence
    assert fence > floor + 2**32
    assert f"Fences continue above {fence}" in warning
    with open_storage(options) as storage:
        assert storage.recovered.loss is None
    assert state(commands.old).fence == fence


def test_confirmation_warns_that_member_without_log_may_only_seem_alone(
    commands: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    grown = ALONE._replace(epoch=2, members=(*ALONE.members, Member(2, "unix:/nowhere/2", b"2")))
    write(commands.old, [Entry(1, Ballot(1, 1), EntryKind.CONFIGURATION, encode_configuration(grown))])
    (commands.old / LOG).unlink()
    monkeypatch.setattr("sys.stdin", io.StringIO("no\n"))
    result = commands.recover(confirmation=())
    assert "its other members: none" in result.output
    assert "this makes a second group, and two programs can hold one lock" in result.output
    assert result.code == cli.ExitCode.REFUSED
    assert not commands.new.exists()


def test_damaged_member_is_not_recovered_while_the_others_are_a_majority(commands: Commands) -> None:
    with socket.create_server(("127.0.0.1", 0)) as two, socket.create_server(("127.0.0.1", 0)) as three:
        others = [Member(id_, f"127.0.0.1:{s.getsockname()[1]}", b"%d" % id_) for id_, s in ((2, two), (3, three))]
        write(commands.old, queue_log(), ALONE._replace(members=(*ALONE.members, *others)))
        (commands.old / LOG).unlink()
        result = commands.recover()
    assert result.code == cli.ExitCode.REFUSED
    assert "--join and --replace" in result.output


def start_on(directory: Path) -> None:
    with open_storage(parse(["--listen", "unix:/new", "--data-dir", str(directory)], {})):
        pass


@pytest.mark.parametrize("step", ["format", "begin_snapshot", "form"])
def test_interrupted_recovery_is_refused_until_it_is_repeated(commands: Commands, step: str) -> None:
    write(commands.old, queue_log())
    flip(commands.old / LOG, b"item-3")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Storage, step, Mock(side_effect=KeyboardInterrupt))
        assert commands.recover().code == cli.INTERRUPTED
    for use in start_on, state:
        with pytest.raises(FatalError, match=r"has not finished\. Repeat that command"):
            use(commands.new)
    assert commands.recover().code == 0
    assert items(commands.new) == ITEMS - 1
    assert not (commands.new / "unfinished").exists()
    start_on(commands.new)


def test_leftover_mark_neither_refuses_nor_frees_a_complete_directory(commands: Commands) -> None:
    """A crash may come just before the mark is removed, and an earlier release never removes it."""
    write(commands.old, queue_log())
    assert commands.recover().code == 0
    (commands.new / "unfinished").touch()
    start_on(commands.new)
    assert "is not empty" in commands.recover().output
    assert items(commands.new) == ITEMS


def test_new_directory_may_be_a_new_file_system_but_not_a_damaged_replica(commands: Commands) -> None:
    write(commands.old, queue_log())
    (commands.new / "lost+found").mkdir(parents=True)
    assert commands.recover().code == 0
    (commands.new / "identity").unlink()
    assert "is not empty" in commands.recover().output
    assert (commands.new / "snapshot").exists()


def test_restored_group_without_its_snapshot_keeps_its_log(commands: Commands) -> None:
    """Its slots begin above a billion, so the gap before them must not be walked through."""
    write(commands.old, [])
    assert commands.recover().code == 0
    commands.continue_in_new()
    write(commands.old, queue_log(first_slot=SLOT_LEAP + 2))
    (commands.old / "snapshot").unlink()
    assert f"slots 1 to {SLOT_LEAP + 1}." in commands.recover().output
    assert items(commands.new) == ITEMS


def test_fences_grow_when_all_files_are_lost_and_clock_is_behind(
    commands: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(commands.old, queue_log())
    assert commands.recover().code == 0
    commands.continue_in_new()
    fence = state(commands.old).fence
    for name in ("identity", "snapshot", LOG):
        os.truncate(commands.old / name, 0)
    monkeypatch.setattr(time, "time", lambda: 1000.0)
    assert "perhaps lost: anything after slot 0" in commands.recover().output
    assert state(commands.new).fence > fence


@pytest.mark.skipif(os.getuid() != 0, reason="only root works in other people's places")
def test_files_that_root_recovers_belong_to_owner_of_the_parent(commands: Commands) -> None:
    write(commands.old, queue_log())
    flip(commands.old / LOG, b"item-3")
    os.chown(commands.new.parent, 54321, 54321)
    assert commands.recover().code == 0
    assert {path.stat().st_uid for path in (commands.new, *commands.new.iterdir())} == {54321}


def test_newer_format_is_refused(commands: Commands) -> None:
    write(commands.old, queue_log())
    flip(commands.old / LOG, b"item-3")
    with (commands.old / "identity").open("r+b") as file:
        file.seek(8)
        file.write((3).to_bytes(4))
    result = commands.recover()
    assert result.code == cli.ExitCode.REFUSED
    assert "has format version 3" in result.output
    assert not commands.new.exists()


def test_newer_machine_version_is_refused(commands: Commands) -> None:
    write(commands.old, queue_log(), ALONE._replace(settings=Limits(machine_version=MACHINE_VERSION + 1).to_settings()))
    assert "upgrade this replica" in commands.check().output
    flip(commands.old / LOG, b"item-3")
    assert "upgrade this replica" in commands.recover().output
    assert not commands.new.exists()


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, 20))])
def test_random_log_with_gaps_gives_consistent_state(commands: Commands, seed: int) -> None:
    chaos = Chaos(seed)
    write(commands.old, list(chaos.entries(250)))
    for index in chaos.random.sample(range(250), 25):
        zero_batch(commands.old, index)
    assert commands.recover().code == 0
    check(state(commands.new))


@pytest.mark.parametrize("is_stop_recorded", [True, False], ids=["clean stop", "power cut"])
def test_recovery_says_that_nothing_is_lost_only_after_a_clean_stop(
    commands: Commands, monkeypatch: pytest.MonkeyPatch, is_stop_recorded: bool
) -> None:
    if not is_stop_recorded:
        monkeypatch.setattr(EndMark, "record_stop", lambda _: None)
    write(commands.old, queue_log())
    (commands.old / "snapshot").write_bytes(b"damaged")
    output = commands.recover().output
    assert ("lost: none" in output) is is_stop_recorded
    assert ("perhaps lost: anything after slot 12" in output) is not is_stop_recorded


def test_recovery_does_not_trust_a_clean_stop_that_precedes_the_end_of_the_log(commands: Commands) -> None:
    """The files may have been copied at different times."""
    *earlier, last = queue_log()
    write(commands.old, earlier)
    earlier_mark = (commands.old / END_MARK_NAME).read_bytes()
    write(commands.old, [last])
    (commands.old / END_MARK_NAME).write_bytes(earlier_mark)
    (commands.old / "snapshot").write_bytes(b"damaged")
    assert "perhaps lost: anything after slot 12" in commands.recover().output


def test_members_are_those_of_the_snapshot_if_the_log_has_no_later_change(commands: Commands) -> None:
    """`--recover-unsafe` asks them whether they still run."""
    write(commands.old, queue_log())
    machine = state(commands.old)
    grown = ALONE._replace(epoch=2, members=(*ALONE.members, Member(2, "unix:/nowhere/2", INCARNATION)))
    with closing(Storage.open(Directory(commands.old))) as storage:
        writer = storage.begin_snapshot(SnapshotHeader(machine.applied, grown, chain=0, digest=machine.digest))
        writer.write(machine.dump())
        writer.finish()
    assert read_directory(commands.old, include_unchosen=False).configuration == grown
