# SPDX-License-Identifier: Apache-2.0
"""The daemon's event loop: the order of callbacks, and their errors."""

import asyncio
import threading

import pytest

from replicas.daemon.process.loop import Loop
from tests.replicas.daemon.stream_pairs import Pair, run


def test_soon_runs_after_ready_sockets_and_before_next_poll() -> None:
    async def scenario(loop: Loop) -> None:
        order: list[str] = []
        pairs = [Pair(loop) for _ in range(3)]
        for pair in pairs:

            def heard() -> None:
                order.append("heard")
                if order.count("heard") == 1:
                    loop.soon(lambda: order.append("soon"))

            pair.ours.on_data = heard
            pair.theirs.transport.write(b"!")
        await pairs[0].until(lambda: "soon" in order)
        assert order == ["heard", "heard", "heard", "soon"]
        outside: list[str] = []
        loop.soon(lambda: outside.append("soon"))
        assert not outside
        await asyncio.sleep(0)
        assert outside == ["soon"]
        for pair in pairs:
            pair.ours.transport.abort()
            await pair.theirs.ended.wait()

    assert run(scenario) == []


@pytest.mark.parametrize("asked", ["an event", "a callback", "a timer", "another thread's callback"])
def test_asyncio_callback_scheduled_by_socket_handler_wakes_loop(asked: str) -> None:
    """No other event follows and the next timer is far away, so a missed wake-up would hang."""

    async def scenario(loop: Loop) -> None:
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

    assert run(scenario) == []


def test_busy_sockets_do_not_starve_timers() -> None:
    async def scenario(loop: Loop) -> None:
        pair, rung = Pair(loop), asyncio.Event()
        for recorder in (pair.ours, pair.theirs):
            recorder.on_data = lambda recorder=recorder: recorder.transport.write(b"!")  # type: ignore[misc]
        pair.ours.transport.write(b"!")
        loop.call_later(0.01, rung.set)
        async with asyncio.timeout(60):
            await rung.wait()
        assert len(pair.theirs.heard) > 1
        pair.ours.transport.abort()
        await pair.theirs.ended.wait()

    assert run(scenario) == []


def test_reused_descriptor_gets_no_stale_events() -> None:
    """Two connections are ready. Serving the first closes the second, and a new one reuses its descriptor."""

    async def scenario(loop: Loop) -> None:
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
        assert {
            recorder.transport.get_extra_info("socket").fileno() for recorder in (new.ours, new.theirs)
        } & descriptors
        new.theirs.transport.write(b"hello")
        await new.until(lambda: new.ours.heard == b"hello")
        for pair in (*pairs, *made):
            pair.ours.transport.abort()
            await pair.theirs.ended.wait()

    assert run(scenario) == []


def test_callback_error_goes_to_handler_and_spares_other_streams() -> None:
    async def scenario(loop: Loop) -> None:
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

    assert [type(error) for error in run(scenario)] == [ZeroDivisionError]


def test_rescheduled_alarm_fires_once_at_new_time() -> None:
    """An alarm that is moved earlier fires then, even if asyncio has nothing to do."""

    async def scenario(loop: Loop) -> None:
        rung: asyncio.Queue[float] = asyncio.Queue()
        loop.sockets.alarm = lambda: rung.put_nowait(loop.time())
        loop.sockets.alarm_s = loop.time() + 3000
        await asyncio.sleep(0)
        loop.sockets.alarm_s = due_s = loop.time() + 0.01
        assert await rung.get() >= due_s
        await asyncio.sleep(0)
        assert rung.empty()

    assert run(scenario) == []
