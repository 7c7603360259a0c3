# SPDX-License-Identifier: Apache-2.0
"""Lets asyncio's tasks take turns at a lock or semaphore that this process keeps.

Read `kept` first. It explains keeping, the wait queue, and how that closes. This module reuses the wait queue for
tasks, so a waiter's `thread` is here the token of a task. Threads and tasks have separate records, and so separate wait
queues. If tasks keep a lock and a thread asks for it, the group recalls it, just as for another process.

Tasks differ from threads in three ways.

**A task cannot sleep on a lock.** It awaits a future instead, and `_TaskWakeup` makes that look like a lock. It sleeps
only once, and is woken either when it holds or when the wait queue closes.

**Tasks must keep their order when the wait queue closes.** Suppose that A and B wait, the lock is recalled, and C calls
`acquire` before the event loop has run them. If C asked the group at once, it would overtake both. So `close` wakes all
waiters in their order, in which the loop then runs them, and in which they ask the group. Until they all have done so,
a newcomer joins the closed wait queue, and is woken behind them.

**A task might never be suspended.** One that finds the lock free need not sleep, so `while True: async with lock: ...`
would block its event loop for ever. Therefore a task *gives way* now and then: its acquire sleeps once, although it
holds already.
"""

import asyncio
import functools
from typing import Any, Final
lazy from collections.abc import Awaitable, Callable

from dthreading._client.holds.async_grants import NOBODY, running_task, task_token
from dthreading._client.holds.grants import NO_FENCE, HeldGrant
from dthreading._client.holds.lock_holds import KeptWaiter
from dthreading._client.locks.kept import HOLDERS_MAX, OUTERMOST, TIMEOUT_MIN_S, KeptLock, KeptPrimitive, KeptSemaphore
from dthreading._client.process import deadlines
from dthreading._client.process.deadlines import current_limit
from dthreading._client.transport.deferred_cancel import deferred_tasks
from dthreading._client.transport.loop_wakeups import LoopSleeper
from dthreading._system.os_calls import getpid

GIVE_WAY_EVERY_S: Final = 0.01
"""How often a task gives way to other tasks. Each time costs as much as some tens of acquires."""

_new_tuple: Final = tuple.__new__
"""Makes a NamedTuple without its slow Python `__new__`."""


class _TaskWakeup:
    """Wakes a waiting task. It imitates the lock on which a waiting thread sleeps, a waiter's `wake`.

    `KeptPrimitive` calls `locked` to ask whether a waiter has to be woken, and `release` to wake it.

    | the task | `is_sleeping` | `locked()` |
    |---|---|---|
    | has not had to sleep, or runs again | false | false |
    | sleeps | true | true |
    | has been woken, but its loop has yet to run it | true | false |

    The class has no `__init__`, which saves time for the many tasks that never sleep.
    """

    is_sleeping = False
    _is_woken = False
    _sleeper: LoopSleeper
    _kept: AsyncKeptPrimitive

    def prepare(self, kept: AsyncKeptPrimitive, sleeper: LoopSleeper) -> None:
        """Notes that the task is about to await `sleeper`, which `release` wakes from now on."""
        self._kept, self._sleeper = kept, sleeper
        self.is_sleeping = True

    def locked(self) -> bool:
        """Whether the task sleeps, and nobody has woken it yet."""
        return self.is_sleeping and not self._is_woken

    def release(self) -> None:
        """Wakes the task, if it sleeps. Any thread may call this."""
        if not self.locked() or self._kept.is_inherited():  # a forked child's loop is its parent's
            return
        sleeper, task = self._sleeper, running_task()
        if task is not None and task.get_loop() is sleeper.future.get_loop() and not self._kept.is_closed:
            sleeper.wake_in_loop()  # saves a system call, but could overtake the wake-ups of a closed wait queue
        else:
            sleeper.wake()
        self._is_woken = True  # only now, so that another thread does not wake a later waiter first


