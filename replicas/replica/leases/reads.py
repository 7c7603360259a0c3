# SPDX-License-Identifier: Apache-2.0
"""Answers reads and keepalives without a log entry, once a quorum has confirmed that this replica still leads.

A leader cannot simply answer from its state, because it may have been replaced without knowing it. Suppose that it is
cut off, and the others elect a new leader, who sets an event. The old leader would still answer that the event is
clear. It would also renew leases that the new leader is about to end.

Invariant: **a read or keepalive is answered only after a quorum has answered a heartbeat that was sent after the
request arrived.** A read also waits until the state has reached the last slot that was proposed before it, so that a
thread sees the effects of its own earlier calls. A read that cannot be confirmed goes through the log instead.

`Reads` takes requests through these steps. `ReadBacklog` puts off reads whose answers would pile up, and
`ReturningWatchers` lets the calls of many `follow` loops share one heartbeat round.
"""

from collections import OrderedDict, deque
from collections.abc import Iterator
from typing import Final

from dthreading.wire import messages as wire
from dthreading.wire.classes.call_formats import FOLLOW
from dthreading.wire.codec import encode
from replicas.machine import call_checks
from replicas.replica.clients.client_table import PENDING_PER_CONNECTION_MAX
from replicas.replica.clients.routing import CommandRouter
from replicas.replica.context import ReplicaContext
from replicas.replica.leader_role import LeaderRole
from replicas.replica.leases.leader_tasks import PendingKeepalive, PendingRead
from replicas.replica.peer_messages import ConfirmKeepalive, KeepaliveConfirmed


class ReadQueue:
    """The reads of one connection at one object, in order."""

    def __init__(self) -> None:
        self.waiting: deque[PendingRead] = deque()
        self.started: deque[PendingRead] = deque()
        """The reads that have left `waiting`, and may still be in a worker or on their way through the log."""


class ReadBacklog:
    """The reads that are put off, so that a replica makes answers no faster than their clients receive them.

    A read is small, but its answer may be a copy of many megabytes. It changes nothing and may see any later state, so
    it can wait while other calls go on. Reads wait in one `ReadQueue` for each connection and handle, and the queues
    take turns.

    A read is put off while its connection is full, and once an iteration has made `ANSWER_BYTES_AT_ONCE` of answers.
    Other replies might keep a connection full for ever. So it counts as having room whenever the messages that it held
    at its reads' last turn have been sent, even if newer ones are held by then (`daemon/sockets/clients.py`).
    """

    def __init__(self) -> None:
        self.queues: OrderedDict[int, OrderedDict[int, ReadQueue]] = OrderedDict()
        """The queues by connection and handle, in the order of their turns."""
        self.full: set[int] = set()
        """The connections that have no room for an answer."""

    def add(self, reading: PendingRead) -> int:
        """Puts a read off. Returns the number of reads that wait in its queue."""
        queues = self.queues.setdefault(reading.connection, OrderedDict())
        handle = reading.call.handle
        if handle not in queues:
            queues[handle] = ReadQueue()
        queues[handle].waiting.append(reading)
        return len(queues[handle].waiting)

    def turns(self) -> Iterator[ReadQueue]:
        """Yields the queues whose connections have room. If the caller stops early, the others come first next time."""
        for connection, queues in list(self.queues.items()):
            if connection in self.full:
                continue
            self.queues.move_to_end(connection)
            for handle, queue in list(queues.items()):
                queues.move_to_end(handle)
                yield queue
                if not queue.waiting and not queue.started:
                    del queues[handle]
            if not queues:
                del self.queues[connection]

    def forget(self, connection: int) -> None:
        """Drops the reads of a connection that has ended. Its client repeats them on the next one."""
        self.queues.pop(connection, None)
        self.full.discard(connection)


GATHERED_MIN: Final = 8
"""If fewer are expected, gathering would save too little to be worth a delay."""


