# SPDX-License-Identifier: Apache-2.0
"""A busy leader waits briefly for the callers that it has just answered."""

from dthreading.wire import codec
from dthreading.wire import messages as wire
from replicas.paxos.messages import Accepted
from replicas.replica.clients.rounds import ROUND_MS
from tests.replicas.replica.harness import Group

CALLERS = 8


class Busy(Group):
    """The leader has just answered `CALLERS` calls in one round, which came on so many connections."""

    def __init__(self, connections: int = CALLERS, *, round_ms: int = 0) -> None:
        super().__init__()
        self.leader_id = self.leader()
        self.core = self.replicas[self.leader_id]
        self.sessions = [self.open(self.leader_id, connection) for connection in range(connections)]
        for connection, session in enumerate(self.sessions):
            self.attach(self.leader_id, connection, session, "Event")
        self.calls = 0
        self.held.add(Accepted)
        for _ in range(CALLERS):
            self.call()
        self.deliver_all()
        self.pass_ms(round_ms, step_ms=1)
        self.held.clear()
        self.deliver_all()

    def call(self, operation: str = "set") -> None:
        """Gives the leader a call from the next connection."""
        self.calls += 1
        connection = self.calls % len(self.sessions)
        call = wire.Call(self.sessions[connection], self.calls, 1, 1, operation, (), False)
        self.core.on_client_message(connection, call, codec.encode(call))

    def unanswered(self) -> int:
        self.deliver_all()
        return self.calls - sum(len(self.replies(connection)) for connection in range(len(self.sessions)))


def test_round_begins_when_three_quarters_of_the_callers_are_back() -> None:
    group = Busy()
    for waiting in (1, 2, 3, 4, 5, 0):
        group.call()
        assert group.unanswered() == waiting


def test_call_waits_no_longer_than_the_limit() -> None:
    group = Busy()
    group.call()
    assert group.unanswered() == 1
    assert (group.core.wake_ms, group.core.wants_iteration) == (group.now_ms + ROUND_MS, False)
    group.pass_ms(ROUND_MS, step_ms=1)
    assert group.unanswered() == 0
    group.call()
    assert group.unanswered() == 0, "the others have not come, so the caller is alone now"


def test_calls_of_one_connection_do_not_wait() -> None:
    group = Busy(connections=1)
    group.call()
    assert group.unanswered() == 0


def test_lone_caller_does_not_wait_after_waking_many_waiters() -> None:
    group = Busy()
    for operation in ("clear", *["wait"] * (CALLERS - 1)):
        group.call(operation)
    group.pass_ms(ROUND_MS, step_ms=1)
    assert group.unanswered() == CALLERS - 1
    for operation in ("set", "clear"):
        group.call(operation)
        assert group.unanswered() == 0


def test_call_does_not_wait_after_a_slow_round() -> None:
    group = Busy(round_ms=ROUND_MS)
    group.call()
    assert group.unanswered() == 0


def test_read_ends_the_wait() -> None:
    group = Busy()
    group.call()
    group.call("is_set")
    assert group.unanswered() == 0


def test_waiting_call_is_proposed_before_a_hand_over() -> None:
    group = Busy()
    group.call()
    proposed = group.core.paxos.last_proposed
    group.core.hand_over()
    assert group.core.paxos.last_proposed == proposed + 1
