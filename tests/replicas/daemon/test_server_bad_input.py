# SPDX-License-Identifier: Apache-2.0
"""Invalid input on a real replica's port. A healthy client must still be served after each case."""

import contextlib
import random
import resource
import socket
import struct
from collections.abc import Iterator

import pytest

from dthreading.wire import limits
from dthreading.wire.codec import encode, frame
from dthreading.wire.messages import (
    Attach,
    Call,
    ConnectorRole,
    Ended,
    Keepalive,
    Lifetime,
    Open,
    Proof,
    Reply,
    Resume,
    Status,
)
from tests.cluster import Cluster
from tests.raw_client import Raw, Refused, connect

IDLE_CONNECTIONS = 1500
"""Enough to need more descriptors than a shell gives by default (1024), few enough for a test."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, memory=True) as cluster:
        yield cluster
        assert cluster.nodes[0].stop() == 0, "it lived through all of it"
        assert "Traceback" not in cluster.nodes[0].log_text()


@pytest.fixture
def healthy(cluster: Cluster) -> Iterator[Raw]:
    with cluster.client() as client:
        client.open(60_000)
        lock = client.attach("Lock", "healthy")
        client.call(lock, "locked")
        yield client


def is_served(client: Raw) -> bool:
    fence = client.call(1, "acquire", True, 1)
    client.call(1, "release", fence)
    return type(fence) is int


def until_disconnected(connection: socket.socket) -> None:
    """Reads until the server has ended the connection."""
    with contextlib.suppress(ConnectionError):
        while connection.recv(65536):
            pass


def test_random_bytes_do_not_affect_other_clients(cluster: Cluster, healthy: Raw) -> None:
    rng = random.Random(7)
    for _ in range(200):
        with connect(cluster.nodes[0].address) as connection, contextlib.suppress(ConnectionError):
            connection.sendall(rng.randbytes(rng.randrange(1, 5000)))
    assert is_served(healthy)


def test_random_frames_after_handshake_disconnect_sender(cluster: Cluster, healthy: Raw) -> None:
    """An authenticated client may still be buggy. It is disconnected, and other clients are not affected."""
    rng = random.Random(8)
    for _ in range(100):
        with cluster.client(cluster.nodes[0]) as client, contextlib.suppress(ConnectionError):
            client.socket.sendall(frame(rng.randbytes(rng.randrange(1, 200))))
            until_disconnected(client.socket)
    assert is_served(healthy)


def test_mutated_messages_do_not_affect_other_clients(cluster: Cluster, healthy: Raw) -> None:
    rng = random.Random(9)
    messages = [
        Call(1, 0, 1, 1, "acquire", (True, 1), False),
        Attach(1, 1, "n", "name", "Lock", (), Lifetime.NAMED, True),
        Resume(1, b"n" * 16),
        Keepalive(1, 1),
        Proof(b"p" * 32),
    ]
    for _ in range(300):
        body = bytearray(encode(rng.choice(messages)))
        for _ in range(rng.randrange(1, 4)):
            body[rng.randrange(len(body))] = rng.randrange(256)
        with cluster.client(cluster.nodes[0]) as client, contextlib.suppress(ConnectionError):
            client.open(1000)
            client.socket.sendall(frame(bytes(body)))
    assert is_served(healthy)


def test_well_formed_invalid_calls_get_error_replies(cluster: Cluster, healthy: Raw) -> None:
    """Any well-formed call goes into the log, so applying it must give an error and never raise."""
    with cluster.client() as client:
        session = client.open(60_000)
        lock = client.attach("Lock", "odd")
        number = 0
        for handle in (0, lock, 77, -1, 2**80):
            for operation in ("acquire", "__init__", "dump", "_private", "", "x" * 2000):
                for arguments in ((), (None,) * 20, (True, True), ((((1,),),),), (2**200,), (float("nan"), b"\0")):
                    number += 1
                    client.say(Call(session, 5, number, handle, operation, arguments, False))
        seen = 0
        while seen < number:
            reply = client.expect(Reply)
            assert reply.status == Status.ERROR, reply
            seen = max(seen, reply.number)
        assert client.call(lock, "locked") is False
    assert cluster.nodes[0].ask("status")["broken"] == 0
    assert is_served(healthy)


def test_oversized_semaphore_release_disconnects_client(cluster: Cluster, healthy: Raw) -> None:
    """Replicas add up the released permits. An unbounded sum would not fit an answer, and would disconnect every
    client that reads the semaphore.
    """
    honest = healthy.attach("Semaphore", "permits", 0)
    assert healthy.call(honest, "value") == 0
    for huge in (2 ** (8 * limits.INT_BYTES_MAX - 1), 2 ** (8 * limits.INT_BYTES_MAX + 60)):
        for words in (
            lambda raw, huge: Call(raw.session, 0, 1, raw.attach("Semaphore", "permits", 0), "release", (huge,), False),
            lambda raw, huge: Call(raw.session, 0, 1, raw.attach("Lock", "x"), "release", ((1, (-huge - 1,)),), False),
            lambda raw, huge: Attach(raw.session, 9, "n", "large", "Semaphore", (huge,), Lifetime.NAMED, True),
        ):
            with cluster.client() as hostile:
                hostile.open()
                hostile.say(words(hostile, huge))
                until_disconnected(hostile.socket)
    largest = 2 ** (8 * limits.INT_BYTES_MAX - 1) - 1
    for _ in range(3):
        healthy.call(honest, "release", largest)
    assert healthy.call(honest, "value") == 3 * largest
    assert is_served(healthy)


@pytest.mark.parametrize("size", [0, 4097, 2**24 + 1, 2**31, 2**32 - 1])
def test_invalid_length_prefix_disconnects_peer(cluster: Cluster, healthy: Raw, size: int) -> None:
    with connect(cluster.nodes[0].address) as connection:
        connection.sendall(struct.pack(">I", size))
        until_disconnected(connection)
    assert is_served(healthy)


def test_oversized_frame_disconnects_authenticated_client(cluster: Cluster, healthy: Raw) -> None:
    with cluster.client() as client:
        client.socket.sendall(struct.pack(">I", 2**24 + 1))
        until_disconnected(client.socket)
    assert is_served(healthy)


@pytest.mark.deep
def test_partial_frames_time_out_at_handshake_deadline(cluster: Cluster, healthy: Raw) -> None:
    """They cost a descriptor until the handshake's deadline, and then nothing."""
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(connect(cluster.nodes[0].address)) for _ in range(50)]
        for place, connection in enumerate(connections):
            connection.sendall(frame(b"\x95" + b"x" * 40)[: place % 20])
        assert is_served(healthy)
        for connection in connections:
            until_disconnected(connection)
    assert is_served(healthy)


