# SPDX-License-Identifier: Apache-2.0
"""Shares the work for the overview among its viewers.

Time is divided into *rounds* of a few seconds. Within a round, the task for each key is started only once.
"""

import asyncio
from collections.abc import Callable, Coroutine, Hashable
from functools import partial
from typing import Any, Final

__all__ = ["RoundCache"]

ROUND_S: Final = 2.0
ROUND_S_MAX: Final = 20.0
"""The bounds of a round's length, which grows with the last round's work: many viewers must not slow clients down."""

WORK_PER_S: Final = 20
"""The budget of work, in queries per second. It amounts to less than a hundredth of a core."""

IDLE_S: Final = 10.0
"""How long after the last round the cache counts as idle, unless a task is still running."""

PATIENCE_S: Final = 0.3
"""How long `latest_results` waits for programs and other members. Later answers are used in the next round."""


class RoundCache:
    """The tasks of this round, by key. `on_idle` is called when no further round has begun.

    Rounds do not advance by themselves: call `begin_round_if_due` before serving a request.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, on_idle: Callable[[], None]) -> None:
        self._loop = loop
        self._on_idle = on_idle
        self._tasks: dict[Hashable, asyncio.Task[Any]] = {}
        self._finished: dict[Hashable, asyncio.Task[Any]] = {}
        """The task that has finished last, for each key of this round and the last one."""
        self._work = 0
        """The cost of this round's tasks, in queries."""
        self.length_s = ROUND_S
        """The length of this round."""
        self._ends_s = 0.0
        self._idle_timer: asyncio.TimerHandle | None = None

    @property
    def remaining_s(self) -> float:
        """The time until this round is over; negative afterwards."""
        return self._ends_s - self._loop.time()

    def begin_round_if_due(self) -> None:
        """Begins the next round if this one is over. The more work this one had, the longer the next lasts."""
        if self.remaining_s > 0:
            return
        self.length_s = min(max(ROUND_S, self._work / WORK_PER_S), ROUND_S_MAX)
        self._finished = {key: task for key, task in self._finished.items() if key in self._tasks}
        self._tasks = {}
        self._work = 0
        self._ends_s = self._loop.time() + self.length_s
        if self._idle_timer is not None:
            self._idle_timer.cancel()
        self._idle_timer = self._loop.call_later(self.length_s + IDLE_S, self._check_idle)

    def _check_idle(self) -> None:
        if all(task.done() for task in self._tasks.values()):
            self._on_idle()
        else:
            self._idle_timer = self._loop.call_later(IDLE_S, self._check_idle)

    def clear(self) -> None:
        """Forgets all tasks, without cancelling them."""
        self._tasks = {}
        self._finished = {}
        self._work = 0

    def once[T](
        self, key: Hashable, make: Callable[[], Coroutine[object, None, T]], *, work: int = 1
    ) -> asyncio.Task[T]:
        """Returns this round's task for `key`. If there is none, it is started, and costs as much as `work` queries."""
        if key not in self._tasks:
            task = self._loop.create_task(make())
            task.add_done_callback(partial(self._on_done, key))
            self._tasks[key] = task
            self._work += work
        return self._tasks[key]

    def _on_done(self, key: Hashable, task: asyncio.Task[Any]) -> None:
        if not task.cancelled():
            task.exception()  # marks it as retrieved, or it would end the replica. Awaiters still get it.
            self._finished[key] = task

    async def latest_results[K: Hashable, T](self, tasks: dict[K, asyncio.Task[T]]) -> dict[K, T]:
        """Waits briefly for tasks of `once`, and returns their results by the same keys.

        An unfinished task is represented by its key's latest result, if any, so that a stalled member delays
        nobody. Otherwise its key is left out. If a task whose result is used has failed, its exception is raised.
        """
        if waiting := [task for task in tasks.values() if not task.done()]:
            await asyncio.wait(waiting, timeout=PATIENCE_S)
        results = {}
        for key, task in tasks.items():
            if task.done():
                results[key] = task.result()
            elif key in self._finished:
                results[key] = self._finished[key].result()
        return results
