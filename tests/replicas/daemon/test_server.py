# SPDX-License-Identifier: Apache-2.0
"""Replica processes: startup, failover, and durability of acknowledged writes across SIGKILL."""

import errno
import logging
import os
import resource
import signal
import socket
from collections.abc import Callable
from unittest import mock

import pytest

from dthreading.wire.codec import encode
from dthreading.wire.messages import (
    Acknowledge,
    Call,
    Close,
    ConnectorRole,
    MoveOn,
    Reply,
    Resume,
    Resumed,
    Status,
    Welcome,
)
from replicas.daemon import server
from replicas.machine.core import Machine
from replicas.paxos.values import Configuration, Member
from replicas.replica.members.known_peers import Admission
from replicas.storage.files import Fuse
from tests.cluster import Cluster, Node
from tests.raw_client import Raw
from tests.replicas.daemon.harness import Client, Running
from tests.replicas.machine.harness import settings_of


def held(cluster: Cluster, node: Node, name: str) -> list[int]:
    """The sessions that hold the lock, as this replica sees it."""
    (row,) = node.ask("locks", name)
    return [holder["session"] for holder in row["holders"]]


def same_state(cluster: Cluster) -> None:
    """Waits until all replicas have the same digest."""
    cluster.until(lambda: len({node.ask("status")["digest"] for node in cluster.nodes}) == 1)


def test_three_replica_group_serves_clients(three: Cluster) -> None:
    leader = three.leader()
    with three.client(leader) as client:
        client.open()
        lock = client.attach("Lock", "a")
        fence = client.call(lock, "acquire", True, 1)
        assert type(fence) is int
        assert client.call(lock, "acquire", False, 1) is False
        assert held(three, leader, "a") == [client.session]
        client.call(lock, "release", fence)
        assert isinstance(client.welcome, Welcome)
        assert set(client.welcome.servers) == set(three.servers.split(","))
    for node in three.nodes:
        assert node.ready_line.startswith(f"dthreading-server ready: replica {node.number} of 3 at {node.address}")


def test_follower_serves_clients(three: Cluster) -> None:
    leader = three.leader()
    follower = next(node for node in three.nodes if node is not leader)
    with three.client(follower) as client:
        assert client.welcome.leader == leader.address
        client.open()
        queue = client.attach("Queue", "q", 0, False)
        client.call(queue, "put", True, b"item", None)
        assert client.call(queue, "qsize") == 1


def test_acknowledged_state_survives_sigkill_of_all_replicas(three: Cluster) -> None:
    """kill -9 of all replicas at once: held locks are held, queued items are queued, and the session lives on."""
    client = three.client()
    session = client.open(ttl_ms=60_000)
    lock = client.attach("Lock", "a")
    queue = client.attach("Queue", "q", 0, False)
    fence = client.call(lock, "acquire", True, 1)
    for number in range(20):
        client.call(queue, "put", True, b"%d" % number, None)
    nonce = client.nonce
    client.socket.close()

    three.kill()
    three.start()

    with three.client() as client:
        client.say(Resume(session, nonce))
        assert client.expect(Resumed) == Resumed(session)
        client.session, client.number = session, 1000
        assert client.call(queue, "qsize") == 20
        assert [client.call(queue, "get", True) for _ in range(20)] == [b"%d" % number for number in range(20)]
        assert client.call(lock, "locked") is True
        client.call(lock, "release", fence)
        assert client.call(lock, "locked") is False


def test_killed_leader_is_replaced_and_catches_up_after_restart(three: Cluster) -> None:
    old = three.leader()
    with three.client(old) as client:
        session, nonce = client.open(ttl_ms=60_000), client.nonce
        lock = client.attach("Lock", "a")
        client.call(lock, "acquire", True, 1)
        old.kill()
    new = three.leader()
    assert new is not old
    with three.client(new) as client:
        client.say(Resume(session, nonce))
        assert client.expect(Resumed) == Resumed(session)
        client.session, client.number = session, 1000
        assert client.call(lock, "locked") is True
        # Sent twice: answered from the call slot, not done twice.
        release = Call(session, 0, 2000, lock, "release", (None,), False)
        for _ in range(2):
            client.say(release)
            assert client.expect(Reply).status == Status.OK
        old.start()
        chosen = new.ask("status")["chosen"]
        three.until(lambda: old.ask("status")["applied"] >= chosen)
        same_state(three)


def test_suspended_leader_is_replaced_and_resumes_as_follower(three: Cluster) -> None:
    old = three.leader()
    old.signal(signal.SIGSTOP)
    others = [node for node in three.nodes if node is not old]
    three.until(lambda: others[0].ask("status")["leader"] not in {None, old.number})
    old.signal(signal.SIGCONT)
    three.until(lambda: old.ask("status")["role"] == "follower" and old.ask("status")["leader"] is not None)


