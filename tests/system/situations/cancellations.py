# SPDX-License-Identifier: Apache-2.0
"""Cancels a task at each `await` of a use: while it waits, and when what it waits for has just arrived."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any

from tests.system.situations.table import Subject, Use
from tests.system.situations.trials import Trial

TURNS = 5
"""Turns of the event loop after which a cancellation that was deferred has been delivered."""


class Cancellation:
    """Cancels the current task when a coroutine suspends for the `step`th time."""

    def __init__(self, step: int, *, is_late: bool) -> None:
        self.step, self.is_late = step, is_late
        self.is_requested = False

    def __str__(self) -> str:
        return f"cancelled at await {self.step}, {'after' if self.is_late else 'before'} its result has arrived"

    def _request(self, task: asyncio.Task[Any]) -> None:
        self.is_requested = True
        task.cancel()

    def during(self, coroutine: Coroutine[Any, Any, None]) -> Cancellation:
        self._coroutine = coroutine
        return self

    def __await__(self) -> Generator[Any]:
        task, error = asyncio.current_task(), None
        for suspension in itertools.count(1):
            try:
                future = self._coroutine.send(None) if error is None else self._coroutine.throw(error)
            except StopIteration:
                return
            if suspension == self.step and self.is_late and future is not None:
                future.add_done_callback(lambda _: self._request(task))  # runs before the task's own callback
            elif suspension == self.step:
                self._request(task)
            try:
                error = yield future
            except BaseException as raised:
                error = raised


async def pass_turns() -> None:
    for _ in range(TURNS):
        await asyncio.sleep(0)


async def _is_cancelled(trial: Trial, cancellation: Cancellation, then: Callable[[], Awaitable[None]]) -> bool:
    """Make the use and go on with `then`. Check the state, and return whether CancelledError was raised."""
    has_returned = is_cancelled = False
    async with trial.accompanied():
        try:
            await cancellation.during(trial.call())
            has_returned = True
            await then()
        except asyncio.CancelledError:
            asyncio.current_task().uncancel()
            is_cancelled = True
    await pass_turns()
    await trial.expect(*([trial.after] if has_returned else trial.if_stopped))
    return is_cancelled


async def _at_each_await(check: Callable[[Cancellation], Coroutine[Any, Any, None]]) -> None:
    for is_late in (False, True):
        for step in itertools.count(1):
            cancellation = Cancellation(step, is_late=is_late)
            try:
                await asyncio.create_task(check(cancellation))
            except asyncio.CancelledError:
                raise AssertionError(f"{cancellation}: the cancellation was delivered twice") from None
            except AssertionError as error:
                raise AssertionError(f"{cancellation}: {error}") from None
            if not cancellation.is_requested:
                break


async def _prepared(subject: Subject, use: Use) -> Trial:
    return await Trial(subject.row, use, subject.make()).prepare()


async def check_cancelled(subject: Subject, use: Use) -> None:
    """The task is cancelled, and the use has either returned or left a state that it allows."""

    async def check(cancellation: Cancellation) -> None:
        is_cancelled = await _is_cancelled(await _prepared(subject, use), cancellation, pass_turns)
        assert is_cancelled == cancellation.is_requested, "the cancellation was lost"

    await _at_each_await(check)


async def check_cancelled_in_loop(subject: Subject, use: Use) -> None:
    """A task that awaits nothing but such uses is cancelled before the next one has any effect."""

    async def check(cancellation: Cancellation) -> None:
        first, second = await _prepared(subject, use), await _prepared(subject, use)

        async def go_on() -> None:
            if cancellation.is_requested:
                await second.call()

        is_cancelled = await _is_cancelled(first, cancellation, go_on)
        assert is_cancelled == cancellation.is_requested, "the next call was not cancelled"
        await second.expect(second.before, *(second.if_stopped if use.raises or use.partly else ()))

    await _at_each_await(check)


async def check_cancellation_swallowed(subject: Subject, use: Use) -> None:
    """A task that catches its cancellation without `uncancel` can go on, and can be cancelled again."""

    async def check(cancellation: Cancellation) -> None:
        trials = [await _prepared(subject, use) for _ in range(3)]
        async with trials[0].accompanied():
            try:
                await cancellation.during(trials[0].call())
                await pass_turns()
            except asyncio.CancelledError:
                pass
        await trials[1].complete()
        again = Cancellation(cancellation.step, is_late=cancellation.is_late)
        assert await _is_cancelled(trials[2], again, pass_turns) == again.is_requested, "the second one was lost"

    await _at_each_await(check)
