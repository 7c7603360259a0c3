# SPDX-License-Identifier: Apache-2.0
"""Python time of one call by component, and codec time by message type.

The sans-IO parts of a client and three replicas run in one process, without sockets or disk. So this is the time
that code changes can save; the rest of a call is spent in the operating system and the event loop.
"""

from __future__ import annotations

import os
import time
import timeit
from collections import deque
from typing import Any

from benchmarks.harness.core import Options, Section, percentile
from dthreading._client.session.calls import ACQUIRE, RELEASE, CallPolicy, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading.wire.codec import decode, encode
from dthreading.wire.framing import FrameDecoder, frame
from dthreading.wire.messages import Call, Keepalive, Lifetime, Reply
from replicas.machine.core import Machine
from replicas.paxos.consensus import Timing
from replicas.paxos.core import Paxos
from replicas.paxos.messages import Accept, Accepted, Promise
from replicas.paxos.values import Ballot, Configuration, Durable, Entry, Member
from replicas.replica.core import Replica
from replicas.replica.peer_messages import Forward, codec

CONNECTION = 1
LEADER, FOLLOWER = 1, 2
PARTS = (
    "client: begin, number, encode",
    "leader: decode, propose",
    "leader: encode two Accepts",
    "follower: decode, accept, apply what was chosen, encode its answer",
    "leader: decode two answers, choose, apply",
    "leader: encode the reply",
    "client: decode the reply, complete the call",
)


class Parts:
    """A client session and three replicas in one process, which exchange encoded messages as on the wire."""

    def __init__(self, settings: bytes = b"") -> None:
        members = tuple(Member(number, f"127.0.0.1:{number}", bytes([number])) for number in (1, 2, 3))
        configuration = Configuration("parts", 1, members, settings)
        self._now_ms = 0
        self._replicas = {member.id: _replica(member.id, configuration) for member in members}
        self.spent = dict.fromkeys(PARTS, 0.0)
        self._elect()
        self._outbox: deque[bytes] = deque()
        self._decoder = FrameDecoder()
        self._news: list[PendingCall] = []
        self.session = ClientSession(namespace="bench", label="parts", ttl_ms=3_600_000, news=self._news)
        self.session.connected(self._outbox, os.urandom(16), 0.0)
        while not self.session.ready:
            self.exchange()

    def _elect(self) -> None:
        leader = self._replicas[LEADER]
        while not (leader.paxos.ready and leader.machine.applied):
            self._now_ms += 20
            for replica in self._replicas.values():
                replica.tick(self._now_ms)
            self._settle(self._take_all())

    def _take_all(self) -> list[tuple[int, int, bytes]]:
        return [flight for number in self._replicas for flight in self._take(number)[0]]

    def _take(self, number: int) -> tuple[list[tuple[int, int, bytes]], list[Any]]:
        """Sync a replica and collect its output: encoded messages for its peers, and replies for clients."""
        replica = self._replicas[number]
        messages: list[tuple[int, Any]] = []
        replies: list[Any] = []
        while True:
            output = replica.take()
            messages += output.send_now + output.send_after_sync
            replies += [message for _, message in output.to_clients]
            if not output.batch:
                break
            replica.synced(output.batch)
        began = time.thread_time()
        words = [(number, to, codec.encode(message)) for to, message in messages]
        if number == LEADER:
            self.spent[PARTS[2]] += time.thread_time() - began
        return words, replies

    def _settle(self, flying: list[tuple[int, int, bytes]]) -> list[Any]:
        """Deliver messages until none is in flight. Return the leader's replies to the client."""
        replies: list[Any] = []
        while flying:
            arrived: dict[int, list[tuple[int, bytes]]] = {}
            for source, to, body in flying:
                arrived.setdefault(to, []).append((source, body))
            flying = []
            for to, words in arrived.items():
                part = {LEADER: PARTS[4], FOLLOWER: PARTS[3]}.get(to)
                encoding = self.spent[PARTS[2]]
                began = time.thread_time()
                for source, body in words:
                    self._replicas[to].on_peer_message(source, codec.decode(body))
                answers, said = self._take(to)
                if part is not None:
                    self.spent[part] += time.thread_time() - began - (self.spent[PARTS[2]] - encoding)
                flying += answers
                replies += said
        return replies

    def exchange(self) -> None:
        """Deliver the client's requests to the leader, and the resulting replies to the client."""
        now, spent = time.thread_time, self.spent
        while self._outbox:
            data = self._outbox.popleft()
            encoding = spent[PARTS[2]]
            began = now()
            for body in self._decoder.feed(data):
                self._replicas[LEADER].on_client_message(CONNECTION, decode(body), body)  # type: ignore[arg-type]
            flying, replies = self._take(LEADER)
            spent[PARTS[1]] += now() - began - (spent[PARTS[2]] - encoding)
            replies += self._settle(flying)
            began = now()
            words = [frame(encode(reply)) for reply in replies]
            spent[PARTS[5]] += now() - began
            began = now()
            for word in words:
                self.session.step(decode(word[4:]), 0.0)
            spent[PARTS[6]] += now() - began

    def say(self, command: bytes) -> None:
        """Submit a command on the leader's own behalf."""
        self._replicas[LEADER].submit_own(command)
        self._settle(self._take_all())

    def begin(self, target: Target, operation: str, arguments: tuple[Any, ...], policy: CallPolicy) -> PendingCall:
        """Begin a call, which may have to wait."""
        began = time.thread_time()
        call = PendingCall(target, operation, arguments, policy)
        if not self.session.begin(call):
            self.session.submit(call)
        self.spent[PARTS[0]] += time.thread_time() - began
        self.exchange()
        return call

    def call(self, target: Target, operation: str, arguments: tuple[Any, ...], policy: CallPolicy) -> Any:
        """Make a call and return its result."""
        call = self.begin(target, operation, arguments, policy)
        assert call.completed
        value = call.value
        began = time.thread_time()
        self._news.clear()
        self.session.finish(call)
        self.spent[PARTS[6]] += time.thread_time() - began
        return value


