# SPDX-License-Identifier: Apache-2.0
"""The daemon's event loop: the guarantees of its streams, and the order of callbacks."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import select
import socket
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from replicas.daemon.process.loop import Loop
from replicas.daemon.sockets import streams
from replicas.daemon.sockets.streams import Server, Stream, connect

LARGE = bytes(range(256)) * 40_000
"""More than any socket takes at once."""


class Talker(asyncio.BufferedProtocol):
    """Notes what happens to it."""

    def __init__(self) -> None:
        self.transport: Any = None
        self.heard = bytearray()
        self.happened: list[str] = []
        self.ended = asyncio.Event()
        self.on_data: Callable[[], None] = lambda: None
        self._buffer = bytearray(65536)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport
        self.happened.append("made")

    def get_buffer(self, sizehint: int) -> bytearray:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self.heard += self._buffer[:nbytes]
        self.on_data()

    def pause_writing(self) -> None:
        self.happened.append("pause")

    def resume_writing(self) -> None:
        self.happened.append("resume")

    def connection_lost(self, exc: Exception | None) -> None:
        self.happened.append("lost")
        self.ended.set()


class Pair:
    """Two talkers that are connected."""

    def __init__(self, loop: Loop) -> None:
        self.loop = loop
        ours, theirs = socket.socketpair()
        self.ours, self.theirs = Talker(), Talker()
        for end, talker in ((ours, self.ours), (theirs, self.theirs)):
            end.setblocking(False)
            Stream(loop, end, talker)

    async def until(self, condition: Callable[[], object]) -> None:
        async with asyncio.timeout(20):
            while not condition():  # noqa: ASYNC110 - whatever it is, it takes some turns of the loop
                await asyncio.sleep(0)


def run(story: Callable[[Loop], Awaitable[None]]) -> list[BaseException]:
    """Run it in a loop; what callbacks raised."""
    raised: list[BaseException] = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, Loop)
        loop.set_exception_handler(lambda _, context: raised.append(context["exception"]))
        await story(loop)

    with asyncio.Runner(loop_factory=Loop) as runner:
        runner.run(main())
    return raised


def test_stream_delivers_in_order_with_flow_control() -> None:
    async def story(loop: Loop) -> None:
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

    assert run(story) == []


def test_close_flushes_and_abort_discards() -> None:
    async def story(loop: Loop) -> None:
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

    assert run(story) == []


def test_connection_lost_is_called_once_and_deferred() -> None:
    async def story(loop: Loop) -> None:
        pair = Pair(loop)
        for _ in range(2):
            pair.ours.transport.close()
            pair.ours.transport.abort()
        assert pair.ours.happened == ["made"]
        await pair.ours.ended.wait()
        await pair.theirs.ended.wait()
        assert pair.ours.happened == pair.theirs.happened == ["made", "lost"]

    assert run(story) == []


def test_no_data_is_delivered_after_abort() -> None:
    """Two connections are ready in one select, and serving the first ends the second."""

    async def story(loop: Loop) -> None:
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

    assert run(story) == []


@pytest.mark.parametrize("waits", [False, True], ids=["at once", "behind what waits"])
def test_pending_data_is_read_after_write_fails(waits: bool) -> None:
    """A client that ends behind its last item has said that it has it, whatever was on its way to it."""

    async def story(loop: Loop) -> None:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        talker = Talker()
        stream = Stream(loop, ours, talker)
        if waits:
            stream.write(LARGE)
        theirs.sendall(b"last words")
        theirs.close()
        stream.write(b"an answer")
        stream.write(b"another")
        await talker.ended.wait()
        assert talker.heard == b"last words"
        assert talker.happened.count("lost") == 1

    assert run(story) == []


def test_soon_runs_after_ready_sockets_and_before_next_poll() -> None:
    async def story(loop: Loop) -> None:
        order: list[str] = []
        pairs = [Pair(loop) for _ in range(3)]
        for pair in pairs:

            def heard() -> None:
                order.append("heard")
                if order.count("heard") == 1:
                    loop.soon(lambda: order.append("turn"))

            pair.ours.on_data = heard
            pair.theirs.transport.write(b"!")
        await pairs[0].until(lambda: "turn" in order)
        assert order == ["heard", "heard", "heard", "turn"]
        outside: list[str] = []
        loop.soon(lambda: outside.append("turn"))
        assert not outside
        await asyncio.sleep(0)
        assert outside == ["turn"]
        for pair in pairs:
            pair.ours.transport.abort()
            await pair.theirs.ended.wait()

    assert run(story) == []


@pytest.mark.parametrize("asked", ["an event", "a callback", "a timer", "another thread's callback"])
def test_asyncio_callback_scheduled_by_socket_handler_wakes_loop(asked: str) -> None:
    """Nothing else happens afterwards, and the next timer is far away: without that it would be waited for."""

    async def story(loop: Loop) -> None:
        pair, happened = Pair(loop), asyncio.Event()
        thread = threading.Thread(target=loop.call_soon_threadsafe, args=(happened.set,))
        pair.ours.on_data = {
            "an event": happened.set,
            "a callback": lambda: loop.call_soon(happened.set),
            "a timer": lambda: loop.call_later(0.001, happened.set),
            "another thread's callback": thread.start,
        }[asked]
        pair.theirs.transport.write(b"!")
        async with asyncio.timeout(60):
            await happened.wait()
        pair.ours.transport.abort()
        await pair.theirs.ended.wait()

    assert run(story) == []


def test_busy_sockets_do_not_starve_timers() -> None:
    async def story(loop: Loop) -> None:
        pair, rung = Pair(loop), asyncio.Event()
        for talker in (pair.ours, pair.theirs):
            talker.on_data = lambda talker=talker: talker.transport.write(b"!")  # type: ignore[misc]
        pair.ours.transport.write(b"!")
        loop.call_later(0.01, rung.set)
        async with asyncio.timeout(60):
            await rung.wait()
        assert len(pair.theirs.heard) > 1
        pair.ours.transport.abort()
        await pair.theirs.ended.wait()

    assert run(story) == []


def test_reused_descriptor_gets_no_stale_events() -> None:
    """Of two that are ready, the first one's bytes end the second, and a new connection takes its number."""

    async def story(loop: Loop) -> None:
        pairs = [Pair(loop), Pair(loop)]
        made: list[Pair] = []
        for one, other in (pairs, pairs[::-1]):

            def replace(other: Pair = other) -> None:
                other.ours.transport.abort()
                made.append(Pair(loop))

            one.ours.on_data = replace
        descriptors = {pair.ours.transport.get_extra_info("socket").fileno() for pair in pairs}
        for pair in pairs:
            pair.theirs.transport.write(b"!")
        await pairs[0].until(lambda: made)
        new = made[0]
        assert {talker.transport.get_extra_info("socket").fileno() for talker in (new.ours, new.theirs)} & descriptors
        new.theirs.transport.write(b"hello")
        await new.until(lambda: new.ours.heard == b"hello")
        for pair in (*pairs, *made):
            pair.ours.transport.abort()
            await pair.theirs.ended.wait()

    assert run(story) == []


