# SPDX-License-Identifier: Apache-2.0
"""Makes a state fit for a new group: ends its sessions, and leaves out each object that would stop that group.

Such an object raises when a session ends, when it is written to a snapshot, or when it is loaded from one. The only
safe way to remove it is to copy the state without it, since a deletion would run its code. So a fault needs memory for
more than one copy of the state, and a good state does not.
"""

import gc
from collections.abc import Callable, Iterable
from functools import partial

from dthreading._system.control_characters import escape_controls
from replicas.daemon.disk.new_group import end_sessions
from replicas.machine.core import Machine
from replicas.machine.faults import Fault, Faults, ObjectIdentity, UnusableState, as_unusable_state, describe_error
from replicas.machine.lenient_loader import restore_leniently
from replicas.machine.snapshot import snapshot_parts, unwritable_objects
from replicas.machine.snapshot_trial import faults_in

__all__ = ["describe_loss", "describe_quarantine", "require_loadable", "without_sessions"]


def require_loadable(machine: Machine) -> None:
    """Raises UnusableState unless a snapshot of the state can be written and loaded. It needs little memory."""
    with as_unusable_state("a snapshot of it could not be loaded"):
        faults = faults_in(snapshot_parts(machine))
    for fault in faults.values():
        raise UnusableState(f"a snapshot of it could not be loaded, because of {fault}")


def without_sessions(machine: Machine, reload: Callable[[], Machine]) -> tuple[Machine, list[Fault]]:
    """Returns the state with all sessions ended, and what had to be left out of it.

    Args:
        machine: it is changed, and must not be used afterwards unless it is returned.
        reload: makes `machine` again, as it was before this call.

    Raises:
        UnusableState: leaving out objects does not help.

    """
    lost: list[Fault] = []
    try:
        end_sessions(machine)
    except UnusableState as error:
        machine, lost = _end_sessions_leniently(reload(), describe_error(error.__cause__ or error))
    while not _is_loadable(machine):
        faults: Faults = {}
        machine = _copy(machine, faults)
        if not faults:
            break  # `_is_loadable` only loads in parts, whereas the whole state has now loaded without a fault
        lost += faults.values()
    return machine, lost


def describe_loss(faults: Iterable[Fault]) -> list[str]:
    """A line for the operator about each fault. An object that the log has made again may have failed twice."""
    by_subject = {fault.subject: fault for fault in faults}
    return [f"lost to a bug in dthreading: {fault}" for fault in by_subject.values()]


def describe_quarantine(machine: Machine) -> list[str]:
    """A line about the objects that are kept but refuse all calls, if any. Ending a session may have broken them."""
    broken = [obj for obj in machine.registry.objects.values() if obj.fault is not None]
    names = ", ".join(f"{obj.kind} {escape_controls(obj.name)}" for obj in broken)
    return [f"quarantined objects: {names}"] if broken else []


def _is_loadable(machine: Machine) -> bool:
    try:
        require_loadable(machine)
    except UnusableState:
        return False
    return True


def _copy(machine: Machine, faults: Faults) -> Machine:
    """Copies the state without the objects in `faults`, and adds those that cannot be written or loaded."""
    faults.update(unwritable_objects(machine))
    omitted = [key for key in faults if isinstance(key, int)]  # objects' numbers; the other keys are of records
    with as_unusable_state("no part of a snapshot of it can be loaded"):
        return restore_leniently(partial(snapshot_parts, machine, omitted), faults)


def _end_sessions_leniently(machine: Machine, error: str) -> tuple[Machine, list[Fault]]:
    """Ends the sessions in a copy of `machine`, without the objects whose presence makes that raise `error`.

    The end of a session runs the code of many objects, and the error does not say whose has failed. So they are found
    by trial, with about 2 log2(n) copies of the state for each.
    """

    def attempt(omitted: list[int]) -> tuple[Machine, list[Fault]]:
        objects = machine.registry.numbers
        faults: Faults = {number: Fault(ObjectIdentity.of(objects[number]), error) for number in omitted}
        gc.collect()  # the copy of the last attempt has cycles
        copy = _copy(machine, faults)
        end_sessions(copy)
        return copy, list(faults.values())

    def fails(omitted: list[int]) -> bool:
        try:
            attempt(omitted)
        except UnusableState:
            return True
        return False

    everything = list(machine.registry.numbers)
    attempt(everything)  # this raises if no object is to blame
    return attempt(_fewest_to_omit(everything, [], fails))


def _fewest_to_omit(candidates: list[int], omitted: list[int], fails: Callable[[list[int]], bool]) -> list[int]:
    """Finds by halving which `candidates` must be left out besides `omitted`. Leaving out all of them must do."""
    if not candidates or not fails(omitted):
        return []
    if len(candidates) == 1:
        return candidates
    middle = len(candidates) // 2
    first, second = candidates[:middle], candidates[middle:]
    # With the whole first half left out, a failure is due to the second. Once its culprits are left out, a failure is
    # due to the first.
    of_second = _fewest_to_omit(second, omitted + first, fails)
    of_first = _fewest_to_omit(first, omitted + of_second, fails)
    return of_first + of_second
