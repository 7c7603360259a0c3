# SPDX-License-Identifier: Apache-2.0
"""Handles the waiters and lifetimes that earlier machine versions have left in the state.

Below the machine version CLEAN_DROPS_SINCE, the end of a module's run drops its objects without refusing their waiters.
Such a waiter is an *orphan*: it waits until its caller gives up, and snapshots have its record, but not its object. A
dropped object is recognized by its `fault`, which is `GONE`.

The loader gives an orphan a *stand-in* for that object. It must not refuse the call instead: the replicas that still
run have the orphan, so an audit would stop the one that has restarted, and no such group could be upgraded.

The snapshot does not tell the object's kind, so a stand-in answers a timeout with False. That is right for the objects
of users' classes, the only ones at which our client leaves an orphan.

Releases up to 0.3.0 knew neither runs nor processes. A namespace owned its unnamed objects, and was `Reset` once it had
had no session for a lease. That still applies to all objects below machine version 5, so that old logs are replayed as
they were written. Later it applies to the objects of old clients and of test runs. `machine/lifetimes.py` has the rules
for all others.
"""

from typing import Final

from dthreading.wire.identifiers import has_flags
from replicas.machine.quarantine import evict_waiters, recount_attachments
from replicas.machine.sessions import Session
from replicas.machine.state import MachineState
from replicas.migration.versions import NOTES_SINCE
from replicas.objects import KINDS
from replicas.objects.base import Operation, Replicated, Waiter, WaitQueue
from replicas.objects.locks import Condition, is_payload_of_condition
from replicas.objects.owners import is_namespace
from replicas.objects.registry import GONE

# --- Waiters at dropped objects

_NO_LOCK: Final = ("", "", "")
"""The arguments of a Condition that only serves its present waiters, which know their lock by its number."""


class _StandIn(Replicated):
    """A dropped object of an unknown kind. It is in no registry."""

    kind = "Dropped"

    def __init__(self, machine: MachineState) -> None:
        super().__init__(machine)
        self.waiting = WaitQueue(self)
        self.fault = GONE


def stand_in_for(state: MachineState, number: int, operation: str, payload: object) -> tuple[Replicated, Operation]:
    """Returns an owner and an operation for the orphan that has called the dropped object of that number."""
    owner: Replicated
    if operation == Condition.wait.__name__ and is_payload_of_condition(payload):
        # The waiter may be in the queue of a lock that still exists, which will call `reacquired`.
        owner = Condition(state, *_NO_LOCK)
        owner.fault = GONE
        owner.attached = 1  # the waiter's pin
    else:
        owner = _StandIn(state)
    owner.number = number
    # The record has only the operation's name, and a waiter needs an `Operation`. So any kind that has one supplies it.
    kind = next(kind for kind in (type(owner), *KINDS.values()) if operation in kind.operations)
    return owner, kind.operations[operation]


def may_be_in_no_queue(waiter: Waiter) -> bool:
    """Whether a snapshot may lack the waiter's queue: its object, or the lock of its Condition, may be dropped."""
    return waiter.owner.fault is GONE or isinstance(waiter.owner, Condition)


def park_orphan(state: MachineState, waiter: Waiter) -> None:
    """Puts a waiter whose queue the snapshot lacks into that of a stand-in."""
    assert may_be_in_no_queue(waiter), "every waiter stands in a queue"
    stand_in = waiter.owner if waiter.owner.fault is GONE else _StandIn(state)
    stand_in.queues[0].park(waiter)


def remove_leftovers(state: MachineState) -> None:
    """Refuses the orphans, and removes the holds and pins that broken objects have left. Called at the upgrade."""
    for session in state.sessions.values():
        for waiter in list(session.waits.values()):
            _refuse_if_orphan(state, waiter)
        for holding in list(session.holdings.values()):
            if holding.fault is GONE:
                state.remove_holder(session.id, holding)
    recount_attachments(state)


def _refuse_if_orphan(state: MachineState, waiter: Waiter) -> None:
    """Refuses one orphan. Doing that one by one gives the replies the same order with and without stand-ins."""
    if waiter.queue is None:
        return  # the hook of an earlier orphan has answered it
    if waiter.owner.fault is GONE or waiter.queue.owner.fault is GONE:
        evict_waiters(state, [waiter], GONE, fault_of_twins=GONE)
    elif waiter.twins:
        waiter.forget_twins_at_dropped_objects()  # as a snapshot does


# --- The lifetimes of releases up to 0.3.0


def predates_runs(state: MachineState) -> bool:
    """Whether the group is at a machine version without runs, in which notes, `Died` and `Finish` are ignored."""
    return state.limits.machine_version < NOTES_SINCE


def ends_by_reset(state: MachineState, owner: str) -> bool:
    """Whether an owner without sessions ends by `Reset`, which drops its objects at once, and not by `Finish`."""
    return is_namespace(owner) or predates_runs(state)


def has_old_client(session: Session) -> bool:
    """Whether the session's client may be of 0.3.0 or earlier: it has sent neither a note nor a handle with flags."""
    return not session.process and not has_flags(session.handle_top)
