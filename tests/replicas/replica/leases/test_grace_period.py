# SPDX-License-Identifier: Apache-2.0
"""Session expiry: the grace period of a silent session, and ending a session after exec()."""

from __future__ import annotations

import pytest

from dthreading._system.nonces import marked, nonce
from dthreading.wire import codec
from dthreading.wire import messages as wire
from replicas.replica.leases import grace_period
from tests.replicas.replica.harness import TTL_MS, Group


class Clients:
    """A group, and a holder of the lock "x" on connection 7 of its leader."""

    def __init__(self, version: int = 0) -> None:
        self.group = Group(version=version)
        self.leader = self.group.leader()
        self.core = self.group.replicas[self.leader]
        self.holder = self.opens(7)
        self.group.attach(self.leader, 7, self.holder)
        self.group.say(self.leader, 7, wire.Call(self.holder, 0, 1, 1, "acquire", (True, 1), False))

    def opens(self, connection: int, *, at: int = 0, namespace: str = "test", **whose: int) -> int:
        """Opens a session of the holder's process and program, unless `whose` says otherwise."""
        own = marked(b"%08d" % connection, whose.get("began", 5), whose.get("stack", 160))
        opening = wire.Open(nonce(own, b"elsewhere", whose.get("pid", 1)), TTL_MS, namespace, "a test")
        self.group.say(at or self.leader, connection, opening)
        return next(said.session for said in self.group.said[connection] if isinstance(said, wire.Opened))

    def leases_pass(self, *living: tuple[int, int, int]) -> None:
        """Lets two leases pass, with keepalives only from `living`: (replica, connection, session)."""
        for beat in range(1, 5):
            self.group.pass_ms(TTL_MS // 2, step_ms=100)
            for at, connection, session in living:
                self.group.say(at, connection, wire.Keepalive(session, beat))

    def disconnects(self) -> None:
        self.core.client_gone(7)
        self.group.settle()

    @property
    def lives(self) -> bool:
        return self.holder in self.core.machine.sessions


def test_silent_holder_keeps_session_while_uncontended() -> None:
    clients = Clients()
    clients.leases_pass()
    clients.group.say(clients.leader, 7, wire.Keepalive(clients.holder, 1))
    assert clients.group.said[7][-1] == wire.Alive(clients.holder, 1)
    other = clients.opens(8, pid=2)
    clients.group.attach(clients.leader, 8, other)
    assert clients.lives, "its lease is a whole one again"


@pytest.mark.parametrize("at", ["the leader", "a follower"])
@pytest.mark.parametrize("known", ["before", "only now"])
@pytest.mark.parametrize(("operation", "arguments", "answer"), [("acquire", (False, 1), 2), ("locked", (), False)])
def test_grace_period_ends_on_another_sessions_call(
    at: str, known: str, operation: str, arguments: tuple, answer: object
) -> None:
    """This includes calls that do not wait, so that no client can observe the grace period."""
    clients = Clients()
    group = clients.group
    replica = clients.leader if at == "the leader" else clients.leader % 3 + 1
    other = clients.opens(8, at=replica, pid=2)
    attach = wire.Attach(other, 1, "test", "x", "Lock", (), 0, True)
    if known == "before":
        group.say(replica, 8, attach)
    clients.leases_pass((replica, 8, other))
    assert clients.lives
    if known == "only now":
        group.replicas[replica].on_client_message(8, attach, codec.encode(attach))
    call = wire.Call(other, 0, 1, 1, operation, arguments, False)
    group.say(replica, 8, call)
    group.pass_ms(300)
    assert [reply.value for reply in group.replies(8)] == [answer]
    assert not clients.lives


@pytest.mark.parametrize("why", ["somebody waits", "its connection has ended", "it holds nothing", "it is too long"])
def test_ineligible_session_gets_no_grace_period(why: str, monkeypatch: pytest.MonkeyPatch) -> None:
    clients = Clients()
    other = clients.opens(8, pid=2)
    if why == "somebody waits":
        clients.group.attach(clients.leader, 8, other)
        clients.group.say(clients.leader, 8, wire.Call(other, 0, 1, 1, "acquire", (True, 1), False))
    elif why == "its connection has ended":
        clients.disconnects()
    elif why == "it holds nothing":
        clients.group.say(clients.leader, 7, wire.Call(clients.holder, 0, 2, 1, "release", (None,), False))
    else:
        monkeypatch.setattr(grace_period, "GRACE_PERIOD_MS_MAX", TTL_MS // 2)
    clients.leases_pass((clients.leader, 8, other))
    assert not clients.lives


def test_open_after_exec_ends_previous_session() -> None:
    clients = Clients()
    clients.disconnects()
    clients.opens(8, stack=320)
    assert not clients.lives


@pytest.mark.parametrize(
    "who", ["the same program", "another process", "a process of its number", "another namespace", "a late one"]
)
def test_unrelated_open_does_not_end_session(who: str) -> None:
    """The holder is between two connections."""
    clients = Clients()
    clients.disconnects()
    clients.opens(
        6 if who == "a late one" else 8,
        stack=160 if who == "the same program" else 320,
        pid=2 if who == "another process" else 1,
        began=6 if who == "a process of its number" else 5,
        namespace="other" if who == "another namespace" else "test",
    )
    assert clients.lives


@pytest.mark.parametrize("where", ["here", "elsewhere"])
def test_open_from_cloned_machine_does_not_end_connected_session(where: str) -> None:
    clients = Clients()
    if where == "elsewhere":
        clients.disconnects()
        resume = wire.Resume(clients.holder, clients.core.machine.sessions[clients.holder].nonce)
        clients.group.say(clients.leader % 3 + 1, 70, resume)
    clients.opens(8, stack=320)
    assert clients.lives


@pytest.mark.parametrize(("operation", "arguments", "lives"), [("locked", (), True), ("acquire", (True, 1), False)])
def test_read_of_kept_lock_does_not_end_other_holds(operation: str, arguments: tuple, lives: bool) -> None:
    """An acquire does end the session, or a stopped process would block the lock for a day."""
    clients = Clients(version=3)
    group, leader = clients.group, clients.leader
    group.say(leader, 7, wire.Attach(clients.holder, 2, "test", "kept", "Lock", (), 0, True))
    group.say(leader, 7, wire.Call(clients.holder, 1, 1, 2, "keep", (5,), False))
    assert clients.core.machine.find("test", "kept").kept
    other = clients.opens(8, pid=2)
    clients.leases_pass((leader, 8, other))
    group.say(leader, 8, wire.Attach(other, 1, "test", "kept", "Lock", (), 0, True))
    group.say(leader, 8, wire.Call(other, 0, 1, 1, operation, arguments, False))
    group.pass_ms(3 * grace_period.LOOK_MS, step_ms=100)
    assert clients.lives is lives
