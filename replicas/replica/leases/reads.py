# SPDX-License-Identifier: Apache-2.0
"""Answers reads and keepalives without a log entry, once a quorum has confirmed that this replica still leads.

A leader cannot simply answer from its state, because it may have been replaced without knowing it. Suppose that it is
cut off, and the others elect a new leader, who sets an event. The old leader would still answer that the event is
clear. It would also renew leases that the new leader is about to end.

Invariant: **a read or keepalive is answered only after a quorum has answered a heartbeat that was sent after the
request arrived.** A read also waits until the state has reached the last slot that was proposed before it, so that a
thread sees the effects of its own earlier calls. A read that cannot be confirmed goes through the log instead.

Such a heartbeat and its answers are a *heartbeat round*, and a request is *confirmed* once its round is complete.
`Reads` takes a read through these steps:

1. `CallAdmission` passes the read to `try_begin`, which notes the slot that the read must wait for, and asks consensus
   for a round. Only the leader does this. A follower sends its clients' reads through the log.
2. `Replica.take` reports the end of the round to `on_confirmations`. A confirmed read then waits in `LeaderTasks`.
3. Once its slot is applied, `Replica.take` passes the read to `answer`, which usually replies from the state.
4. A read of a user's object has to run in a class worker, and `on_worker_answer` sends its reply. Any other read that
   the state cannot answer, such as one of a kept lock, goes through the log.

A keepalive begins in `keepalive`. `on_confirmations` renews its lease, and `acknowledge` tells the client.

Two classes may delay a read on this way. `ReadBacklog` puts off reads whose answers would pile up, either before step 1
or in step 3. `ReturningWatchers` holds the calls of many `follow` loops before step 1, so that they share one round.
Both kinds of delay end in `Reads._resume`, which tells from the read's `slot` which step comes next.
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
        """The reads that were put off, and have not had their turn."""
        self.started: deque[PendingRead] = deque()
        """The reads that have left `waiting`, and may still be in a class worker or on their way through the log."""


class ReadBacklog:
    """The reads that are put off, so that a replica makes answers no faster than their clients receive them.

    A read is small, but its answer may be a copy of many megabytes. It changes nothing and may see any later state, so
    it can wait while other calls go on. Reads wait in one `ReadQueue` for each connection and handle, and the queues
    take turns.

    A read is put off in three cases: its connection is full, this iteration of the event loop has already made
    `ANSWER_BYTES_AT_ONCE` of answers, or the read is part of a burst (see `BURST_CALLS`).

    A steady stream of other replies could keep a connection full for ever, and its reads would then starve. So the
    daemon does not wait until the connection has no messages left to send. When it gives the reads a turn, it notes how
    many messages are waiting. Once those are sent, it reports room again, even if newer ones wait behind them
    (`daemon/sockets/clients.py`).
    """

    def __init__(self) -> None:
        self.queues: OrderedDict[int, OrderedDict[int, ReadQueue]] = OrderedDict()
        """The queues by connection and handle, in the order of their turns."""
        self.full: set[int] = set()
        """The connections that have no room for an answer, as the daemon reports to `Replica.set_client_full`."""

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
"""Watchers are gathered only if this many more are expected. With fewer, the saving is not worth the delay."""


class ReturningWatchers:
    """Gathers the watchers that call again after one change has answered many of them.

    A *watcher* is the call of a client's `follow` loop, which waits for a change of a user's object.

    Suppose that a change answers 100 watchers. Their clients call again one by one, mostly just to wait for the next
    change. Each call would cost a heartbeat round, and a message to the class worker and back. So the calls are held
    until the last has come, and then share those costs. A client may also never call again, so `tick` ends the wait at
    the replica's next periodic tasks.
    """

    def __init__(self) -> None:
        self.expected = 0
        """The number of watchers that were answered, and have not called again. `Reads.on_worker_answer` raises it."""
        self.held: list[PendingRead] = []
        """The calls that have come, and wait for the expected ones. They are not confirmed yet."""
        self._expected_at_tick = 0
        """The value of `expected` after the last `tick`."""

    def add(self, reading: PendingRead) -> list[PendingRead]:
        """Takes a watcher's call. Returns the calls to begin now: none while it gathers, and otherwise all.

        Gathering begins if at least `GATHERED_MIN` more calls are expected. It then goes on until none is.
        """
        self.expected = max(0, self.expected - 1)
        self.held.append(reading)
        is_gathering = len(self.held) > 1 or self.expected >= GATHERED_MIN
        if is_gathering and self.expected:
            return []
        return self._take()

    def tick(self) -> list[PendingRead]:
        """Returns all held calls. If `expected` has not changed since the last tick, the rest are given up."""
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
"""With this many calls under way, a read that needs a class worker or the log goes through the backlog.

`CallAdmission` compares it with the pending calls of the read's connection, and `Reads.answer` with the running calls
of its object.
"""

STARTED_MAX: Final = 32
"""The most reads of one `ReadQueue` that may be in a class worker or in the log.

