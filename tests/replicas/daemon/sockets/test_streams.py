# SPDX-License-Identifier: Apache-2.0
"""Accepting, connecting, reading and writing sockets on the daemon's loop."""

import asyncio
import contextlib
import errno
import select
import socket
from pathlib import Path
from typing import Any

import pytest

from replicas.daemon.process.loop import Loop
from replicas.daemon.sockets import streams
from replicas.daemon.sockets.streams import Server, Stream, connect
from tests.replicas.daemon.stream_pairs import LARGE, Pair, Recorder, run


def test_stream_delivers_in_order_with_flow_control() -> None:
    async def scenario(loop: Loop) -> None:
        pair = Pair(loop)
        pair.ours.transport.set_write_buffer_limits(high=100_000, low=1_000)
        reader = pair.theirs.transport.get_extra_info("socket").fileno()
        loop.sockets.watch_for(reader, 0)
        pair.ours.transport.write(LARGE)
        pair.ours.transport.write(b"and more")
        assert pair.ours.happened == ["made", "pause"]
        assert pair.ours.transport.get_write_buffer_size() > 100_000
        for _ in range(10):
            await asyncio.sleep(0)
        assert not pair.theirs.heard
        loop.sockets.watch_for(reader, select.EPOLLIN)
        await pair.until(lambda: len(pair.theirs.heard) == len(LARGE) + 8)
        assert pair.theirs.heard == LARGE + b"and more"
        assert pair.ours.happened == ["made", "pause", "resume"]
        assert pair.ours.transport.get_write_buffer_size() == 0
        pair.ours.transport.abort()
        await pair.theirs.ended.wait()

    assert run(scenario) == []


def test_close_flushes_and_abort_discards() -> None:
    async def scenario(loop: Loop) -> None:
        pair = Pair(loop)
        pair.ours.transport.write(LARGE)
        pair.ours.transport.close()
        pair.ours.transport.write(b"too late")
        assert pair.ours.transport.is_closing()
        assert "lost" not in pair.ours.happened, "all has to leave first"
        await asyncio.gather(pair.ours.ended.wait(), pair.theirs.ended.wait())
        assert pair.theirs.heard == LARGE
        other = Pair(loop)
        other.ours.transport.write(LARGE)
        other.ours.transport.abort()
        await other.theirs.ended.wait()
        assert len(other.theirs.heard) < len(LARGE)

    assert run(scenario) == []


def test_connection_lost_is_called_once_and_deferred() -> None:
    async def scenario(loop: Loop) -> None:
        pair = Pair(loop)
        for _ in range(2):
            pair.ours.transport.close()
            pair.ours.transport.abort()
        assert pair.ours.happened == ["made"]
        await pair.ours.ended.wait()
        await pair.theirs.ended.wait()
        assert pair.ours.happened == pair.theirs.happened == ["made", "lost"]

    assert run(scenario) == []


def test_no_data_is_delivered_after_abort() -> None:
    """Two connections are ready in one select, and serving the first ends the second."""

    async def scenario(loop: Loop) -> None:
        pairs = [Pair(loop), Pair(loop)]
        for one, other in (pairs, pairs[::-1]):
            one.ours.on_data = other.ours.transport.abort
        for pair in pairs:
            pair.theirs.transport.write(b"!")
        await asyncio.gather(*(pair.theirs.ended.wait() for pair in pairs[:1] if pair.ours.transport.is_closing()))
        await pairs[0].until(lambda: any(pair.ours.heard for pair in pairs))
        assert sum(bool(pair.ours.heard) for pair in pairs) == 1
        for pair in pairs:
            pair.ours.transport.abort()
            await pair.theirs.ended.wait()

    assert run(scenario) == []


@pytest.mark.parametrize("waits", [False, True], ids=["at once", "behind what waits"])
def test_pending_data_is_read_after_write_fails(waits: bool) -> None:
    """A client may acknowledge its last item and exit while an answer is on its way to it."""

    async def scenario(loop: Loop) -> None:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        recorder = Recorder()
        stream = Stream(loop, ours, recorder)
        if waits:
            stream.write(LARGE)
        theirs.sendall(b"last words")
        theirs.close()
        stream.write(b"an answer")
        stream.write(b"another")
        await recorder.ended.wait()
        assert recorder.heard == b"last words"
        assert recorder.happened.count("lost") == 1

    assert run(scenario) == []


