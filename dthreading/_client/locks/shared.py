# SPDX-License-Identifier: Apache-2.0
"""The shared Lock, RLock and ReadWriteLock for threads, which acquire and release by calls to the group.

The replicas decide who gets a lock, and when (see `replicas/objects`). This side records each *hold*, which is a lock
that the group has granted, in the lock's `LockHolds`. A hold has a *fence*, a number that identifies it in the group,
and belongs to the *session* in which it was granted. It is *lost* when that session ends.

Ctrl-C may come at any step of a call. Suppose that it comes after the group has granted the lock, and before `acquire`
has returned. The program will not release a lock that it has not got, so other processes would wait until this one
ends. The classes here therefore guarantee:

- An acquire that raises holds nothing: after an interrupt it releases its grant again.
- A release that is interrupted during its call is completed before the interrupt reaches the caller.
- A hold whose session has ended raises LockLost.

While the process *keeps* a Lock or RLock, its threads take turns without these calls: see `kept`. That is why `acquire`
and `release` first look at `holds.kept`.
"""

import _thread
import contextlib
from collections.abc import Callable, Sequence
from typing import Any, Final

from dthreading._client.handles.arguments import FOR_EVER_S, timeout_in_seconds
from dthreading._client.handles.proxy import Proxy
from dthreading._client.holds.forks import generation, is_in_fork, is_inherited
from dthreading._client.holds.grants import OWN_TOKEN, HeldGrant
from dthreading._client.holds.interrupts import call_and_record, finish_release
from dthreading._client.holds.lock_holds import ConditionWait, KeptWaiter, LockHolds
from dthreading._client.holds.losses import check_valid, refused_release_error
from dthreading._client.holds.records import fence_on_record, record_of
from dthreading._client.locks.kept import ANYBODY, OUTERMOST, Keepable, KeptLock, KeptPrimitive
from dthreading._client.locks.with_statement import Releasable
from dthreading._client.naming import names
from dthreading._client.process import deadlines, pending_writes
from dthreading._client.process.logger import logger
from dthreading._client.process.threads import thread_token
from dthreading._client.session.calls import (
    ACQUIRE,
    ANY_SESSION,
    READ,
    REENTER,
    RELEASE,
    RESTORE,
    TRY_ACQUIRE,
    TRY_REENTER,
    Answer,
    Request,
)
from dthreading._client.session.replies import HolderAnswer
from dthreading._client.transport import runtime
from dthreading._system.os_calls import NEVER, monotonic
from dthreading.errors import DThreadingError, GroupUnreachable, LockLost, ObjectGone
from dthreading.wire.messages import Lifetime

_RELEASE_IF_HELD: Final = RELEASE._replace(is_ignored=True)

RECHECK_S: Final = 0.05
"""How often an acquire that has interrupted its thread's `Condition.wait` checks whether that wait has got the lock."""


