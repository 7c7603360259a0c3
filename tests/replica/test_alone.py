# SPDX-License-Identifier: Apache-2.0
"""A command that comes alone is handled in a straight line. Here each message that finds a replica at rest is handled
both ways, that one and the general one, on two copies of the replica: no attribute of them may differ after it.
"""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest

from dthreading.wire import codec
from dthreading.wire import messages as wire
from dthreading.wire.messages import Status
from replicas.paxos import core as consensus
from replicas.paxos import leader as leading
from replicas.paxos.messages import Accepted
from replicas.replica import snapshots
from replicas.replica.admission import Admission
from replicas.replica.alone import catch_up, synced, wait
from replicas.replica.core import Replica
from replicas.replica.output import ReplicaOutput
from tests.replica.harness import Group
from tests.scope.freezing import fingerprint, restore, save
from tests.sim import alone

STEPS = 70

OBJECTS: tuple[tuple[str, tuple[Any, ...], tuple[tuple[str, tuple[Any, ...]], ...]], ...] = (
    ("Queue", (1, True), (("put", (True, b"item")), ("get", (True,)), ("task_done", ()), ("join", ()))),
    ("Semaphore", (1,), (("acquire", (True,)), ("release", (1,)))),
    ("Barrier", (2,), (("wait", (False,)), ("reset", ()))),
    ("Event", (), (("wait", ()), ("set", ()), ("clear", ()))),
)
"""Kind, arguments, and what is asked of it."""


def steady() -> float:
    """Luck that can be copied."""
    return 0.5


def described(output: ReplicaOutput) -> dict[str, Any]:
    return {name: value for name, value in vars(output).items() if value}


def state(replica: Replica) -> Any:
    replica.disturbed = True  # the one thing that it keeps for itself
    return fingerprint(replica)