Their number has to be limited, since the size of their answers is not known yet.
"""

UNCONFIRMED: Final = -1
"""The `slot` of a read that was put off or gathered on arrival, and has yet to go through `Reads.try_begin`."""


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
        """Whether the last `serve_backlog` has made progress, so that it should run again without waiting for input."""

    def try_begin(self, body: bytes, connection: int, call: wire.Call) -> bool:
        """Requests a heartbeat round for a read. The read will see the effects of all commands that are queued by now.

        Returns False, and does nothing, if the read cannot bypass the log here, as on a follower. The caller must then
        handle the read itself. True means that the caller has nothing left to do: if consensus declines the round, this
        method sends the read through the log.
        """
        context = self._context
        if context.leadership is None or context.upgrading.holds_back or not call_checks.is_read(context.machine, call):
            return False
        slot = self._leader.order_read(body, call, context.leadership)
        if not context.paxos.confirm(PendingRead(connection, call, body, slot)):
            self._router.submit(body, connection, call)
        return True

    def keepalive(self, keepalive: PendingKeepalive) -> None:
        """Requests a heartbeat round for a keepalive.

        A follower passes the keepalives of its own clients, whose `source` is None, to the leader. It drops one that
        another replica has passed to it, and the client's next keepalive tries again.
        """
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
        """Answers reads that are confirmed, and whose slots are applied.

        A read is put off if there is no room for its answer. If the state does not have the answer, the read goes to a
        class worker, or else through the log.
        """
        room = ANSWER_BYTES_AT_ONCE
        runner = None  # fetched once, since that reads the clocks
        for reading in readings:
            if self._clients.connection(reading.call.session) != reading.connection:
                continue  # the client has left this connection, and repeats the read on its next one
            if room <= 0 or reading.connection in self.backlog.full:
                self.put_off(reading)
            elif (answer := call_checks.read(self._context.machine, reading.call)) is not None:
                self._context.send(reading.connection, answer)
                if reading is not readings[-1]:  # measuring costs an encoding, and only later reads need `room`
                    room -= len(encode(answer))
            else:
                runner = runner or self._leader.timed_runner()
                if runner.count_running(reading.call) >= BURST_CALLS:
                    self.put_off(reading)
                elif not runner.try_take(reading.body, reading.call, reading):
                    self._send_through_log(reading)

    def on_worker_answer(self, reading: PendingRead, answer: object) -> None:
        """Replies to a read of a user's object. If `answer` is None, it could not be run, and goes through the log."""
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
        """Begins a watcher's call, now or together with others.

        The gathered calls are `UNCONFIRMED`, so `_resume` returns no answer that would have to be sent.
        """
        for ready in self.returning.add(reading):
            self._resume(ready)

    def tick(self) -> None:
        """Begins the watchers' calls that were gathered."""
        for ready in self.returning.tick():
            self._resume(ready)

    def put_off(self, reading: PendingRead) -> None:
        """Leaves a read to `serve_backlog`, and disconnects a client that has too many reads waiting at one object."""
        if self.backlog.add(reading) > PENDING_PER_CONNECTION_MAX:
            reason = f"more than PENDING_PER_CONNECTION_MAX = {PENDING_PER_CONNECTION_MAX} reads wait"
            self._context.disconnect(reading.connection, reason)

    def serve_backlog(self) -> None:
        """Continues as many of the reads that were put off as there is room for."""
        self.wants_iteration = False
        room = ANSWER_BYTES_AT_ONCE
        for queue in self.backlog.turns():
            while self._may_start_next(queue):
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

    def _may_start_next(self, queue: ReadQueue) -> bool:
        """Drops the finished reads from the front of `queue.started`, and returns whether a waiting read may start.

        Reads that cannot bypass the log start one at a time. The reason may be that their `Attach` is not applied yet.
        It is applied by the time that the first of them is answered, and the others may then need no log entries.
        """
        while queue.started and not self._is_under_way(queue.started[0]):
            queue.started.popleft()
        if not queue.waiting:
            return False
        if call_checks.is_read(self._context.machine, queue.waiting[0].call):
            return len(queue.started) < STARTED_MAX
        return not queue.started

    def _is_under_way(self, reading: PendingRead) -> bool:
        """Returns whether the read is on its way through the log, or in a class worker."""
        return reading.body in self._clients.pending or self._leader.timed_runner().is_running(reading.call)

    def _resume(self, reading: PendingRead) -> wire.ToClient | None:
        """Continues a read that was put off or gathered. Returns its answer, if the caller has to send one.

        An `UNCONFIRMED` read only begins now, so it is never answered here. Any other read was put off by `answer`, and
        is confirmed already. It may be answered from the state even if this replica has ceased to lead since then. The
        state has all that was chosen before the read arrived, and whatever was applied later was chosen too.

        None means that the read was passed on, or that its client no longer waits for it on this connection.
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
