# SPDX-License-Identifier: Apache-2.0
"""Randomized test of two client sessions and the real state machine, over connections that break at any message.

There are no replicas, network or clock. A client's message is applied at a random time, possibly late from a
half-open connection, or never. At the end everything is delivered. The state must then match what the clients
believe, every call slot must be free, and each item must be with its consumer or in its queue.
"""

import random
from collections import deque
from typing import Any

import pytest

from dthreading._client.session.calls import ACQUIRE, CHANGE, GET, PUT_SIMPLE, RELEASE, CallPolicy, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading.wire import codec
from dthreading.wire import messages as wire
from dthreading.wire.codec import FrameDecoder
from dthreading.wire.messages import Lifetime, Status
from replicas.paxos.values import Ballot, Entry, EntryKind, encode_ballot
from tests.replicas.machine.harness import new_machine
from tests.scale import SCALE

RUNS = 200 * SCALE
STEPS = 250
TTL_MS = 10_000
KINDS = (("Lock", "lock", ()), ("Queue", "queue", (0, False)), ("SimpleQueue", "simple", ()), ("Event", "event", ()))


class Connection:
    """The messages in flight, in both directions."""

    def __init__(self) -> None:
        self.outbox: deque[bytes] = deque()
        self.up: deque[bytes] = deque()
        self.down: deque[Any] = deque()
        self.detached: set[int] = set()
        self.sent: set[bytes] = set()
        self.disconnected = False
        """Whether the server has closed it or ignores it, because the session has resumed on another connection."""

    def flush(self) -> list[bytes]:
        data = b"".join(self.outbox)
        self.outbox.clear()
        bodies = list(FrameDecoder().feed(data))
        self.up += bodies
        return bodies


class Group:
    """The replicated state, and where each session's client is connected."""

    def __init__(self) -> None:
        self.machine = new_machine()
        self._bound: dict[int, Connection] = {}
        self._opening: dict[bytes, Connection] = {}
        self._apply(EntryKind.LEADS, encode_ballot(Ballot(1, 1)))

    def _apply(self, kind: int, value: bytes) -> Any:
        effects = self.machine.apply(Entry(self.machine.applied + 1, Ballot(1, 1), kind, value))
        assert not effects.faults, effects.faults
        return effects

    def arrives(self, connection: Connection) -> None:
        """Applies the connection's next message, and sends the replies."""
        body = connection.up.popleft()
        message = codec.decode(body)
        if isinstance(message, wire.Keepalive):
            if self._bound.get(message.session) is connection:
                connection.down.append(wire.Alive(message.session, message.beat))
            return
        if isinstance(message, wire.Open):
            self._opening[message.nonce] = connection
        effects = self._apply(EntryKind.COMMAND, body)
        for session, nonce in effects.opened:
            self._bind(session, self._opening[nonce])
        for session in effects.resumed:
            self._bind(session, connection)
        for session, reply in effects.replies:
            if session in self._bound:
                self._bound[session].down.append(reply)

    def _bind(self, session: int, connection: Connection) -> None:
        former = self._bound.get(session)
        if former is not None and former is not connection:
            former.disconnected = True
        self._bound[session] = connection


