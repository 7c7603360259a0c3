# SPDX-License-Identifier: Apache-2.0
"""The commands that work on a data directory or a backup while no replica runs.

`--check` reads all that a start would read, and reports on it. `--recover-unsafe` is for a group that has lost its
majority for good: it leaves the survivor's directory as it is, and writes another for a new group of one. `--restore`
makes such a group from a backup.
"""

from __future__ import annotations

import contextlib
import gc
import os
import socket
import sys
import time
from pathlib import Path
from typing import Final, NamedTuple

from dthreading.errors import ProtocolError
from dthreading.wire.admin.backup_format import Backup
from replicas.daemon.disk.data_directory import exit_on_storage_error
from replicas.daemon.disk.new_group import check_new, end_sessions, fence_floor, make_group
from replicas.daemon.disk.snapshot_thread import restored
from replicas.daemon.process.exits import ExitCode, FatalError
from replicas.daemon.settings.address import Address
from replicas.daemon.settings.options import Options
from replicas.machine.core import Machine
from replicas.paxos.values import Configuration, Durable, EntryKind, decode_configuration
from replicas.replica.corruption_mark import CorruptionMark
from replicas.replica.members.admission import Admission
from replicas.storage import SnapshotHeader, Storage, StorageLocked
from replicas.storage.disk import LOCK_NAME, Directory
from replicas.storage.identity_file import IDENTITY_NAME

__all__ = ["run"]

ANSWER_S: Final = 1.0
"""How long a member may take to accept a connection before it counts as lost."""


class _Contents(NamedTuple):
    """What was read from a directory."""

    replica: int
    genesis: Configuration
    durable: Durable
    snapshot: SnapshotHeader | None
    machine: Machine
    configuration: Configuration
    mark: CorruptionMark | None


def run(options: Options) -> None:
    """Does what the options ask for, and prints the result.

    Raises:
        FatalError: a directory or backup is damaged, in use or not ours, or the operator did not confirm.
        OSError: it cannot be accessed.

    """
    if options.check is not None:
        _check(options.check)
    if options.recover is not None:
        _recover_unsafe(options.recover, options.data_dir, str(options.address), confirmed=options.confirmed)
    if options.restore is not None:
        _restore(options.restore, options.data_dir, str(options.address), options.database)
    if options.print_schema:
        from replicas.daemon.database.tables import SCHEMA  # noqa: PLC0415 - an extra

        _say(SCHEMA.rstrip())


def _check(path: Path) -> None:
    found = _read(path, unchosen=False)
    durable, machine = found.durable, found.machine
    members = ", ".join(f"{member.id} at {member.address}" for member in found.configuration.members)
    _say(f"{path} is that of replica {found.replica} of the group {found.genesis.cluster}")
    _say(f"members, as far as it knows: {members} (epoch {found.configuration.epoch})")
    if found.snapshot is None:
        _say("snapshot: none")
    else:
        _say(f"snapshot: of slot {found.snapshot.slot}, {found.snapshot.size} bytes, read and right")
    last = durable.entries[-1].slot if durable.entries else durable.snapshot_slot
    _say(
        f"log: slots {durable.snapshot_slot + 1} to {last}, of which those up to {durable.chosen} are known to be"
        " chosen"
    )
    if durable.doubtful:
        slots = ", ".join(map(str, sorted(durable.doubtful)))
        _say(f"written, but not readable any more, and to be learned again from the others: slots {slots}")
    _say(
        f"state at slot {machine.applied}: {len(machine.sessions)} sessions, {len(machine.registry.objects)} objects,"
        f" last fence {machine.fence}, digest {machine.digest.hex()}"
    )
    broken = [f"{known.kind} {known.name}" for known in machine.registry.objects.values() if known.fault is not None]
    if broken:
        _say(f"quarantined objects: {', '.join(broken)}")
    if found.mark is not None:
        raise FatalError(ExitCode.DIVERGED, f"{path} must not be used any more: {found.mark.message}")
    _say("no damage was found")


