# SPDX-License-Identifier: Apache-2.0
"""Tries a use on an object, and checks its result and the state that it leaves.

The steps are coroutines, so that threads and tasks share them. For a row of threads they never suspend, and run
without an event loop.
"""

import asyncio
import contextlib
import inspect
import threading
import time
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from typing import Any

from dthreading._client.holds import records
from dthreading.objects import session_losses
from tests.system.situations.table import UNCHANGED, Row, Stopped, Subject, Use

HEAD_START_S = 0.001
"""How long another thread lets a use begin to wait. The result must be the same if that is not enough."""


async def resolved(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


def run(row: Row, steps: Coroutine[Any, Any, Any]) -> Any:
    """Run the coroutine, in an event loop if the row needs one."""
    if row.is_async:
        return asyncio.run(steps)
    try:
        steps.send(None)
    except StopIteration as stop:
        return stop.value
    raise AssertionError("a row of threads has awaited something")


class Trial:
    """One use of one object. Its state is read through `observed`, which by default is the same proxy."""

    def __init__(self, row: Row, use: Use, used: Any, observed: Any = None) -> None:
        self.row, self.use, self.used = row, use, used
        self.observed = used if observed is None else observed
        self.before: Any = None

    @property
    def after(self) -> Any:
        """The state that the complete use must leave."""
        return self.before if self.use.leaves is UNCHANGED else self.use.leaves

    @property
    def if_stopped(self) -> list[Any]:
        """The states that it may leave if it is interrupted or cancelled."""
        states = {Stopped.UNDONE: [self.before], Stopped.DONE: [self.after], Stopped.EITHER: [self.before, self.after]}
        return [*states[self.use.stopped or self.row.stopped], *self.use.partly]

    async def state(self) -> Any:
        return await resolved(self.row.state(self.observed))

    async def fill(self) -> Trial:
        if self.use.given is not None:
            await resolved(self.use.given(self.used))
        return self

    async def begin(self) -> Trial:
        if self.use.holding is not None:
            await resolved(self.use.holding(self.used))
        self.before = await self.state()
        return self

    async def prepare(self) -> Trial:
        return await (await self.fill()).begin()

    @contextlib.asynccontextmanager
    async def accompanied(self) -> AsyncIterator[None]:
        """Run the use's `meanwhile` beside the block, and wait for it."""
        if (meanwhile := self.use.meanwhile) is None:
            yield
        elif self.row.is_async:

            async def in_task() -> None:
                await resolved(meanwhile(self.used))

            task = asyncio.create_task(in_task())
            yield
            await task
        else:
            errors = []

            def in_thread() -> None:
                time.sleep(HEAD_START_S)
                try:
                    meanwhile(self.used)
                except Exception as error:
                    errors.append(error)

            thread = threading.Thread(target=in_thread, daemon=True)
            thread.start()
            yield
            thread.join()
            assert not errors, f"the other thread has raised {errors[0]!r}"

    async def call(self) -> None:
        """Make the call, and check what it returns or raises."""
        try:
            result = await resolved(self.use.call(self.used))
        except self.use.errors:
            return
        assert self.use.raises is None, f"it has returned {result!r}"
        assert result == self.use.returns, f"it has returned {result!r}, not {self.use.returns!r}"

    async def expect(self, *states: Any) -> Any:
        """Check that the object has one of these states, and return it."""
        state = await self.state()
        assert state in states, f"the state is {state!r}, not {' or '.join(map(repr, states))}"
        return state

    async def complete(self) -> None:
        """Make the use of the prepared object, and check all that must be true of it."""
        async with self.accompanied():
            await self.call()
        await self.expect(self.after)


async def try_use(row: Row, use: Use, used: Any) -> None:
    await (await Trial(row, use, used).prepare()).complete()


async def failure_of(use: Use, steps: Awaitable[None]) -> list[str]:
    """Await the steps, and return the description of their failure, if there is one."""
    try:
        await steps
    except Exception as error:
        lines = traceback.format_exception(error, limit=0 if isinstance(error, AssertionError) else -4)
        return [f"{use}\n{''.join(lines)}"]
    return []


def for_each_use(subject: Subject, check: Callable[[Subject, Use], Awaitable[None]]) -> list[str]:
    """Run `check` for each use of the subject, and return the failures."""

    async def each() -> list[str]:
        return [failure for use in subject.row.uses for failure in await failure_of(use, check(subject, use))]

    return run(subject.row, each())


async def check_plain(subject: Subject, use: Use) -> None:
    await try_use(subject.row, use, subject.make())


def forget_holds() -> None:
    """Forget the locks, permits, tasks and leaderships that earlier uses have left."""
    records.forget_all()
    for elections in session_losses._active_terms.values():
        for by_session in elections.values():
            for term in by_session.values():
                term.held = None
    session_losses._active_terms.clear()
