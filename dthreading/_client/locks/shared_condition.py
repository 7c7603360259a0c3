# SPDX-License-Identifier: Apache-2.0
"""The shared Condition for threads, whose waiters are queued in the group.

`wait` is a single call. In it the group releases the lock, waits for a notification, and grants the lock again with a
new fence. So no notification can come between the release and the wait. This module takes the thread's hold off the
lock's record for that time, and puts a hold back however the wait ends, since the program's `with` block will release
it.

If the session ends during a wait, `wait` raises LockLost. `wait_for` can go on instead, with a new hold in the next
session: see `reacquire_after_loss`.
"""

import contextlib
from typing import Any, Final

from dthreading._client.handles.arguments import timeout_in_seconds
from dthreading._client.handles.proxy import Proxy
from dthreading._client.holds.grants import HeldGrant
from dthreading._client.holds.interrupts import call_and_record
from dthreading._client.holds.lock_holds import ConditionWait, LockHolds
from dthreading._client.holds.repeated_waits import may_repeat, thread_has_item
from dthreading._client.locks.shared import LockProxy, OwnableProxy
from dthreading._client.process import deadlines, pending_writes
from dthreading._client.session.calls import RELEASE, WAIT_CONDITION, was_parked_at
from dthreading._client.transport import runtime
from dthreading._system.os_calls import monotonic
from dthreading.errors import DThreadingError, LockLost
lazy from dthreading._client.session.calls import Answer

ALL_WAITERS: Final = -1
"""Stands for all waiters, in place of the number of waiters to notify."""


class _PendingWait(ConditionWait):
    """One call of `Condition.wait` in progress. It records the lock as held again when the wait ends.

    `hold` is the hold that the wait releases. It is None for a Lock that no thread of this process has acquired.
    """

    __slots__ = ("_hold", "_holds", "_lock", "_thread")

    def __init__(self, lock: OwnableProxy, thread: int, hold: HeldGrant | None) -> None:
        super().__init__(None if hold is None else hold.fence)
        self._lock = lock
        self._holds = lock.holds
        self._thread = thread
        self._hold = hold

    def finish(self, answer: Answer) -> None:
        """Records the new hold. The client calls this also if the wait ends with an interrupt."""
        self._holds.condition_waits.pop(self._thread, None)
        # A signal handler has used the grant that ended this wait, and has usually released the lock again.
        if self.is_taken_over:
            if self._holds.of(self._thread) is None:
                self._lock.acquire()
            return
        _notified, fence = answer.value
        hold = self._hold or HeldGrant(self._thread, None, answer.session)
        self._lock.holds.note(hold._replace(holder=self._thread, session=answer.session, fence=fence))

    def end(self, answer: Answer | None) -> bool:
        """Puts the former hold back on record, unless there is a new one. Returns whether the wait was notified."""
        self._holds.condition_waits.pop(self._thread, None)
        if answer is not None and answer.value is not False:
            notified, _fence = answer.value
            return bool(notified)
        # Either the wait never began, as when the group was unreachable, or `release` has to report a lost hold.
        if self._hold is not None and self._holds.of(self._thread) in (None, self._hold):
            self._holds.forget(self._hold)  # it may be another thread's
            self._holds.note(self._hold._replace(holder=self._thread))
        return False


def _replace_lost_hold(lock: OwnableProxy, client: runtime.Client, loss: LockLost, deadline: float | None) -> bool:
    """Acquires the lock for a thread whose parked wait has ended with `loss`. Returns whether the thread may go on.

    However it ends, the thread has all its levels on record for the releases that follow, either held or lost.
    """
    thread = runtime.thread_token()
    holds = lock.holds
    lost = holds.of(thread)
    if lost is None:  # the wait began while the lock was private, or another process had acquired it
        return False
    if thread_has_item(holds.group, lost.session):  # another worker may have that job by now
        return False
    timeout = -1 if deadline is None else max(deadline - monotonic(), client.settings.patience)

    def acquire() -> bool:
        holds.forget(lost)  # so that `may_repeat` sees only the other holds
        # In an outage, the acquire alone would wait for a lease.
        with contextlib.nullcontext() if timeout < 0 else deadlines.deadline(timeout + client.settings.patience):
            return may_repeat(client, lock.target, loss) and lock.ask_to_acquire(True, timeout)

    def record(is_acquired: bool | None) -> bool:
        _restore_levels(holds, thread, lost)
        return bool(is_acquired)

    try:
        return call_and_record(acquire, record)
    except DThreadingError as error:
        raise loss from error


