# SPDX-License-Identifier: Apache-2.0
"""Holds back a worker's calls at an empty queue, so that a job for a waiting worker takes one sync instead of two.

A worker that has finished a job sends the end of its task, and then its next get. If the queue is empty, logging these
two calls lets nobody go on. So the leader leaves them among its next proposals, as it does with `EarlyReleases`, and
they share the sync of the next command. That is usually the put of the next job. The price is that a finished job is
delivered again if both its worker and the leader die meanwhile.

The end of a task arrives before the get, and does not say whether its caller waits for the answer. So it is held only
if the client's previous one was followed by a get before it had been answered, and only for `HOLD_MS` unless a get
follows again. A get with a timeout is never held, since its caller waits to be told that it is parked.

Calls are held only while no entry is in flight, and any command that is not held ends the hold. So the queue cannot
change during a hold, and it is enough to check it once. A read ends the hold too, as does the keepalive that a worker
sends if it needs an answer in order to exit. The acknowledgement of an item from a plain `get()` is never held.
"""

from collections import deque
from typing import Final

from dthreading.wire.messages import Call
from replicas.machine.core import Machine, Session
from replicas.objects.kinds.queues.simple_queue import SimpleQueue
from replicas.paxos.consensus import Consensus
from replicas.replica.clients.early_releases import HOLD_MS, EarlyReleases, QueueCall

__all__ = ["GET_HOLD_MS", "WORKER_OPERATIONS", "IdleGets", "TaskEnds"]

GET_HOLD_MS: Final = 20
"""How long a get waits for another command. That covers the pauses of a queue with 50 or more jobs a second."""

_GETS: Final = frozenset({"get", "get_many"})
WORKER_OPERATIONS: Final = _GETS | {"end_block", "task_done", "tasks_done"}
"""The operations that may be held. A `task()` block begins with `get_many`, and ends with `end_block`."""

# Where these operations have their arguments. A call is checked only when it is applied, and may have too few. So each
# position is a slice, which gives a tuple of one argument, or an empty one.
_GET_IS_BLOCKING: Final = slice(0, 1)
_GET_THREAD: Final = slice(1, 2)
_TASK_DONE_THREAD: Final = slice(0, 1)
_END_BLOCK_IS_DONE: Final = slice(-1, None)


class TaskEnds:
    """What a leader has seen of the ends of one connection's tasks."""

    __slots__ = ("latest", "was_not_awaited", "without_get")

    def __init__(self) -> None:
        self.latest: QueueCall | None = None
        self.was_not_awaited = False
        """Whether the worker of the latest end has sent its next get before the answer."""
        self.without_get = 0
        """How many ends no get has followed yet."""

    def is_followed_by(self, end: Call, get: Call) -> bool:
        """Whether the worker that has sent `end` is not waiting for its answer, now that `get` has arrived."""
        if (end.session, end.handle) != (get.session, get.handle):
            return False
        if end.operation == "end_block":
            return True  # no client waits for the end of a block that has succeeded
        is_same_thread = end.arguments[_TASK_DONE_THREAD] == get.arguments[_GET_THREAD]
        # Each get of a coroutine names a new thread. But if only one worker is between two jobs, the get is its own.
        return is_same_thread or self.without_get == 1


class IdleGets:
    """Decides which of the workers' calls a leader holds back. `queued` has that leader's next proposals."""

    def __init__(self, paxos: Consensus, queued: deque[bytes], releases: EarlyReleases) -> None:
        self._paxos = paxos
        self._queued = queued
        self._releases = releases

    def on_queued(self, call: Call, ends: TaskEnds, machine: Machine, now_ms: int, hold_ms: int) -> None:
        """Holds back one of the `WORKER_OPERATIONS` for up to `hold_ms`, unless somebody may be waiting for it."""
        session = machine.sessions.get(call.session)
        if session is None:
            return
        if call.operation in _GETS:
            held = QueueCall(call, now_ms + hold_ms)
            may_hold = call.arguments[_GET_IS_BLOCKING] == (True,)
            end = ends.latest
            if end is not None and _is_unapplied(end.call, session) and ends.is_followed_by(end.call, call):
                ends.was_not_awaited = True
                end.until_ms = held.until_ms  # if that end is held, it now waits as long as this get
            ends.without_get = max(0, ends.without_get - 1)
        else:
            held = ends.latest = QueueCall(call, now_ms + HOLD_MS)
            may_hold = ends.was_not_awaited and not _returns_items(call)
            ends.was_not_awaited = False
            ends.without_get += 1
        if may_hold and self._is_quiet(machine) and _affects_nobody(call, session):
            # This is the latest time for any call. The end of a task is due at its own `until_ms`, if that is earlier.
            self._releases.hold(held, now_ms + hold_ms)

    def _is_quiet(self, machine: Machine) -> bool:
        """Whether no entry is in flight, and all commands before the one that was just queued are held."""
        return self._paxos.last_proposed == machine.applied and len(self._queued) == len(self._releases.held) + 1


def _is_unapplied(call: Call, session: Session) -> bool:
    call_slot = session.call_slots.get(call.call_slot)
    return call_slot is None or call_slot.number < call.number


def _returns_items(end: Call) -> bool:
    """Whether it ends a block that has failed, whose items go back to the queue."""
    return end.operation == "end_block" and end.arguments[_END_BLOCK_IS_DONE] != (True,)


def _affects_nobody(call: Call, session: Session) -> bool:
    """Whether the call would neither let a caller go on, nor acknowledge an item from a plain `get()`.

    Such an item goes back to its queue if the session ends before its acknowledgement is logged. So a delay of that
    acknowledgement would lengthen the time in which the item can be delivered twice.
    """
    queue = session.handles.get(call.handle)
    if not (isinstance(queue, SimpleQueue) and queue.is_idle):
        return False
    if not _is_unapplied(call, session):
        return False  # it was resent, and may have an answer that its caller is waiting for
    acknowledged = [queue]  # the end of a task acknowledges its items
    call_slot = session.call_slots.get(call.call_slot)
    if call_slot is not None and isinstance(call_slot.subject, SimpleQueue):
        acknowledged.append(call_slot.subject)  # any call acknowledges the previous answer in its call slot
    return not any(each.contents.deliveries.awaits_acknowledgement(session.id) for each in acknowledged)
