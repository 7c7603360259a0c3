# SPDX-License-Identifier: Apache-2.0
"""Keeps `finally: queue.task_done()` from losing a job at Ctrl-C or a cancellation, if the queue has `redeliver=True`.

Many workers are written like this:

    job = jobs.get()
    try:
        work(job)
    finally:
        jobs.task_done()

If Ctrl-C ends that worker, the job is unfinished, and must be delivered again as after a kill. But the program may also
catch the exception and go on, as `asyncio.timeout` does. It has then given the job up, and `join()` must return.

`task_done()` cannot know yet which of the two will happen. So during a KeyboardInterrupt or CancelledError it only
records an `InterruptedTasks`, and the items stay taken. A watcher then waits until the *taker*, which is the thread or
task that got the items, has either ended by that exception or gone on. This module watches threads, and
`dthreading.asyncio._queue_takers` watches tasks. If the process ends first, the items go back with its session.

A watcher is late by some milliseconds, during which the items still block their ids and lanes. The taker itself must
not notice that: its next `get_nowait()` would raise `Empty`, for example. So such calls begin with `catch_up`.
"""

import contextvars
import sys
from functools import partial
from typing import Final
lazy from collections.abc import Callable

from dthreading._client.calls import runtime
from dthreading._client.process.endless_thread import EndlessThread
from dthreading._client.process.interpreter import InternalLock
from dthreading._client.process.logger import logger
from dthreading._client.proxies import joint_calls
from dthreading._client.proxies.process_records import ItemOrigin
from dthreading._client.queues import deferred_tasks
from dthreading._system import unpatched
from dthreading._system.os_calls import monotonic, sleep
from dthreading.errors import DThreadingError, LockLost
lazy from dthreading._client.proxies.holding.grants import Grants
lazy from dthreading._client.proxies.holding.releases import Giving
lazy from dthreading._client.session.calls import Target

CHECK_EVERY_S: Final = 0.05
"""How often a watcher looks at its taker. An ordinary `task_done()` may take as long to reach the group."""

HANDLING_S_MAX: Final = 30.0
"""A taker that still handles the exception after this time has gone on. Its handler may wait for somebody's `join()`.

Kubernetes gives a pod the same time to stop.
"""

INTERRUPTED_TASK_DONE: Final = "interrupted task_done"
"""The operation that is announced to each `History`, whose models take every `task_done()` to finish its item."""

_THREAD_STARTERS: Final = frozenset({"threading", "multiprocessing.process"})
"""These modules catch an exception that ends a thread or a child process, in order to print it."""


class InterruptedTasks:
    """The calls of `task_done()` that one taker has made on one queue during an interrupt.

    Args:
        record: the process's record of the items that it has taken from the queue.
        target: the queue.
        taker: the token of the thread or task.
        report: tells the group that tasks are done.
        send: sends an operation and its arguments to the queue.

    """

    def __init__(
        self,
        record: Grants,
        target: Target,
        taker: int,
        report: Callable[[Giving], object],
        send: Callable[..., object],
    ) -> None:
        self._key = record, taker
        self._target = target
        self._report = report
        self._send = send
        self._client = runtime.client(target.group)
        self._count = 0
        self._ends_at = monotonic() + HANDLING_S_MAX
        self.check_caller: Callable[[], None] | None = None
        """Settles the tasks if the caller is their taker, and has left the interrupt behind. The watcher sets it."""

    def add(self, n: int, start_watcher: Callable[[], object]) -> bool:
        """Records a `task_done(n)`. Returns False instead if the taker has fewer items of its own.

        The first call of a taker starts its watcher. Later calls are added to the first, until that is settled.
        """
        record, taker = self._key
        with _updating:
            first = _unsettled.get(self._key, self)
            own = record.latest_of(taker)
            if own is None or record.count(own.session, taker) < first._count + n:  # noqa: SLF001 - of this class
                return False
            first._count += n  # noqa: SLF001
            _unsettled[self._key] = first
        if first is self:
            _own_keys.set((*filter(_unsettled.__contains__, _own_keys.get()), self._key))
            joint_calls.announce(INTERRUPTED_TASK_DONE, [self._target])
            start_watcher()
        return True

    @property
    def is_worth_watching(self) -> bool:
        """Whether the tasks are unsettled, and their taker has not used up `HANDLING_S_MAX`."""
        return _unsettled.get(self._key) is self and monotonic() < self._ends_at

    def settle(self, *, has_ended: bool) -> None:
        """Sends the taker's items back if the interrupt `has_ended` it, and otherwise reports the tasks as done.

        All its items go back, since `task_done()` does not say which are finished. Only the first call has an effect.
        """
        record, taker = self._key
        with _updating:
            if _unsettled.get(self._key) is not self:
                return
            del _unsettled[self._key]
        self.check_caller = None  # it refers to this object, and would keep the interrupt's frames alive
        if not runtime.is_current(self._client):
            return  # the items went back with that client's session, and a call could reach the next test's group
        try:
            if has_ended:
                for grant in deferred_tasks.forget_items_of(record, self._target, taker):
                    if isinstance(origin := grant.deletion_marks, ItemOrigin) and origin.restore_originals is not None:
                        origin.restore_originals()
                    self._send("fail_block", grant.token, grant.session, "its worker was interrupted")
                    # A group below `INTERRUPTED_TASKS_SINCE` ignores that call. In any other, this one finds nothing.
                    self._send("put_back", grant.token, (), ())
            # Even with 0 tasks, this reports those of other callers that were waiting for the taker's items.
            deferred_tasks.report_if_certain(record, self._target, taker, 0 if has_ended else self._count, self._report)
        except LockLost:  # the session has ended, which has returned the items
            pass
        except (DThreadingError, ValueError) as error:  # the caller of `task_done()` is no longer there to get it
            logger.warning("%s: a task_done() that was called during an interrupt has failed: %r", self._target, error)