def test_restarted_memory_replica_refuses_to_vote() -> None:
    """It has forgotten its promises, and its message says how to replace it."""
    with Cluster(3, memory=True) as cluster:
        leader = cluster.leader()
        victim = next(node for node in cluster.nodes if node is not leader)
        victim.kill()
        victim.start(wait=False)
        assert victim.wait() == 5
        assert "new id" in victim.log_text()
        with cluster.client(leader) as client:
            client.open()


def test_replica_with_emptied_data_dir_refuses_to_vote(three: Cluster) -> None:
    leader = three.leader()
    victim = next(node for node in three.nodes if node is not leader)
    victim.kill()
    victim.data.rename(victim.data.with_name("lost"))
    victim.start(wait=False)
    assert victim.wait() == 5
    assert "must not vote again" in victim.log_text()
    assert "A lost or damaged disk" in victim.log_text()
    assert f"with --join and the address of another member, and --replace {victim.number}" in victim.log_text()


def test_data_dir_of_another_replica_is_refused(three: Cluster) -> None:
    first, second, _ = three.nodes
    first.kill()
    second.kill()
    first.data, second.data = second.data, first.data
    first.start(wait=False)
    assert first.wait() == 2
    assert "is the data directory of replica 2" in first.log_text()


def test_group_forms_only_when_all_members_are_up() -> None:
    """Two of three empty replicas must wait: the third may hold the only memory of an older group."""
    cluster = Cluster(3)
    try:
        for node in cluster.nodes[:2]:
            node.start()
        with Raw(cluster.nodes[0].address, cluster.secret) as client:
            assert client.welcome.cluster == ""
            client.say_open()
            assert isinstance(client.hear(), MoveOn)
        assert cluster.nodes[0].ask("status")["role"] == "forming"
        cluster.nodes[2].start()
        assert cluster.leader() in cluster.nodes
    finally:
        cluster.close()


def test_unauthenticated_listener_on_member_port_gets_no_link() -> None:
    """Both ends prove the secret before any message is sent."""
    cluster = Cluster(3)
    try:
        first, second, third = cluster.nodes
        with socket.socket() as impostor:
            impostor.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            host, port = third.address.split(":")
            impostor.bind((host, int(port)))
            impostor.listen()
            impostor.settimeout(20)
            first.start()
            second.start()
            connection, _ = impostor.accept()
            with connection:
                connection.settimeout(20)
                said = connection.recv(4096)
                assert cluster.secret not in said
                connection.sendall(b"\0\0\0\x05hello")
                while connection.recv(4096):
                    pass
        cluster.until(lambda: "no link to replica 3" in first.log_text() or "no link to replica 3" in second.log_text())
        third.start()
        assert cluster.leader() in cluster.nodes
    finally:
        cluster.close()


def fill(cluster: Cluster, client: Raw, queue: int, megabytes: int) -> None:
    """Passes enough bytes through a queue to cause a snapshot, and leaves one item in it."""
    for _ in range(megabytes):
        client.call(queue, "put", True, bytes(1_000_000), None)
        client.call(queue, "get", True)


@pytest.mark.deep
def test_state_survives_log_truncation_by_snapshots(three: Cluster) -> None:
    """A replica that was away receives a snapshot, and one that restarts loads its own."""
    leader = three.leader()
    away = next(node for node in three.nodes if node is not leader)
    with three.client(leader) as client:
        session, nonce = client.open(ttl_ms=600_000), client.nonce
        lock = client.attach("Lock", "a")
        fence = client.call(lock, "acquire", True, 1)
        queue = client.attach("Queue", "q", 0, False)
        client.call(queue, "put", True, b"kept", None)
        away.kill()
        fill(three, client, queue, 40)
        three.until(lambda: leader.ask("status")["snapshot"] > 0)
        snapshot = leader.ask("status")["snapshot"]
        away.start()
        three.until(lambda: away.ask("status")["applied"] >= snapshot)
        assert away.ask("status")["snapshot"] >= snapshot, "the entries are gone: a snapshot was all it could get"
        chosen = leader.ask("status")["chosen"]
        three.until(lambda: all(node.ask("status")["applied"] >= chosen for node in three.nodes))
        same_state(three)
        three.until(lambda: leader.ask("status")["log_bytes"] < 40_000_000)
    three.kill()
    three.start()
    with three.client() as client:
        client.say(Resume(session, nonce))
        assert client.expect(Resumed) == Resumed(session)
        client.session, client.number = session, 10_000
        assert client.call(lock, "locked") is True
        client.call(lock, "release", fence)
        assert client.call(queue, "qsize") == 1


def test_next_log_segment_is_preallocated(one: Cluster) -> None:
    """Otherwise a batch, and the whole loop, would wait until 16 MB of zeros are written."""
    (node,) = one.nodes
    with one.client() as client:
        client.open()
        queue = client.attach("Queue", "q", 0, False)
        fill(one, client, queue, 9)
    one.until(lambda: len(list(node.data.glob("log-*"))) == 2)
    assert node.ask("status")["log_bytes"] < 16_000_000, "the first segment had room for all that"


