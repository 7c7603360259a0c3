# SPDX-License-Identifier: Apache-2.0
"""Holds back commands for which nobody waits, so that they share the sync of a later command.

A sync is the most expensive step in logging a command, and costs the same for one command as for many. This module
knows which commands can wait a few milliseconds without delaying any caller:

- `EarlyReleases` holds the releases that the leader has answered already, and acquires that would only start waiting.
- `LateAnswers` holds the second, final answer to such a release, which saves a write to the client's socket.
- `IdleGets` holds a worker's calls at an empty queue.
- `Acknowledgements` holds clients' acknowledgements that an item has arrived.

Holding never changes the order of the leader's proposals. `rounds.py` decides when the held commands are proposed.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

from dthreading.wire.limits import LANES_PER_SESSION_MAX
from dthreading.wire.messages import Acknowledge, Call, ToClient, Withdraw
from replicas.machine.core import Machine, Session
from replicas.objects.base import Replicated
from replicas.objects.queues.simple_queue import SimpleQueue
from replicas.paxos.consensus import Consensus

# --- Releases and acquires

HOLD_MS: Final = 2
"""How long a release waits for another command. A client that goes on to its next lock is back by then."""

LATE_MS: Final = 20
"""How long `LateAnswers` holds an answer. A process that exits may have to wait this long for it."""

EARLY_MAX: Final = 256
"""A client with more pending commands than this gets no early answers.