def _replica(number: int, configuration: Configuration) -> Replica:
    paxos = Paxos(
        replica=number,
        configuration=configuration,
        durable=Durable(),
        timing=Timing(),
        rng=lambda: 0.0 if number == LEADER else 0.9,
        now_ms=0,
    )
    return Replica(paxos=paxos, machine=Machine(configuration), namespace_term_ms=10_000, now_ms=0, life=0)


def _words() -> dict[str, tuple[Any, Any, Any]]:
    """Return a sample of each message type used by calls, with its encoder and decoder."""
    call = Call(5, 0, 7, 1, "acquire", (True, 1), False)
    ballot, body = Ballot(3, 1), encode(call)
    clients = {"Call": call, "Reply": Reply(0, 7, 0, 55), "Keepalive": Keepalive(5, 55)}
    peers = {
        "Accept of 1": Accept(ballot, 10, 20, b"\1", (body,), 19, 123456789, 0),
        "Accept of 64": Accept(ballot, 10, 20, b"\1" * 64, (body,) * 64, 19, 123456789, 0),
        "Accepted": Accepted(ballot, 20, 20, 0),
        "Forward of 1": Forward(1, 2, (body,)),
        "Promise of 64": Promise(ballot, 10, tuple(Entry(slot, ballot, 1, body) for slot in range(10, 74)), 9, (), 0),
    }
    return {
        **{name: (message, encode, decode) for name, message in clients.items()},
        **{name: (message, codec.encode, codec.decode) for name, message in peers.items()},
    }


def _codec(section: Section, options: Options) -> None:
    """Measure the time to encode and decode each message, including validation. The best round counts."""
    number = options.pick(20_000, 2_000)
    for name, (message, to_bytes, from_bytes) in _words().items():
        body = to_bytes(message)
        count = max(1, number // (1 + len(body) // 64))
        for verb, act in (("encode", lambda: to_bytes(message)), ("decode", lambda: from_bytes(body))):  # noqa: B023
            best = min(timeit.repeat(act, number=count, repeat=options.pick(9, 5), timer=time.thread_time)) / count
            section.add(f"codec: {verb} {name}", best * 1e6, "us")


def run(options: Options) -> Section:
    section = Section("Python time of one call, by component")
    section.notes.append(
        "The sans-IO parts alone, in one process, for one command (the mean of an acquire and a release) without"
        " batching, in memory: CPU time, lower quartile of the rounds."
    )
    parts = Parts()
    target = Target("bench", "one", "Lock", (), Lifetime.NAMED)
    rounds: dict[str, list[float]] = {part: [] for part in PARTS}
    pairs = 50
    for _ in range(options.pick(60, 20)):
        parts.spent = dict.fromkeys(PARTS, 0.0)
        for _ in range(pairs):
            fence = parts.call(target, "acquire", (True, 1), ACQUIRE)
            parts.call(target, "release", (fence,), RELEASE)
        for part in PARTS:
            rounds[part].append(parts.spent[part] / pairs / 2)
    for part in PARTS:
        section.add(part, percentile(rounds[part], 0.25) * 1e6, "us")
    _codec(section, options)
    return section