def test_using_another_clients_session_is_refused(cluster: Cluster, healthy: Raw) -> None:
    """A client that names the session of another is disconnected, and that session does not notice."""
    with cluster.client() as thief:
        thief.open()
        thief.say(Call(healthy.session, 0, 10**6, 1, "acquire", (True, 1), False))
        until_disconnected(thief.socket)
    with cluster.client() as thief:
        thief.say(Resume(healthy.session, b"guess" * 3 + b"!"))
        assert thief.hear() == Ended(healthy.session)
    assert is_served(healthy)


@pytest.mark.parametrize(
    ("query_name", "before", "after"),
    [("add", (), (b"i" * 16,)), ("join", (), (b"j" * 16, "", 0)), ("replace", ("1",), (b"k" * 16,))],
)
@pytest.mark.parametrize(
    "address",
    ["nonsense", "127.0.0.1:99999", "unix:relative", "", "h" * 300 + ":1", "unix:/" + "p" * 300, "\0" * 5_000_000],
    ids=lambda address: address[:10],
)
def test_member_request_with_invalid_address_is_refused(
    cluster: Cluster, healthy: Raw, query_name: str, before: tuple[str, ...], address: str, after: tuple[object, ...]
) -> None:
    """Every replica dials each admitted address at every start, so an invalid one must not reach the log."""
    answer = cluster.nodes[0].ask(f"members.{query_name}", *before, address, *after)
    assert answer["refused"]
    assert "is not an address" in answer["say"]
    assert len(answer["say"]) < 2000
    assert is_served(healthy)
    assert [row["replica"] for row in cluster.nodes[0].ask("members.list")["members"]] == [1]