class Client:
    """A process's session, with the calls that its threads have made and what they hold."""

    def __init__(self, group: Group, name: str, rng: random.Random) -> None:
        self.group, self.name, self.rng = group, name, rng
        self.session = ClientSession(namespace="n", label=name, ttl_ms=TTL_MS)
        self.now = rng.uniform(0, 1000)
        self.connection: Connection | None = None
        self.old: list[Connection] = []
        self.targets = [Target("n", name, kind, arguments, Lifetime.NAMED) for kind, name, arguments in KINDS]
        self.calls: list[PendingCall] = []
        self.unwaited: list[PendingCall] = []
        self.fence: int | None = None
        self.put: set[bytes] = set()
        self.got: list[bytes] = []
        self._sent_at: dict[Any, float] = {}
        """When each keepalive (by its beat) and each Open (by its nonce) was first sent."""
        self._lease_since = 0.0
        self._count = 0

    # --- the connection

    def connect(self) -> None:
        self.connection = Connection()
        self._count += 1
        self.session.connected(self.connection.outbox, f"{self.name} {self._count}".encode(), self.now)
        self.flush()

    def cut(self) -> None:
        """Breaks the connection. Messages from a random point on are lost, or arrive late."""
        assert self.connection is not None
        self.flush()
        for _ in range(self.rng.choice((0, 0, len(self.connection.up), self.rng.randint(0, len(self.connection.up))))):
            self.connection.up.pop()
        self.old.append(self.connection)
        self.connection = None
        self.session.disconnected()

    def flush(self) -> None:
        connection = self.connection
        if connection is None:
            return
        used = {*self.session.attachment_ids, *(call.target for call in self.session.pending)}
        assert self.session._attaching.keys() <= used, "a detached object is being attached again"
        for body in connection.flush():
            message = codec.decode(body)
            connection.sent.add(body)
            if isinstance(message, wire.Keepalive):
                self._sent_at.setdefault(message.beat, self.now)
                for one_way in self.session._one_way:
                    is_sent = one_way.beat >= message.beat or one_way.frame[4:] in connection.sent
                    assert is_sent, f"with beat {message.beat} a message is dropped that this connection has not sent"
            elif isinstance(message, wire.Open):
                self._sent_at.setdefault(message.nonce, self.now)
            elif isinstance(message, wire.Detach):
                connection.detached.add(message.handle)
            elif isinstance(message, wire.Call):
                assert message.handle not in connection.detached, f"{message} is sent after its Detach"

    def receive(self) -> None:
        """Receives the group's next message."""
        assert self.connection is not None
        message = self.connection.down.popleft()
        call = next((call for call in self.calls if call.call_slot is not None and not call.completed), None)
        if isinstance(message, wire.Reply) and call is not None and self.rng.random() < 0.5:
            if not self.session.try_reply(call, message, self.now):
                self.session.step(message, self.now)
        else:
            self.session.step(message, self.now)
        if isinstance(message, wire.Alive):
            self._lease_since = max(self._lease_since, self._sent_at.get(message.beat, 0.0))
        elif isinstance(message, wire.Opened):
            self._lease_since = max(self._lease_since, self._sent_at[message.nonce])
        if self.session.id:
            left = self.session._lease._deadline - self._lease_since
            assert left <= TTL_MS / 1000, f"{self.name} believes in {left} s of a lease of {TTL_MS} ms"
        self.flush()

    def passes(self, seconds: float) -> None:
        self.now += seconds
        self.session.tick(self.now)
        assert not self.session.over, self.session.why_over
        self.flush()

    # --- its threads

    def begin(
        self, target: Target, operation: str, *arguments: Any, policy: CallPolicy, unwaited: bool = False
    ) -> None:
        call = PendingCall(target, operation, arguments, policy)
        call.unwaited = unwaited
        if not self.session.begin(call):
            self.session.submit(call)
        (self.unwaited if unwaited else self.calls).append(call)
        self.flush()

    def does(self) -> None:
        """One of its threads makes a call, or goes on with one."""
        lock, queue, simple, event = self.targets
        match self.rng.randrange(12):
            case 0 | 1 if self.fence is None and not any(call.target is lock for call in self.calls):
                self.begin(lock, "acquire", True, 1, policy=ACQUIRE)
            case 2 | 3 if self.fence is not None:
                self.begin(lock, "release", self.fence, policy=RELEASE)
                self.fence = None
            case 4 | 5:
                self._count += 1
                item = f"{self.name} {self._count}".encode()
                self.put.add(item)
                unwaited = self.rng.random() < 0.7
                self.begin(simple, "put", True, item, None, 1, policy=PUT_SIMPLE, unwaited=unwaited)
            case 6 | 7:
                self.begin(self.rng.choice((simple, simple, queue)), "get", True, 1, policy=GET)
            case 8:
                self.begin(event, "set", policy=CHANGE, unwaited=True)
                if self.rng.random() < 0.5 and not any(call.target is event for call in self.calls):
                    self.detach(3)
            case 9 | 10 as which if self.waiting:
                call = self.rng.choice(self.waiting)
                if which == 9:
                    self.session.withdraw(call)
                else:
                    self.calls.remove(call)
                    self.session.abandon(call)
                    index = self.targets.index(call.target) if call.target in self.targets else 0
                    if index and self.rng.random() < 0.5 and not any(call.target is one.target for one in self.calls):
                        self.detach(index)
            case _:
                self.end(self.rng.random() < 0.2)
        self.flush()

    def detach(self, index: int) -> None:
        """The last proxy of an object is gone, and another is made."""
        kind, name, arguments = KINDS[index]
        self.session.detach(self.targets[index])
        self.targets[index] = Target("n", name, kind, arguments, Lifetime.NAMED)

    def end(self, interrupted: bool = False) -> None:
        """A caller that has an answer takes it, or is interrupted just then and undoes the call."""
        for call in [call for call in self.calls if call.completed]:
            self.calls.remove(call)
            status, value, operation = call.status, call.value, call.operation
            assert not call.lost
            assert call.error is None, call.error
            assert status == Status.OK or value[0] in {"empty", "runtime"}, (call.target, operation, value)
            if call.call_slot is None:
                continue  # never sent
            self.session.finish(call)
            if interrupted and call.policy.hands_out:
                self.session.reclaim(call)
                if not call.finished:
                    self.session.abandon(call)
                    continue
            if operation == "acquire" and status == Status.OK and value is not False:
                self.fence = value
            elif operation == "get" and status == Status.OK:
                self.got.append(value)

    @property
    def waiting(self) -> list[PendingCall]:
        """The calls whose callers may give up at any time."""
        return [call for call in self.calls if call.policy.hands_out]

    @property
    def ways(self) -> list[Connection]:
        """The current connection, and the old ones on which messages may still arrive."""
        return [*self.old, *([self.connection] if self.connection is not None else [])]

    @property
    def left_s(self) -> float:
        """The rest of its lease, by its own clock."""
        if not self.session.id:
            return self.session.opening.since + TTL_MS / 1000 - self.now if self._sent_at else TTL_MS / 1000
        return self.session._lease._deadline - self.now

    @property
    def at_rest(self) -> bool:
        session = self.session
        return not self.calls and session.id != 0 and not session.pending and not session._call_slots.count_in_use()


