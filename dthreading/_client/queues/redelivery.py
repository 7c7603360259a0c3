# SPDX-License-Identifier: Apache-2.0
"""Keeps `task_done()` from losing a job of a queue with `redeliver=True`, and warns where it cannot.

Such a queue delivers an item again if its process ends before `task_done()`. But that call does not say which item is
done, or whether its work has succeeded. The module solves the two problems that follow, for threads and asyncio tasks.

**A caller with several items.** A thread gets A and B, finishes B, calls `task_done()`, and is killed. If the group had
taken that call to mean A, it would deliver B again, and A would be lost. So `DeferredTasks` only counts such calls, and
they are sent together once the caller has no other item. If the process ends before that, all those items go back: some
are done twice, and none is lost. The *caller* is the thread or task if that has taken items itself, and otherwise the
whole process.

**A worker that is interrupted.** Many workers are written like this:

    job = jobs.get()
    try:
        work(job)
    finally:
        jobs.task_done()

If Ctrl-C ends that worker, the job is unfinished, and must be delivered again as after a kill. But the program may also
catch the exception and go on, as `asyncio.timeout` does. It has then given the job up, and `join()` must return.

`task_done()` cannot know yet which of the two will happen. So during a KeyboardInterrupt or CancelledError it only
records an `InterruptedTasks`, and the items stay taken. A *watcher* then waits until the *taker*, which is the thread
or task that got the items, has either ended by that exception or gone on. Then it *settles* the items: it sends them
back, or reports them as done. This module watches threads, and `async_shared.py` watches tasks. If the process ends
first, the items go back with its session.

A watcher is late by some milliseconds, during which the items still block their ids and lanes. The taker itself must
not notice that: its next `get_nowait()` would raise `Empty`, for example. So such calls begin with
`settle_interrupted_tasks`.

**Warnings.** One warning is logged for a queue if `task_done()` runs during an exit, or if a taker ends without calling
it. Neither is an error, since both can be intended: a worker may mark its sentinel as done while it exits, or leave
`task_done()` to another thread.
"""

import contextvars
import sys
import traceback
import weakref
from collections import defaultdict
from functools import partial
from typing import Final
lazy from collections.abc import Callable, Iterator

from dthreading._client.handles import joint_calls
from dthreading._client.holds.grants import Grants, HeldGrant
from dthreading._client.holds.records import ItemOrigin, Record, is_own, record_of
from dthreading._client.holds.releases import ReleaseGuard
from dthreading._client.process.fork_pause import EndlessThread
from dthreading._client.process.interpreter import InternalLock
from dthreading._client.process.logger import in_background, logger
from dthreading._client.process.stacks import places
from dthreading._client.session.calls import NO_SESSION
from dthreading._client.transport import runtime
from dthreading._system import unpatched
from dthreading._system.os_calls import getpid, monotonic, sleep
from dthreading.errors import DThreadingError, LimitExceeded, LockLost
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.holds.thread_grants import ThreadGrants
lazy from dthreading._client.session.calls import Target

# --- a caller with several items

DEFERRED_TASKS_MAX: Final = 10_000
"""The most tasks that may be held back, beyond the items that the process had when the first one was.

The group stores the items of these tasks. For a caller that always has an item left, it would have to store all.
"""

PROCESS: Final = 0
"""Stands for the whole process, in place of the token of a thread or task that has taken no items itself."""

type _CountOpen = Callable[[int, int], int]
"""A function `count_open(caller, enough)` that counts the caller's items of one session, with the deferred ones.

It may stop counting above `enough`.
"""