_unsettled: Final[dict[tuple[Grants, int], InterruptedTasks]] = {}
"""By the queue's record and the taker's token."""

_updating: Final = InternalLock()

_own_keys: Final = contextvars.ContextVar[tuple[tuple["Grants", int], ...]]("interrupted_tasks", default=())
"""The keys that the calling thread or task has added to `_unsettled`. A task inherits those of its creator."""


def _own_unsettled() -> list[InterruptedTasks]:
    return [tasks for tasks in map(_unsettled.get, _own_keys.get()) if tasks is not None]


def catch_up() -> None:
    """Settles the caller's interrupted tasks ahead of their watcher, unless it is still handling the interrupt."""
    if _unsettled:
        for tasks in _own_unsettled():
            if (check_caller := tasks.check_caller) is not None:
                check_caller()


def has_unsettled(target: Target) -> bool:
    """Returns whether the caller has interrupted tasks in that queue."""
    return bool(_unsettled) and any(tasks._target.address == target.address for tasks in _own_unsettled())  # noqa: SLF001


def before_join(record: Grants, taker: int) -> None:
    """Counts the caller's interrupted tasks as done, since its `join()` would otherwise wait for the caller itself."""
    if (tasks := _unsettled.get((record, taker))) is not None:
        tasks.settle(has_ended=False)


def start_watching_thread(tasks: InterruptedTasks, interrupt: BaseException) -> None:
    """Starts a thread that settles the tasks of the calling thread, which is handling that interrupt.

    The watcher is a daemon only if the caller is one. So an exit waits for its decision, before the session is closed.
    """
    taker = runtime.thread_token()

    def check_caller() -> None:
        if runtime.thread_token() == taker and not comes_from(sys.exception(), interrupt):
            tasks.settle(has_ended=_has_ended_thread(interrupt))

    tasks.check_caller = check_caller
    watch = partial(contextvars.copy_context().run, _watch_thread, tasks, interrupt, unpatched.get_ident())
    try:
        EndlessThread(target=watch, name="dthreading-interrupt").start()
    except RuntimeError:  # no thread can start, so the outcome will never be known: deliver twice rather than never
        tasks.settle(has_ended=True)


def _watch_thread(tasks: InterruptedTasks, interrupt: BaseException, thread: int) -> None:
    """Waits until the thread no longer handles the interrupt, and then settles its tasks.

    On its way from one handler to the next, an exception is handled by none. So we must see that twice in a row.
    """
    checks_unhandled = 0
    while checks_unhandled < 2 and tasks.is_worth_watching:
        sleep(CHECK_EVERY_S)
        handled = sys._current_exceptions().get(thread)  # noqa: SLF001 - it is documented
        checks_unhandled = 0 if comes_from(handled, interrupt) else checks_unhandled + 1
    tasks.settle(has_ended=_has_ended_thread(interrupt))


def _has_ended_thread(interrupt: BaseException) -> bool:
    """Returns whether an interrupt that is no longer being handled has ended its thread."""
    # The traceback begins with the frame that has caught the exception. `sys.last_exc` has one that nobody has caught.
    catcher = interrupt.__traceback__ and interrupt.__traceback__.tb_frame.f_globals.get("__name__")
    return catcher in _THREAD_STARTERS or comes_from(getattr(sys, "last_exc", None), interrupt)


def comes_from(error: BaseException | None, interrupt: BaseException) -> bool:
    """Returns whether the error is the interrupt, or was raised while that was handled, as a second Ctrl-C is."""
    seen = set()
    while error is not None and error is not interrupt and id(error) not in seen:
        seen.add(id(error))
        error = error.__context__
    return error is interrupt
