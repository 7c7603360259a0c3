# SPDX-License-Identifier: Apache-2.0
"""Finds the runs that ended while no replica ran, as in a reboot, from the ids of their programs in the log.

On Linux, a program's id names its boot. Other systems have no such name, and their boot time moves with the clock. So
there a run ends if all its programs have exited, which neither a stepped clock nor a sleep can cause.
"""

import os
from collections.abc import Iterable, Iterator
from typing import Final

from dthreading._system.nonces import pid_space_in
from dthreading._system.os_calls import boottime
from dthreading._system.portable_processes import TICKS_PER_SECOND
from dthreading._system.processes import find, is_alive, pid_space
from dthreading._system.start_directory import BEGAN_S
from replicas.machine.core import Machine
from replicas.machine.lifetimes import is_process
from replicas.machine.log_commands import Finish, Reset
from replicas.machine.sessions import Session

__all__ = ["endings", "is_of_other_boot"]

AGO_MS_MAX: Final = 12 * 3600 * 1000
"""How far a run's end is dated back: half of UNUSED_US_MAX, so that a surviving fork has time to return."""


def is_of_other_boot(space: bytes, our_space: bytes) -> bool:
    """Whether both pid spaces name a boot, and not the same. A program's id may stand for its pid space."""
    boot, _, namespace = space.partition(b" ")
    our_boot, _, _ = our_space.partition(b" ")
    return bool(boot and namespace and our_boot) and boot != our_boot


def endings(machine: Machine, dead: Iterable[Session]) -> Iterator[Finish | Reset]:
    """The commands to submit after those that end the `dead` sessions. They spare an owner that has another session."""
    ours = pid_space()
    owners = machine.registry.owners
    used_before_boot: set[str] = set()
    for session in dead:
        if is_of_other_boot(pid_space_in(session.nonce), ours):
            used_before_boot.update(session.namespaces, session.owners)
    for key, owner in owners.items():
        if not owner.programs:  # its sessions have sent no notes
            if key in used_before_boot and not is_process(key):
                yield Reset(key, owner.epoch, *machine.ballot_in_force)
        elif all(is_of_other_boot(program.encode(), ours) for program in owner.programs):
            yield Reset(key, owner.epoch, *machine.ballot_in_force)
        elif key not in owners.finished and all(map(_has_exited, owner.programs)):
            # There may have been no reboot. A `Finish` keeps the objects for forks and for older processes.
            yield Finish(key, owner.epoch, min(map(_age_ms, owner.programs)), *machine.ballot_in_force)


def _has_exited(program: str) -> bool:
    """Whether the program is of the portable path, which has no pid spaces, and its first process is gone."""
    return program.startswith(" ") and not is_alive(program.lstrip())


def _age_ms(program: str) -> int:
    """How long ago the program began; AGO_MS_MAX if that is longer or unknown, as after the clock was set back."""
    _, _, began = program.rpartition(".")
    replica = find(os.getpid())
    if replica is None or not began.isdecimal() or int(began) > replica.began:
        return AGO_MS_MAX
    age_s = (replica.began - int(began)) / TICKS_PER_SECOND + boottime() - BEGAN_S
    return min(int(1000 * age_s), AGO_MS_MAX)