def test_connect_and_accept_over_unix_and_tcp(tmp_path: Path, nobody: str) -> None:
    async def scenario(loop: Loop) -> None:
        path = str(tmp_path / "socket")
        local = socket.socket(socket.AF_UNIX)
        local.bind(path)
        internet = socket.create_server(("127.0.0.1", 0))
        for listening, address in ((local, path), (internet, ("localhost", internet.getsockname()[1]))):
            accepted: list[Recorder] = []

            def make(accepted: list[Recorder] = accepted) -> Recorder:
                accepted.append(Recorder())
                return accepted[-1]

            server = Server(loop, listening, make, 10)
            recorder = Recorder()
            stream = await connect(loop, address, recorder)
            stream.write(b"hello")
            pair = Pair(loop)
            await pair.until(lambda: accepted and accepted[0].heard == b"hello")
            raw = stream.get_extra_info("socket")
            if isinstance(address, tuple):
                assert raw.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
                assert stream.get_extra_info("peername") == internet.getsockname()
            server.close()
            server.close()
            stream.close()
            await accepted[0].ended.wait()
            pair.ours.transport.abort()
            await pair.theirs.ended.wait()
            listening.close()
        host, port = nobody.split(":")
        with pytest.raises(ConnectionRefusedError):
            await connect(loop, (host, int(port)), Recorder())

    assert run(scenario) == []


def test_accept_retries_after_descriptor_exhaustion(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(streams, "ACCEPT_PAUSE_S", 0.0)

    class Listening:
        """A socket that has no descriptor left for the first two."""

        def __init__(self, real: socket.socket) -> None:
            self.real = real
            self.refusals = 2

        def accept(self) -> tuple[socket.socket, Any]:
            if self.refusals:
                self.refusals -= 1
                raise OSError(errno.EMFILE, "too many open files")
            return self.real.accept()

        def __getattr__(self, name: str) -> Any:
            return getattr(self.real, name)

    async def scenario(loop: Loop) -> None:
        listening = socket.create_server(("127.0.0.1", 0))
        accepted: list[Recorder] = []

        def make() -> Recorder:
            accepted.append(Recorder())
            return accepted[-1]

        server = Server(loop, Listening(listening), make, 10)  # type: ignore[arg-type]
        stream = await connect(loop, ("127.0.0.1", listening.getsockname()[1]), Recorder())
        pair = Pair(loop)
        await pair.until(lambda: accepted)
        pair.ours.transport.abort()
        await pair.theirs.ended.wait()
        stream.close()
        await accepted[0].ended.wait()
        server.close()
        listening.close()

    assert run(scenario) == []


def test_accept_backs_off_on_broken_listening_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another process that shares the socket has shut it down, so it is always ready and `accept` always fails."""
    monkeypatch.setattr(streams, "ACCEPT_PAUSE_S", 3600.0)

    async def scenario(loop: Loop) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listening:
            server = Server(loop, listening, Recorder, 10)
            listening.shutdown(socket.SHUT_RDWR)
            for _ in range(50):
                await asyncio.sleep(0)
            server.close()

    (error,) = run(scenario)
    assert isinstance(error, OSError)
    assert error.errno == errno.EINVAL


@pytest.mark.parametrize("address", ["/a\0b", ("a\0b", 80), ("a" * 100 + ".example", 80)])
def test_connect_to_malformed_address_raises_oserror(address: Any) -> None:
    """Callers handle only OSError, and the name may come from a peer."""

    async def scenario(loop: Loop) -> None:
        with pytest.raises(OSError):
            await connect(loop, address, Recorder())

    assert run(scenario) == []


def test_connect_to_unresponsive_host_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel alone would retry for two minutes, with long pauses in which the host may be back."""
    monkeypatch.setattr(streams, "CONNECT_S", 0.1)

    async def scenario(loop: Loop) -> None:
        with socket.create_server(("127.0.0.1", 0), backlog=0) as full, contextlib.ExitStack() as others:
            for _ in range(3):  # fills the backlog, so that the next one gets no answer
                other = others.enter_context(socket.socket())
                other.setblocking(False)
                other.connect_ex(full.getsockname())
            with pytest.raises(TimeoutError):
                await connect(loop, full.getsockname(), Recorder())

    run(scenario)


def test_closing_stream_ends_when_its_remaining_data_cannot_be_written() -> None:
    """It no longer reads, so no end of input would free its descriptor."""

    async def scenario(loop: Loop) -> None:
        pair = Pair(loop)
        pair.ours.transport.write(LARGE)
        pair.ours.transport.close()
        pair.theirs.transport.abort()
        await pair.until(pair.ours.ended.is_set)
        assert pair.ours.happened.count("lost") == 1

    assert run(scenario) == []