def use(client: Raw, lock: int, times: int) -> None:
    for _ in range(times):
        client.call(lock, "acquire", True, 1)
        client.call(lock, "release", None)


def test_disk_write_failure_exits_with_one_line_error(one: Cluster) -> None:
    """A failed write is never retried: data that the page cache has dropped would be reported as written."""
    (node,) = one.nodes
    with one.client() as client:
        client.open()
        lock = client.attach("Lock", "a")
        assert node.process is not None
        # Its log file (on standard error) is shorter than this, the write-ahead log's next batch lies beyond it.
        limit = max(4096, node.log_file.stat().st_size + 1024)
        use(client, lock, limit // 512)
        resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (limit, limit))
        with pytest.raises((EOFError, ConnectionError)):
            use(client, lock, 10)
    assert node.wait() == 3
    last = node.log_text().splitlines()[-1]
    assert " ERROR replica 1: the disk has failed" in last, "whoever reads it next day wants to know when"
    assert "Traceback" not in node.log_text()
    node.start()
    with one.client() as client:
        client.open()


def test_only_core_keeps_state_loaded_at_start(
    start_daemon: Callable[..., Running], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise that state would stay in memory after another replica's snapshot has replaced it."""
    loaded = Machine()
    monkeypatch.setattr(server, "_load_snapshot", lambda _: loaded)
    daemon = start_daemon().daemon
    assert daemon.core.machine is loaded
    assert loaded not in vars(daemon).values()


def test_acknowledgement_takes_no_iteration_and_still_counts(start_daemon: Callable[..., Running]) -> None:
    running = start_daemon()
    getter, other = running.client(), running.client()
    queue = other.attach("SimpleQueue", "jobs")
    for item in (b"first", b"second"):
        other.call(queue, "put", True, item)
    handle = getter.attach("SimpleQueue", "jobs")
    for call_slot in (1, 2):
        getter.write(Call(getter.session, call_slot, 1, handle, "get", (True,), False))
        getter.take(Reply)

    core = running.daemon.core
    with mock.patch.object(running.loop, "soon") as schedule:
        message = Acknowledge(getter.session, ((1, 1),))
        running.daemon.on_client_message(core.clients.connection(getter.session), message, encode(message))
    schedule.assert_not_called()

    getter.write(Close(getter.session))
    assert other.call(queue, "get", True) == b"second"


@pytest.mark.parametrize("joins", [False, True], ids=["forms", "joins"])
def test_client_welcomed_without_group_id_must_reconnect(forming: Running, joins: bool) -> None:
    """Only `Welcome` gives the id. A client that lacks it would refuse the pickled proxies of its own group."""
    daemon = forming.daemon
    early = Client(forming.loop, daemon, ConnectorRole.CLIENT)
    operator = forming.operator()
    member = Member(1, str(daemon.options.address), daemon.storage.identity.incarnation)
    configuration = Configuration(cluster="0123456789abcdef", epoch=1, members=(member,), settings=settings_of())
    if joins:
        forming.loop.call(daemon.on_admitted, Admission(1, configuration, seeds=()))
    else:
        forming.loop.call(daemon.on_formed, configuration)

    assert operator.query("status")["cluster"] == configuration.cluster
    assert [type(message) for message in early.received] == [MoveOn]
    forming.loop.until(lambda: early.closed)


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENFILE])
def test_lack_of_descriptors_is_not_blamed_on_the_disk(
    running: Running, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    reasons: list[str] = []
    monkeypatch.setattr(running.daemon, "fail", lambda _, why: reasons.append(why))
    running.daemon.disk_failed(Fuse("data").blown_by("Writing the log", OSError(number, os.strerror(number))))
    [why] = reasons
    assert why.startswith("this replica has run out of file descriptors")
    assert "ulimit -n" in why


@pytest.mark.parametrize(("leader", "moves"), [(2, True), (1, False), (None, False)])
def test_leader_whose_disk_hangs_sends_its_clients_on_once_it_has_a_successor(
    running: Running, monkeypatch: pytest.MonkeyPatch, leader: int | None, moves: bool
) -> None:
    """Without a successor they could resume their sessions nowhere, whereas their leases need no disk."""
    daemon = running.daemon
    monkeypatch.setattr(daemon.log, "take_leader_hang", lambda: True)
    monkeypatch.setattr(daemon.log, "flush", lambda: False)
    monkeypatch.setattr(daemon.clients, "move_on", move_on := mock.Mock())
    monkeypatch.setattr(type(daemon.core.paxos), "leader", leader)
    daemon.log.add(0, [], [(2, None)])
    daemon._run_once()
    assert move_on.called == moves


def test_log_filter_leaves_a_record_with_wrong_arguments_to_the_handler() -> None:
    """The handler reports the mistake. An error in the filter would be raised in the code that logs."""
    record = logging.makeLogRecord({"msg": "replica %d", "args": (None,)})
    assert server.Daemon.add_servers_to_record(mock.Mock(), record)
    assert (record.msg, record.args) == ("replica %d", (None,))