@pytest.mark.parametrize("query_name", ["remove", "transfer"])
def test_member_id_of_5000_digits_is_reported_as_unknown(cluster: Cluster, healthy: Raw, query_name: str) -> None:
    """More digits than Python turns into a number."""
    answer = cluster.nodes[0].ask(f"members.{query_name}", "9" * 5000, *([0] if query_name == "transfer" else []))
    assert "there is no replica 999" in answer["say"]
    assert is_served(healthy)


@pytest.mark.parametrize("place", range(3))
def test_condition_with_oversized_lock_name_disconnects_client(cluster: Cluster, healthy: Raw, place: int) -> None:
    """The lock's name is quoted in the error for a waiter with another lock. An answer that fits no frame would
    stop each replica that the client connects to.
    """
    words = ["n", "l", "Lock"]
    words[place] = "\0" * 5_000_000  # four characters each where they are named
    with cluster.client() as hostile:
        session = hostile.open()
        lock, condition = hostile.attach("Lock", "l"), hostile.attach("Condition", "long", *words)
        hostile.say(Call(session, 1, 1, condition, "wait", (lock, 1, None), False))
        until_disconnected(hostile.socket)
    assert is_served(healthy)


@pytest.mark.parametrize("place", range(3))
def test_open_with_oversized_fields_is_refused(cluster: Cluster, healthy: Raw, place: int) -> None:
    """A session's label is repeated for each of its locks in operators' listings."""
    words: list[object] = [b"n" * 16, "n", "l"]
    words[place] *= 100_000  # type: ignore[operator]
    with cluster.client() as hostile:
        hostile.say(Open(words[0], 10_000, words[1], words[2]))  # type: ignore[arg-type]
        with pytest.raises(Refused, match="BYTES_MAX"):
            hostile.hear()
    assert is_served(healthy)


def test_client_that_does_not_read_is_disconnected(cluster: Cluster, healthy: Raw) -> None:
    """Its answers are buffered up to a limit; then it is disconnected and the memory is freed."""
    with cluster.client() as client:
        session = client.open(60_000)
        queue = client.attach("Queue", "large", 0, False)
        client.call(queue, "put", True, bytes(4_000_000), None)
        client.socket.settimeout(60)
        with contextlib.suppress(ConnectionError):
            for number in range(100, 200):
                # Taken and put back by the end of the session, each a different call: 400 MB of answers.
                client.say(Call(session, 1, number, queue, "put", (True, bytes(1_000_000), None), False))
                client.say(Call(session, 2, number, queue, "get", (True,), False))
            client.socket.recv(1)
    assert is_served(healthy)


def test_idle_connections_do_not_block_other_clients(cluster: Cluster, healthy: Raw) -> None:
    """Hundreds of silent connections, authenticated or not, cost one descriptor each and delay nobody."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = 2 * IDLE_CONNECTIONS + 100
    if hard != resource.RLIM_INFINITY and hard < wanted:
        pytest.skip(f"only {hard} descriptors are allowed here")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, wanted), hard))
    try:
        with contextlib.ExitStack() as stack:
            for _ in range(IDLE_CONNECTIONS):
                stack.enter_context(connect(cluster.nodes[0].address))
            assert is_served(healthy)
            known = [stack.enter_context(Raw(cluster.nodes[0].address, cluster.secret)) for _ in range(100)]
            operator = stack.enter_context(Raw(cluster.nodes[0].address, cluster.secret, ConnectorRole.ADMIN))
            assert operator.ask("status")["replica"] == 1
            assert is_served(healthy)
            assert all(client.open() for client in known)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert is_served(healthy)