class Both(Group):
    """A group whose replicas are asked both ways."""

    def __init__(self, size: int) -> None:
        super().__init__(size)
        self.went: Counter[str] = Counter()
        for number in self.replicas:
            self.steady(number)

    def steady(self, number: int) -> None:
        paxos = self.replicas[number].paxos
        paxos._luck = paxos._election._luck = steady

    def start(self, admission: Admission) -> None:
        super().start(admission)
        self.steady(admission.replica)

    def hears(self, number: int, straight: Any, *words: Any) -> ReplicaOutput | None:
        """What the replica says in a straight line, if it does."""
        return None if self.replicas[number].due else self.both(number, straight, *words)

    def take(self, number: int) -> None:
        output = self.both(number, alone.lined_up) if self.replicas[number]._to_propose else None
        if output is not None:
            self.does(number, output)
        super().take(number)

    def both(self, number: int, straight: Any, *words: Any) -> ReplicaOutput | None:
        """The same, and nothing else is done, unless it steps aside."""
        replica = self.replicas[number]
        if replica._cutting.busy:  # then there can be no copy of it
            assert straight(replica, *words, at_once=True) is None, "it is not at rest while it writes a snapshot"
            return None
        copy: Replica = restore(save(replica))
        chosen = replica.paxos.chosen
        output: ReplicaOutput | None = straight(replica, *words, at_once=True)
        if output is None:
            assert state(replica) == state(copy), "it steps aside, and has changed something"
            return None
        if words:
            (copy.peer_said if straight is alone.peer_said else copy.client_said)(*words)
        assert described(copy.take()) == described(output)
        if output.batch and self.went.total() % 2:
            wait(replica, output.persist)  # as on a slow disk
            replica.disturbed = True
            assert state(replica) == state(copy), f"{words} waits for the disk, and has two outcomes"
            replica.synced(output.batch)
            copy.synced(output.batch)
            output.batch = 0
        if output.batch:
            synced(replica, output.batch)
            copy.synced(output.batch)
        assert state(replica) == state(copy), f"{words} has two outcomes"
        if replica._postponed:
            self.catches_up(number, copy)
        kind = type(words[1]).__name__ if words else "Calls"
        self.went[kind] += 1
        if replica.paxos.chosen > chosen + 1:
            self.went[f"{kind} of several"] += 1
        return output

    def catches_up(self, number: int, copy: Replica) -> None:
        """A follower has acknowledged the new, and applies the old. Where it needs no turn, none has anything to do."""
        replica = self.replicas[number]
        replica.disturbed = False
        catch_up(replica)
        copy.catch_up()
        output = replica.take() if replica.disturbed else ReplicaOutput()
        assert described(copy.take()) == described(output)
        assert state(replica) == state(copy), "it catches up, and has two outcomes"
        assert not output.batch
        self.does(number, output)

    def does(self, number: int, output: ReplicaOutput) -> None:
        """As `take`, whose output it stands for."""
        for target, message in [*output.send_now, *output.send_after_sync]:
            if (number, target) not in self.cut:
                self.queue.append((number, target, message))
        for connection, said in output.to_clients:
            self.said.setdefault(connection, []).append(said)

    def settle(self) -> None:
        for number in self.replicas:
            self.take(number)
        while self.queue:
            source, target, message = self.queue.popleft()
            if (source, target) in self.cut:
                continue
            output = self.hears(target, alone.peer_said, source, message)
            if output is None:
                self.replicas[target].peer_said(source, message)
            else:
                self.does(target, output)
            self.take(target)

    def say(self, number: int, connection: int, *messages: Any) -> None:
        """One message, or several that come together."""
        for message in messages:
            body = codec.encode(message)
            output = self.hears(number, alone.client_said, connection, message, body) if len(messages) == 1 else None
            if output is None:
                self.replicas[number].client_said(connection, message, body)
            else:
                self.does(number, output)
        self.settle()


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_both_ways_lead_to_the_same_state(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (leading, consensus):
        monkeypatch.setattr(module, "PAGES_IN_FLIGHT", 3)  # so that a follower that is cut off soon lags
    luck, group = random.Random(size), Both(size)
    leader = group.leader()
    sessions = {}
    for number in group.replicas:
        sessions[number] = group.open(number, number)
        group.attach(number, number, sessions[number])
    numbers: Counter[tuple[int, int]] = Counter()
    for _ in range(STEPS):
        chance = luck.random()
        if chance < 0.1:
            group.pass_ms(luck.choice((1, 20, 100)), step_ms=luck.choice((1, 20)))
        elif chance < 0.15:
            others = [number for number in group.replicas if number != leader]
            group.cut = {(leader, luck.choice(others))} if size > 2 and not group.cut else set()
        number = leader if luck.random() < 0.8 else luck.choice(list(group.replicas))
        calls = []
        for lane in luck.choice(((0,), (1,), (0, 1))):
            numbers[number, lane] += 1
            operation, arguments = luck.choice((("acquire", (True, lane)), ("release", (None, lane)), ("locked", ())))
            tells = luck.random() < 0.5
            calls.append(wire.Call(sessions[number], lane, numbers[number, lane], 1, operation, arguments, tells))
        group.say(number, number, *calls)
    group.cut.clear()
    group.pass_ms(500)
    if size == 3:
        assert min(group.went[kind] for kind in ("Call", "Accept", "Accepted")) > STEPS // 8, group.went
        assert min(group.went[kind] for kind in ("Calls", "Accept of several", "Accepted of several")) > 1, group.went


def test_whatever_is_asked_for_leads_to_the_same_state(monkeypatch: pytest.MonkeyPatch) -> None:
    """Some of it has no answer, some has the answers of others, and some does more than to answer."""
    monkeypatch.setattr(snapshots, "ENTRIES", 60)
    luck, group = random.Random(1), Both(3)
    leader = group.leader()
    sessions = {connection: group.open(leader, connection) for connection in (1, 2)}
    for connection, session in sessions.items():
        for handle, (kind, arguments, _) in enumerate(OBJECTS, 1):
            group.say(leader, connection, wire.Attach(session, handle, "test", kind, kind, arguments, 0, True))
    numbers: Counter[tuple[int, int]] = Counter()
    for step in range(STEPS):
        if step % 10 == 0:
            group.pass_ms(20)
        connection, words = luck.choice(list(sessions)), []
        for _ in range(luck.choice((1, 1, 2, 3, 5))):
            session, lane, handle = sessions[connection], luck.randrange(3), luck.randint(1, len(OBJECTS))
            numbers[session, lane] += 1
            number, chance = numbers[session, lane], luck.random()
            if chance < 0.8:
                operation, arguments = luck.choice(OBJECTS[handle - 1][2])
                words.append(wire.Call(session, lane, number, handle, operation, arguments, luck.random() < 0.5))
            elif chance < 0.9:
                words.append(wire.Withdraw(session, lane, number - 1, luck.random() < 0.5))
            else:
                other = len(OBJECTS) + step
                words += [wire.Attach(session, other, "test", "x", "Lock", (), 0, True), wire.Detach(session, other)]
        group.say(leader, connection, *words)
    group.pass_ms(500)
    assert len({replica.machine.digest for replica in group.replicas.values()}) == 1
    assert min(group.went[kind] for kind in ("Call", "Calls", "Accept of several", "Accepted of several")) > 5, (
        group.went
    )


def test_a_session_ends_between_two_calls() -> None:
    """All three are chosen at once, and what follows from the end is due before the second call is applied."""
    group = Both(3)
    leader = group.leader()
    sessions = [group.open(leader, connection) for connection in (1, 2)]
    for connection, session in enumerate(sessions, 1):
        group.attach(leader, connection, session)
    group.pass_ms(50)
    replica = group.replicas[leader]
    for connection, message in (
        (1, wire.Call(sessions[0], 0, 1, 1, "acquire", (True, 0), False)),
        (1, wire.Close(sessions[0])),
        (2, wire.Call(sessions[1], 0, 1, 1, "acquire", (True, 0), False)),
    ):
        replica.client_said(connection, message, codec.encode(message))
    before = group.went["Accepted of several"]
    group.settle()
    assert group.went["Accepted of several"] > before
    assert [reply.status for reply in group.replies(2)] == [Status.OK]
    assert replica.machine.applied == replica.paxos.chosen


def test_a_follower_that_has_missed_a_command_steps_aside() -> None:
    """The leader has said it, and does not know yet that it never came."""
    group = Both(3)
    leader = group.leader()
    session = group.open(leader, leader)
    group.attach(leader, leader, session)
    group.pass_ms(50)
    follower = next(number for number in group.replicas if number != leader)
    for number in range(1, 13):
        group.cut = {(leader, follower)} if number % 3 == 0 else set()
        call = wire.Call(
            session, 0, number, 1, *(("acquire", (True, 0)) if number % 2 else ("release", (None, 0))), False
        )
        group.say(leader, leader, call)
    group.cut.clear()
    group.pass_ms(500)
    assert len({replica.machine.digest for replica in group.replicas.values()}) == 1


def test_newcomers_are_linked_with_as_soon_as_the_log_has_them() -> None:
    """Nobody waits for an answer to that entry, and yet there is more to be done by it than to apply it."""
    group = Both(3)
    group.leader()
    group.pass_ms(50)
    group.join("new one")
    group.join("another")
    group.pass_ms(3000)
    assert len(group.members(group.leader())) == 5


def test_a_leader_hands_over_with_the_word_that_its_successor_has_all() -> None:
    """The command itself was chosen before, by another follower."""
    group = Both(3)
    leader = group.leader()
    session = group.open(leader, 1)
    group.attach(leader, 1, session)
    group.pass_ms(50)
    paxos = group.replicas[leader].paxos
    successor = max(number for number in group.replicas if number != leader)
    group.cut = {(successor, leader)}
    group.say(leader, 1, wire.Call(session, 0, 1, 1, "acquire", (True, 0), False))
    paxos.hand_over(successor)
    group.take(leader)
    group.cut.clear()
    group.queue.append((successor, leader, Accepted(paxos.ballot, paxos.chosen, paxos.chosen, 0)))
    group.settle()
    assert group.replicas[successor].paxos.leads