Each unconfirmed release occupies a call slot, and every replica remembers all call slots of a session.
"""


@dataclass(slots=True)
class QueueCall:
    """A worker's get or its end of a task, and the time until which it may be held. A later get may extend an end's
    time.
    """

    call: Call
    until_ms: int


class EarlyReleases:
    """The held releases at the front of the leader's next proposals, and the other held calls between them.

    A release that the state would accept is answered as soon as the leader has queued it. That is safe because whatever
    reaches this leader later is ordered after it, reads included. Suppose that a process releases a lock, and then
    tells another process so. The other's `locked()` or `acquire()` is queued behind the release, and finds the lock
    free. If the leader fails before the release is chosen, the client sends it again to the next leader.

    An acquire that would only join a wait queue is held back in the same way. It shares the sync of the release that it
    waits for, or of an earlier one, so a contended lock changes hands with one sync instead of two. A request for the
    turn at a container's key is treated like an acquire. `IdleGets` adds the calls of workers at empty queues.
    """

    def __init__(self) -> None:
        self.held: list[Replicated | Call | QueueCall] = []
        """One item for each held command: the object of a release, the call of an acquire, or a `QueueCall`."""
        self.last = b""
        """The last release that was answered early, encoded. The replica sets it, and queries wait until it applies."""
        self._until_ms = 0

    def hold(self, held: Replicated | Call | QueueCall, until_ms: int) -> None:
        """Holds back the command that was just queued. All held commands are due at the earliest of their times."""
        if not self.held or until_ms < self._until_ms:
            self._until_ms = until_ms
        self.held.append(held)

    def flush(self) -> None:
        """Lets the held commands be proposed in the next iteration."""
        self.held.clear()

    def flush_worker(self, session: int) -> None:
        """Calls `flush` if a `QueueCall` of that session is held."""
        if any(isinstance(held, QueueCall) and held.call.session == session for held in self.held):
            self.flush()

    def due_ms(self, queued: int, machine: Machine, now_ms: int) -> int:
        """Returns when the held commands are to be proposed. `queued` counts all queued commands, held or not.

        They are due at once if another command can share their sync, or if applying them would let a caller go on.
        """
        if queued > len(self.held):
            return now_ms
        due_ms = self._until_ms
        for held in self.held:
            if isinstance(held, Replicated):
                if any(held.queues):  # a caller waits for this release
                    return now_ms
            elif isinstance(held, QueueCall):
                due_ms = min(due_ms, held.until_ms)
            elif not machine.would_park(held):  # the acquire may now succeed
                return now_ms
        return due_ms


class LateAnswers:
    """The final answers to releases that were answered early, which confirm that the log has them.

    No caller waits for such an answer, so it is not worth a write and a wake-up. It goes out with the next message on
    its connection, or after `LATE_MS`.
    """

    def __init__(self) -> None:
        self.held: dict[int, list[ToClient]] = {}
        """The answers, by connection."""
        self.until_ms = 0
        """When all held answers are due."""

    def hold(self, connection: int, answer: ToClient, now_ms: int) -> None:
        """Holds back an answer. The delay counts from the first held answer."""
        if not self.held:
            self.until_ms = now_ms + LATE_MS
        self.held.setdefault(connection, []).append(answer)

    def take(self, messages: list[tuple[int, ToClient]], now_ms: int) -> list[tuple[int, ToClient]]:
        """Removes and returns the answers for the connections that `messages` go to; or all, once the time is up."""
        if now_ms >= self.until_ms:
            connections = list(self.held)
        else:
            connections = [connection for connection, _ in messages]
        answers = []
        for connection in connections:
            for answer in self.held.pop(connection, ()):
                answers.append((connection, answer))  # noqa: PERF401 - `pop` has an effect
        return answers


# --- Workers at empty queues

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
    """The leader's record of how one connection's workers end their tasks, from which it predicts whether they wait."""

    __slots__ = ("latest", "was_not_awaited", "without_get")

    def __init__(self) -> None:
        self.latest: QueueCall | None = None
        self.was_not_awaited = False
        """Whether the worker of the latest end has sent its next get before the answer."""
        self.without_get = 0
        """The number of ended tasks that no get has followed yet."""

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
    """Decides which calls of workers at an empty queue a leader holds back, for up to `hold_ms`.

    This lets a job for a waiting worker take one sync instead of two.

    A worker that has finished a job sends the end of its task, and then its next get. If the queue is empty, logging
    these two calls lets nobody go on. So the leader leaves them among its next proposals, as it does with
    `EarlyReleases`, and they share the sync of the next command. That is usually the put of the next job. The price is
    that a finished job is delivered again if both its worker and the leader die meanwhile.

    The end of a task arrives before the get, and does not say whether its caller waits for the answer. So it is held
    only if the client's previous one was followed by a get before it had been answered, and only for `HOLD_MS` unless a
    get follows again. A get with a timeout is never held, since its caller waits to be told that it is parked.

    Calls are held only while no entry is in flight, and any command that is not held ends the hold. So the queue cannot
    change during a hold, and it is enough to check it once. A read ends the hold too, as does the keepalive that a
    worker sends if it needs an answer in order to exit. The acknowledgement of an item from a plain `get()` is never
    held.

    `queued` has the leader's next proposals.
    """

    def __init__(self, paxos: Consensus, queued: deque[bytes], releases: EarlyReleases, hold_ms: int) -> None:
        self._hold_ms = hold_ms
        self._paxos = paxos
        self._queued = queued
        self._releases = releases

    def on_queued(self, call: Call, ends: TaskEnds, machine: Machine, now_ms: int) -> None:
        """Holds back one of the `WORKER_OPERATIONS`, unless somebody may be waiting for it."""
        session = machine.sessions.get(call.session)
        if session is None:
            return
        if call.operation in _GETS:
            held = QueueCall(call, now_ms + self._hold_ms)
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
            self._releases.hold(held, now_ms + self._hold_ms)

    def _is_quiet(self, machine: Machine) -> bool:
        """Whether no entry is in flight, and all commands before the one that was just queued are held."""
        return self._paxos.last_proposed == machine.applied and len(self._queued) == len(self._releases.held) + 1


def _is_unapplied(call: Call, session: Session) -> bool:
    """Whether the state has seen neither this call nor a later one in its call slot."""
    call_slot = session.call_slots.get(call.call_slot)
    return call_slot is None or call_slot.number < call.number


def _returns_items(end: Call) -> bool:
    """Whether the call ends a block that has failed, whose items go back to the queue."""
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


# --- Acknowledgements

ACKNOWLEDGEMENT_HOLD_MS: Final = 250
"""An acknowledgement is held for one to two times this long; many jobs are done by then."""

_Held = dict[int, dict[int, int]]
"""By session and then by call slot, the number of the call whose reply the client has received."""


class Acknowledgements:
    """Holds back clients' acknowledgements that a reply has arrived, so that each needs no log entry of its own.

    A client acknowledges every item that it takes from a queue. Nearly always its next call follows within the delay,
    and implies the acknowledgement by reusing the call slot. The rest goes into the log together, one entry a session.
    A session's acknowledgements are logged at once when its connection ends (the client may have exited after its last
    item), and before its Close or keepalive. A `Withdraw` cancels the acknowledgement of its call slot.

    Held acknowledgements may be lost at any time. A client repeats them on its next connection, unless a keepalive has
    followed them.

    They are stored in two generations, which `take_due` rotates every `ACKNOWLEDGEMENT_HOLD_MS`.
    """

    def __init__(self, now_ms: int) -> None:
        self._newer: _Held = {}
        self._older: _Held = {}
        """The acknowledgements that arrived before the last rotation."""
        self._due_ms = now_ms + ACKNOWLEDGEMENT_HOLD_MS

    def add(self, message: Acknowledge) -> None:
        """Holds a client's acknowledgements back, or drops them if they could exceed a session's call slots."""
        call_slots = self._newer.setdefault(message.session, {})
        if len(call_slots) + len(message.answers) <= LANES_PER_SESSION_MAX:  # only a faulty client has more
            call_slots.update(message.answers)

    def cancel(self, message: Withdraw) -> None:
        """Drops the acknowledgement of a withdrawn call: its caller was interrupted before it could use the reply."""
        for held in (self._newer, self._older):
            held.get(message.session, {}).pop(message.call_slot, None)

    def take(self, session: int, machine: Machine) -> list[Acknowledge]:
        """Removes that session's acknowledgements. Returns the command to log for them, if one is needed."""
        call_slots = self._older.pop(session, {}) | self._newer.pop(session, {})
        return _commands_for({session: call_slots}, machine)

    def take_due(self, now_ms: int, machine: Machine) -> list[Acknowledge]:
        """Removes the acknowledgements that were held long enough, and returns the commands to log for them."""
        if now_ms < self._due_ms:
            return []
        self._due_ms = now_ms + ACKNOWLEDGEMENT_HOLD_MS
        commands = _commands_for(self._older, machine)
        self._older = self._newer
        self._newer = {}
        return commands


def _commands_for(held: _Held, machine: Machine) -> list[Acknowledge]:
    """Returns a command for each session that has acknowledgements which the state still lacks."""
    commands = []
    for session, call_slots in held.items():
        answers = machine.sessions.unacknowledged(session, call_slots)
        if answers:
            commands.append(Acknowledge(session, answers))
    return commands