class OwnableProxy(Keepable):
    """The base of the shared Lock and RLock. It also has the methods that a Condition needs of either."""

    probe = ("locked", ())
    holds: LockHolds
    generation: int
    """The `generation` of the process that made this proxy, which shows whether a fork has copied it."""

    def set_name(self, named: names.Name, arguments: tuple[object, ...]) -> None:
        Keepable.set_name(self, named, arguments)  # not by `super`, which takes longer
        self.generation = generation()

    def find_record(self) -> None:
        self.holds = record_of(LockHolds, self.target)

    # --- implemented differently by Lock and RLock

    def _hold_from(self, thread: int, answer: Answer) -> HeldGrant:
        """Returns the hold that the answer to an acquire has granted."""
        raise NotImplementedError

    def release_arguments(self, thread: int, fence: int) -> tuple[int, ...]:
        """Returns the arguments of the operation that releases one level of a hold."""
        raise NotImplementedError

    def _release_level(self, hold: HeldGrant) -> None:
        """Calls `_release_once`, and records its success."""
        raise NotImplementedError

    def _note_failed_release(self, hold: HeldGrant, *, is_lost: bool) -> None:
        """Records a release that has found the hold lost, or whose outcome is unknown."""
        raise NotImplementedError

    def _free_lock(self) -> None:
        """Frees the lock, however often its holder has acquired it."""
        self.release()

    def _take_over(self, waiting: ConditionWait) -> bool:  # noqa: ARG002 - used by Lock
        """Gives the lock to a signal handler, if the wait that it has interrupted was granted it. Returns whether so.

        Only Lock overrides this, since the handler can simply re-enter an RLock.
        """
        return False

    # --- its state

    def locked(self) -> bool:
        if self.is_resolved:
            kept: KeptLock | None = self.holds.kept
            if kept is not None and kept.is_agreed:
                is_held = kept.holder(ANYBODY) is not None
                if kept.is_open():  # checked afterwards: `is_held` is valid only if the wait queue is still open
                    return is_held
        return bool(self.call("locked", (), READ).value)

    def fence(self) -> int | None:
        if not self.is_resolved:
            self.resolve()  # this process may hold it through another proxy
        holds = self.holds
        holds.uses.restart()  # prevents keeping, since only grants by the group have new fences
        hold = holds.of_anybody(runtime.thread_token())
        if hold is None:
            return None
        self.check_valid(hold)
        return hold.fence

    def check_valid(self, hold: HeldGrant) -> None:
        """Raises LockLost if the session of that hold has ended."""
        check_valid(self.target, hold.session, hold.fence)

    def is_kept_and_held(self) -> bool:
        """Whether this process keeps the lock, and the calling thread holds it."""
        if not self.is_resolved:
            return False
        kept: KeptLock | None = self.holds.kept
        return kept is not None and kept.holder(runtime.thread_token()) is not None and kept.is_open()

    # --- acquiring

    def undo_waiter(self, kept: KeptPrimitive, waiter: KeptWaiter) -> None:
        """After an interrupt, releases the hold that this waiter got when the keeping ended, if any."""
        hold = self.holds.of(waiter.thread)
        if hold is not None and hold.fence == kept.fence:
            self.release_quietly()

    def _resolve_for_acquire(self, blocking: bool, timeout: float) -> float:
        """Resolves the proxy within the time that `acquire` may wait. Returns the timeout that is left."""
        if not blocking:
            self.resolve()
        elif timeout == -1:
            self.resolve_within(None)
        else:
            return self.resolve_within(timeout) or timeout  # a spent timeout comes back tiny, and never as None
        return timeout

    def ask_to_acquire(
        self,
        blocking: bool,
        timeout: float,
        on_queued: Callable[[], object] | None = None,
        *,
        held_in: int = ANY_SESSION,
    ) -> bool:
        """Acquires in the group, and records the hold. An interrupt after the grant releases the lock again.

        `held_in` is given only to re-enter an RLock, and is the session in which this thread holds it. The other
        arguments are as in `Keepable`.
        """
        seconds: float | None = 0.0  # from here on, 0 means not to wait, and None to wait without limit
        if blocking:
            seconds = float(timeout) if 0 <= timeout <= FOR_EVER_S else None
        thread = runtime.thread_token()
        if seconds != 0 and (waiting := self.holds.condition_waits.get(thread)) is not None:
            return self._acquire_inside_wait(thread, waiting, seconds, on_queued)
        return self._ask_once(thread, seconds, on_queued, held_in)

    def _ask_once(
        self, thread: int, seconds: float | None, on_queued: Callable[[], object] | None, held_in: int
    ) -> bool:
        """Makes one call of `acquire`, and records its grant."""
        waits = seconds != 0
        if waits:
            policy = REENTER if held_in else ACQUIRE
        else:
            policy = TRY_REENTER if held_in else TRY_ACQUIRE
        hold: HeldGrant | None = None

        def record(answer: Answer | None) -> bool:
            nonlocal hold
            if answer is None or answer.value is False:
                return False
            hold = hold or self._hold_from(thread, answer)  # only once, since an RLock's depends on the record
            self.holds.note(hold)
            KeptLock.count_grant(self.holds, self.pin)
            return True

        return call_and_record(
            lambda: self.call("acquire", (waits, thread), policy, seconds or None, within=held_in, on_queued=on_queued),
            record,
            give_back=self.release_quietly,
        )

    def _acquire_inside_wait(
        self, thread: int, waiting: ConditionWait, seconds: float | None, on_queued: Callable[[], object] | None
    ) -> bool:
        """Acquires for a signal handler or finalizer that has interrupted its thread's `Condition.wait`.

        The wait cannot be withdrawn without losing its notification, and may be granted the lock at any moment. The
        handler would then wait for its own thread. So it waits in short slices, and checks for that grant in between.
        """
        left_s = NEVER if seconds is None else seconds
        deadline = monotonic() + left_s
        while left_s > 0:
            if self._ask_once(thread, min(left_s, RECHECK_S), on_queued, ANY_SESSION) or self._take_over(waiting):
                return True
            left_s = deadline - monotonic()
        return False

    # --- releasing

    def _release_hold(self, hold: HeldGrant) -> None:
        """Releases one level of that hold in the group, and makes the record agree with the outcome.

        | error | the group | the record |
        |---|---|---|
        | LockLost | has taken the hold back | has it as lost, so that a second release raises too |
        | ObjectGone | has no such lock any more | drops the level |
        | our other errors, RecursionError | may still count the level | keeps it, but it no longer fences the thread |
        | any other RuntimeError | does not know the hold | drops the hold |
        | an interrupt | is asked until the level is released | drops the level |

        The first row that matches counts: some of our errors are RuntimeErrors, and so is RecursionError.
        """
        try:
            self.check_valid(hold)
            self._release_level(hold)
        except LockLost:
            self._note_failed_release(hold, is_lost=True)
            raise refused_release_error(self.target, hold.session, hold.fence) from None
        except ObjectGone:
            self._set_depth(hold, hold.depth - 1)
            raise
        except DThreadingError, RecursionError:
            self._note_failed_release(hold, is_lost=False)
            raise
        except RuntimeError as error:
            self.holds.forget(hold)
            if hold.unconfirmed:  # an earlier release has happened after all
                raise
            raise refused_release_error(self.target, hold.session, hold.fence, error) from None
        except BaseException:
            self._finish_release(hold)
            raise

    def _finish_release(self, hold: HeldGrant) -> None:
        """Completes a release of one level that was interrupted."""
        finish_release(self.target, lambda: self._confirm_or_release(hold), lambda: self._leave_release(hold))

    def _release_once(self, hold: HeldGrant) -> Any:
        """Makes the call that releases one level. For an RLock, returns the remaining depth."""
        return self.call("release", self.release_arguments(hold.holder, hold.fence), RELEASE).value

    def _confirm_or_release(self, hold: HeldGrant) -> bool:
        """If an interrupted release has happened, updates the record and returns True. Otherwise sends it again.

        `finish_release` repeats this until it returns True. It has to ask first, since a second release of an RLock
        would end another level.
        """
        try:
            with deadlines.deadline(None):  # the lock must not stay held
                fields = self.call("holder", (), READ).value
        except GroupUnreachable:
            if hold.depth == 1:
                raise
            self.check_valid(hold)
            return False  # an inner level cannot be released without the answer, so wait as long as the session lasts
        holder = None if fields is None else HolderAnswer(*fields)
        depth = holder.depth if holder is not None and holder.fence == hold.fence else 0
        if depth < hold.depth:
            self._set_depth(hold, depth)
            return True
        self._release_once(hold)
        return False

    def _leave_release(self, hold: HeldGrant) -> bool:
        """Leaves the release of the last level to the session, without knowing whether it has happened already.

        The call names the hold's fence, so the group refuses a second release, and nobody is told of that. Returns
        False for an inner level of an RLock, where a second release would end another level.
        """
        if hold.depth > 1:
            return False
        self.check_valid(hold)
        self.call("release", self.release_arguments(hold.holder, hold.fence), _RELEASE_IF_HELD)
        self.holds.forget(hold)
        return True

    def _set_depth(self, hold: HeldGrant, depth: int) -> None:
        """Records the depth after a release. `hold` is from before it, so this also resets `unconfirmed`."""
        if depth > 0:
            self.holds.note(hold._replace(depth=depth))
        else:
            self.holds.forget(hold)

    # --- forks

    def _was_held_at_fork(self) -> bool:
        """Whether this process was forked by a thread that held the lock."""
        return self.is_resolved and self.holds.forker_held

    def _refuse_parents_release(self) -> None:
        """Handles a release without a hold on record, in a process that was forked under the lock.

        A forked child may reach its parent's `finally: release()`, or the end of its `with`, and must not free the
        parent's hold. In a fork hook the release is ignored, since a lock that is acquired around a fork is released in
        both processes. Anywhere else this raises LockLost.
        """
        if not is_in_fork():
            raise LockLost(
                f"{self.target}: this process was forked, and only its parent holds the lock. To signal to another"
                " process, use an Event or a Semaphore(0)"
            )

    def at_fork_reinit(self) -> None:
        """Makes the lock free and this process's own, as the standard library does in forked children.

        In a child, a private lock becomes a new one, unknown to the parent. A named lock stays the same, and its hold
        stays with the parent. In the process that made the lock, the hold is released.
        """
        if is_inherited(self.generation):
            if self.target.lifetime == Lifetime.PRIVATE:
                self.set_name(names.private_name("forked"), ())
        elif self.is_resolved and self.holds.of_anybody(runtime.thread_token()) is not None:
            self.release_quietly(self._free_lock)
            self.holds.forget_all()


