# SPDX-License-Identifier: Apache-2.0
"""Sessions of processes on the replica's own machine.

When the process dies, its session ends after all commands that it sent. Sessions of live processes do not end.
"""

import pytest

from dthreading._system.nonces import make_nonce, marked, process_in
from dthreading.wire import messages as wire
from replicas.replica.leases.process_exits import ELSEWHERE_MS
from replicas.replica.output import ReplicaOutput
from replicas.replica.peer_messages import Forward
from tests.replicas.replica.harness import TTL_MS, Group
from tests.replicas.replica.test_core_snapshot_install import install_snapshot, state_of

HOME = b"a machine 1"
PROCESS = 4711


class Machine:
    """Three replicas, with the clients on the machine of one follower."""

    def __init__(self) -> None:
        self.group = Group()
        self.leader = self.group.leader()
        self.here, self.other = (one for one in self.group.replicas if one != self.leader)
        self.core = self.group.replicas[self.here]
        self.core.set_pid_space(HOME)
        self.group.deliver_all()

    def opens(self, at: int, connection: int = 7, home: bytes = HOME) -> int:
        """Opens a session of a local process at that replica."""
        own = make_nonce(b"%016d" % connection, home, PROCESS)
        self.group.send(at, connection, wire.Open(own, TTL_MS, "test", "a test"))
        return next(said.session for said in self.group.received[connection] if isinstance(said, wire.Opened))

    def takes_an_item(self, at: int, session: int) -> None:
        """The client gets the only item and acknowledges it. Its replica has not logged the acknowledgement yet."""
        self.group.attach(at, 7, session, "SimpleQueue")
        self.group.send(at, 7, wire.Call(session, 1, 1, 1, "put", (False, b"item", None, 1), False))
        self.group.send(at, 7, wire.Call(session, 0, 1, 1, "get", (False, 1), False))
        self.group.send(at, 7, wire.Acknowledge(session, ((0, 1),)))

    def disconnects(self, at: int, connection: int = 7) -> None:
        self.group.replicas[at].client_gone(connection)
        self.group.deliver_all()

    def dies(self, session: int) -> None:
        """Reports the process's exit, as the kernel would."""
        self.core.process_ended(session)
        self.group.deliver_all()

    def lives(self, session: int) -> bool:
        return session in self.group.replicas[self.leader].machine.sessions

    @property
    def items(self) -> int:
        """The number of items in the queue."""
        objects = self.group.replicas[self.leader].machine.registry.objects
        return sum(queue.summary()["size"] for queue in objects.values())

    @property
    def watched(self) -> dict[int, int]:
        """The last watch request for each session."""
        told: dict[int, int] = {}
        for output in self.group.outputs[self.here]:
            told |= output.processes
        return told


@pytest.mark.parametrize("first", ["the connection", "the process"])
def test_process_death_ends_session_and_keeps_acknowledgements(first: str) -> None:
    """The kernel may report the exit and the closed connection in either order."""
    machine = Machine()
    session = machine.opens(machine.here)
    machine.takes_an_item(machine.here, session)
    assert machine.watched == {session: PROCESS}
    if first == "the connection":
        machine.disconnects(machine.here)
        assert machine.lives(session)
        machine.dies(session)
    else:
        machine.dies(session)
        assert machine.lives(session), "there may be more to be read"
        machine.disconnects(machine.here)
    assert not machine.lives(session)
    assert machine.items == 0
    assert machine.watched == {session: 0}


def test_session_end_waits_for_commands_at_another_replica() -> None:
    """The client was connected to that replica, and its acknowledgement arrives late."""
    machine = Machine()
    session = machine.opens(machine.other)
    machine.takes_an_item(machine.other, session)
    machine.group.pass_ms(20)
    assert machine.watched == {session: PROCESS}
    machine.dies(session)
    machine.group.pass_ms(ELSEWHERE_MS - 100)
    assert machine.lives(session)
    machine.disconnects(machine.other)
    machine.group.pass_ms(200)
    assert not machine.lives(session)
    assert machine.items == 0


