# SPDX-License-Identifier: Apache-2.0
"""A new group that goes on with a state that another one had: of a survivor's directory, or of a backup."""

from __future__ import annotations

import os
import secrets
from typing import TYPE_CHECKING, Final

from dthreading.wire.group_ids import descendant
from dthreading.wire.messages import Close
from replicas.daemon.disk.data_directory import ending_with_storage
from replicas.daemon.exits import CannotGoOn, ExitCode
from replicas.machine import log_commands
from replicas.paxos.values import NO_BALLOT, Ballot, Configuration, Entry, EntryKind, Member, encode_configuration
from replicas.replica.admission import Admission
from replicas.storage import SnapshotHeader, Storage
from replicas.storage.disk import Directory

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from replicas.machine.core import Machine

__all__ = ["begin_anew", "check_new", "end_sessions", "fence_floor", "make_group", "tell_next"]

FENCES_PER_S: Final = 100_000
"""More grants than a group gives in a second. A new group's fences go on above as many for each second since 1970. So
they are above all that any group before it has given, also one that was made of the same backup a minute ago; and they
are below 2**53, up to which JSON and floats are exact, for some thousand years."""

FENCE_LEAP: Final = 1_000_000_000_000
"""How far they move on where that is not enough, since this machine's clock is behind: what lost members or the time
since the backup have given in four months at that rate."""

SLOT_LEAP: Final = 1_000_000_000
"""So many slots are left out. A session's id is its slot, and programs of the former group know by that id what they
hold: no new session is to have the id of one that was opened after this state."""

PART_BYTES: Final = 1024 * 1024
"""So much of the new snapshot is made at once."""


def fence_floor(last: int, now_s: int) -> int:
    """Above which the new group's fences begin, where `last` is the last one that is known of the old one's."""
    by_time = now_s * FENCES_PER_S
    return by_time if by_time > last else last + FENCE_LEAP


def check_new(new: Path) -> None:
    """Refuses a directory that is in use, before anything is decided and once more before it is written."""
    try:
        full = bool(os.listdir(new))  # noqa: PTH208 - whether there are any is the question
    except (FileNotFoundError, NotADirectoryError) as error:
        full = isinstance(error, NotADirectoryError)
    if full:
        raise CannotGoOn(ExitCode.REFUSED, f"{new} is not empty: name a directory that is, for the new group")


def end_sessions(machine: Machine) -> None:
    """All of them, as if their leases had run out."""
    for session in list(machine.sessions):
        value = log_commands.codec.encode(Close(session))
        machine.apply(Entry(machine.applied + 1, NO_BALLOT, int(EntryKind.COMMAND), value))


def begin_anew(
    machine: Machine, group: str, members: tuple[Member, ...], fence: int, promised: Ballot = NO_BALLOT
) -> SnapshotHeader:
    """The state is that of this group from now on, with slots and fences far from here. What its snapshot is of."""
    configuration = Configuration(group, machine.configuration_epoch + 1, members, machine.settings_above(fence))
    value = encode_configuration(configuration)
    machine.applied += SLOT_LEAP
    machine.apply(Entry(machine.applied + 1, NO_BALLOT, int(EntryKind.CONFIGURATION), value))
    for newcomer in list(machine.roster.newcomers):
        machine.roster.dismiss(newcomer)
    promised = max(promised, Ballot(*machine.ballot_in_force))
    return SnapshotHeader(machine.applied, configuration, 0, machine.digest, promised)


def make_group(
    machine: Machine, former: str, fence: int, new: Path, address: str, promised: Ballot = NO_BALLOT
) -> None:
    """Writes the directory of its first member. Nothing of it is used before its identity says what it is, which is
    written last.

    Args:
        machine: the state.
        former: the id of the group that had it; the new one's begins with that.
        fence: all fences are above this one.
        new: where it is made.
        address: where the member will listen.
        promised: what the replica had promised whose state it is.

    """
    check_new(new)
    incarnation = os.urandom(16)
    replica = machine.roster.top + 1
    group = descendant(former, secrets.token_hex(8))
    header = begin_anew(machine, group, (Member(replica, address, incarnation),), fence, promised)
    with ending_with_storage():
        storage = Storage.open(Directory(new))
        try:
            storage.format(incarnation)
            writer = storage.begin_snapshot(header)
            contents = machine.snapshot()
            while part := contents.step(PART_BYTES):
                writer.write(part)
            writer.finish()
            storage.form(Admission(replica, header.configuration, ()).encode())
        finally:
            storage.close()


def tell_next(say: Callable[[str], object], new: Path, address: str) -> None:
    """How its operator goes on from there."""
    say(f"  dthreading-server --listen {address} --data-dir {new}")
    say("Then let newcomers on empty data directories join it. Members of the old group are refused; its programs")
    say("go on with the new one where they find it at an address that they know.")
