# SPDX-License-Identifier: Apache-2.0
"""Stateful fuzz targets: messages in any order to replicas, to a session and to a forming group.

Most messages are well-formed but slightly wrong: other sessions, call slots and handles, numbers a little or far
ahead, objects of another kind. See stateless_targets.py for the interface of a target.
"""

import random
from collections import deque
from typing import Any, Final

from dthreading._client.session.calls import ACQUIRE, GET, PUT, READ, RELEASE, WAIT_EVENT, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading.errors import ProtocolError
from dthreading.wire import codec, limits
from dthreading.wire import messages as wire
from dthreading.wire.codec import FrameDecoder
from replicas.machine.core import Machine
from replicas.objects import KINDS, OPERATION_NAMES
from replicas.objects.registry import GONE
from replicas.paxos import messages as paxos
from replicas.paxos.values import Configuration, Member, encode_ballot, encode_configuration
from replicas.replica.formation import Formation, FormationStatus, Phase
from replicas.replica.peer_messages import codec as peers
from tests.dthreading.wire.fuzzing import generators as words
from tests.replicas.replica.harness import Group

FROM_CLIENT: Final = (*wire.COMMANDS, wire.ResumeWithFence, wire.Keepalive, wire.CloseAtEnd)
OPERATIONS: Final = (*sorted(OPERATION_NAMES), "__init__", "dump", "", "x" * (limits.OP_BYTES_MAX + 1))
KIND_NAMES: Final = (*sorted(KINDS), "Nothing", "")

FRAMES_PER_CASE: Final = 150
GARBAGE_CONNECTIONS: Final = 4
HONEST: Final = 1


class _Checked(deque[tuple[int, int, Any]]):
    """Encodes and decodes messages between replicas: whatever clients do, no replica may send what another refuses."""

    def append(self, flight: tuple[int, int, Any]) -> None:
        source, target, message = flight
        back = peers.decode(peers.encode(message))
        assert words.sight(back) == words.sight(message), message
        super().append((source, target, back))


# --- clients who say anything -------------------------------------------------------------------------------------