class DeferredTasks:
    """The tasks of one queue and session that this process has marked as done, and has not reported to the group."""

    __slots__ = ("_by_caller", "_limit", "_updating", "count", "source")

    def __init__(self, source: ItemOrigin) -> None:
        self.source = source
        """Becomes true if the queue is deleted. These tasks must not count for a new queue of the same name."""
        self.count = 0
        """How many tasks are held back in all."""
        self._by_caller: dict[int, int] = {}
        self._limit = 0
        """The highest `count` that is allowed. It is set when the first task is held back."""
        self._updating = InternalLock()

    def add(self, target: Target, caller: int, n: int, count_open: _CountOpen) -> int:
        """Notes a `task_done(n)`, and returns how many tasks to report now.

        Raises:
            LimitExceeded: too many tasks are held back. Nothing has changed.

        """
        with self._updating:
            of_caller = self._by_caller.get(caller, 0) + n
            of_process = self.count + n
            is_callers_last = caller != PROCESS and count_open(caller, of_caller) == of_caller
            # All items of the process are done, so report them all. The first test only saves a count in the usual
            # case, in which no other caller has deferred a task.
            if (is_callers_last and of_caller == of_process) or count_open(PROCESS, of_process) <= of_process:
                self.count, self._by_caller = 0, {}
                return of_process
            # All items of this caller are done, so report those. The tasks of other callers stay deferred.
            if is_callers_last:
                self.count = of_process - of_caller
                self._by_caller.pop(caller, None)
                return of_caller
            # The caller has another item, so it is unknown which are done. Report nothing yet.
            if not self.count:
                self._limit = count_open(PROCESS, DEFERRED_TASKS_MAX) + DEFERRED_TASKS_MAX
            if of_process > self._limit:
                raise LimitExceeded(
                    f"{target} has redeliver=True, and for {DEFERRED_TASKS_MAX:,} items (DEFERRED_TASKS_MAX) the"
                    " caller of task_done() has always had another unfinished item, so it is not known which are"
                    " done. Use `with queue.task() as item:`, which marks exactly its own item as done"
                )
            self.count = of_process
            self._by_caller[caller] = of_caller
            return 0

    def take_if_all_are_done(self, count_open: _CountOpen) -> int:
        """Removes and returns the count if the process has no other items, and else returns 0. Call it after a report.

        Another thread may have deferred its task only because of the items that were about to be reported.
        """
        with self._updating:
            count = self.count
            if not count or count_open(PROCESS, count) > count:
                return 0
            self.count, self._by_caller = 0, {}
            return count

    def by_caller(self) -> list[tuple[int, int]]:
        """Returns each caller, with the number of its deferred tasks."""
        return list(self._by_caller.items())

    def forget(self, caller: int) -> None:
        """Drops the deferred tasks of a caller whose items go back to the queue."""
        with self._updating:
            self.count -= self._by_caller.pop(caller, 0)

    def put_back(self, caller: int, n: int) -> None:
        """Defers `n` tasks again, because an exception has kept their report from being sent."""
        if n > 0:
            with self._updating:
                self.count += n
                self._by_caller[caller] = self._by_caller.get(caller, 0) + n


class _DeferredRecord(Record):
    """The deferred tasks of one queue, by the class of the record that has their items, and then by session.

    Threads and asyncio tasks have records of different classes. This is a `Record` too, so that a fork empties it.
    """

    __slots__ = ("tasks",)

    def __init__(self, *, outlives_proxies: bool) -> None:
        super().__init__(outlives_proxies=outlives_proxies)
        self.tasks: defaultdict[type[Record], dict[int, DeferredTasks]] = defaultdict(dict)

    def forget_all(self) -> None:
        self.tasks.clear()


_by_record: Final[weakref.WeakKeyDictionary[Record, _DeferredRecord]] = weakref.WeakKeyDictionary()
"""Keeps each `_DeferredRecord` for as long as the record that has its items."""


def _by_session(record: Record, target: Target) -> dict[int, DeferredTasks]:
    deferred = _by_record.get(record) or _by_record.setdefault(record, record_of(_DeferredRecord, target))
    return deferred.tasks[type(record)]


def _deferred_in(record: Record, target: Target, session: int) -> DeferredTasks:
    """Returns the deferred tasks of those items of the record that were taken in the session."""
    by_session = _by_session(record, target)
    tasks = by_session.get(session) or by_session.setdefault(session, DeferredTasks(ItemOrigin(record, target)))
    if tasks.source:  # they were those of an earlier queue of this name
        tasks = by_session[session] = DeferredTasks(ItemOrigin(record, target))
    return tasks


def forget_items_of(record: Grants, target: Target, holder: int) -> Iterator[HeldGrant]:
    """Takes all items of a thread or task off the record, with its deferred tasks. Yields the latest get first."""
    for deferred in list(_by_session(record, target).values()):
        deferred.forget(holder)
    while (grant := record.latest_of(holder)) is not None:
        record.forget(grant)
        if not grant.deletion_marks:  # otherwise their queue was deleted
            yield grant


def report_if_certain[T](record: Grants, target: Target, holder: int, n: int, report: Callable[[ReleaseGuard], T]) -> T:
    """Notes a `task_done(n)` of a thread or task, and calls `report` for the tasks that are certain, perhaps none.

    `record` has the items that the process has taken, and `holder` is the token of the calling thread or task.
    """
    by_session = _by_session(record, target)
    holds_are_valid = runtime.client(target.group).holds_are_valid
    # 1. Forget the deferred tasks of sessions that have ended. Their items have gone back to the queue.
    for ended in list(by_session):
        if is_own(ended) and not holds_are_valid(ended) and (lost := by_session.pop(ended, None)):
            for caller, count in lost.by_caller():
                record.forget_lost(caller, ended, count)
    # 2. Skip the items of a deleted queue, if the caller has since taken one from a new queue of that name.
    while (first := record.next_to_release(holder)) and first.deletion_marks and record.is_superseded(first, holder):
        record.forget(first)
    # 3. There is nothing to defer if no item is on record, its queue is deleted, or its session has ended.
    if first is None or first.deletion_marks or not holds_are_valid(first.session):
        return report(ReleaseGuard(record, holder, n))

    def count_open(caller: int, enough: int) -> int:
        return record.count(first.session, None if caller == PROCESS else caller, enough)

    # 4. Report the tasks that are certain. That may make the deferred tasks of other callers certain too.
    caller = holder if first.holder == holder else PROCESS
    deferred = _deferred_in(record, target, first.session)
    certain = deferred.add(target, caller, n, count_open)
    while True:
        release = ReleaseGuard(record, holder, certain)
        try:
            result = report(release)
        except BaseException:
            if not release.has_begun:
                deferred.put_back(caller, certain - n)
            raise
        n = 0
        if not (certain := deferred.take_if_all_are_done(count_open)):
            return result