def test_stale_session_end_after_resume_elsewhere_is_ignored() -> None:
    machine = Machine()
    session = machine.opens(machine.here)
    machine.disconnects(machine.here)
    machine.group.cut.add((machine.leader, machine.here))
    own = machine.group.replicas[machine.leader].machine.sessions[session].nonce
    machine.group.send(machine.leader, 8, wire.Resume(session, own))
    assert wire.Resumed(session) in machine.group.received[8]
    machine.dies(session)
    assert machine.lives(session)
    machine.group.cut.clear()
    machine.group.pass_ms(ELSEWHERE_MS // 2)
    assert machine.lives(session), "the other replica has as much time as ever"
    machine.group.pass_ms(2 * ELSEWHERE_MS)
    assert not machine.lives(session)


def test_inherited_socket_delays_session_end_only_briefly() -> None:
    """A child keeps the connection open after the process has exited."""
    machine = Machine()
    session = machine.opens(machine.here)
    machine.takes_an_item(machine.here, session)
    machine.dies(session)
    machine.group.pass_ms(ELSEWHERE_MS + 100)
    assert not machine.lives(session)
    assert machine.items == 0


def test_session_end_is_proposed_again_after_leader_change() -> None:
    """A proposal that names the former leader's ballot is ignored."""
    machine = Machine()
    session = machine.opens(machine.here)
    machine.disconnects(machine.here)
    machine.group.held = {Forward}
    machine.dies(session)
    machine.group.replicas[machine.leader].hand_over()
    machine.group.deliver_all()
    machine.group.pass_ms(100)
    machine.group.held = set()
    machine.leader = machine.group.leader()
    machine.group.pass_ms(2 * ELSEWHERE_MS)
    assert not machine.lives(session)


@pytest.mark.parametrize("home", [b"", b"a machine 2", b"a machine"])
def test_remote_process_is_not_watched(home: bytes) -> None:
    """The process is on another machine, in another container, or unknown because its client is of version 0.1.0."""
    machine = Machine()
    session = machine.opens(machine.here, home=home)
    assert machine.watched == {}
    machine.dies(session)
    machine.disconnects(machine.here)
    machine.group.pass_ms(2 * ELSEWHERE_MS)
    assert machine.lives(session)


def test_starting_replica_watches_existing_sessions() -> None:
    machine = Machine()
    session = machine.opens(machine.other)
    third = machine.group.replicas[machine.other]
    third.set_pid_space(HOME)
    output: ReplicaOutput = third.take()
    assert output.processes == {session: PROCESS}


def test_process_in_rejects_malformed_nonce() -> None:
    fresh = bytes(16)
    assert process_in(make_nonce(fresh, HOME, PROCESS), HOME) == PROCESS
    strange = (b"", b"short", fresh, fresh + HOME, fresh + HOME + b"/", fresh + HOME + b"/-1", fresh + HOME + b"/1x")
    assert [process_in(other, HOME) for other in (*strange, fresh + HOME + b"/" + b"9" * 50)] == [0] * 8
    assert process_in(fresh + b"/1", b"") == 0


@pytest.mark.parametrize(
    ("home", "in_container", "is_told"),
    [(HOME, 0, False), (b"far", 0, True), (b"far", PROCESS, False)],
)
def test_client_whose_process_is_not_seen_is_told_to_keep_no_locks(
    home: bytes, in_container: int, is_told: bool
) -> None:
    machine = Machine()
    machine.core.set_pid_space(HOME, lambda _: in_container)
    fresh = marked(b"7" * 16, 1, 8)
    machine.group.send(machine.here, 7, wire.Open(make_nonce(fresh, home, PROCESS), TTL_MS, "test", "a test"))
    assert any(type(said) is wire.Recall and not said.token for said in machine.group.received[7]) is is_told


def test_process_in_a_container_is_watched_once_it_has_connected() -> None:
    machine = Machine()
    machine.core.set_pid_space(HOME, lambda _: 99)
    session = machine.opens(machine.here, home=b"a container")
    assert machine.watched == {session: 99}


def test_sessions_of_an_installed_snapshot_are_watched() -> None:
    machine = Machine()
    machine.group.isolate(machine.here)
    session = machine.opens(machine.leader)
    install_snapshot(machine.group, machine.here, state_of(machine.group, machine.leader))
    assert machine.watched == {session: PROCESS}


def test_snapshot_changes_no_watch_of_a_process_that_is_known_or_has_ended() -> None:
    machine = Machine()
    machine.opens(machine.here, connection=7)
    machine.group.send(machine.here, 8, wire.Close(machine.opens(machine.here, connection=8)))
    machine.group.isolate(machine.here)
    machine.group.open(machine.leader, 9)
    machine.group.outputs[machine.here].clear()
    install_snapshot(machine.group, machine.here, state_of(machine.group, machine.leader))
    assert machine.watched == {}