class ReturningWatchers:
    """Gathers the watchers that call again after one change has answered many of them.

    A *watcher* is the call of a client's `follow` loop.

    They come back one by one, mostly just to wait. Each would cost a heartbeat round and a message to the worker and
    back, so they share those. They are held until the last has returned, or until the replica's next periodic tasks.
    """

    def __init__(self) -> None:
        self.expected = 0
        """The number of watchers that were answered, and have not called again."""
        self.held: list[PendingRead] = []
        self._expected_at_tick = 0

    def add(self, reading: PendingRead) -> list[PendingRead]:
        """Takes a watcher's call. Returns the calls to begin now."""
        self.expected = max(0, self.expected - 1)
        self.held.append(reading)
        is_gathering = len(self.held) > 1 or self.expected >= GATHERED_MIN
        if is_gathering and self.expected:
            return []
        return self._take()

    def tick(self) -> list[PendingRead]:
        """Returns all held calls. If nothing has happened since the last tick, no more are expected."""
        if self.expected == self._expected_at_tick:
            self.expected = 0
        self._expected_at_tick = self.expected
        return self._take()

    def _take(self) -> list[PendingRead]:
        held, self.held = self.held, []
        return held


ANSWER_BYTES_AT_ONCE: Final = 1024 * 1024
"""After answers of this size, further reads are put off until the shell has written them and read its sockets."""

BURST_CALLS: Final = 8
"""With so many calls under way, a read that needs a worker or the log goes through the backlog."""

STARTED_MAX: Final = 32
"""The most reads of one `ReadQueue` that are in a worker or in the log, where the size of their answers is not known
yet.
"""

UNCONFIRMED: Final = -1
"""The `slot` of a read that was put off on arrival."""


