# SPDX-License-Identifier: Apache-2.0
"""Lock and RLock.

A user's call comes in here, has its arguments judged as the running Python judges them, and goes to the group as one
operation of the object that its proxy names; who gets what, and when, is decided in `replicas/objects` alone. Those
that nobody owns stand in `signals`.
"""

from __future__ import annotations

import _thread
from typing import TYPE_CHECKING, ClassVar

from dthreading.connection import runtime
from dthreading.errors import DThreadingError, LockLost
from dthreading.primitives.holds import Hold
from dthreading.primitives.kept_locks import ANYBODY, Turn
from dthreading.primitives.ownable import Ownable
from dthreading.session.calls import RELEASE, RESTORE

if TYPE_CHECKING:
    from dthreading.session.calls import Answer

__all__ = ["Lock", "RLock"]


class Lock(Ownable):
    """`threading.Lock` for all processes that use the group.

    Args:
        name: the same name is the same lock everywhere. Without it, a lock made at module level or in a class body is
            named after its place, and any other is private (and shared by pickling it).

    """

    __slots__ = ()
    __module__ = "dthreading"
    _proxy_kind: ClassVar = "Lock"

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if blocking is not True or timeout != -1:
            _thread.allocate_lock().acquire(blocking, timeout)
        if not self._proxy_settled:
            self._proxy_settle()  # the process may keep it by another proxy
        if self._proxy_holds.local is not None:
            thread = runtime.thread_token()
            if (local := self._proxy_holds.local_for(thread)) is not None:
                return self._acquire_local(local, thread, 0, blocking, timeout)
        return self._ask_to_acquire(blocking, timeout)

    def release(self) -> None:
        """Free the lock; any thread of any process may.

        Raises:
            RuntimeError: it is not locked.
            LockLost: our lease ended while we held it; or another process released it, and it was acquired again.
                Nothing was released: whoever holds it now keeps it. Or it is our parent's, who forked us under it.

        """
        hold = None
        if self._proxy_settled:
            thread, holds = runtime.thread_token(), self._proxy_holds
            if holds.local is not None and (local := holds.local_for(thread)) and self._release_local(local, ANYBODY):
                return
            hold = holds.of_anybody(thread)
        if hold is None:  # a lock used as a signal: somebody else has acquired it
            if not self._is_left_to_parent():
                self._ask("release", (None,), RELEASE)
            return
        try:
            self._check_valid(hold)
            self._release_once(0, hold)
            self._proxy_holds.forget(hold)
        except LockLost as lost:
            if not runtime.client().holds_are_valid(hold.session):
                raise
            raise LockLost(
                f"{self._proxy_target}: another process has released the hold with fence {hold.fence}, and somebody"
                " acquired the lock after that; nothing was released now. Where one process acquires and another"
                " releases, in both directions, use a Semaphore(1), whose permits are nobody's"
            ) from lost
        except (DThreadingError, RecursionError):
            raise
        except RuntimeError:
            self._proxy_holds.forget(hold)  # another process released it meanwhile
            raise
        except BaseException:  # Ctrl-C, or what a signal handler raises
            self._finish_release(thread, hold)
            raise

    def _struck(self, before: Hold | None) -> None:  # noqa: ARG002 - of an RLock
        # What is on record is this `with`'s.
        thread = runtime.thread_token()
        hold = self._proxy_holds.of(thread) if self._proxy_settled else None
        if hold is not None:
            self._finish_release(thread, hold)

    def _release_once(self, thread: int, hold: Hold) -> int:  # noqa: ARG002 - of an RLock
        self._ask("release", (hold.fence,), RELEASE)
        return 0

    def _hold_in(self, answer: Answer) -> Hold:
        return Hold(answer.value, answer.session, 1)

    def _is_locked_by_thread(self) -> bool:
        return self.locked()  # to a Condition "owned" means locked by somebody, as in the standard library

    def __repr__(self) -> str:
        locked = self._peek("locked")
        state = "unknown" if locked is None else "locked" if locked else "unlocked"
        cls = type(self)
        return f"<{state} {cls.__module__}.{cls.__qualname__} object {self._proxy_place()}>"


