# SPDX-License-Identifier: Apache-2.0
"""Warns, once for each `redeliver=True` queue, when a plain `task_done()` may acknowledge the wrong item."""

from __future__ import annotations

import os
import sys
import threading
import traceback
from typing import TYPE_CHECKING, Final

from dthreading._client.process.logger import in_background, logger
from dthreading._client.process.thread_ids import places
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from dthreading._client.proxies.holding.permits_and_tasks import Taken
    from dthreading._client.session.calls import Target

__all__ = ["caller_place", "check_task_done", "redelivers", "thread_gave_back", "thread_took", "warn_of_ended_taker"]

_warned: Final[set[object]] = set()
"""The named queues that were warned of; for private ones, which may be countless, the lines."""


def redelivers(target: Target) -> bool:
    """Whether that queue was made with `redeliver=True`."""
    return bool(target.arguments[1])


def caller_place() -> str:
    """The program's innermost line, as "file:line"."""
    frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))  # noqa: SLF001 - as `warnings` does
    return next(iter(places(frames)), "?")


def _warn(target: Target, place: str, what: str) -> None:
    key = place if target.lifetime == Lifetime.PRIVATE else (target.namespace, target.name)
    if key not in _warned:
        _warned.add(key)
        logger.warning(
            "%s: %s has redeliver=True, and %s. `with queue.task() as item:` acknowledges exactly its own item, and"
            " returns it after an error or a cancellation", place, target, what,
        )  # fmt: skip


def check_task_done(target: Target, n: int, choices: int, *, is_cancelled: bool = False) -> None:
    """Checks a `task_done(n)` that could mean any of `choices` items."""
    error = sys.exception()
    if is_cancelled or not (error is None or isinstance(error, (Exception, GeneratorExit))):
        what = "task_done() runs during a cancellation or an exit, so an unfinished item may count as done"
        _warn(target, caller_place(), what)
    elif choices > n:
        what = f"task_done() has to guess which of {choices} items is done; it acknowledges the oldest"
        _warn(target, caller_place(), what)


def warn_of_ended_taker(target: Target, place: str, taker: str) -> None:
    """Warns that a thread or task has ended with an item that it took at `place`."""
    what = f"a {taker} has ended without task_done() for the item that it took here, which stays taken"
    _warn(target, place, what + " until another calls task_done() or the process ends")


class _ThreadsItems:
    """What one thread has taken from one queue. It is finalized when that thread ends."""

    def __init__(self, target: Target, taken: Taken) -> None:
        self.target, self.taken = target, taken
        self.count = self.session = 0
        self.place = caller_place()
        self.process = os.getpid()

    def __del__(self, is_finalizing: object = sys.is_finalizing) -> None:
        if self.count <= 0 or is_finalizing() or self.process != os.getpid():  # type: ignore[operator]
            return
        if self.taken.has(self.session):
            with in_background():  # what is left of this thread must not run handlers
                warn_of_ended_taker(self.target, self.place, "thread")


class _Own(threading.local):
    def __init__(self) -> None:
        self.items: dict[Taken, _ThreadsItems] = {}


_own: Final = _Own()


def thread_took(target: Target, taken: Taken, session: int, n: int) -> None:
    """Notes that the calling thread has taken `n` items."""
    items = _own.items.get(taken) or _own.items.setdefault(taken, _ThreadsItems(target, taken))
    items.count += n
    items.session = session


def thread_gave_back(taken: Taken, n: int) -> None:
    """Notes a `task_done(n)` of the calling thread."""
    if (items := _own.items.get(taken)) is not None:
        items.count -= n
        if items.count <= 0:
            del _own.items[taken]