def test_callback_error_goes_to_handler_and_spares_other_streams() -> None:
    async def story(loop: Loop) -> None:
        pairs = [Pair(loop) for _ in range(2)]

        def broken() -> None:
            raise ZeroDivisionError

        pairs[0].ours.on_data = broken
        for pair in pairs:
            pair.theirs.transport.write(b"!")
        await pairs[1].until(lambda: all(pair.ours.heard for pair in pairs))
        for pair in pairs:
            pair.ours.transport.abort()
            await pair.theirs.ended.wait()

    assert [type(error) for error in run(story)] == [ZeroDivisionError]


def test_connect_and_accept_over_unix_and_tcp(tmp_path: Path, nobody: str) -> None:
    async def story(loop: Loop) -> None:
        path = str(tmp_path / "socket")
        local = socket.socket(socket.AF_UNIX)
        local.bind(path)
        internet = socket.create_server(("127.0.0.1", 0))
        for listening, address in ((local, path), (internet, ("localhost", internet.getsockname()[1]))):
            accepted: list[Talker] = []

            def make(accepted: list[Talker] = accepted) -> Talker:
                accepted.append(Talker())
                return accepted[-1]

            server = Server(loop, listening, make, 10)
            talker = Talker()
            stream = await connect(loop, address, talker)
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
            await connect(loop, (host, int(port)), Talker())

    assert run(story) == []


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

    async def story(loop: Loop) -> None:
        listening = socket.create_server(("127.0.0.1", 0))
        accepted: list[Talker] = []

        def make() -> Talker:
            accepted.append(Talker())
            return accepted[-1]

        server = Server(loop, Listening(listening), make, 10)  # type: ignore[arg-type]
        stream = await connect(loop, ("127.0.0.1", listening.getsockname()[1]), Talker())
        pair = Pair(loop)
        await pair.until(lambda: accepted)
        pair.ours.transport.abort()
        await pair.theirs.ended.wait()
        stream.close()
        await accepted[0].ended.wait()
        server.close()
        listening.close()

    assert run(story) == []


def test_accept_backs_off_on_broken_listening_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    """Somebody who shares it has shut it down: it is ready for ever, and every look says no."""
    monkeypatch.setattr(streams, "ACCEPT_PAUSE_S", 3600.0)

    async def story(loop: Loop) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listening:
            server = Server(loop, listening, Talker, 10)
            listening.shutdown(socket.SHUT_RDWR)
            for _ in range(50):
                await asyncio.sleep(0)
            server.close()

    (error,) = run(story)
    assert isinstance(error, OSError)
    assert error.errno == errno.EINVAL


@pytest.mark.parametrize("address", ["/a\0b", ("a\0b", 80), ("a" * 100 + ".example", 80)])
def test_connect_to_malformed_address_raises_oserror(address: Any) -> None:
    """Whoever dials is ready for an OSError: such a name may have come from anywhere."""

    async def story(loop: Loop) -> None:
        with pytest.raises(OSError):
            await connect(loop, address, Talker())

    assert run(story) == []


def test_connect_to_unresponsive_host_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel alone would try for two minutes, with pauses in which the host may long be there again."""
    monkeypatch.setattr(streams, "CONNECT_S", 0.1)

    async def story(loop: Loop) -> None:
        with socket.create_server(("127.0.0.1", 0), backlog=0) as full, contextlib.ExitStack() as others:
            for _ in range(3):  # whoever comes when its line is full gets no answer
                other = others.enter_context(socket.socket())
                other.setblocking(False)
                other.connect_ex(full.getsockname())
            with pytest.raises(TimeoutError):
                await connect(loop, full.getsockname(), Talker())

    run(story)


def test_rescheduled_alarm_fires_once_at_new_time() -> None:
    """Moved forward, it is not waited out; and nothing of asyncio's has to be due for it."""

    async def story(loop: Loop) -> None:
        rung: asyncio.Queue[float] = asyncio.Queue()
        loop.sockets.alarm = lambda: rung.put_nowait(loop.time())
        loop.sockets.alarm_s = loop.time() + 3000
        await asyncio.sleep(0)
        loop.sockets.alarm_s = due_s = loop.time() + 0.01
        assert await rung.get() >= due_s
        await asyncio.sleep(0)
        assert rung.empty()

    assert run(story) == []
