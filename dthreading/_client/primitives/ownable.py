# SPDX-License-Identifier: Apache-2.0
"""How a shared Lock or RLock is acquired and released in the group. `lock` and `rlock` add what they differ in.

Who gets a lock, and when, is decided in `replicas/objects`. This side records each grant in `holds`, and guarantees:

- An acquire that raises holds nothing: after an interrupt it releases its grant again.
- A release that is interrupted during its call is completed before the interrupt reaches the caller.
- A hold whose session has ended raises LockLost.

While the process *keeps* a lock, its threads take turns without these calls: see `keepable`.
"""

from typing import Any, Final
lazy from collections.abc import Callable

from dthreading._client.calls import runtime
from dthreading._client.naming import names
from dthreading._client.primitives.answers import HolderAnswer
from dthreading._client.primitives.arguments import FOR_EVER_S
from dthreading._client.primitives.keepable import Keepable
from dthreading._client.primitives.kept_locks import ANYBODY, Kept, KeptLock
from dthreading._client.process import deadlines
from dthreading._client.proxies.holding.forks import generation, is_in_fork, is_inherited
from dthreading._client.proxies.holding.grants import HeldGrant
from dthreading._client.proxies.holding.holds import ConditionWait, Holds, KeptWaiter
from dthreading._client.proxies.holding.interrupts import call_and_record, finish_release
from dthreading._client.proxies.holding.losses import check_valid, refusal
from dthreading._client.proxies.process_records import record_of
from dthreading._client.session.calls import ACQUIRE, ANY_SESSION, READ, REENTER, RELEASE, TRY_ACQUIRE, TRY_REENTER
from dthreading._system.os_calls import NEVER, monotonic
from dthreading.errors import DThreadingError, GroupUnreachable, LockLost, ObjectGone
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.session.calls import Answer

__all__ = ["OwnableProxy", "state_word"]

_RELEASE_IF_HELD: Final = RELEASE._replace(is_ignored=True)

RECHECK_S: Final = 0.05
"""How often an acquire that has interrupted its thread's `Condition.wait` checks whether that wait has got the lock."""


class OwnableProxy(Keepable):
    """The base of the shared Lock and RLock, with what a Condition needs of either."""

    probe = ("locked", ())
    holds: Holds
    generation: int
    """The `generation` of the process that made it."""

    def set_name(self, named: names.Name, arguments: tuple[object, ...]) -> None:
        Keepable.set_name(self, named, arguments)  # not by `super`, which takes longer
        self.generation = generation()

    def find_record(self) -> None:
        self.holds = record_of(Holds, self.target)

    # --- what Lock and RLock differ in

    def _hold_from(self, thread: int, answer: Answer) -> HeldGrant:
        """The hold that the answer to an acquire has granted."""
        raise NotImplementedError

    def release_arguments(self, thread: int, fence: int) -> tuple[int, ...]:
        """The arguments of the operation that releases one level of a hold."""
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
        """Gives the handler the lock if the interrupted wait has been granted it. Returns whether it did.

        Only Lock overrides this, since the handler can simply re-enter an RLock.
        """
        return False

    # --- its state

    def locked(self) -> bool:
        if self.is_resolved:
            kept: KeptLock | None = self.holds.kept
            if kept is not None and kept.is_agreed:
                is_held = kept.holder(ANYBODY) is not None
                if kept.is_open():  # checked afterwards: `is_held` is valid only if the line is still open
                    return is_held
        return bool(self.call("locked", (), READ).value)

    def fence(self) -> int | None:
        if not self.is_resolved:
            self.resolve()  # this process may hold it through another proxy
        holds = self.holds
        holds.reset_use_count()  # prevents keeping, since only grants by the group have new fences
        hold = holds.of_anybody(runtime.thread_token())
        if hold is None:
            return None
        self.check_valid(hold)
        return hold.fence

    def check_valid(self, hold: HeldGrant) -> None:
        check_valid(self.target, hold.session, hold.fence)

    def is_kept_and_held(self) -> bool:
        """Whether this process keeps the lock, and the calling thread holds it."""
        if not self.is_resolved:
            return False
        kept: KeptLock | None = self.holds.kept
        return kept is not None and kept.holder(runtime.thread_token()) is not None and kept.is_open()

    # --- acquiring

    def undo_waiter(self, kept: Kept, waiter: KeptWaiter) -> None:
        """After an interrupt, releases the hold that a closing line has handed to this waiter, if any."""
        hold = self.holds.of(waiter.thread)
        if hold is not None and hold.fence == kept.fence:
            self.release_quietly()

    def _resolve_for_acquire(self, blocking: bool, timeout: float) -> float:
        """`resolve_within` for the arguments of `acquire`."""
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
        begun: Callable[[], object] | None = None,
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
            return self._acquire_inside_wait(thread, waiting, seconds, begun)
        return self._ask_once(thread, seconds, begun, held_in)

    def _ask_once(self, thread: int, seconds: float | None, begun: Callable[[], object] | None, held_in: int) -> bool:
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
            lambda: self.call("acquire", (waits, thread), policy, seconds or None, within=held_in, begun=begun),
            record,
            give_back=self.release_quietly,
        )

    def _acquire_inside_wait(
        self, thread: int, waiting: ConditionWait, seconds: float | None, begun: Callable[[], object] | None
    ) -> bool:
        """Acquires for a signal handler or finalizer that has interrupted its thread's `Condition.wait`.

        The wait cannot be withdrawn without losing its notification, and may be granted the lock at any moment. The
        handler would then wait for its own thread. So it waits in short slices, and checks for that grant in between.
        """
        left_s = NEVER if seconds is None else seconds
        deadline = monotonic() + left_s
        while left_s > 0:
            if self._ask_once(thread, min(left_s, RECHECK_S), begun, ANY_SESSION) or self._take_over(waiting):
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
            raise refusal(self.target, hold.session, hold.fence) from None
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
            raise refusal(self.target, hold.session, hold.fence, error) from None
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
                f"{self.target}: this process was forked, and left the hold to its parent. To signal to another"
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
    """The word for a lock's state. `locked` is None if the group could not be asked."""
    if locked is None:
        return "unknown"
    if locked:
        return "locked"
    return "unlocked"
