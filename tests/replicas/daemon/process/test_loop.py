# SPDX-License-Identifier: Apache-2.0
"""The daemon's event loop: the order of callbacks, and their errors."""

from __future__ import annotations

import asyncio
import threading

import pytest

from replicas.daemon.process.loop import Loop
from tests.replicas.daemon.stream_pairs import Pair, run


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