class _Scenario:
    """A group, one honest client, and a few connections that send arbitrary messages."""

    damaged = 0.1
    """How much of it."""

    def __init__(self, rng: random.Random, size: int) -> None:
        self.rng = rng
        self.group = Group(size)
        self.group.queue = _Checked()
        self.leader = self.group.leader()
        self.home = rng.choice(list(self.group.replicas))
        self.session = self.group.open(self.home, HONEST)
        self.group.send(self.home, HONEST, wire.Attach(self.session, 1, "honest", "mine", "Lock", (), 0, True))
        self.calls = 0
        self.next_connection = HONEST + 1
        self.connections: dict[int, int] = {}
        self.known: list[int] = [self.session, 0, 2**63]
        self.nonces: list[bytes] = [b"", b"x" * 16]
        self.frames = 0

    def honest_call(self, operation: str, *arguments: Any) -> Any:
        self.calls += 1
        self.group.send(self.home, HONEST, wire.Call(self.session, 0, self.calls, 1, operation, arguments, False))
        for _ in range(100):
            replies = [reply for reply in self.group.replies(HONEST) if reply.number == self.calls]
            if replies:
                assert replies[-1].status == wire.Status.OK, replies[-1]
                return replies[-1].value
            self.group.pass_ms(20)
        raise AssertionError("the honest client is not served any more")

    def is_served(self) -> None:
        assert HONEST not in self.group.disconnected, self.group.disconnected
        fence = self.honest_call("acquire", True, 1)
        assert type(fence) is int, fence
        self.honest_call("release", fence)

    def garbage(self) -> None:
        rng = self.rng
        if len(self.connections) < GARBAGE_CONNECTIONS:
            self.connections[self.next_connection] = rng.choice(list(self.group.replicas))
            self.next_connection += 1
        connection, home = rng.choice(list(self.connections.items()))
        message = self.message(connection)
        body = codec.encode(message)
        if rng.random() < self.damaged:
            body = words.damaged(rng, body)
        self.frames += 1
        replica = self.group.replicas[home]
        try:
            if len(body) > limits.COMMAND_BYTES_MAX:
                raise ProtocolError("a frame that is too large")
            heard = codec.decode(body)
            if type(heard) not in FROM_CLIENT:
                raise ProtocolError("not from a client")
            codec.check_ints_of_caller(body, heard)
            replica.on_client_message(connection, heard, body)  # type: ignore[arg-type]
        except ProtocolError:
            self.gone(connection)
        if rng.random() < 0.5:
            self.group.deliver_all()
            self.listen()

    def gone(self, connection: int) -> None:
        self.group.replicas[self.connections.pop(connection)].client_gone(connection)

    def listen(self) -> None:
        for connection in list(self.connections):
            if connection in self.group.disconnected:
                self.gone(connection)
        for connection, said in self.group.received.items():
            for message in said:
                assert len(codec.encode(message)) <= limits.FRAME_BYTES_MAX
                if isinstance(message, wire.Opened):
                    self.known.append(message.session)
            if connection != HONEST:
                said.clear()

    def message(self, connection: int) -> Any:
        """A client's message about objects and calls that exist, or almost do."""
        rng = self.rng
        cls = rng.choice(FROM_CLIENT)
        message = words.message(rng, cls)
        changes: dict[str, Any] = {}
        link = self.group.replicas[self.connections[connection]].clients.link(connection)
        if hasattr(message, "session"):
            own = link.session if link.session is not None else self.known[-1]
            changes["session"] = own if rng.random() < 0.8 else rng.choice(self.known)
        if cls is wire.Open or (link.session is None and rng.random() < 0.5):
            nonce = rng.choice((rng.randbytes(16), rng.choice(self.nonces)))
            self.nonces.append(nonce)
            return wire.Open(nonce, words.integer(rng), rng.choice(("n", "m", "honest")), words.text(rng))
        for field, most in (("call_slot", 4), ("number", 12), ("handle", 5)):
            if hasattr(message, field) and rng.random() < 0.9:
                changes[field] = rng.randrange(most)
        if cls is wire.Attach and rng.random() < 0.9:
            changes |= {
                "kind": rng.choice(KIND_NAMES),
                "lifetime": rng.randrange(-1, 4),
                "namespace": rng.choice("nm"),
            }
            changes |= {"name": rng.choice("xyz"), "arguments": arguments(rng)}
        if cls is wire.Call and rng.random() < 0.9:
            changes |= {"operation": rng.choice(OPERATIONS), "arguments": arguments(rng)}
        return message._replace(**changes)

    def check(self) -> None:
        """All replicas have the same state, nothing broke, and its snapshot gives the same state back."""
        self.group.pass_ms(2_000)
        self.listen()
        self.is_served()
        self.group.pass_ms(500)
        machines = [replica.machine for replica in self.group.replicas.values()]
        assert len({machine.digest for machine in machines}) == 1, "they differ"
        whole = machines[0].dump()
        assert all(machine.dump() == whole for machine in machines), "they differ, and their digests do not"
        assert Machine.restore([whole]).dump() == whole, "its snapshot is not itself"
        broken = [known for known in machines[0].registry.objects.values() if known.fault not in {None, GONE}]
        assert not broken, broken[0].fault


def arguments(rng: random.Random) -> tuple[Any, ...]:
    """Roughly the arguments that operations and kinds take."""
    one = (True, False, 1, 2, 3, 0, -1, b"item", None, "", (1, "a"), 1.5, 2**200)
    return tuple(
        words.plain(rng, 2) if rng.random() < 0.1 else rng.choice(one)
        for _ in range(rng.choice((0, 0, 1, 1, 2, 3, 4, 17)))
    )