class Reads:
    """Takes one replica's reads and keepalives through their confirmation.

    A *token* is the `PendingRead` or `PendingKeepalive` that was given to `Consensus.confirm`, which hands it back
    without knowing its type.
    """

    def __init__(self, context: ReplicaContext, leader: LeaderRole, router: CommandRouter) -> None:
        self._context = context
        self._clients = context.clients
        self._leader = leader
        self._router = router
        self.backlog = ReadBacklog()
        self.returning = ReturningWatchers()
        self.wants_iteration = False
        """Whether the last `serve_backlog` has left work that needs no further input."""

    def try_begin(self, body: bytes, connection: int, call: wire.Call) -> bool:
        """Requests a heartbeat round for a read. Returns False, and does nothing, if the read needs a log entry here.

        The read will see the effects of all commands that are queued by now.
        """
        context = self._context
        if context.leadership is None or context.upgrading.holds_back or not call_checks.is_read(context.machine, call):
            return False
        slot = self._leader.order_read(body, call, context.leadership)
        if not context.paxos.confirm(PendingRead(connection, call, body, slot)):
            self._router.submit(body, connection, call)
        return True

    def keepalive(self, keepalive: PendingKeepalive) -> None:
        """Requests a heartbeat round for a keepalive. A follower passes its own clients' keepalives to the leader."""
        context = self._context
        paxos = context.paxos
        if context.leadership is not None:
            self._leader.locations.on_keepalive(keepalive, context.machine)
            if context.leadership.serves(keepalive.session):
                paxos.confirm(keepalive)  # if consensus declines, the client's next keepalive tries again
        elif keepalive.source is None and paxos.leader is not None and not paxos.leads:
            context.output.send_now.append((paxos.leader, ConfirmKeepalive(keepalive.session, keepalive.beat)))

    def on_confirmations(self, confirmed: list[object], failed: list[object]) -> None:
        """Continues the reads and keepalives whose heartbeat round is complete, or will never be."""
        for token in failed:
            self._send_through_log(token)
        leadership = self._context.leadership
        for token in confirmed:
            if leadership is None:
                self._send_through_log(token)
            elif isinstance(token, PendingRead):
                leadership.queue_read(token)
            elif isinstance(token, PendingKeepalive) and leadership.renew_lease(token):
                self.acknowledge(token)

    def _send_through_log(self, token: object) -> None:
        """Submits a read that cannot be answered directly. A keepalive is dropped, since its client sends another."""
        if isinstance(token, PendingRead) and self._clients.is_here(token.connection):
            self._router.submit(token.body, token.connection, token.call)

    def acknowledge(self, keepalive: PendingKeepalive) -> None:
        """Tells the client, or its replica, that its lease is renewed."""
        source, session, beat, _ = keepalive
        if source is None:
            self._clients.send(session, wire.Alive(session, beat), self._context.output.to_clients)
        else:
            self._context.output.send_now.append((source, KeepaliveConfirmed(session, beat)))

    def answer(self, readings: list[PendingRead]) -> None:
        """Answers confirmed reads from the state, leaves them to a worker or to the log, or puts them off."""
        room = ANSWER_BYTES_AT_ONCE
        runner = None  # fetched once, since that reads the clocks
        for reading in readings:
            if self._clients.connection(reading.call.session) != reading.connection:
                continue  # the client has left this connection, and repeats the read on its next one
            if room <= 0 or reading.connection in self.backlog.full:
                self.put_off(reading)
            elif (answer := call_checks.read(self._context.machine, reading.call)) is not None:
                self._context.send(reading.connection, answer)
                if reading is not readings[-1]:  # so a lone read is not measured
                    room -= len(encode(answer))
            else:
                runner = runner or self._leader.timed_runner()
                if runner.count_running(reading.call) >= BURST_CALLS:
                    self.put_off(reading)
                elif not runner.try_take(reading.body, reading.call, reading):
                    self._send_through_log(reading)

    def on_worker_answer(self, reading: PendingRead, answer: object) -> None:
        """Replies to a read of a user's object. None means that the worker could not run it, so the log is used."""
        call = reading.call
        if answer is None:
            self._send_through_log(reading)
        elif self._clients.connection(call.session) == reading.connection:
            reply = wire.Reply(call.call_slot, call.number, int(wire.Status.OK), answer)
            self._context.send(reading.connection, reply)
            if call.operation == FOLLOW:
                self.returning.expected += 1

    # --- reads that are put off

    def follow(self, reading: PendingRead) -> None:
        """Begins a watcher's call, now or together with others."""
        for ready in self.returning.add(reading):
            self._resume(ready)

    def tick(self) -> None:
        """Begins the watchers' calls that were gathered."""
        for ready in self.returning.tick():
            self._resume(ready)

    def put_off(self, reading: PendingRead) -> None:
        """Leaves a read to `serve_backlog`."""
        if self.backlog.add(reading) > PENDING_PER_CONNECTION_MAX:
            reason = f"more than PENDING_PER_CONNECTION_MAX = {PENDING_PER_CONNECTION_MAX} reads wait"
            self._context.disconnect(reading.connection, reason)

    def serve_backlog(self) -> None:
        """Continues as many of the reads that were put off as there is room for."""
        self.wants_iteration = False
        room = ANSWER_BYTES_AT_ONCE
        for queue in self.backlog.turns():
            while self._has_next(queue):
                self.wants_iteration = True
                reading = queue.waiting.popleft()
                answer = self._resume(reading)
                if answer is None:
                    queue.started.append(reading)
                    continue
                self._context.send(reading.connection, answer)
                room -= len(encode(answer))
                if room <= 0:
                    return

    def _has_next(self, queue: ReadQueue) -> bool:
        """Drops the queue's finished reads, and returns whether another may start."""
        while queue.started and not self._is_under_way(queue.started[0]):
            queue.started.popleft()
        if not queue.waiting:
            return False
        if call_checks.is_read(self._context.machine, queue.waiting[0].call):
            return len(queue.started) < STARTED_MAX
        return not queue.started  # after one of them, the handle is attached, and the others may not need the log

    def _is_under_way(self, reading: PendingRead) -> bool:
        return reading.body in self._clients.pending or self._leader.timed_runner().is_running(reading.call)

    def _resume(self, reading: PendingRead) -> wire.ToClient | None:
        """Returns the answer to a read that was put off, or None if the read is passed on or no longer wanted.

        A confirmation holds even if this replica has ceased to lead, since it applies only what is chosen.
        """
        connection, call, body, slot = reading
        machine = self._context.machine
        if self._clients.connection(call.session) != connection or call_checks.is_given_up(machine, call):
            return None
        if slot == UNCONFIRMED:
            if not self.try_begin(body, connection, call):
                self._router.submit(body, connection, call)
            return None
        answer = call_checks.read(machine, call)
        if answer is None and not self._leader.timed_runner().try_take(body, call, reading):
            self._send_through_log(reading)
        return answer
