# SPDX-License-Identifier: Apache-2.0
"""The shared Semaphore and BoundedSemaphore for threads, which acquire and release permits by calls to the group.

When a process's session ends, the group frees the permits that it held. Suppose that a thread holds a permit while its
process is paused beyond its lease. The group gives the permit to somebody else. If the thread's `release` then added a
permit in the next session, the semaphore would have one too many for ever.

So the proxy records in `taken` which permits this process holds, and in which session it took them. A release names
that session, and raises LockLost if it has ended. The group does not free the permits of a *counter*, which is a
semaphore that one process uses to signal another, such as one that began at 0.

Permits are all alike, so the group cannot detect that one is released twice, or never. The record must therefore agree
with the group after an interrupt such as Ctrl-C too:

- An acquire that raises holds nothing. If the group has granted permits, they are released again.
- An interrupted release waits for its outcome. Permits whose release was never sent go back on record.
- The interrupted exit of a `with` block releases only if that has not happened yet: see `exit_interrupted`.

While the process *keeps* the semaphore, its threads take single permits from a local wait queue, without calls to the
group. Any other use closes that wait queue, which puts its holders on record: see `locks.kept`.

`async_shared` does the same for coroutines, so a change is often needed in both.
"""

import functools
from collections.abc import Callable
from enum import Enum, auto
from typing import Final

from dthreading._client.handles.arguments import as_count, as_several, check_blocking, timeout_in_seconds
from dthreading._client.holds.forks import PARENT_SESSION, generation, is_in_fork
from dthreading._client.holds.grants import UndoLog
from dthreading._client.holds.lock_holds import KeptWaiter
from dthreading._client.holds.losses import check_valid
from dthreading._client.holds.records import record_of
from dthreading._client.holds.releases import ReleaseGuard
from dthreading._client.holds.thread_grants import ThreadGrants
from dthreading._client.locks.kept import OUTERMOST, TIMEOUT_MIN_S, Keepable, KeptPrimitive, KeptSemaphore
from dthreading._client.process import pending_writes
from dthreading._client.process.logger import logger
from dthreading._client.semaphores.calls import PermitCall, release_if_held
from dthreading._client.session.calls import CHANGE, GIVE_BACK, READ, RELEASE_PERMITS, Request
from dthreading._client.transport import runtime
from dthreading.errors import DThreadingError, GroupUnreachable, LockLost, ObjectGone, OutcomeUnknown
from dthreading.wire.identifiers import left_out


class _NoExitState(Enum):
    """A result of `before_exit` that says that there is no state to compare."""

    UNUSED_PROXY = auto()
    """The proxy has made no call yet, so the `with` block has acquired no permit through it."""


type _ExitState = tuple[int, KeptPrimitive | None, KeptWaiter | None]
"""A semaphore's state before the release that ends a `with` block: (release count, kept semaphore, waiter).

The last two are None unless the semaphore is kept. It is a plain tuple because every `with` block makes one.
"""

_VALUE_LEFT_OUT: Final = left_out(0)
"""The flag of a semaphore's handle which says that the constructor was given no `value`."""

_LEFT_TO_PARENT: Final = (
    "{}: this process was forked, and only its parent holds the permit. To signal to another process, use a"
    " Semaphore(0)"
)

_RELEASE_WITH_OUTCOME: Final = RELEASE_PERMITS._replace(defers_interrupt=True)
"""An interrupted release waits for its outcome, which the record and the end of a `with` block have to know."""
_RELEASE_IF_HELD: Final = _RELEASE_WITH_OUTCOME._replace(early=False)
"""The policy of `release_if_held`. The group may refuse that release, so the leader must not answer it early."""