def state_word(locked: bool | None) -> str:
    """Returns the word for a lock's state in its `repr`. `locked` is None if the group could not be asked."""
    if locked is None:
        return "unknown"
    if locked:
        return "locked"
    return "unlocked"


# --- Lock

_GATE_ADVICE: Final = "If one process acquires and another releases, write BoundedSemaphore(1, owned=False)"


class LockProxy(OwnableProxy):
    """A shared Lock.

    A Lock has no owner, so a release has to find out which hold it means. It takes the first of these:

    1. the calling thread's hold, even a lost one;
    2. any thread's hold of a lock that this process keeps;
    3. the latest hold of another thread;
    4. a task's hold or, if the lock has no name, another process's. Only the group knows of these.
    """

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if blocking is not True or timeout != -1:
            _thread.allocate_lock().acquire(blocking, timeout)  # raises what the running version raises
        if not self.is_resolved:  # the process may keep it through another proxy
            timeout = self._resolve_for_acquire(blocking, timeout)
        kept: KeptLock | None = self.holds.kept
        if kept is not None:
            thread = thread_token()
            if thread not in self.holds.by_holder:  # a hold from the group, even a lost one, has to be released first
                return self._acquire_kept(kept, thread, OUTERMOST, blocking, timeout)
        return self.ask_to_acquire(blocking, timeout)

    def release(self) -> None:
        # The next holder must see the changes to shared containers. The test saves a call on the hot path.
        if pending_writes.sources:
            pending_writes.write(self.group_key())
        if not self.is_resolved:
            self.resolve()  # this process may hold it through another proxy
        kept: KeptLock | None = self.holds.kept
        # While a lock is kept, `by_holder` is usually empty, and its test saves a call.
        if kept is not None and not (self.holds.by_holder and thread_token() in self.holds.by_holder):  # noqa: SIM102
            if self._release_kept(kept, ANYBODY):
                return
        hold = self.holds.of_anybody(thread_token())
        if hold is not None:
            self._release_hold(hold)
        elif self._was_held_at_fork():
            self._refuse_parents_release()
        else:
            self._release_unrecorded()

    __call__: Any = release  # the handle's `release` calls the implementation itself: see `public`

    def _release_level(self, hold: HeldGrant) -> None:
        self._release_once(hold)
        self.holds.forget(hold)

    def _note_failed_release(self, hold: HeldGrant, *, is_lost: bool) -> None:  # noqa: ARG002 - used by RLock
        # The hold stays on record, so that a second release cannot free another holder's lock.
        self.holds.note_failed_release(hold)

    def _release_unrecorded(self) -> None:
        """Releases a hold that no thread of this process has: a task's, or without a name, another process's."""
        if self.has_given_name():
            # A deadline could end the read, and the lock must not stay held.
            fence = fence_on_record(self.target) if deadlines.current_limit() else self.fence_of_process()
            if fence is None:
                raise RuntimeError(
                    f"release unlocked lock: this process does not hold {self.target}. Release only after"
                    f" acquire() has returned True. {_GATE_ADVICE}"
                )
            self.call("release", (fence,), RELEASE)
            return
        try:
            self.call("release", (None,), RELEASE)
        except RuntimeError as error:
            if type(error) is RuntimeError:  # "release unlocked lock"
                error.add_note(f"{self.target} is also released when the process that acquired it ends. {_GATE_ADVICE}")
            raise

    def fence_of_process(self) -> int | None:
        """Asks the group for the fence of this process's hold; None if it has none. Tasks have their own record."""
        fields, session = self.call("holder", (), READ)
        holder = None if fields is None else HolderAnswer(*fields)
        return holder.fence if holder is not None and holder.session == session else None

    def _take_over(self, waiting: ConditionWait) -> bool:
        thread = thread_token()
        fields, session = self.call("holder", (), READ)
        if fields is None:
            return False
        holder = HolderAnswer(*fields)
        if (holder.session, holder.thread) != (session, thread):
            return False
        if holder.fence == waiting.fence:  # the wait has not released the lock yet
            return False
        if waiting.is_taken_over:  # the handler holds it already
            return False
        waiting.is_taken_over = True
        self.holds.note(HeldGrant(thread, None, session, holder.fence))
        return True

    def exit_interrupted(self, before: HeldGrant | None, release: Callable[[], object]) -> None:  # noqa: ARG002 - used by RLock
        # Any hold on record belongs to this `with`.
        if not self.is_resolved:
            return
        hold = self.holds.of(thread_token())
        if hold is not None:
            self._finish_release(hold)

    def release_arguments(self, thread: int, fence: int) -> tuple[int, ...]:  # noqa: ARG002 - used by RLock
        return (fence,)

    def _hold_from(self, thread: int, answer: Answer) -> HeldGrant:
        return HeldGrant(thread, None, answer.session, answer.value)  # the value is the fence

    def is_owned(self) -> bool:
        if self.has_given_name():
            return self.is_kept_and_held() or self.fence_of_process() is not None
        return self.locked()  # by anybody, as in the standard library

    def state_for_repr(self) -> str:
        return state_word(self.peek("locked"))


