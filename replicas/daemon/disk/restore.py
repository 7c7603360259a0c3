# SPDX-License-Identifier: Apache-2.0
"""`dthreading-server --restore FILE`: a new group of one, made of a backup.

Nobody's session comes back. Each ends before the new group begins, as if its lease had run out: locks are free, permits
are back, and an item that had not arrived when the backup was made stands at the head of its queue again.
"""

from __future__ import annotations

import gc
import time
from typing import TYPE_CHECKING

from dthreading.errors import ProtocolError
from dthreading.wire.backup_format import Backup
from replicas.daemon.disk.new_group import check_new, end_sessions, fence_floor, make_group, tell_next
from replicas.daemon.exits import CannotGoOn, ExitCode
from replicas.machine.core import Machine

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

__all__ = ["restore"]


def restore(path: Path, new: Path, address: str, say: Callable[[str], object], database: str = "") -> None:
    """Makes the directory of the new group's first member, and says what to do next.

    Args:
        path: the backup.
        new: where the directory is made; must be empty or not there.
        address: where the new replica will listen.
        say: tells what was done.
        database: where the group is made instead, if that is given.

    Raises:
        CannotGoOn: the file is no backup or damaged, or the directory cannot be used; the text says which.

    """
    if not database:
        check_new(new)
    now_s = int(time.time())
    gc.disable()  # all that is made here stays until the end
    try:
        backup = Backup.open(path)
    except OSError as error:
        raise CannotGoOn(ExitCode.REFUSED, f"the backup {path} cannot be read: {error.strerror}") from None
    except ProtocolError as error:
        raise CannotGoOn(ExitCode.REFUSED, str(error)) from None
    try:
        machine = Machine.restore(backup.state())
    except (ProtocolError, RuntimeError) as error:  # the latter: of a machine version that this code does not know
        raise CannotGoOn(ExitCode.REFUSED, f"{path} holds no state of a group for this version: {error}") from None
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
    say(f"{path} is a backup of the group {backup.group}, made on {made} at slot {slot}")
    say(f"restored: {len(machine.registry.objects)} objects")
    say(f"ended: {ended} sessions, of which {holders} held something, which is free now")
    say(f"fences go on above {fence}, so what checks them is safe from former holders")
    if database:
        say(f"{database} holds a new group: start its servers with the same --database. Programs of the old group go")
        say("on with the new one where they find it at an address that they know.")
    else:
        say(f"{new} holds a new group of one. Start it:")
        tell_next(say, new, address)