class AsyncKeptPrimitive(KeptPrimitive):
    """A kept lock or semaphore at which the tasks of all event loops take turns. Its record is a `TaskGrants`.

    It uses these parts of its base class:

    - `enter`, `leave` and `_holders` work on the wait queue.
    - `was_handed_over` says whether a waiter was a holder when the wait queue closed, and so holds in the group.
    - `is_agreed` says that the group has allowed the keeping, and `_is_given_back` that the call which ends it was
      sent.
    - `_renew` checks the lease, and sets `_trusted_until` to the time of the next check.
    """

    record: Any
    _are_all_woken = False
    """Whether `close` has run to its end once."""
    due_to_give_way = NOBODY
    """The task whose next acquire gives way. It is chosen in `_renew`, so that an acquire reads no further clock."""
    _give_way_at = 0.0
    """The time from which a task is next due to give way."""

    def _renew(self) -> None:
        """Checks the lease, and makes the calling task give way if that is due."""
        super()._renew()
        if self._trusted_until >= self._give_way_at:  # `_trusted_until` was just set, and stands in for the clock
            self.due_to_give_way = task_token()

    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the process that keeps the object."""
        return getpid() != self._pid

    def is_empty(self) -> bool:
        """Whether the wait queue has no entry."""
        return not self._wait_queue

    def is_free(self) -> bool:
        """Whether the wait queue is empty and open, so that no task holds here and none was handed over."""
        return not self._wait_queue and not self.is_closed

    def grant_of(self, task: int) -> HeldGrant:
        """Returns the grant that the record gets for a hold of that task when the wait queue closes."""
        return HeldGrant(task, None, self.session_id, NO_FENCE)

    def count_of(self, task: int) -> int:
        """Returns how many holds the task has in the wait queue, or 0 once that is closed."""
        count = [waiter.thread for waiter in self._holders()].count(task)
        return 0 if self.is_closed else count

    # --- acquiring and releasing

    def would_hold_at_once(self) -> bool:
        """Whether a task that joined now would probably hold at once."""
        holders = len(self._wait_queue)
        return holders < self._permits and holders < HOLDERS_MAX and self.is_agreed and not self.is_closed

    def new_waiter(self, task: int) -> KeptWaiter:
        """Makes an entry of the wait queue for that task, with a cell of its own if one is free."""
        try:
            cell = self.free_cells.pop()
        except IndexError:
            cell = self.give_up_cells()
        return _new_tuple(KeptWaiter, (task, _TaskWakeup(), OUTERMOST, cell))

    async def acquire(
        self,
        task: int,
        seconds: float | None,
        ask_group: Callable[[int, float | None], Awaitable[bool]],
        give_back: Callable[[int], None],
    ) -> bool:
        """Acquires for that task, locally if possible. Returns whether it has succeeded.

        Args:
            task: the token of the task.
            seconds: how long to wait. 0 only tries, and None waits without limit.
            ask_group: acquires in the group, given the task and the time left. It is used if the wait queue closes.
            give_back: releases a hold that has passed to the group while its acquire was cancelled or interrupted.

        """
        if deferred_tasks and asyncio.current_task() in deferred_tasks:
            await asyncio.sleep(0)  # raises the deferred cancellation
        if current_limit() is not None and deadlines.has_passed():
            return await ask_group(task, seconds)  # which raises
        if seconds == 0 and self.is_full():
            await asyncio.sleep(0)  # a loop of attempts must let the holder run
            return False
        waiter = self.new_waiter(task)
        pending = [waiter]  # `give_up` empties it, so that it undoes the acquire only once
        began = self.clock() if seconds else 0.0
        gives_way = task == self.due_to_give_way
        try:
            holds_at_once = self.enter(waiter)  # before any sleep, so that no later task overtakes it
            if holds_at_once and not gives_way:
                return holds_at_once
            if not self.is_inherited():  # otherwise the wait queue has closed, and nobody would wake the task
                undo = functools.partial(self.give_up, pending, give_back)
                if holds := await self._await_turn(waiter, None if holds_at_once else seconds, undo):
                    return holds
            self.remove_waiter(waiter)
        except BaseException:
            self.give_up(pending, give_back)
            raise
        if seconds:
            seconds = max(seconds - (self.clock() - began), TIMEOUT_MIN_S)
        return await ask_group(task, seconds)

    async def _await_turn(self, waiter: KeptWaiter, seconds: float | None, undo: Callable[[], None]) -> bool:
        """Sleeps once, and returns whether the task holds. If not, the task must ask the group.

        A timeout closes the wait queue for all tasks. `undo` is called if the task's event loop has been closed.
        """
        wake: Any = waiter.wake
        # The service thread undoes it, since `close` would otherwise call itself for each waiter of that loop.
        sleeper = LoopSleeper(on_closed=lambda: self._client.add_periodic_task(lambda _now: undo()))
        self.record.last_awaited = self
        wake.prepare(self, sleeper)
        self._wake_if_due(waiter, sleeper)
        patience_s = self.seconds_to_wait(seconds != 0, -1 if seconds is None else seconds)
        timer = sleeper.future.get_loop().call_later(deadlines.at_most(patience_s), self.close)
        try:
            await sleeper.future
        finally:
            timer.cancel()
        wake.is_sleeping = False
        if self.due_to_give_way == waiter.thread:
            self.due_to_give_way, self._give_way_at = NOBODY, self.clock() + GIVE_WAY_EVERY_S
        return self._holds_after_sleep(waiter)

    def _wake_if_due(self, waiter: KeptWaiter, sleeper: LoopSleeper) -> None:
        """Wakes a task that is about to sleep, if it has missed its wake-up.

        Between `enter` and `prepare`, a task of another loop may release, or another thread may close the wait queue.
        Neither wakes this task, since it did not sleep yet.
        """
        if self.is_closed:
            self.close()  # the earlier waiters must be woken first
            waiter.wake.release()
            return
        holds = waiter in self._holders()  # it only gives way, or a holder has left since it joined
        # `is_closed` is read again, since another thread may just have closed the wait queue, and removed the holders.
        if holds or self.is_closed:
            sleeper.wake()  # a later `release` wakes it again, which is harmless

    def _holds_after_sleep(self, waiter: KeptWaiter) -> bool:
        """Whether a task holds, now that it has been woken.

        | the wait queue | the waiter | its session | result |
        |---|---|---|---|
        | is open | is a holder | | True |
        | has closed | was not handed over | | False |
        | has closed | was handed over | is valid | True, unless another task has released its hold |
        | has closed | was handed over | has ended | False, and the hold leaves the record |
        """
        if waiter in self._holders() and self.is_open():
            return True
        self.close()
        return self._holds_in_group(waiter)

    def _holds_in_group(self, waiter: KeptWaiter) -> bool:
        """Whether the waiter was handed over to the group, and still has that hold: see `_holds_after_sleep`."""
        if not self.was_handed_over(waiter):
            return False
        if self.is_valid():
            return self._is_on_record(waiter)
        self.forget_lost_hold(waiter)
        return False

    def give_up(self, pending: list[KeptWaiter], give_back: Callable[[int], None]) -> None:
        """Undoes an acquire, whether it still waits or already holds.

        `pending` is a list of its one waiter, which is popped so that a second call does nothing.
        """
        while pending and not self.is_inherited():
            waiter = pending.pop()
            self.close()
            self.remove_waiter(waiter)
            if self._holds_in_group(waiter):
                give_back(waiter.thread)

    def release_hold(self, task: int) -> bool:
        """Releases a hold of the task. Returns False if the caller has to release in the group instead."""
        waiter: Any = self.holder(task)
        if waiter is None or waiter.wake.is_sleeping:  # an acquire that has yet to return needs its waiter
            return False
        try:
            return self.leave(waiter)
        except BaseException:
            self.close()  # the next waiter may not have been woken
            raise

    # --- closing

    def _is_on_record(self, waiter: KeptWaiter) -> bool:
        """Whether a waiter that was handed over still has its hold."""
        raise NotImplementedError

    def forget_lost_hold(self, waiter: KeptWaiter) -> None:
        self.record.settle()
        super().forget_lost_hold(waiter)

    def close(self) -> None:
        """Ends the keeping, and wakes all tasks in their order. The base class wakes only those at the front."""
        owes_group_nothing = self._is_given_back or not self.is_agreed
        if self._are_all_woken and owes_group_nothing:
            return  # each of thousands of waiters calls this, and must not copy the wait queue
        super().close()
        for waiter in list(self._wait_queue):
            if waiter.wake.locked():
                waiter.wake.release()
        self._are_all_woken = True


class AsyncKeptLock(AsyncKeptPrimitive, KeptLock):
    """A kept Lock for tasks."""

    def grant_of(self, task: int) -> HeldGrant:
        return HeldGrant(task, None, self.session_id, self.fence)

    def _is_on_record(self, waiter: KeptWaiter) -> bool:
        """Looks for the hold in the record, since any task may have released the lock meanwhile."""
        return bool(self.record.fence_of(waiter.thread) == self.fence)


class AsyncKeptSemaphore(AsyncKeptPrimitive, KeptSemaphore):
    """A kept semaphore for tasks."""

    def _is_on_record(self, waiter: KeptWaiter) -> bool:  # noqa: ARG002 - permits are all alike
        """Always true. If another task's release has removed this task's grant, it has left its own in its place."""
        return True