# --- RLock


class RLockProxy(OwnableProxy):
    """A shared RLock.

    A *level* is one of the holder's nested acquires. The hold counts each level in one of two fields:

    - `depth`, if the group knows of the level. As a rule that is only the outermost one.
    - `inner`, if the thread has re-entered the lock without a call.

    While a release has no answer, its level is counted in `unconfirmed` as well as in `depth`. Only the group then
    knows whether the thread still holds the lock, so the next acquire asks there.
    """

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if blocking is not True or timeout != -1:
            _thread.RLock().acquire(blocking, timeout)  # raises what the running version raises
        if not self.is_resolved:  # this thread may hold it through another proxy
            timeout = self._resolve_for_acquire(blocking, timeout)
        kept: KeptLock | None = self.holds.kept
        if kept is not None:
            thread = thread_token()
            if thread not in self.holds.by_holder:  # as in Lock.acquire
                if (waiter := kept.holder(thread)) is not None:
                    return self._acquire_kept(kept, thread, waiter.outer + 1, blocking, timeout)
                if not kept.is_closed:  # a closed wait queue may have handed this thread's hold to the group
                    return self._acquire_kept(kept, thread, OUTERMOST, blocking, timeout)
        hold = self._own_hold()
        # A lost hold whose levels the thread has all tried to release counts as none.
        if hold is None or (hold.unconfirmed >= hold.depth and not self.is_owned()):
            return self.ask_to_acquire(blocking, timeout)
        self.check_valid(hold)  # a lost lock cannot be re-entered
        if hold.unconfirmed:  # only the group knows whether the unanswered release has happened
            return self.ask_to_acquire(blocking, timeout, held_in=hold.session)
        return self.holds.add_level(hold)

    def release(self) -> None:
        if pending_writes.sources:  # as in Lock.release
            pending_writes.write(self.group_key())
        if not self.is_resolved:
            self.resolve()  # as in `acquire`
        kept: KeptLock | None = self.holds.kept
        if kept is not None and self._release_kept(kept, thread_token()):
            return
        hold = self._own_hold()
        if hold is None:
            if not self._was_held_at_fork():
                raise RuntimeError("cannot release un-acquired lock")
            self._refuse_parents_release()
        elif hold.inner:
            self._leave_inner(hold)
        else:
            self._release_hold(hold)

    __call__: Any = release  # the handle's `release` calls the implementation itself: see `public`

    def _leave_inner(self, hold: HeldGrant) -> None:
        """Releases a level of which the group does not know. Raises LockLost afterwards if the hold has ended."""
        self.holds.update(hold._replace(inner=hold.inner - 1))
        self.check_valid(hold)

    def _release_level(self, hold: HeldGrant) -> None:
        # A signal handler may acquire before the answer comes. `unconfirmed` sends that acquire to the group.
        self.holds.update(hold._replace(unconfirmed=hold.unconfirmed + 1))
        self._set_depth(hold, self._release_once(hold))

    def _note_failed_release(self, hold: HeldGrant, *, is_lost: bool) -> None:
        if is_lost:  # otherwise the level stays counted in `unconfirmed`
            self._set_depth(hold, hold.depth - 1)

    def before_exit(self) -> HeldGrant | KeptWaiter | None:
        """Returns the calling thread's innermost waiter if this process keeps the lock, and otherwise its hold."""
        kept: KeptLock | None = self.holds.kept if self.is_resolved else None
        return (kept and kept.holder(thread_token())) or self._own_hold()

    def exit_interrupted(self, before: HeldGrant | KeptWaiter | None, release: Callable[[], object]) -> None:
        """Releases only if the thread's levels are still as `before`. Otherwise they belong to an outer `with`."""
        hold = self._own_hold()
        if hold is None:
            return
        if isinstance(before, KeptWaiter):  # compare with the hold that it became when the wait queue closed
            before = hold._replace(depth=1, unconfirmed=0, inner=before.outer)
        if before is None or before == hold:  # the release has changed nothing yet
            self.release_quietly(release)

    def release_arguments(self, thread: int, fence: int) -> tuple[int, ...]:
        return fence, thread

    def _own_hold(self) -> HeldGrant | None:
        """Returns the calling thread's hold in the group, lost or not. A kept lock is first given back to the group."""
        if not self.is_resolved:
            if self.named.origin is None:
                return None
            self.resolve()
        return self.holds.of(thread_token())

    def _hold_from(self, thread: int, answer: Answer) -> HeldGrant:
        fence, depth = answer.value
        hold = self._own_hold()
        if hold is None or hold.fence != fence:
            hold = HeldGrant(thread, None, answer.session, fence, depth=0)
        # Any further levels that the group counts were left by this thread, or belong to an acquire still in flight.
        levels_in_use = hold.depth - hold.unconfirmed + 1
        return hold._replace(depth=depth, unconfirmed=max(0, depth - levels_in_use))

    # --- the methods that our Condition, the standard library's, and concurrent.futures call

    def is_owned(self) -> bool:
        if self.is_kept_and_held():
            return True
        hold = self._own_hold()
        return hold is not None and runtime.client(self.target.group).holds_are_valid(hold.session)

    def recursion_count(self) -> int:
        hold = self._own_hold()
        if hold is None or not runtime.client(self.target.group).holds_are_valid(hold.session):
            return 0
        return hold.depth - hold.unconfirmed + hold.inner

    def release_save(self) -> tuple[int, int]:
        """Releases all levels. Returns their number and the fence, as the state for `acquire_restore`."""
        pending_writes.write(self.group_key())  # now, while the hold still fences the writes
        hold = self._own_hold()
        if hold is None:
            raise RuntimeError("cannot release un-acquired lock")
        self.check_valid(hold)

        def release() -> Answer:
            self.holds.update(hold._replace(unconfirmed=hold.depth))  # as in `_release_level`
            return self.call("release_save", (hold.holder, hold.fence), RELEASE)

        def record(answer: Answer | None) -> tuple[int, int]:
            if answer is None:
                self.holds.note(hold)
                return 0, 0
            self.holds.forget(hold)
            depth, fence = answer.value
            return depth + hold.inner, fence

        return call_and_record(release, record)

    def _free_lock(self) -> None:
        self.release_save()

    def acquire_restore(self, state: tuple[int, int]) -> None:
        """Acquires the lock again, with as many levels as `release_save` has released."""
        thread = thread_token()
        depth, _ = state

        def record(answer: Answer | None) -> None:
            if answer is not None:
                self.holds.note(HeldGrant(thread, None, answer.session, answer.value, depth=depth))

        call_and_record(lambda: self.call("acquire_restore", (thread, depth), RESTORE), record)

    def state_for_repr(self) -> tuple[str, object, int]:
        """Returns the lock's state, owner and depth."""
        locked = self.peek("locked")
        state = state_word(locked)
        fields = self.peek("holder") if locked else None
        owner = "0"
        depth = 0
        if fields is not None:
            holder = HolderAnswer(*fields)
            owner = f"{holder.session}/{holder.thread}"  # `dthreading locks` says which process that is
            depth = holder.depth + sum(hold.inner for hold in self.holds.every_hold() if hold.fence == holder.fence)
        elif locked:  # it was released meanwhile, or the second call has failed
            state = "unknown"
        return state, owner, depth