def _recover_unsafe(path: Path, new: Path, address: str, *, confirmed: bool) -> None:
    """Writes the state of the survivor at `path` into `new`, as a new group whose only member listens at `address`."""
    check_new(new)
    found = _read(path, unchosen=True)
    machine, durable = found.machine, found.durable
    cluster = found.genesis.cluster
    others = [
        f"{member.id} at {member.address}" for member in found.configuration.members if member.id != found.replica
    ]
    _check_lost(found)
    _say(f"{path} is that of replica {found.replica} of the group {cluster}")
    _say(f"its other members: {', '.join(others) or 'none'}")
    if found.mark is not None:
        _say(f"DO NOT TRUST IT if there is any other survivor: {found.mark.message}")
    _say(f"kept: everything up to slot {durable.chosen}, which is known to be decided")
    if machine.applied > durable.chosen:
        _say(
            f"kept as well: slots {durable.chosen + 1} to {machine.applied}, which were accepted here and perhaps never"
            " decided: a call that its caller never saw answered may have happened"
        )
    _say(
        f"lost: whatever the other members decided after slot {machine.applied}. Locks that were granted then may be"
        " granted again, and items that were taken then may be taken again; nobody can say how many"
    )
    fence = fence_floor(machine.fence, int(time.time()))
    _say(f"fences go on above {fence}, so what checks them is safe from former holders")
    if not confirmed:
        quorum = len(found.configuration.members) // 2 + 1
        _say(f"If any {quorum} members can still be started, do that instead. To go on, type: lose")
        if sys.stdin is None or sys.stdin.readline().strip() != "lose":
            raise FatalError(ExitCode.REFUSED, "nothing was done")
    make_group(machine, cluster, fence, new, address, durable.promised)
    _say(f"{new} holds a new group of one, and {path} is as it was. Start it:")
    _say_next_steps(new, address)


def _restore(path: Path, new: Path, address: str, database: str) -> None:
    """Makes a new group of one from the backup at `path`: in the directory `new`, or in `database` if that is given.

    All sessions end as if their leases had expired: locks and permits are released, and an item whose delivery was not
    confirmed is back at the head of its queue.
    """
    if not database:
        check_new(new)
    now_s = int(time.time())
    gc.disable()  # everything that is made here survives until exit
    try:
        backup = Backup.open(path)
    except OSError as error:
        raise FatalError(ExitCode.REFUSED, f"the backup {path} cannot be read: {error.strerror}") from None
    except ProtocolError as error:
        raise FatalError(ExitCode.REFUSED, str(error)) from None
    try:
        machine = Machine.restore(backup.state())
    except (ProtocolError, RuntimeError) as error:  # RuntimeError: an unknown machine version
        raise FatalError(ExitCode.REFUSED, f"{path} holds no state of a group for this version: {error}") from None
    slot, holders = machine.applied, sum(bool(session.holdings) for session in machine.sessions.values())
    ended = len(machine.sessions)
    end_sessions(machine)
    fence = fence_floor(machine.fence, max(now_s, backup.time_s))
    if database:
        from replicas.daemon.database import saved_states  # noqa: PLC0415 - an extra

        database = saved_states.restore(database, machine, backup.group, fence)
    else:
        make_group(machine, backup.group, fence, new, address)
    made = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(backup.time_s))
    _say(f"{path} is a backup of the group {backup.group}, made on {made} at slot {slot}")
    _say(f"restored: {len(machine.registry.objects)} objects")
    _say(f"ended: {ended} sessions, of which {holders} held something, which is free now")
    _say(f"fences go on above {fence}, so what checks them is safe from former holders")
    if database:
        _say(f"{database} holds a new group: start its servers with the same --database. Programs of the old group go")
        _say("on with the new one where they find it at an address that they know.")
    else:
        _say(f"{new} holds a new group of one. Start it:")
        _say_next_steps(new, address)


def _say_next_steps(new: Path, address: str) -> None:
    _say(f"  dthreading-server --listen {address} --data-dir {new}")
    _say("Then let new replicas on empty data directories join it. Members of the old group are refused; its programs")
    _say("go on with the new one where they find it at an address that they know.")


