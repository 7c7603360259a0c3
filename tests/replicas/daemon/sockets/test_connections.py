# SPDX-License-Identifier: Apache-2.0
"""Framing, batched writes and closing, which all connections share."""

from collections.abc import Callable

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.codec import frame
from replicas.daemon.sockets.connections import LINGER_S, Connection, Outgoing
from tests.replicas.daemon.harness import ManualLoop

BODY_BYTES_MAX = 16


class Transport:
    """Records what is written, and then "close" or "abort"."""

    def __init__(self) -> None:
        self.events: list[bytes | str] = []
        self.unsent_bytes = 0

    def write(self, data: bytes) -> None:
        self.events.append(data)

    def close(self) -> None:
        self.events.append("close")

    def abort(self) -> None:
        self.events.append("abort")

    def get_write_buffer_size(self) -> int:
        return self.unsent_bytes


class Recorder(Connection):
    """A connection that records the frames and violations that it receives."""

    def __init__(self) -> None:
        self.scheduled: list[Callable[[], None]] = []
        self.outgoing = Outgoing(self.scheduled.append)
        super().__init__(self.outgoing, BODY_BYTES_MAX)
        self.bodies: list[bytes] = []
        self.violations: list[str] = []
        self.transport = Transport()
        self.on_frame = self.bodies.append
        self.connection_made(self.transport)

    def broken(self, why: str) -> None:
        self.violations.append(why)

    def receive(self, data: bytes) -> None:
        self.get_buffer(-1)[: len(data)] = data
        self.buffer_updated(len(data))


@pytest.fixture
def connection() -> Recorder:
    return Recorder()


def test_frames_are_joined_into_one_scheduled_write(connection: Recorder) -> None:
    connection.send(b"a")
    connection.send(b"b")
    assert not connection.transport.events
    (flush,) = connection.scheduled
    flush()
    assert connection.transport.events == [frame(b"a") + frame(b"b")]


def test_held_frames_wait_for_explicit_flush(connection: Recorder) -> None:
    connection.outgoing.held = True
    connection.send(b"a")
    assert not connection.scheduled
    connection.outgoing.flush()
    assert connection.transport.events == [frame(b"a")]


def test_send_now_does_not_overtake_waiting_frames(connection: Recorder) -> None:
    connection.send_now(frame(b"a"))
    connection.send(b"b")
    connection.send_now(frame(b"c"))
    connection.outgoing.flush()
    assert connection.transport.events == [frame(b"a"), frame(b"b") + frame(b"c")]


@pytest.mark.parametrize(("method", "events"), [("disconnect", [frame(b"a"), "close"]), ("abort", ["abort"])])
def test_disconnect_flushes_and_abort_discards(connection: Recorder, method: str, events: list[bytes | str]) -> None:
    connection.send(b"a")
    getattr(connection, method)()
    connection.send(b"too late")
    connection.send_now(frame(b"too late"))
    connection.outgoing.flush()
    assert connection.transport.events == events


def test_disconnect_aborts_if_peer_never_reads(connection: Recorder, loop: ManualLoop) -> None:
    connection.transport.unsent_bytes = 1
    loop.call(connection.disconnect)
    assert connection.transport.events == ["close"]
    loop.advance(LINGER_S)
    assert connection.transport.events == ["close", "abort"]


def test_disconnect_while_connecting_closes_late_transport() -> None:
    connection, transport = Connection(Outgoing(lambda _: None), BODY_BYTES_MAX), Transport()
    connection.disconnect()
    connection.connection_made(transport)
    assert transport.events == ["close"]


def test_partial_frame_survives_read_of_other_connection(connection: Recorder) -> None:
    other, data = Recorder(), frame(b"first") + frame(b"second")
    connection.receive(data[:-3])
    other.receive(frame(b"x" * BODY_BYTES_MAX))
    connection.receive(data[-3:])
    assert (connection.bodies, other.bodies) == ([b"first", b"second"], [b"x" * BODY_BYTES_MAX])


def test_oversized_frame_aborts_after_delivering_earlier_ones(connection: Recorder) -> None:
    connection.receive(frame(b"fits") + frame(bytes(BODY_BYTES_MAX + 1)))
    assert (connection.bodies, len(connection.violations), connection.transport.events) == ([b"fits"], 1, ["abort"])


def test_frame_limit_can_be_raised(connection: Recorder) -> None:
    connection.expect_bodies_up_to(100)
    connection.receive(frame(bytes(100)))
    assert connection.bodies == [bytes(100)]


def test_protocol_error_is_reported_once_and_aborts(connection: Recorder) -> None:
    def refuse(body: bytes) -> None:
        raise ProtocolError(body.decode())

    connection.on_frame = refuse
    connection.receive(frame(b"first") + frame(b"second"))
    assert (connection.violations, connection.transport.events) == (["first"], ["abort"])


def test_no_frame_is_delivered_after_disconnect(connection: Recorder) -> None:
    connection.on_frame = lambda body: (connection.bodies.append(body), connection.disconnect())
    connection.receive(frame(b"first") + frame(b"second"))
    assert connection.bodies == [b"first"]