# --- ReadWriteLock


def refuse_upgrade(held: Sequence[bool], writes: bool) -> None:
    """Raises RuntimeError if a holder of only the reader wants the writer: two such holders would deadlock."""
    if writes and held and True not in held:
        raise RuntimeError("cannot acquire the writer while holding the reader: release the reader first")


class LockSide(Releasable):
    """One *side* of a ReadWriteLock: its reader or its writer. `lock` is the handle, which may be private or shared."""

    def __init__(self, lock: Any, *, writes: bool) -> None:
        self.lock = lock
        self._writes = writes

    @property
    def _impl(self) -> ReadWriteLockProxy:
        return self.lock._dthreading_impl  # type: ignore[no-any-return]  # a local one has the same methods

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if blocking is not True or timeout != -1:
            _thread.allocate_lock().acquire(blocking, timeout)  # raises what the running version raises
        seconds: float | None
        if not blocking:
            seconds = 0.0
        elif timeout == -1:
            seconds = None
        else:
            seconds = timeout_in_seconds(timeout)
        impl = self._impl
        if not impl.is_local and impl.named.origin is not None:  # it was unpickled, and has yet to find its group
            seconds = impl.resolve_within(seconds)
        depth_before = len(impl.held_levels())
        try:
            granted = impl.acquire_side(self._writes, seconds)
            return granted  # noqa: RET504 - as in `call_and_record`
        except BaseException:
            if len(self._impl.held_levels()) > depth_before:  # the interrupt came after the grant
                self.release_quietly()
            raise

    def release(self) -> None:
        self._impl.release_side(self._writes)

    def locked(self) -> bool:
        readers, writers = self._impl.status()
        return (writers if self._writes else readers) > 0

    def fence(self) -> int | None:
        return self._impl.own_fence(self._writes)

    def before_exit(self) -> int:
        """Returns the number of the thread's levels, which each release reduces."""
        return len(self._impl.held_levels())

    def exit_interrupted(self, before: int | None, release: Callable[[], object]) -> None:
        levels = self._impl.held_levels()
        if before is not None and before != len(levels):  # the release had begun
            return
        if self._writes in levels:
            self.release_quietly(release)
        else:  # as when a generator's block ends in another thread
            logger.warning("%s was not released: only the thread that has acquired it can release it", self.label)

    @property
    def role(self) -> str:
        return "writer" if self._writes else "reader"

    @property
    def label(self) -> object:
        return f"the {self.role} of ReadWriteLock {self.lock.name!r}"