def clients(rng: random.Random) -> int:
    """Garbage on several connections to a group, and an honest client who must not notice."""
    scenario = _Scenario(rng, rng.choice((1, 3, 3)))
    for step in range(FRAMES_PER_CASE):
        scenario.garbage()
        if step % 25 == 24:
            scenario.group.pass_ms(rng.choice((20, 100, 600)))
            scenario.listen()
            scenario.is_served()
        if rng.random() < 0.03 and scenario.connections:
            scenario.gone(rng.choice(list(scenario.connections)))
    scenario.check()
    return scenario.frames


# --- operators who ask anything -----------------------------------------------------------------------------------

QUERIES: Final = (
    "status", "locks", "sessions", "delete", "members.list", "members.add", "members.replace", "members.remove",
    "members.transfer", "members.join", "members.", "members.nothing", "",
)  # fmt: skip


def operators(rng: random.Random) -> int:
    """Operators' queries with any arguments give an answer or ProtocolError, and all replicas still agree."""
    group = Group(3)
    group.queue = _Checked()
    group.cut |= {(number, other) for number in group.replicas for other in range(4, 100)}  # learners never come
    group.leader()
    asked: dict[int, int] = {}
    for number in range(1, 40):
        home = rng.choice(list(group.replicas))
        some = (words.text(rng), "r1", "r2", "r9", b"1", b"9" * 16, b"", words.integer(rng), True, None)
        given = tuple(rng.choice(some) for _ in range(rng.choice((0, 1, 2, 2, 3, 3, 4))))
        if rng.random() < 0.1:
            given = (words.deep(rng),)
        query = wire.Query(rng.choice((number, words.integer(rng))), rng.choice(QUERIES), given)
        try:
            body = codec.encode(query)
            heard = codec.decode(body)
            assert isinstance(heard, wire.Query)
            group.replicas[home].on_client_message(100 + number, heard, body)
        except ProtocolError:
            group.replicas[home].client_gone(100 + number)
        else:
            asked[100 + number] = home
        group.deliver_all()
        if rng.random() < 0.2:
            group.pass_ms(rng.choice((20, 200)))
        for said in group.received.values():
            assert all(len(codec.encode(message)) <= limits.FRAME_BYTES_MAX for message in said)
        if asked and rng.random() < 0.3:
            connection, home = asked.popitem()
            group.replicas[home].client_gone(connection)
    applied = min(replica.machine.applied for replica in group.replicas.values())
    digests = {replica.machine.digest for replica in group.replicas.values() if replica.machine.applied == applied}
    assert len(digests) == 1
    return 39


# --- replicas who say anything ------------------------------------------------------------------------------------


def replicas(rng: random.Random) -> int:
    """Forged messages of replicas raise nothing, except that one contradicting the state may fail an assert."""
    group = Group(3)
    group.cut |= {(number, 4) for number in group.replicas}  # it is no member, and gets no answers
    leader = group.leader()
    session = group.open(leader, HONEST)
    group.attach(leader, HONEST, session)
    table = peers._checks.table
    for count in range(1, 30):
        target = rng.choice(list(group.replicas))
        source = rng.choice([1, 2, 3, 4])
        message = near(rng, group.replicas[target], words.message(rng, rng.choice(list(table.values()))), source)
        body = peers.encode(message)
        try:
            heard = peers.decode(words.damaged(rng, body) if rng.random() < 0.1 else body)
        except ProtocolError:
            continue
        if isinstance(heard, FormationStatus):
            continue  # the shell's Formation hears those: see `formation`
        try:
            group.replicas[target].on_peer_message(source, heard)
            group.deliver_all()
            if rng.random() < 0.3:
                group.pass_ms(rng.choice((20, 200, 1500)))
        except AssertionError:
            return count
    return 30


