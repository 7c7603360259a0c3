# SPDX-License-Identifier: Apache-2.0
"""The wait queue in which asyncio tasks take turns at a kept lock or semaphore.

A waiter's `thread` is the token of a task. Threads and tasks have a record each, and so a line each. To one line, a
call by the other's users is like that of another process: the group recalls the object.

A task in the line sleeps once. It is woken when it holds, or when the line closes. Closing wakes all tasks in their
order, in which their loop then runs them, and in which they ask the group. A task that comes before they all have done
so joins the closed line, and is woken behind them.

A task that finds the object free need not sleep, so a loop that awaits nothing else would block its event loop for
ever. Therefore it *gives way* now and then: its acquire sleeps once, although it holds already.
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
from dthreading._client.transport.async_call import LoopSleeper, deferred_tasks
from dthreading._system.os_calls import getpid

GIVE_WAY_EVERY_S: Final = 0.01
"""How often a task gives way. That costs as much as some tens of acquires."""

_new_tuple: Final = tuple.__new__
"""As in `keepable`."""


class _TaskWakeup:
    """A waiter's `wake`: in place of the lock that a thread sleeps on, so `KeptPrimitive` calls `locked` and `release`.

    | the task | `is_sleeping` | `locked` |
    |---|---|---|
    | has not had to sleep, or runs again | false | false |
    | sleeps | true | true |
    | has been woken, but its loop has yet to run it | true | false |

    It has no `__init__`, since most tasks never sleep.
    """

    is_sleeping = False
    _is_woken = False
    _sleeper: LoopSleeper
    _kept: AsyncKeptPrimitive

    def prepare(self, kept: AsyncKeptPrimitive, sleeper: LoopSleeper) -> None:
        """From now on, `release` wakes that sleeper."""
        self._kept, self._sleeper = kept, sleeper
        self.is_sleeping = True

    def locked(self) -> bool:
        return self.is_sleeping and not self._is_woken

    def release(self) -> None:
        if not self.locked() or self._kept.is_inherited():  # a forked child's loop is its parent's
            return
        sleeper, task = self._sleeper, running_task()
        if task is not None and task.get_loop() is sleeper.future.get_loop() and not self._kept.is_closed:
            sleeper.wake_in_loop()  # saves a system call, but could overtake the wake-ups of a closed line
        else:
            sleeper.wake()
        self._is_woken = True  # only now, so that another thread does not wake a later waiter first


class AsyncKeptPrimitive(KeptPrimitive):
    """The line of the tasks of all event loops. Its record is a `TaskGrants`.

    `KeptPrimitive` has the line itself: `enter`, `leave`, `_holders`, and `was_handed_over`, which says whether a
    waiter was a holder when the line closed. Its base `KeepProtocol` has the dealings with the group:

    - `is_agreed`: the group has allowed the keeping.
    - `_renew`: checks the lease, and sets `_trusted_until` to the time of the next check.
    - `_is_given_back`: the call that ends the keeping has been sent.
    """

    record: Any
    _are_all_woken = False
    """Whether `close` has run to its end once."""
    due_to_give_way = NOBODY
    """The task whose next acquire gives way. It is chosen in `_renew`, so that an acquire reads no further clock."""
    _give_way_at = 0.0

    def _renew(self) -> None:
        super()._renew()
        if self._trusted_until >= self._give_way_at:  # the former has just been set, and stands in for the clock
            self.due_to_give_way = task_token()

    def is_inherited(self) -> bool:
        """Whether this process is a forked child of the keeper."""
        return getpid() != self._pid

    def is_empty(self) -> bool:
        return not self._wait_queue

    def is_free(self) -> bool:
        """Whether it is empty and open, so that it has handed nothing over either."""
        return not self._wait_queue and not self.is_closed

    def grant_of(self, task: int) -> HeldGrant:
        """What the record gets for a hold of that task when the line closes."""
        return HeldGrant(task, None, self.session_id, NO_FENCE)

    def count_of(self, task: int) -> int:
        """How many holds the task has in the line; 0 once that is closed."""
        count = [waiter.thread for waiter in self._holders()].count(task)
        return 0 if self.is_closed else count

    # --- acquiring and releasing

    def would_hold_at_once(self) -> bool:
        """Whether a task that joined now would probably hold at once."""
        holders = len(self._wait_queue)
        return holders < self._permits and holders < HOLDERS_MAX and self.is_agreed and not self.is_closed

    def new_waiter(self, task: int) -> KeptWaiter:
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
        """Acquires for that task through the line, or by `ask_group` if the line closes first.

        `give_back` releases a hold that has passed to the group while its acquire was cancelled or interrupted.
        """
        if deferred_tasks and asyncio.current_task() in deferred_tasks:
            await asyncio.sleep(0)  # raises the deferred cancellation
        if current_limit() is not None and deadlines.has_passed():
            return await ask_group(task, seconds)  # which raises
        if seconds == 0 and self.is_full():
            await asyncio.sleep(0)  # a loop of attempts must let the holder run
            return False
        waiter = self.new_waiter(task)
        pending = [waiter]  # until `give_up` has run
        began = self.clock() if seconds else 0.0
        gives_way = task == self.due_to_give_way
        try:
            holds_at_once = self.enter(waiter)  # before any sleep, so that no later task overtakes it
            if holds_at_once and not gives_way:
                return holds_at_once
            if not self.is_inherited():  # otherwise the line has closed, and nobody would wake the task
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
        """Sleeps once, and returns whether the task holds. If not, it must ask the group.

        A timeout closes the whole line. `undo` is called if the task's loop has been closed.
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
        """Wakes a task that is about to sleep, if the wake-up that it needs would have come before now."""
        if self.is_closed:
            self.close()  # the earlier waiters must be woken first
            waiter.wake.release()
            return
        holds = waiter in self._holders()  # it only gives way, or a holder has left since it joined
        if holds or self.is_closed:  # read again: another thread may have closed the line, and taken the holders out
            sleeper.wake()  # a later `release` wakes it again, which is harmless

    def _holds_after_sleep(self, waiter: KeptWaiter) -> bool:
        """Whether a woken task holds.

        | the line | the waiter | its session | result |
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
        """Whether the closed line has handed the waiter a hold that it still has: see `_holds_after_sleep`."""
        if not self.was_handed_over(waiter):
            return False
        if self.is_valid():
            return self._is_on_record(waiter)
        self.forget_lost_hold(waiter)
        return False

    def give_up(self, pending: list[KeptWaiter], give_back: Callable[[int], None]) -> None:
        """Undoes an acquire, whether it still waits or already holds. The pop makes a second call do nothing."""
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

    # --- the end

    def _is_on_record(self, waiter: KeptWaiter) -> bool:
        """Whether a waiter that was handed over still has its hold."""
        raise NotImplementedError

    def forget_lost_hold(self, waiter: KeptWaiter) -> None:
        self.record.settle()
        super().forget_lost_hold(waiter)

    def close(self) -> None:
        owes_group_nothing = self._is_given_back or not self.is_agreed
        if self._are_all_woken and owes_group_nothing:
            return  # each of thousands of waiters calls this, and must not copy the line
        super().close()
        for waiter in list(self._wait_queue):
            if waiter.wake.locked():
                waiter.wake.release()
        self._are_all_woken = True


class AsyncKeptLock(AsyncKeptPrimitive, KeptLock):
    """The line of a Lock."""

    def grant_of(self, task: int) -> HeldGrant:
        return HeldGrant(task, None, self.session_id, self.fence)

    def _is_on_record(self, waiter: KeptWaiter) -> bool:
        """Any task may have released the lock meanwhile."""
        return bool(self.record.fence_of(waiter.thread) == self.fence)


class AsyncKeptSemaphore(AsyncKeptPrimitive, KeptSemaphore):
    """The line of a semaphore."""

    def _is_on_record(self, waiter: KeptWaiter) -> bool:  # noqa: ARG002 - permits are all alike
        """A release by another task may have taken its grant off the record, but has then left another one there."""
        return True
