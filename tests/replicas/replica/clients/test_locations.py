# SPDX-License-Identifier: Apache-2.0
"""A leader tells exactly those followers of a commit at once that may have clients."""

from itertools import count

import pytest

from dthreading.wire import messages as wire
from replicas.replica.peer_messages import ConfirmKeepalive
from tests.replicas.replica.harness import TTL_MS, Group


class Located(Group):
    """A group with a writer at its leader, on connection 1, and another client that moves around."""

    def __init__(self) -> None:
        super().__init__()
        self.at = self.leader()
        self.near, self.far = (number for number in self.replicas if number != self.at)
        self._numbers = count(1)
        self._writer = self.open(self.at, 1)
        self.attach(self.at, 1, self._writer, "Event")

    def informed(self) -> set[int]:
        """Makes a call at the leader, and returns the followers that have applied it without a heartbeat."""
        self.send(self.at, 1, wire.Call(self._writer, 0, next(self._numbers), 1, "set", (), False))
        applied = self.replicas[self.at].machine.applied
        for number in self.replicas:
            self.take(number)
        return {number for number in (self.near, self.far) if self.replicas[number].paxos.chosen == applied}

    def open_with_keepalive(self, number: int) -> int:
        session = self.open(number, 2)
        self.send(number, 2, wire.Keepalive(session, 1))
        return session

    def move(self, session: int, number: int, connection: int) -> None:
        """Resumes the session at that replica, and leaves its former connection open."""
        self.send(number, connection, wire.Resume(session, b"nonce 2"))

    def repeat_phase_1(self) -> None:
        """Makes the leader begin a new leadership, as after a change of members."""
        leader = self.replicas[self.at]
        leader.paxos._prepare(transfer=False)
        leader.check_leader()
        self.deliver_all()
        assert leader.is_ready_leader


@pytest.fixture
def group() -> Located:
    return Located()


def test_no_follower_is_informed_while_all_clients_are_at_the_leader(group: Located) -> None:
    group.open_with_keepalive(group.at)
    assert group.informed() == set()
    group.repeat_phase_1()
    assert group.informed() == set()


def test_all_followers_are_informed_until_a_keepalive_shows_which_has_the_client(group: Located) -> None:
    session = group.open(group.near, 2)
    assert group.informed() == {group.near, group.far}
    group.send(group.near, 2, wire.Keepalive(session, 1))
    assert group.informed() == {group.near}


def test_follower_is_no_longer_informed_once_its_client_has_moved_to_the_leader(group: Located) -> None:
    group.move(group.open_with_keepalive(group.near), group.at, 3)
    assert group.informed() == set()


def test_follower_is_no_longer_informed_once_the_session_has_ended(group: Located) -> None:
    session = group.open_with_keepalive(group.near)
    group.send(group.near, 2, wire.Close(session))
    assert group.informed() == set()
    group.replicas[group.at].on_peer_message(group.near, ConfirmKeepalive(session, 2))
    group.deliver_all()
    assert group.informed() == set(), "a late keepalive would be remembered for ever"


def test_follower_is_informed_while_any_of_its_clients_is_left(group: Located) -> None:
    session = group.open_with_keepalive(group.near)
    other = group.open(group.near, 3)
    group.send(group.near, 3, wire.Keepalive(other, 1))
    group.send(group.near, 2, wire.Close(session))
    assert group.informed() == {group.near}


def test_connection_that_a_client_has_left_open_does_not_hide_it(group: Located) -> None:
    group.move(group.open_with_keepalive(group.at), group.near, 3)
    assert group.near in group.informed()
    group.repeat_phase_1()
    assert group.near in group.informed()


def test_delayed_keepalive_on_a_former_connection_is_ignored(group: Located) -> None:
    session = group.open_with_keepalive(group.at)
    group.move(session, group.near, 3)
    group.send(group.near, 3, wire.Keepalive(session, 3))
    group.send(group.at, 2, wire.Keepalive(session, 2))
    assert group.informed() == {group.near}


def test_keepalive_at_the_leader_corrects_a_wrong_location(group: Located) -> None:
    session = group.open_with_keepalive(group.near)
    group.move(session, group.at, 3)
    group.send(group.near, 2, wire.Keepalive(session, 2))  # sent before the move
    group.send(group.at, 3, wire.Keepalive(session, 3))
    assert group.informed() == set()


def test_follower_learns_of_the_expiry_that_grants_its_client_a_lock() -> None:
    """No client has caused that entry."""
    group = Located()
    holder, waiter = group.open(group.at, 3), group.open(group.near, 4)
    for number, connection, session in (group.at, 3, holder), (group.near, 4, waiter):
        group.send(number, connection, wire.Attach(session, 1, "test", "lock", "Lock", (), 0, True))
        group.send(number, connection, wire.Call(session, 0, 1, 1, "acquire", (True, 1), False))
    group.pass_ms(TTL_MS // 2)
    group.send(group.near, 4, wire.Keepalive(waiter, 1))
    while holder in group.replicas[group.at].machine.sessions:
        assert not [reply for reply in group.replies(4) if reply.status == wire.Status.OK]
        group.pass_ms(20)
    assert group.replies(4)[-1].status == wire.Status.OK