def near(rng: random.Random, replica: Any, message: Any, source: int) -> Any:
    """The message with ballots and slots close to the receiver's, and with consistent pages."""
    about = replica.paxos.chosen
    changes: dict[str, Any] = {}
    for field in type(message)._fields:
        value = getattr(message, field)
        if rng.random() < 0.1:
            continue
        if field in {"ballot", "promised"}:
            changes[field] = replica.paxos.promised._replace(
                round=max(0, replica.paxos.promised.round + rng.randrange(-1, 3))
            )
            if rng.random() < 0.7:
                changes[field] = changes[field]._replace(replica=source)
        elif type(value) is int:
            changes[field] = max(0, about + rng.randrange(-2, 4))
    message = message._replace(**changes)
    if isinstance(message, paxos.Accept | paxos.Chosen) and rng.random() < 0.9:
        values = tuple(entry_value(rng) for _ in message.values)
        kinds = bytes(kind for kind, _ in values)
        message = message._replace(first=max(1, message.first), kinds=kinds, values=tuple(data for _, data in values))
    if isinstance(message, paxos.Promise) and rng.random() < 0.9:
        first = max(message.from_slot, message.chosen + 1)
        entries = []
        for slot, entry in enumerate(message.entries, first):
            kind, data = entry_value(rng)
            entries.append(entry._replace(slot=slot, ballot=message.ballot, kind=kind, value=data))
        message = message._replace(entries=tuple(entries), next_slot=0)
    return message


def entry_value(rng: random.Random) -> tuple[int, bytes]:
    """An entry's kind and a value that goes with it."""
    from replicas.paxos.values import Ballot

    kind = rng.choice((0, 1, 1, 1, 2, 3))
    if kind == 3:
        return kind, encode_ballot(Ballot(rng.randrange(5), rng.randrange(5)))
    if kind == 2:
        members = tuple(Member(number, f"r{number}", b"%d" % number) for number in range(1, rng.randrange(2, 5)))
        return kind, encode_configuration(Configuration("test", rng.randrange(4), members, rng.randbytes(3)))
    return kind, rng.randbytes(rng.randrange(20)) if rng.random() < 0.5 else words.body(rng, dict(codec.TAGS))


# --- a server who says anything -----------------------------------------------------------------------------------

TO_CLIENT: Final = (
    wire.Opened,
    wire.Resumed,
    wire.Ended,
    wire.Reply,
    wire.Alive,
    wire.Leader,
    wire.QueryAnswer,
    wire.Welcome,
)
MANNERS: Final = (ACQUIRE, RELEASE, GET, PUT, READ, WAIT_EVENT)


def servers(rng: random.Random) -> int:
    """A session with a faulty server raises only ProtocolError, and a correct server then answers all its calls."""
    session = ClientSession(namespace="n", label="l", ttl_ms=10_000)
    targets = [Target("n", name, "Lock", (), 0) for name in "abc"]
    calls: list[PendingCall] = []
    now, nonce, outbox = 0.0, b"n" * 16, deque[bytes]()
    session.connected(outbox, nonce, now)
    frames = rng.randrange(5, 60)
    for _ in range(frames):
        now += rng.choice((0.0, 0.0, 0.1, 1.0))
        dice = rng.random()
        if session.over:
            break
        if dice < 0.2:
            call = PendingCall(rng.choice(targets), "acquire", (True, 1), rng.choice(MANNERS), tell=dice < 0.1)
            calls.append(call)
            if not session.begin(call):
                session.submit(call)
        elif dice < 0.3:
            session.disconnected()
            outbox, nonce = deque(), rng.randbytes(16)
            session.connected(outbox, nonce, now)
        elif dice < 0.4 and calls:
            touch(rng, session, rng.choice(calls))
        else:
            try:
                session.step(codec.decode(codec.encode(confused(rng, session, nonce))), now)
            except ProtocolError:
                session.disconnected()
                session.connected(outbox := deque(), nonce := rng.randbytes(16), now)
    sent = FrameDecoder(limits.COMMAND_BYTES_MAX).feed(b"".join(outbox))
    assert all(codec.decode(body) for body in sent)
    if not session.over:
        serve(session, now, nonce if not session.id else b"")
    assert all(call.completed or call.abandoned for call in calls), "a call hangs"
    return frames