def _say(line: str) -> None:
    try:
        print(line, flush=True)  # noqa: T201 - the command's output
    except OSError as error:
        sys.stdout = None  # otherwise the interpreter flushes it again at exit, and complains
        raise FatalError(ExitCode.FAILED, f"what was found cannot be written: {error.strerror or error}") from None


def _is_listening(address: str) -> bool:
    there = Address.parse(address)
    try:
        if there.path:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(ANSWER_S)
                connection.connect(there.path)
        else:
            socket.create_connection((there.host, there.port), ANSWER_S).close()
    except OSError:  # also a name that no longer resolves
        return False
    return True


def _check_lost(found: _Contents) -> None:
    """Refuses while a majority is reachable: two groups would run, each with its own clients and lock holders."""
    members = found.configuration.members
    there = [member for member in members if member.id != found.replica and _is_listening(member.address)]
    own = [member for member in members if member.id == found.replica and found.mark is None]
    if there and len(there) + len(own) > len(members) // 2:
        who = " and ".join(f"replica {member.id} at {member.address}" for member in there)
        start = (
            ", so start this one as before and nothing is lost" if own else ", so the group goes on without this one"
        )
        raise FatalError(
            ExitCode.REFUSED,
            f"nothing was done: {who} can be reached{' and with this one' if own else ''} they are a majority of the"
            f" {len(members)} members{start}; if it is something else that answers there, stop that first",
        )


def _open(path: Path) -> Storage:
    try:
        names = os.listdir(path)  # noqa: PTH208 - names are wanted, not paths
    except (FileNotFoundError, NotADirectoryError):
        raise FatalError(ExitCode.REFUSED, f"{path} is not a directory") from None
    if IDENTITY_NAME not in names and LOCK_NAME not in names:
        # Opening it would leave a lock file in a directory that is not ours.
        raise FatalError(ExitCode.REFUSED, f"{path} is no replica's data directory: it has no identity file")
    with exit_on_storage_error():
        try:
            return Storage.open(Directory(path))
        except StorageLocked as error:
            raise FatalError(ExitCode.TAKEN, f"{error} Stop that replica first.") from None


def _read(path: Path, *, unchosen: bool) -> _Contents:
    """Reads the directory and replays its log. `unchosen`: also the entries that are not known to be chosen."""
    with contextlib.closing(_open(path)) as storage:
        return _replay(path, storage, unchosen=unchosen)


def _replay(path: Path, storage: Storage, *, unchosen: bool) -> _Contents:
    identity, durable = storage.identity, storage.recovered.durable
    if storage.recovered.rot is not None:
        raise FatalError(ExitCode.DATA_GONE, storage.recovered.rot)
    if identity is None or identity.formation is None:
        raise FatalError(ExitCode.REFUSED, f"{path} is empty, or its replica was never in a group")
    mark = CorruptionMark.decode(identity.formation)
    formation = identity.formation if mark is None else mark.formation
    admission = Admission.of(formation, identity.incarnation)
    try:
        machine = restored(storage) if storage.snapshot is not None else Machine(admission.genesis)
    except ProtocolError as error:
        raise FatalError(ExitCode.DATA_GONE, f"the snapshot in {path} cannot be loaded: {error}") from None
    if storage.snapshot is not None and machine.digest != storage.snapshot.digest:
        raise FatalError(ExitCode.DATA_GONE, f"the snapshot in {path} holds another state than its header says")
    configuration = durable.configuration or admission.genesis
    doubtful = min(durable.doubtful, default=None)
    for entry in durable.entries:
        if (entry.slot > durable.chosen and not unchosen) or entry.slot == doubtful:
            break
        machine.apply(entry)
        if entry.kind == EntryKind.CONFIGURATION:
            changed = decode_configuration(entry.value)
            configuration = changed if changed.epoch == configuration.epoch + 1 else configuration
    return _Contents(admission.replica, admission.genesis, durable, storage.snapshot, machine, configuration, mark)
