# SPDX-License-Identifier: Apache-2.0
"""What is done with a data directory while no replica runs in it: examining it, or making a new group of its contents.

`check` reads all that a start would read, and says what it found. `recover_unsafe` is for the day when a majority of
the members is lost for good: it leaves the directory as it is, and writes another, for a new group of one.
"""

from __future__ import annotations

import os
import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from dthreading.errors import ProtocolError
from replicas.daemon.disk.data_directory import ending_with_storage
from replicas.daemon.disk.new_group import check_new, fence_floor, make_group, tell_next
from replicas.daemon.disk.snapshot_thread import restored
from replicas.daemon.exits import CannotGoOn, ExitCode
from replicas.daemon.settings.address import Address
from replicas.machine.core import Machine
from replicas.paxos.values import Configuration, Durable, EntryKind, decode_configuration
from replicas.replica.admission import Admission
from replicas.replica.corruption_mark import CorruptionMark
from replicas.storage import SnapshotHeader, Storage, StorageLocked
from replicas.storage.disk import LOCK_NAME, Directory
from replicas.storage.identity_file import IDENTITY_NAME

__all__ = ["answers", "check", "recover_unsafe"]

ANSWER_S: Final = 1.0
"""How long a member may take to be there, before a new group is made without it."""


class _Contents(NamedTuple):
    """A directory as it was read."""

    replica: int
    genesis: Configuration
    incarnation: bytes
    durable: Durable
    snapshot: SnapshotHeader | None
    machine: Machine
    configuration: Configuration
    mark: CorruptionMark | None


def check(path: Path, say: Callable[[str], object]) -> None:
    """Examines a directory and says what is in it.

    Raises:
        CannotGoOn: it is damaged, in use, or no replica's; the text says which.

    """
    storage = _open(path)
    try:
        found = _read(path, storage, everything=False)
    finally:
        storage.close()
    durable, machine = found.durable, found.machine
    members = ", ".join(f"{member.id} at {member.address}" for member in found.configuration.members)
    say(f"{path} is that of replica {found.replica} of the group {found.genesis.cluster}")
    say(f"members, as far as it knows: {members} (epoch {found.configuration.epoch})")
    if found.snapshot is None:
        say("snapshot: none")
    else:
        say(f"snapshot: of slot {found.snapshot.slot}, {found.snapshot.size} bytes, read and right")
    last = durable.entries[-1].slot if durable.entries else durable.snapshot_slot
    say(
        f"log: slots {durable.snapshot_slot + 1} to {last}, of which those up to {durable.chosen} are known to be"
        " chosen"
    )
    if durable.doubtful:
        slots = ", ".join(map(str, sorted(durable.doubtful)))
        say(f"written, but not readable any more, and to be learned again from the others: slots {slots}")
    say(
        f"state at slot {machine.applied}: {len(machine.sessions)} sessions, {len(machine.registry.objects)} objects,"
        f" last fence {machine.fence}, digest {machine.digest.hex()}"
    )
    broken = [f"{known.kind} {known.name}" for known in machine.registry.objects.values() if known.fault is not None]
    if broken:
        say(f"quarantined objects: {', '.join(broken)}")
    if found.mark is not None:
        raise CannotGoOn(ExitCode.DIVERGED, f"{path} must not be used any more: {found.mark.sentence}")
    say("no damage was found")


def recover_unsafe(
    path: Path,
    new: Path,
    address: str,
    *,
    sure: Callable[[str], bool],
    say: Callable[[str], object],
    answers: Callable[[str], bool],
) -> None:
    """Writes what this directory holds into a new one, as a new group whose only member it is.

    Args:
        path: the survivor's directory; it is only read.
        new: where the new one is made; must be empty or not there.
        address: where the new replica will listen.
        sure: asked with a question whether to go on.
        say: tells what may be lost, and what to do next.
        answers: whether anybody listens at an address.

    Raises:
        CannotGoOn: as `check`; or it was not confirmed.

    """
    check_new(new)
    storage = _open(path)
    try:
        found = _read(path, storage, everything=True)
    finally:
        storage.close()
    machine, durable = found.machine, found.durable
    cluster = found.genesis.cluster
    others = [
        f"{member.id} at {member.address}" for member in found.configuration.members if member.id != found.replica
    ]
    _check_lost(found, answers)
    say(f"{path} is that of replica {found.replica} of the group {cluster}")
    say(f"its other members: {', '.join(others) or 'none'}")
    if found.mark is not None:
        say(f"DO NOT TRUST IT if there is any other survivor: {found.mark.sentence}")
    say(f"kept: everything up to slot {durable.chosen}, which is known to be decided")
    if machine.applied > durable.chosen:
        say(
            f"kept as well: slots {durable.chosen + 1} to {machine.applied}, which were accepted here and perhaps never"
            " decided: a call that its caller never saw answered may have happened"
        )
    say(
        f"lost: whatever the other members decided after slot {machine.applied}. Locks that were granted then may be"
        " granted again, and items that were taken then may be taken again; nobody can say how many"
    )
    fence = fence_floor(machine.fence, int(time.time()))
    say(f"fences go on above {fence}, so what checks them is safe from former holders")
    if not sure(f"If any {len(found.configuration.members) // 2 + 1} members can still be started, do that instead"):
        raise CannotGoOn(ExitCode.REFUSED, "nothing was done")
    make_group(machine, cluster, fence, new, address, durable.promised)
    say(f"{new} holds a new group of one, and {path} is as it was. Start it:")
    tell_next(say, new, address)