class ReadWriteLockProxy(Proxy):
    """A shared ReadWriteLock. Each of its two sides, the reader and the writer, is used like an RLock.

    A *level* is an acquire that is not released yet. The group knows one hold for each side that a thread has, so only
    the first acquire and the last release of a side make a call. Only this process knows of the inner levels.
    """

    probe = ("state", ())
    holds: LockHolds

    def find_record(self) -> None:
        self.holds = record_of(LockHolds, self.target)

    # --- called by its sides. `writes` is true for the writer.

    def held_levels(self) -> Sequence[bool]:
        """Returns one flag for each level of the calling thread: true for the writer, and false for the reader."""
        levels: list[bool] = []
        for hold in self.holds_of(thread_token()):
            levels += [hold.writes] * (1 + hold.inner)
        return levels

    def acquire_side(self, writes: bool, seconds: float | None) -> bool:
        """Acquires one level within `seconds`: 0 only tries, and None waits without limit.

        If an interrupt follows the grant, the level is recorded for the caller to release.
        """
        thread = thread_token()
        waits = seconds != 0
        request = self.begin_acquire(thread, writes, waits=waits)
        if request is None:  # the thread has re-entered the side
            return True
        timeout = seconds if waits else None
        return call_and_record(
            lambda: self.call("acquire", request.arguments, request.policy, timeout, within=request.within),
            lambda answer: self.note_answer(thread, writes, answer),
        )

    def release_side(self, writes: bool) -> None:
        """Releases one level. A forked child must not release a hold of its parent, and gets LockLost if it tries."""
        if pending_writes.sources:  # now, while the level is still on record to fence the writes
            pending_writes.write(self.group_key())
        hold = self.side_of(thread_token(), writes)
        if hold is None:
            if not self.holds.forker_held:
                raise RuntimeError("cannot release un-acquired lock")
            if is_in_fork():  # a lock that is acquired around a fork is released in both processes
                return
            raise LockLost(f"{self.target}: this process was forked, and only its parent holds the lock")
        try:
            self._release_level(hold)
        except LockLost:
            raise refused_release_error(self.target, hold.session, hold.fence) from None
        except DThreadingError:  # not an interrupt, so it is not retried
            raise
        except BaseException:  # Ctrl-C, or what a signal handler raises
            finish_release(self.target, lambda: self._repeat_release(hold))
            raise

    def _release_level(self, hold: HeldGrant) -> None:
        self.forget_level(hold)
        self.check_valid(hold)
        if not hold.inner:
            self.call("release", (hold.fence,), RELEASE, within=hold.session)

    def _repeat_release(self, hold: HeldGrant) -> bool:
        """Completes an interrupted release. The call names the hold's fence, so repeating it is harmless."""
        with contextlib.suppress(DThreadingError):  # the hold has ended, or its session has
            self._release_level(hold)
        return True

    def status(self) -> tuple[int, int]:
        """The numbers of readers and of writers."""
        readers, writers = self.call("state", (), READ).value
        return readers, writers

    def own_fence(self, writes: bool) -> int | None:
        """The calling thread's fence; None if it does not hold that side."""
        return self.fence_of(thread_token(), writes)

    # --- shared with asyncio's ReadWriteLock. `holder` is the token of a thread or of a task.

    def holds_of(self, holder: int) -> list[HeldGrant]:
        """Returns the holder's holds, one for each side, in the order in which it has acquired them."""
        if not self.is_resolved:
            self.resolve()
        return self.holds.all_of(holder)

    def side_of(self, holder: int, writes: bool) -> HeldGrant | None:
        """Returns the holder's hold of that side, if it has one."""
        for hold in self.holds_of(holder):
            if hold.writes == writes:
                return hold
        return None

    def begin_acquire(self, holder: int, writes: bool, *, waits: bool) -> Request | None:
        """Returns the request that acquires the side. If the holder has it already, adds a level and returns None."""
        within = 0  # any session
        policy = ACQUIRE if waits else TRY_ACQUIRE
        if sides := self.holds_of(holder):
            self.check_valid(sides[0])
            for hold in sides:
                if hold.writes == writes:
                    self.holds.add_level(hold)
                    return None
            refuse_upgrade([sides[0].writes], writes)
            within = sides[0].session  # a writer adds the reader, which must be granted in the same session
            policy = REENTER if waits else TRY_REENTER
        return Request(self.target, "acquire", (waits, holder, writes), policy, others=(), within=within)

    def note_answer(self, holder: int, writes: bool, answer: Answer | None, token: int = OWN_TOKEN) -> bool:
        """Records the hold if the answer is a grant, and returns whether it is. May be repeated after an interrupt."""
        if answer is None or answer.value is False:
            return False
        self.holds.note(HeldGrant(holder, None, answer.session, answer.value, writes=writes, side_token=token))
        return True

    def forget_level(self, hold: HeldGrant) -> None:
        """Takes one level of that hold off the record. May be repeated, and is undone by noting `hold` again."""
        if hold.inner:
            self.holds.update(hold._replace(inner=hold.inner - 1))
        else:
            self.holds.forget(hold)

    def fence_of(self, holder: int, writes: bool) -> int | None:
        if (hold := self.side_of(holder, writes)) is None:
            return None
        self.check_valid(hold)
        return self.holds.fence_of(holder)

    def check_valid(self, hold: HeldGrant) -> None:
        check_valid(self.target, hold.session, hold.fence)
