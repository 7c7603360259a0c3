# SPDX-License-Identifier: Apache-2.0
"""An interrupt in the callback that wakes a loop's tasks loses no wake-up."""

import asyncio
import itertools
from contextlib import closing

import pytest

from dthreading._client.transport.loop_wakeups import LoopSleeper
from tests.system.situations.interrupts import Interrupt


def run_once(loop):
    loop.stop()
    loop.run_forever()


def make_sleeper(loop, on_closed):
    async def make():
        return LoopSleeper(on_closed)

    return loop.run_until_complete(make())


@pytest.mark.parametrize("is_handling", [False, True], ids=["after the handler", "inside the handler"])
def test_loop_goes_on_waking_its_tasks_after_an_interrupted_delivery(is_handling):
    """`asyncio.run` cancels the remaining tasks while the traceback still keeps the delivery alive."""
    for step in itertools.count(1):
        with closing(asyncio.new_event_loop()) as loop:
            closings = []
            sleepers = [make_sleeper(loop, lambda closings=closings: closings.append(True)) for _ in range(3)]
            for sleeper in sleepers:
                sleeper.wake()
            handles = [loop._ready.popleft()]
            interrupt = Interrupt(KeyboardInterrupt, step, set())
            interrupt.call(lambda handles: handles[0]._run(), handles)
            if interrupt.left > 0:
                break
            if is_handling:
                sleepers.append(make_sleeper(loop, on_closed=None))
                sleepers[-1].wake()
            else:
                handles.clear()
            run_once(loop)
            assert all(sleeper.future.done() for sleeper in sleepers), str(interrupt)
            assert not closings, str(interrupt)
    assert step > 5


def test_open_loop_that_refuses_callbacks_counts_as_closed(monkeypatch):
    """A toolkit's loop does that once its application is gone."""

    def refuse(*_):
        raise RuntimeError("the application has been deleted")

    with closing(asyncio.new_event_loop()) as loop:
        closings = []
        sleeper = make_sleeper(loop, lambda: closings.append(True))
        monkeypatch.setattr(loop, "call_soon_threadsafe", refuse)
        sleeper.wake()
        assert closings == [True]