def answers(address: str) -> bool:
    """Whether anybody listens there."""
    there = Address.parse(address)
    family = socket.AF_UNIX if there.path else socket.AF_INET6 if ":" in there.host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as connection:
        connection.settimeout(ANSWER_S)
        return connection.connect_ex(there.path or (there.host, there.port)) == 0


def _check_lost(found: _Contents, answers: Callable[[str], bool]) -> None:
    """Refuses while a majority can be had: two groups would go on, each with clients and holders of its own."""
    members = found.configuration.members
    there = [member for member in members if member.id != found.replica and answers(member.address)]
    own = [member for member in members if member.id == found.replica and found.mark is None]
    if there and len(there) + len(own) > len(members) // 2:
        who = " and ".join(f"replica {member.id} at {member.address}" for member in there)
        start = (
            ", so start this one as before and nothing is lost" if own else ", so the group goes on without this one"
        )
        raise CannotGoOn(
            ExitCode.REFUSED,
            f"nothing was done: {who} can be reached{' and with this one' if own else ''} they are a majority of the"
            f" {len(members)} members{start}; if it is something else that answers there, stop that first",
        )


def _open(path: Path) -> Storage:
    try:
        names = os.listdir(path)  # noqa: PTH208 - names are wanted, not paths
    except (FileNotFoundError, NotADirectoryError):
        raise CannotGoOn(ExitCode.REFUSED, f"{path} is not a directory") from None
    if IDENTITY_NAME not in names and LOCK_NAME not in names:
        # To open it would be to lock it, and so to leave a lock in a directory that was only to be looked at.
        raise CannotGoOn(ExitCode.REFUSED, f"{path} is no replica's data directory: it has no identity file")
    with ending_with_storage():
        try:
            return Storage.open(Directory(path))
        except StorageLocked as error:
            raise CannotGoOn(ExitCode.TAKEN, f"{error} Stop that replica first.") from None


def _read(path: Path, storage: Storage, *, everything: bool) -> _Contents:
    identity, durable = storage.identity, storage.recovered.durable
    if storage.recovered.rot is not None:
        raise CannotGoOn(ExitCode.DATA_GONE, storage.recovered.rot)
    if identity is None or identity.formation is None:
        raise CannotGoOn(ExitCode.REFUSED, f"{path} is empty, or its replica was never in a group")
    mark = CorruptionMark.decode(identity.formation)
    formation = identity.formation if mark is None else mark.formation
    admission = Admission.of(formation, identity.incarnation)
    try:
        machine = restored(storage) if storage.snapshot is not None else Machine(admission.genesis)
    except ProtocolError as error:
        raise CannotGoOn(ExitCode.DATA_GONE, f"the snapshot in {path} cannot be loaded: {error}") from None
    if storage.snapshot is not None and machine.digest != storage.snapshot.digest:
        raise CannotGoOn(ExitCode.DATA_GONE, f"the snapshot in {path} holds another state than its header says")
    configuration = durable.configuration or admission.genesis
    doubtful = min(durable.doubtful, default=None)
    for entry in durable.entries:
        if (entry.slot > durable.chosen and not everything) or entry.slot == doubtful:
            break
        machine.apply(entry)
        if entry.kind == EntryKind.CONFIGURATION:
            changed = decode_configuration(entry.value)
            configuration = changed if changed.epoch == configuration.epoch + 1 else configuration
    known = (admission.replica, admission.genesis, identity.incarnation)
    return _Contents(*known, durable, storage.snapshot, machine, configuration, mark)
