# SPDX-License-Identifier: Apache-2.0
"""Warns, once for each `redeliver=True` queue, when an item may miss its redelivery, or stay taken.

Both can be intended: a worker may mark its sentinel as done while it exits, or leave `task_done()` to another thread.
"""

import sys
import traceback
from typing import Final
lazy from collections.abc import Callable

from dthreading._client.process.logger import in_background, logger
from dthreading._client.process.stacks import places
from dthreading._client.session.calls import NO_SESSION
from dthreading._system import unpatched
from dthreading._system.os_calls import getpid
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.proxies.holding.permits_and_tasks import Taken
lazy from dthreading._client.session.calls import Target

__all__ = [
    "caller_place",
    "check_task_done",
    "interrupt_of_thread",
    "redelivers",
    "thread_gave_back",
    "thread_took",
    "warn_of_ended_taker",
]

_warned: Final[set[tuple[str, str, str] | str]] = set()
"""The (namespace, name) of each queue that has had its warning.

A program may make countless private queues, so for those the key is the "file:line" in the warning.
"""


def redelivers(target: Target) -> bool:
    """Whether that queue was made with `redeliver=True`."""
    _, redeliver, *_ = target.arguments  # in the order of `QueueOptions`
    return bool(redeliver)


def caller_place() -> str:
    """The program's innermost line, as "file:line"."""
    frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))  # noqa: SLF001 - as `warnings` does
    return next(iter(places(frames)), "?")


def _warn(target: Target, place: str, problem: str) -> None:
    key: tuple[str, str, str] | str = target.address
    if target.lifetime == Lifetime.PRIVATE:
        key = place
    if key not in _warned:
        _warned.add(key)
        logger.warning(
            "%s: %s has redeliver=True, and %s. `with queue.task() as item:` acknowledges exactly its own item, and"
            " returns it after an error or a cancellation", place, target, problem,
        )  # fmt: skip


def check_task_done(target: Target, *, is_cancelled: bool = False) -> None:
    """Warns if a `task_done` may mark an item as done whose work was interrupted."""
    error = sys.exception()  # set if `task_done` is called in a `finally` or `except` clause
    is_exiting = error is not None and not isinstance(error, (Exception, GeneratorExit))
    if is_cancelled or is_exiting:
        problem = "task_done() runs during a cancellation or an exit, so an unfinished item may count as done"
        _warn(target, caller_place(), problem)


def warn_of_ended_taker(target: Target, place: str, taker: str) -> None:
    """Warns that a thread or task has ended with an item that it took at `place`."""
    problem = f"a {taker} has ended without task_done() for the item that it took here, which stays taken"
    _warn(target, place, problem + " until another calls task_done() or the process ends")


class _UnfinishedItems:
    """Counts one thread's unfinished items of one queue, and warns if the thread ends with some.

    Only the thread's local data refers to this object, so `__del__` runs when the thread ends.
    """

    def __init__(self, target: Target, taken: Taken) -> None:
        self.target = target
        self.taken = taken
        self.count = 0
        self.session = NO_SESSION
        """The session of the latest get."""
        self.place = caller_place()
        """The line of the first get."""
        self.process = getpid()
        self.handled = sys.exception()
        """The exception that the thread was handling at the first get, and which has therefore interrupted no item."""

    def __del__(self, is_finalizing: Callable[[], bool] = sys.is_finalizing) -> None:
        # `is_finalizing` is a default argument, since the module's globals may be gone by now.
        # At interpreter shutdown the items are redelivered anyway, and in a forked child they are the parent's.
        if self.count <= 0 or is_finalizing() or self.process != getpid():
            return
        if self.taken.has(self.session):  # otherwise another thread has called `task_done` for them
            with in_background():  # this thread is being torn down, and must not run log handlers
                warn_of_ended_taker(self.target, self.place, "thread")


class _Own(unpatched.local):
    """The calling thread's unfinished items, by the record of their queue."""

    def __init__(self) -> None:
        self.items: dict[Taken, _UnfinishedItems] = {}


_own: Final = _Own()


def thread_took(target: Target, taken: Taken, session: int, n: int) -> None:
    """Notes that the calling thread has taken `n` items."""
    items = _own.items.get(taken)
    if items is None:
        items = _own.items.setdefault(taken, _UnfinishedItems(target, taken))
    items.count += n
    items.session = session


def interrupt_of_thread(taken: Taken) -> KeyboardInterrupt | None:
    """Returns the KeyboardInterrupt that the calling thread is handling, if that came after it had taken an item."""
    error, items = sys.exception(), _own.items.get(taken)
    return error if isinstance(error, KeyboardInterrupt) and items and error is not items.handled else None


def thread_gave_back(taken: Taken, n: int) -> None:
    """Notes that the calling thread has finished `n` items, or has put them back."""
    if (items := _own.items.get(taken)) is not None:
        items.count -= n
        if items.count <= 0:
            del _own.items[taken]