def touch(rng: random.Random, session: ClientSession, call: PendingCall) -> None:
    """Does one of the things that a caller may do with its call."""
    if call.completed:
        if call.call_slot is not None and not call.finished and not call.abandoned and call.call_slot.call is call:
            session.finish(call)
    elif not call.abandoned:
        rng.choice((session.withdraw, session.abandon))(call)


def confused(rng: random.Random, session: ClientSession, nonce: bytes) -> Any:
    """A server's message about this session, possibly with wrong numbers."""
    message = words.message(rng, rng.choice(TO_CLIENT))
    changes: dict[str, Any] = {}
    if hasattr(message, "session") and rng.random() < 0.8 and not isinstance(message, wire.Ended):
        changes["session"] = session.id if session.id and rng.random() < 0.9 else 7
    if hasattr(message, "nonce") and rng.random() < 0.8:
        changes |= {"nonce": session.opening.nonce, "ttl_ms": rng.choice((10_000, 10_000, 500, words.integer(rng)))}
    if isinstance(message, wire.Reply) and rng.random() < 0.9:
        changes |= {"call_slot": rng.randrange(4), "number": rng.randrange(1, 6), "status": rng.randrange(-1, 4)}
    if isinstance(message, wire.Alive) and rng.random() < 0.8:
        changes["beat"] = rng.randrange(1, 20)
    return message._replace(**changes)


def serve(session: ClientSession, now: float, nonce: bytes) -> None:
    """Acts as a correct server until no call is pending."""
    session.disconnected()
    session.connected(deque(), b"last" * 4, now)
    if session.id:
        session.step(wire.Resumed(session.id), now)
    else:
        session.step(wire.Opened(session.opening.nonce, 7, 10_000), now)
    for _ in range(3):
        for call in session.pending:
            if call.call_slot is not None:
                session.step(wire.Reply(call.call_slot.index, call.number, 0, True), now)


# --- a group that is being formed ---------------------------------------------------------------------------------


def formation(rng: random.Random) -> int:
    """Forged statuses: no group forms with a replica that misnames us, and what is written survives a restart."""
    addresses = ("a", "b", "c")[: rng.choice((1, 2, 3))]
    own = rng.randrange(1, len(addresses) + 1)

    def born(held: bytes | None) -> Formation:
        who: dict[str, Any] = {"addresses": addresses, "replica": own, "incarnation": b"%d" % own}
        return Formation(**who, formation=held, cluster="c", settings=b"", now_ms=0)

    forming, held = born(None), None
    for count in range(40):
        status = words.message(rng, FormationStatus)
        members = tuple(Member(number, name, b"%d" % number) for number, name in enumerate(addresses, 1))
        right = Configuration("c", 1, members, b"")
        if rng.random() < 0.8:
            wrong = right._replace(cluster=words.text(rng), members=members[: rng.randrange(4)])
            status = FormationStatus(
                rng.randrange(3), addresses, b"%d" % rng.randrange(4), rng.choice((right, right, wrong))
            )
        try:
            heard = peers.decode(peers.encode(status))
        except ProtocolError:
            continue
        assert isinstance(heard, FormationStatus)
        before = forming.phase
        forming.step(rng.randrange(5), heard)
        forming.tick(count * 100)
        output = forming.take()
        assert forming.phase >= before
        held = output.persist or held
        for _, said in output.send:
            assert peers.decode(peers.encode(said)) == said
        if forming.phase > Phase.EMPTY:
            assert forming.configuration.members[own - 1].incarnation == b"%d" % own
        if rng.random() < 0.1:
            again = born(held)
            assert (again.phase, again.configuration) == (forming.phase, forming.configuration)
            forming = again
    return 40


STATEFUL: Final = {
    "clients": clients,
    "operators": operators,
    "replicas": replicas,
    "servers": servers,
    "formation": formation,
}