# --- a worker that is interrupted

CHECK_EVERY_S: Final = 0.05
"""How often a watcher looks at its taker. An ordinary `task_done()` may take as long to reach the group."""

HANDLING_S_MAX: Final = 30.0
"""A taker that still handles the exception after this time has gone on. Its handler may wait for somebody's `join()`.

Kubernetes gives a pod the same time to stop.
"""

INTERRUPTED_TASK_DONE: Final = "interrupted task_done"
"""The name under which an interrupted call is announced to `dthreading.testing.History`.

Its models need to know, since they take every `task_done()` to finish its item.
"""

_THREAD_STARTERS: Final = frozenset({"threading", "multiprocessing.process"})
"""The modules that catch an exception which ends a thread or a child process, in order to print it."""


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
        report: Callable[[ReleaseGuard], object],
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
        """A function that settles the tasks if their taker calls it, and no longer handles the interrupt.

        It is set when the watcher starts.
        """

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
        """Sends the taker's items back if the interrupt has ended the taker, and otherwise reports the tasks as done.

        In the first case all its items go back, since `task_done()` does not say which of them are finished. Only
        the first call of this method has an effect.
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
                for grant in forget_items_of(record, self._target, taker):
                    if isinstance(origin := grant.deletion_marks, ItemOrigin) and origin.restore_originals is not None:
                        origin.restore_originals()
                    self._send("fail_block", grant.token, grant.session, "its worker was interrupted")
                    # A group below `INTERRUPTED_TASKS_SINCE` ignores that call. In any other, this one finds nothing.
                    self._send("put_back", grant.token, (), ())
            # Even with 0 tasks, this reports those of other callers that were waiting for the taker's items.
            report_if_certain(record, self._target, taker, 0 if has_ended else self._count, self._report)
        except LockLost:  # the session has ended, which has returned the items
            pass
        except (DThreadingError, ValueError) as error:  # the caller of `task_done()` is no longer there to get it
            logger.warning("%s: a task_done() that was called during an interrupt has failed: %r", self._target, error)


_unsettled: Final[dict[tuple[Grants, int], InterruptedTasks]] = {}
"""The interrupted tasks that wait for their watcher, by the queue's record and the taker's token."""

_updating: Final = InternalLock()

_own_keys: Final = contextvars.ContextVar[tuple[tuple["Grants", int], ...]]("interrupted_tasks", default=())
"""The keys that the calling thread or task has added to `_unsettled`. A task inherits those of its creator."""


def _own_unsettled() -> list[InterruptedTasks]:
    return [tasks for tasks in map(_unsettled.get, _own_keys.get()) if tasks is not None]


def settle_interrupted_tasks() -> None:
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


# --- warnings

_warned: Final[set[tuple[str, str, str] | str]] = set()
"""The address of each queue that has had its warning.

A program may make countless private queues, so for those the key is the "file:line" in the warning.
"""


def redelivers(target: Target) -> bool:
    """Returns whether that queue was made with `redeliver=True`."""
    return bool(target.arguments[1])  # they are in the order of `QueueOptions`


def caller_place() -> str:
    """Returns the innermost line of the program's own code on the stack, as "file:line"."""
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

    def __init__(self, target: Target, taken: ThreadGrants) -> None:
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


class _ThreadItems(unpatched.local):
    """The calling thread's unfinished items, by the record of their queue."""

    def __init__(self) -> None:
        self.items: dict[ThreadGrants, _UnfinishedItems] = {}


_this_thread: Final = _ThreadItems()


def note_thread_took(target: Target, taken: ThreadGrants, session: int, n: int) -> None:
    """Notes that the calling thread has taken `n` items."""
    items = _this_thread.items.get(taken)
    if items is None:
        items = _this_thread.items.setdefault(taken, _UnfinishedItems(target, taken))
    items.count += n
    items.session = session


def interrupt_of_thread(taken: ThreadGrants) -> KeyboardInterrupt | None:
    """Returns the KeyboardInterrupt that the calling thread is handling, if that came after it had taken an item."""
    error, items = sys.exception(), _this_thread.items.get(taken)
    return error if isinstance(error, KeyboardInterrupt) and items and error is not items.handled else None


def note_thread_gave_back(taken: ThreadGrants, n: int) -> None:
    """Notes that the calling thread has finished `n` items, or has put them back."""
    if (items := _this_thread.items.get(taken)) is not None:
        items.count -= n
        if items.count <= 0:
            del _this_thread.items[taken]