def _restore_levels(holds: LockHolds, thread: int, lost: HeldGrant) -> None:
    """Gives the thread's new hold the levels of the lost one, or puts that back if there is none. Idempotent."""
    hold = holds.of(thread)
    if hold is None or hold.session == lost.session:
        holds.note(lost)
    else:
        levels = lost.depth - lost.unconfirmed + lost.inner
        holds.note(hold._replace(inner=max(0, levels - 1)))


class ConditionProxy(Proxy):
    """A shared Condition."""

    probe = ("waiters", ())
    options = ("lock",)
    lock: Any
    """The handle of its lock."""

    _lock_proxy: OwnableProxy | None = None

    @property
    def lock_proxy(self) -> OwnableProxy:
        """The proxy of the condition's lock. A move sets it. After a fork, asking for it may first share the lock."""
        return self._lock_proxy or self.lock._dthreading_impl.share()

    @lock_proxy.setter
    def lock_proxy(self, proxy: OwnableProxy) -> None:
        self._lock_proxy = proxy

    def resolve(self) -> None:
        if not self.lock_proxy.is_resolved:
            self.lock_proxy.resolve()
        self.relocated()  # the lock's namespace and name are final only now
        super().resolve()

    def relocated(self) -> None:
        """Updates the condition's arguments, by which the group identifies its lock."""
        lock = self.lock_proxy.target
        self.target.arguments = (lock.namespace, lock.name, lock.kind)

    # --- waiting and waking

    def wait(self, timeout: float | None = None) -> bool:
        seconds = timeout_in_seconds(timeout)
        pending_writes.write(self.group_key())  # now, while the hold is still on record to fence the writes
        thread, hold = self._require_held("cannot wait on un-acquired lock")
        holds = self.lock_proxy.holds
        lock = self.lock_proxy.target
        waiting = _PendingWait(self.lock_proxy, thread, hold)
        arguments = (lock, thread, waiting.fence)

        def wait() -> Answer:
            # A signal handler that acquires the lock looks for this entry: see `OwnableProxy._acquire_inside_wait`.
            holds.condition_waits[thread] = waiting
            if hold is not None:
                holds.forget(hold)
            return self.call("wait", arguments, WAIT_CONDITION, seconds, others=(lock,), on_answer=waiting.finish)

        return call_and_record(wait, waiting.end)

    def notify(self, n: int) -> None:
        target = self.target
        if target.known and (proxy := self.lock_proxy).is_kept_and_held() and target.group == proxy.target.group:
            return  # this process keeps the lock, which the group allows only while nobody waits
        thread, hold = self._require_held("cannot notify on un-acquired lock")
        lock = self.lock_proxy.target
        fence = None if hold is None else hold.fence
        self.call("notify", (lock, thread, n, fence), RELEASE, others=(lock,))

    def _require_held(self, message: str) -> tuple[int, HeldGrant | None]:
        """Returns the calling thread's token and its hold of the lock, or raises `RuntimeError(message)`.

        For a Lock any thread's hold will do, as in the standard library. The hold is None if a task has it, or if
        the lock has no name and another process has it. The group then checks that the lock is held.
        """
        if not self.is_resolved:
            self.resolve()
        self.target.check_same_group(self.lock_proxy.target, "a Condition")
        thread = runtime.thread_token()
        if not isinstance(self.lock_proxy, LockProxy):
            hold = self.lock_proxy.holds.of(thread)
            if hold is None:
                raise RuntimeError(message)
        else:
            hold = self.lock_proxy.holds.of_anybody(thread)
            if hold is None:
                if self.lock_proxy.holds.inherited:  # the parent held it at the fork
                    raise RuntimeError(message)
                if not self.lock_proxy.has_given_name():
                    self.lock_proxy.locked()  # recalls a kept lock, so that the group knows whether it is held
                elif self.lock_proxy.fence_of_process() is None:
                    raise RuntimeError(message)
        if hold is not None:
            self.lock_proxy.check_valid(hold)
        return thread, hold

    def count_waiters(self) -> int | None:
        count: int | None = self.peek("waiters")
        return count

    def at_fork_reinit(self) -> None:
        """Does nothing, since the group has the waiters."""

    def reacquire_after_loss(self, loss: LockLost, clients: dict[str, runtime.Client], deadline: float | None) -> bool:
        """Acquires the lock again after a `wait` has raised `loss`. Returns whether `wait_for` may go on.

        `clients` are the process's clients from before that wait, by group.
        """
        if not self.is_resolved or not was_parked_at(self.target, loss):
            return False
        client = clients.get(self.target.group)
        return client is not None and _replace_lost_hold(self.lock_proxy, client, loss, deadline)