class SemaphoreProxy(Keepable):
    """A shared Semaphore or BoundedSemaphore."""

    probe = ("value", ())
    options = ("is_owned",)
    is_owned = True
    """False if the program has passed `owned=False`, which makes the semaphore a counter."""
    taken: ThreadGrants
    """The record of the permits that this process's threads hold. All proxies of the semaphore share it."""
    _acquired_in: int | None = None
    """The `generation` of the process that last acquired a permit through this proxy."""

    def find_record(self) -> None:
        self.taken = record_of(ThreadGrants, self.target)
        if not self.is_owned:
            self.taken.excludes = False

    def is_made_anew(self) -> bool:
        """Whether a private semaphore may be created again once the group has dropped it. A counter may not."""
        return self.is_owned and super().is_made_anew()

    def acquire(self, blocking: bool = True, timeout: float | None = None, n: int = 1) -> bool:
        """Acquires `n` permits: locally if the process keeps the semaphore, and otherwise in the group."""
        if blocking is not True:
            check_blocking(blocking, timeout)
        seconds = timeout_in_seconds(timeout)
        waits = bool(blocking) and seconds != 0
        n = 1 if n == 1 else as_several(n)
        if not self.is_resolved:  # the process may keep it through another proxy
            seconds = self.resolve_within(seconds if waits else 0) or seconds
        kept: KeptSemaphore | None = self.taken.kept
        if kept is not None:
            # The kept semaphore hands out only single permits, and only while it has not too many holders. It serves no
            # thread that has permits on record, which may be lost ones, since that thread has to release those first.
            if n == 1 and self.is_owned and not self.taken.has_own() and not kept.is_crowded():
                self._acquired_in = generation()
                lock_timeout = -1 if seconds is None else seconds
                return self._acquire_kept(kept, runtime.thread_token(), OUTERMOST, waits, lock_timeout)
            if kept.is_agreed:  # the group has lent the semaphore to this process, which must give it back first
                kept.close()
        return self._acquire_in_group(waits, seconds, None, n)

    def ask_to_acquire(self, blocking: bool, timeout: float, on_queued: Callable[[], object] | None = None) -> bool:
        return self._acquire_in_group(blocking, None if timeout < 0 else timeout, on_queued)

    def _acquire_in_group(
        self, blocking: bool, seconds: float | None, on_queued: Callable[[], object] | None = None, n: int = 1
    ) -> bool:
        """Acquires `n` permits in the group, and records them. An interrupt after the grant releases them again.

        A grant may arrive in a session that has ended since, so that the group may have taken the permits back. Such a
        grant is returned, and the call is made again with the time that is left.
        """
        began = runtime.client(self.target.group).clock() if seconds else 0.0
        call = PermitCall(self.target, n, runtime.thread_token(), waits=blocking, owned=self.is_owned)
        answer = None
        noted: UndoLog = []
        try:
            answer = self.call(call.operation, call.arguments, call.policy, seconds, on_queued=on_queued)
            if not answer.value:
                return False
            if call.is_usable(answer):
                self.taken.note(answer.session, n, log=noted)
                self._count_grant(n)
                return bool(noted)  # not `True`: an interrupt at that line would be outside the `try`
        except BaseException:
            if noted:
                self.release_quietly(lambda: self.release(n))
            else:  # the permits are not on record, so `release` would remove those of another holder
                self._return_permits(call.to_return(answer))
            raise
        self._return_permits(call.to_return(answer))
        if seconds:
            seconds = max(seconds - (runtime.client(self.target.group).clock() - began), TIMEOUT_MIN_S)
        return self._acquire_in_group(blocking, seconds, on_queued, n)

    def _count_grant(self, n: int) -> None:
        """Notes a recorded grant, for `before_exit` and for the decision whether to keep the semaphore."""
        self._acquired_in = generation()
        if n > 1:
            self.taken.uses.restart()  # a kept semaphore hands out only single permits
        elif self.taken.excludes:  # only a semaphore that gives mutual exclusion may be kept
            KeptSemaphore.count_grant(self.taken, self.pin)

    def _return_permits(self, release: Request | None) -> None:
        """Gives back permits that the caller of `acquire` will not get. Errors are logged, and not raised."""
        if release is None:
            return
        try:
            self.call(release.operation, release.arguments, release.policy)
        except (DThreadingError, ValueError) as error:
            log_failed_return(release, error)

    def undo_waiter(self, kept: KeptPrimitive, waiter: KeptWaiter) -> None:
        """After an interrupt, releases the permit that this waiter got when the keeping ended."""
        if kept.is_valid():
            self.release_quietly()
        else:  # if the lost permit stayed on record, all later changes by its thread would raise LockLost
            kept.forget_lost_hold(waiter)

    def before_exit(self) -> _ExitState | _NoExitState:
        """Returns the state from which `exit_interrupted` can tell whether the block's release has happened.

        The end of a `with` block calls this before it releases. If an interrupt comes, it passes the result on.
        """
        if self._acquired_in not in {None, generation()}:
            # A forked child has reached the end of its parent's `with`. The parent still uses that permit.
            raise LockLost(_LEFT_TO_PARENT.format(self.target))
        if not self.is_resolved:
            return _NoExitState.UNUSED_PROXY
        kept: KeptSemaphore | None = self.taken.kept
        if kept is None:
            return self.taken.release_count, None, None
        return self.taken.release_count, kept, kept.holder(runtime.thread_token())

    def exit_interrupted(self, before: _ExitState | _NoExitState | None, release: Callable[[], object]) -> None:
        """Releases the permit, unless the interrupted release has done so: the group cannot detect a second release."""
        if before is _NoExitState.UNUSED_PROXY:
            return
        if before is None:  # the release had not begun
            self.release_quietly(release)
            return
        release_count, kept, waiter = before
        if release_count != self.taken.release_count:  # the release has succeeded or failed
            return
        if kept is not None and waiter is not None:
            kept.close()  # only closing the wait queue settles whether the waiter has left it
            if not kept.was_handed_over(waiter):
                return
        self.release_quietly(release)

    def release(self, n: int = 1) -> None:
        """Releases `n` permits: locally if possible, and otherwise by one call for each session that took some."""
        if pending_writes.sources:  # the next holder must see the changes to shared containers
            pending_writes.write(self.group_key())
        if not self.is_resolved:
            self.resolve()  # as in `acquire`
        kept: KeptSemaphore | None = self.taken.kept
        if kept is not None and kept.is_agreed:
            if n == 1 and self._release_kept(kept, runtime.thread_token()):
                return
            kept.close()  # the wait queue can release only a single permit that this thread holds
        guard = ReleaseGuard(self.taken, runtime.thread_token(), as_count(n))
        with guard as parts:
            while parts:
                taken_in, count = parts[0].session, parts[0].amount
                if not taken_in and self.taken.forker_held:  # not taken here, but perhaps by the parent
                    self._release_parents_permits(count)
                else:
                    self._release_permits(count, taken_in, guard)
                parts.popleft()

    def resize(self, limit: int) -> None:
        self.call("resize", (limit,), CHANGE)

    def _release_permits(self, n: int, taken_in: int, guard: ReleaseGuard) -> None:
        """Releases `n` permits of the session `taken_in`, which is 0 if this process has not acquired them.

        Each outcome increases the record's `release_count`, which tells `exit_interrupted` not to release again.
        """
        try:
            if guard.parts[0].is_beyond_record and self.is_named_limit():
                release_if_held(n, functools.partial(self.call, policy=_RELEASE_IF_HELD, on_answer=guard.settle))
            else:
                arguments = (n, taken_in) if taken_in else (n,)
                self.call("release", arguments, _RELEASE_WITH_OUTCOME, on_answer=guard.settle)
        except LockLost, ObjectGone:
            guard.settle()
            raise
        except ValueError:  # the group has refused it
            self.taken.count_release()
            raise
        except OutcomeUnknown, GroupUnreachable:
            self.taken.count_release()
            if taken_in and self.taken.excludes:
                check_valid(self.target, taken_in)  # raises LockLost if the session's end freed them
            raise

    def is_named_limit(self) -> bool:
        """Whether the semaphore has a name and limits concurrency, so that only a holder may release a permit."""
        initial_value, *_ = self.target.arguments
        return self.is_owned and bool(initial_value) and self.has_given_name()

    def _release_parents_permits(self, n: int) -> None:
        """Releases permits that may be the parent's: a forked child can reach its parent's `finally: release()`.

        The group accepts that only if the semaphore is a counter. A refusal raises LockLost, except in a fork hook,
        since a permit that is acquired around a fork is released in both processes.
        """
        try:
            self.call("release", (n, PARENT_SESSION), GIVE_BACK)
        except LockLost as lost:
            if not is_in_fork():
                raise LockLost(_LEFT_TO_PARENT.format(self.target)) from lost

    def value(self) -> int:
        """Returns the number of free permits."""
        return int(self.call("value", (), READ).value)

    def value_for_repr(self) -> int | None:
        value: int | None = self.peek("value")
        return value

    def bound(self) -> int:
        """Returns the value that was given to the constructor."""
        return int(self.target.arguments[0])

    def bound_for_repr(self) -> int | None:
        return None if self.target.flags & _VALUE_LEFT_OUT else self.bound()  # without `value`, only the group knows


def log_failed_return(release: Request, error: Exception) -> None:
    """Logs that unused permits could not be given back. Those of a counter may be lost for good."""
    has_them_back = isinstance(error, LockLost | ValueError)
    if not has_them_back:
        logger.warning("%s: permits that were not used could not be given back: %s", release.target, error)
