# SPDX-License-Identifier: Apache-2.0
"""A shared RLock. A *level* is one of its holder's nested acquires, which the hold counts in one of two fields:

- `depth`, if the group knows of it. As a rule that is only the outermost one.
- `inner`, if the thread has re-entered without a call.

While a release has no answer, its level is counted in `unconfirmed` besides `depth`. Only the group then knows whether
the thread still holds the lock, so the next acquire asks there.
"""

import _thread
from typing import Any
lazy from collections.abc import Callable

from dthreading._client.calls import runtime
from dthreading._client.primitives.answers import HolderAnswer
from dthreading._client.primitives.kept_locks import OUTERMOST, KeptLock
from dthreading._client.primitives.ownable import OwnableProxy, state_word
from dthreading._client.process import pending_writes
from dthreading._client.process.thread_ids import thread_token
from dthreading._client.proxies.holding.grants import HeldGrant
from dthreading._client.proxies.holding.holds import KeptWaiter
from dthreading._client.proxies.holding.interrupts import call_and_record
from dthreading._client.session.calls import RELEASE, RESTORE
lazy from dthreading._client.session.calls import Answer

__all__ = ["RLockProxy"]


class RLockProxy(OwnableProxy):
    """A shared RLock."""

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
                if not kept.is_closed:  # a closed line may have handed this thread's hold to the group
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

    __call__: Any = release  # which the handle calls: see `public.locks`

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
        """The calling thread's innermost level if this process keeps the lock, and otherwise its hold."""
        kept: KeptLock | None = self.holds.kept if self.is_resolved else None
        return (kept and kept.holder(thread_token())) or self._own_hold()

    def exit_interrupted(self, before: HeldGrant | KeptWaiter | None, release: Callable[[], object]) -> None:
        """Releases only if the thread's levels are still as `before`. Otherwise they belong to an outer `with`."""
        hold = self._own_hold()
        if hold is None:
            return
        if isinstance(before, KeptWaiter):  # compare with the hold that it became when the line closed
            before = hold._replace(depth=1, unconfirmed=0, inner=before.outer)
        if before is None or before == hold:  # the release has changed nothing yet
            self.release_quietly(release)

    def release_arguments(self, thread: int, fence: int) -> tuple[int, ...]:
        return fence, thread

    def _own_hold(self) -> HeldGrant | None:
        """The calling thread's hold in the group, lost or not. A kept lock is first given back to the group."""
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

    # --- what Condition (also the standard library's) and concurrent.futures ask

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
        """Its state, its owner and its depth."""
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
