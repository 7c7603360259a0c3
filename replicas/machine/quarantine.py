# SPDX-License-Identifier: Apache-2.0
"""Confines a bug in a replicated object to that object.

Every replica applies the same entries, so an exception that escaped would stop them all, and again after each restart.
Instead the object is put in *quarantine*: its waiters and all later calls are refused.

A *hook* is a method of `Replicated` that the machine calls, such as `session_ended`. There are three ways to report an
exception of an object's code:

- `quarantine` refuses the waiters at once. It is for an operation or a hook that the exception has ended.
- `contain` leaves the waiters to `settle`, at the end of the entry. It is for a caller that goes on afterwards, and may
  still have some of those waiters in hand. `Guard` calls it.
- `blame` is `contain` for an object whose code another object has run, so that the right one of them breaks.

All of this changes the replicated state, so the refusals and their order may change only with a machine version.

A broken object may be left halfway through a change, and that must not keep the whole state from being saved or loaded.
So snapshots keep as many of its rows as they can, for an operator to look at, and audits do not compare those.
"""

from collections import Counter
from collections.abc import Callable

from dthreading.wire.refusal_texts import DELETED_DURING_WAIT
from replicas.machine.state import MachineState
from replicas.migration.versions import BLAME_SINCE
from replicas.objects.base import Guard, Refused, Replicated, Waiter
from replicas.objects.registry import GONE
from replicas.objects.user_object import UserObject


def recount_attachments(state: MachineState) -> None:
    """Sets each object's count to its handles and pins. It visits all handles, so it is only for rare events.

    A broken object's hooks do not run, so it never removes its pins, and a bug may strike between a pin and its waiter.
    Too high a count would keep another object for ever, and too low a count would drop it while it is in use.
    """
    counts: Counter[int] = Counter()
    for session in state.sessions.values():
        counts.update(obj.number for obj in session.handles.values() if isinstance(obj, Replicated))
        for waiter in session.waits.values():
            with Guard(waiter.owner):
                counts.update(waiter.owner.pinned_by(waiter))
    for number, obj in state.registry.numbers.items():
        if obj.attached != counts[number]:
            state.touch(obj)
            obj.attached = counts[number]
            state.registry.mark_for_sweep(obj)


def run_hook(state: MachineState, obj: Replicated, hook: Callable[..., None], *arguments: object) -> None:
    """Calls `hook(*arguments)`, which may change `obj`. If it raises, the object is put in quarantine.

    Nothing is called for an object that is in quarantine already. The hooks of a deleted object (`GONE`) still run,
    since its evicted waiters have to be cleaned up: a Condition's waiter pins the lock, for example.
    """
    if obj.fault is not None and obj.fault is not GONE:
        return
    state.touch(obj)
    try:
        hook(*arguments)
    except MemoryError:
        raise  # it happens on this replica only, so it must not change the replicated state
    except Exception as error:  # noqa: BLE001 - one poison command must not crash every replica in turn
        quarantine(state, obj, error)
    state.registry.mark_for_sweep(obj)


def quarantine(state: MachineState, broken: Replicated, error: Exception) -> Refused:
    """Puts an object in quarantine, and returns the refusal that its waiters and all later calls get."""
    fault = broken.fault = _fault_of(broken, error)
    _note_broken(state, broken, error)
    evict(state, broken, fault)
    _unload(broken)
    return fault


def contain(state: MachineState, broken: Replicated, error: Exception) -> None:
    """Implements `Services.contain`. An object that is broken or gone already keeps its refusal."""
    if isinstance(error, MemoryError):
        raise error
    state.touch(broken)
    was_intact = broken.fault is None
    if was_intact:
        broken.fault = _fault_of(broken, error)
    _note_broken(state, broken, error)
    if was_intact:
        _unload(broken)


def blame(state: MachineState, other: Replicated, error: Exception) -> None:
    """Implements `Services.blame`."""
    if isinstance(error, Refused) or state.limits.machine_version < BLAME_SINCE:
        raise error
    contain(state, other, error)


def settle(state: MachineState) -> None:
    """Refuses the waiters of the objects that have just broken, and removes the pins that their hooks would have.

    No operation or hook may be running.
    """
    registry = state.registry
    while registry.newly_broken:  # the hooks of evicted waiters may break further objects
        broken_objects, registry.newly_broken = registry.newly_broken, []
        for broken in dict.fromkeys(broken_objects):
            assert broken.fault is not None
            evict(state, broken, broken.fault)
            registry.mark_for_sweep(broken)
        if state.limits.machine_version >= BLAME_SINCE:
            recount_attachments(state)


def _fault_of(broken: Replicated, error: Exception) -> Refused:
    """Returns the refusal of a broken object. It names only the error's type, since its text may differ by replica."""
    message = f"{broken.kind} {broken.name!r} broke on the replicas ({type(error).__name__}) and is in quarantine"
    return Refused("internal", message)


def _note_broken(state: MachineState, broken: Replicated, error: Exception) -> None:
    if broken.number in state.registry.numbers:  # a hook may also fail after its object was dropped
        state.registry.broken.add(broken.number)
        state.registry.newly_broken.append(broken)
    note_fault(state, error)


def _unload(broken: Replicated) -> None:
    """For an object of a user's class, makes the leader refuse the calls that wait only in its worker."""
    if isinstance(broken, UserObject):
        with Guard(broken):
            broken.report_quarantine()


def note_fault(state: MachineState, error: Exception) -> None:
    """Makes the replica log an unexpected exception."""
    state.effects.is_plain = False
    state.effects.faults = [*state.effects.faults, error]


def evict(state: MachineState, obj: Replicated, fault: Refused) -> None:
    """Refuses every parked call that involves a broken or deleted object.

    This scans the waits of all sessions, which is acceptable for so rare an event.
    """
    waiters = list(obj.all_waiters())
    for session in state.sessions.values():
        waiters += [waiter for waiter in session.waits.values() if _waits_outside(waiter, obj)]
    fault_of_twins = fault
    if fault is GONE:  # the client cannot know which of its objects is meant
        fault_of_twins = Refused(GONE.code, DELETED_DURING_WAIT.format(subject=f"{obj.kind} {obj.name!r}"))
    evict_waiters(state, waiters, fault, fault_of_twins)


def evict_waiters(state: MachineState, waiters: list[Waiter], fault: Refused, fault_of_twins: Refused) -> None:
    """Refuses these calls, and lets their objects clean up. A call that waits at several gets `fault_of_twins`."""
    queued = [(waiter, waiter.queue) for waiter in waiters]
    for waiter, queue in queued:
        refusal = fault_of_twins if waiter.twins else fault
        state.touch(waiter.owner)
        if queue is not None:
            state.touch(queue.owner)
            waiter.leave_safely()
        state.refuse(waiter, refusal)
    # The hooks run last, so that none grants anything to a waiter that is about to be refused.
    for waiter, queue in queued:
        run_hook(state, waiter.owner, waiter.owner.abandoned, waiter, queue)


def _waits_outside(waiter: Waiter, obj: Replicated) -> bool:
    """Whether the waiter has to be evicted although it is in none of the object's queues.

    Either it was between two queues when the object broke, or it has called the object and waits elsewhere, as a
    Condition's waiter does at the lock.
    """
    if waiter.queue is None:
        return True
    return waiter.owner is obj and waiter.queue.owner is not obj