class Simulation:
    """Two clients, from a seed."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.group = Group()
        self.clients = [Client(self.group, name, random.Random(f"{seed} {name}")) for name in ("a", "b")]

    def run(self) -> None:
        for _ in range(STEPS):
            self._step(self.rng.choice(self.clients), self.rng.random())
        self._make_peace()
        self._nothing_is_left()

    def _step(self, client: Client, draw: float) -> None:
        ways = [way for way in client.ways if way.up]
        if client.connection is None:
            client.connect() if draw < 0.5 else client.passes(0.2)
        elif draw < 0.03 or client.connection.disconnected:
            client.cut()
        elif draw < 0.4 and ways:
            self.group.arrives(self.rng.choice(ways))
        elif draw < 0.7 and client.connection.down:
            client.receive()
        elif draw < 0.75 and client.left_s > 2.5:
            client.passes(self.rng.choice((0.1, 1.0, 2.0)))
        elif draw > 0.75:
            client.does()
        if client.left_s < 4:
            self._arrives(client)  # keeps its lease alive

    def _arrives(self, client: Client) -> None:
        """Delivers all messages in flight between this client and the group."""
        if client.connection is None:
            client.connect()
        for _ in range(2):
            while any(way.up for way in client.ways) or client.connection.down or client.connection.disconnected:
                for way in client.ways:
                    while way.up:
                        self.group.arrives(way)
                while client.connection.down:
                    client.receive()
                if client.connection.disconnected:
                    client.cut()
                    client.connect()
            client.passes(3.4)
        client.old.clear()

    def _make_peace(self) -> None:
        for _ in range(12):
            for client in self.clients:
                self._arrives(client)
                client.end()
                for call in client.waiting:
                    client.session.withdraw(call)
                client.flush()
        for client in self.clients:
            assert client.at_rest, (
                client.name,
                client.calls,
                client.session.pending,
                client.session._call_slots.count_in_use(),
            )
            failed = [call.operation for call in client.unwaited if call.status != Status.OK]
            assert not failed, f"{failed} have failed without being reported"

    def _nothing_is_left(self) -> None:
        machine = self.group.machine
        objects = machine.registry.objects
        for client in self.clients:
            known = machine.sessions[client.session.id]
            assert set(known.handles) == set(client.session.attachment_ids.values()), (
                f"{client.name} is attached otherwise"
            )
            assert not known.waits
            lock = objects.get(("n", "lock"))
            holds = lock is not None and lock.owner == client.session.id  # type: ignore[attr-defined]
            assert holds == (client.fence is not None), f"{client.name} believes in {client.fence}, {lock}"
        for client in self.clients:
            way = client.connection
            assert way is not None
            client.session.close()
            client.flush()
            while way.up:
                self.group.arrives(way)
        reader = Client(self.group, "reader", self.rng)
        left = set()
        while True:
            reader.begin(reader.targets[2], "get", False, 1, policy=GET)
            self._arrives(reader)
            before = len(reader.got)
            reader.end()
            if len(reader.got) == before:
                break
            left.add(reader.got[-1])
        put = set[bytes]().union(*(client.put for client in self.clients))
        got = [item for client in self.clients for item in client.got]
        assert len(got) == len(set(got)), "an item was taken twice"
        assert left == put - set(got), f"{put - set(got) - left} are gone, {left - (put - set(got))} have come back"


@pytest.mark.parametrize("seed", range(RUNS))
def test_sessions_match_replicated_state_under_message_faults(seed: int) -> None:
    """Messages are lost, delayed and duplicated."""
    Simulation(seed).run()