class RLock(Ownable):
    """`threading.RLock` for all processes that use the group: the thread that has it may take it again.

    Args:
        name: as for `Lock`.

    """

    __slots__ = ()
    __module__ = "dthreading"
    _proxy_kind: ClassVar = "RLock"

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if blocking is not True or timeout != -1:
            _thread.RLock().acquire(blocking, timeout)
        if not self._proxy_settled:
            self._proxy_settle()  # this thread may have it by another proxy
        if self._proxy_holds.local is not None:
            thread = runtime.thread_token()
            if (local := self._proxy_holds.local_for(thread)) is not None:
                if (turn := local.holder(thread)) is not None:
                    return self._acquire_local(local, thread, turn[2] + 1, blocking, timeout)
                if not local.is_closed:
                    return self._acquire_local(local, thread, 0, blocking, timeout)
        hold = self._own_hold()
        if hold is None or (hold.left >= hold.depth and not self._is_owned()):
            return self._ask_to_acquire(blocking, timeout)
        self._check_valid(hold)  # deeper into a lock that was lost: no
        if hold.left:  # by the group's word alone this is one level or two
            return self._ask_to_acquire(blocking, timeout, within=hold.session)
        thread = runtime.thread_token()
        try:
            self._proxy_holds.note(thread, hold._replace(inner=hold.inner + 1))
            granted = True
            return granted  # noqa: RET504 - see Entered.__enter__
        except BaseException:
            self._proxy_holds.note(thread, hold)
            raise

    def release(self) -> None:
        """Go one level up, and free the lock at the last.

        Raises:
            RuntimeError: this thread does not hold it.
            LockLost: our lease ended while we held it, or we were forked under it: it is our parent's.

        """
        if not self._proxy_settled:
            self._proxy_settle()  # as in `acquire`
        local = self._proxy_holds.local
        if local is not None and self._release_local(local, runtime.thread_token()):
            return
        hold = self._own_hold()
        if hold is None:
            if self._is_left_to_parent():
                return
            raise RuntimeError("cannot release un-acquired lock")
        thread = runtime.thread_token()
        if hold.inner:
            self._leave_inner(thread, hold)
            return
        try:
            self._check_valid(hold)
            # Before the answer is here, a signal handler may acquire in this thread: that is for the group to decide.
            self._proxy_holds.note(thread, hold._replace(left=hold.left + 1))
            self._rise(thread, hold, self._release_once(thread, hold))
        except LockLost:
            self._rise(thread, hold, hold.depth - 1)
            raise
        except (DThreadingError, RecursionError):
            raise
        except RuntimeError:
            self._proxy_holds.forget(hold)  # it was taken away by force
            raise
        except BaseException:  # as a Lock's
            self._finish_release(thread, hold)
            raise

    def _check_entered(self) -> Hold | Turn | None:
        return self._own_turn() or self._own_hold()

    def _struck(self, before: Hold | Turn | None) -> None:
        # What is on record may be an outer `with`'s by now.
        hold = self._own_hold()
        if hold is None:
            return
        if before is not None and not isinstance(before, Hold):
            before = hold._replace(depth=1, left=0, inner=before[2])
        if before in {None, hold}:
            self._give_back()

    def _leave_inner(self, thread: int, hold: Hold) -> None:
        outer = hold._replace(inner=hold.inner - 1)
        try:
            self._proxy_holds.note(thread, outer)
            self._check_valid(hold)
        except BaseException:  # an interrupt, too: the level was left
            self._proxy_holds.note(thread, outer)
            raise

    def _release_once(self, thread: int, hold: Hold) -> int:
        return int(self._ask("release", (hold.fence, thread), RELEASE).value)

    def _rise(self, thread: int, hold: Hold, depth: int) -> None:
        if depth > 0:
            self._proxy_holds.note(thread, hold._replace(depth=depth))
        else:
            self._proxy_holds.forget(hold)

    def _own_turn(self) -> Turn | None:
        local = self._proxy_holds.local if self._proxy_settled else None
        return None if local is None else local.holder(runtime.thread_token())

    def _own_hold(self) -> Hold | None:
        return self._proxy_holds.of(runtime.thread_token()) if self._proxy_settled else None

    def _hold_in(self, answer: Answer) -> Hold:
        fence, depth = answer.value
        hold = self._own_hold()
        if hold is None or hold.fence != fence:
            hold = Hold(fence, answer.session, 0)
        # Whatever the group counts besides, our thread has left; or it is of an acquire that waits for its own answer.
        return hold._replace(depth=depth, left=max(0, depth - 1 - (hold.depth - hold.left)))

    # --- what Condition, of the standard library as well, and concurrent.futures ask of an RLock

    def _is_owned(self) -> bool:
        if self._is_held_locally():
            return True
        hold = self._own_hold()
        return hold is not None and runtime.client().holds_are_valid(hold.session)

    def _recursion_count(self) -> int:
        hold = self._own_hold()
        if hold is None or not runtime.client().holds_are_valid(hold.session):
            return 0
        return hold.depth - hold.left + hold.inner

    def _release_save(self) -> tuple[int, int]:
        hold = self._own_hold()
        if hold is None:
            raise RuntimeError("cannot release un-acquired lock")
        self._check_valid(hold)
        thread = runtime.thread_token()
        answer: Answer | None = None
        try:
            self._proxy_holds.note(thread, hold._replace(left=hold.depth))  # as in `release`
            answer = self._ask("release_save", (thread, hold.fence), RELEASE)
            self._proxy_holds.forget(hold)
        except BaseException:
            if answer is None:
                self._proxy_holds.note(thread, hold)
            else:
                self._proxy_holds.forget(hold)
            raise
        depth, fence = answer.value
        return depth + hold.inner, fence

    def _free(self) -> None:
        self._release_save()

    def _acquire_restore(self, state: tuple[int, int]) -> None:
        thread = runtime.thread_token()
        answer: Answer | None = None
        try:
            answer = self._ask("acquire_restore", (thread, state[0]), RESTORE)
            self._proxy_holds.note(thread, Hold(answer.value, answer.session, state[0]))
        except BaseException:
            if answer is not None:
                self._proxy_holds.note(thread, Hold(answer.value, answer.session, state[0]))
            raise

    def _is_locked_by_thread(self) -> bool:
        return self._is_owned()

    def __repr__(self) -> str:
        held = self._peek("holder") if self._peek("locked") else ()
        state = "unknown" if held is None else "locked" if held else "unlocked"
        # The owner is (session, thread): `dthreading locks` says which process that is.
        owner, depth = (f"{held[0]}/{held[1]}", held[3] + self._proxy_holds.inner(held[2])) if held else ("0", 0)
        cls = type(self)
        name = f"{cls.__module__}.{cls.__qualname__}"
        return f"<{state} {name} object owner={owner} count={depth} {self._proxy_place()}>"
