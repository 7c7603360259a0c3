# SPDX-License-Identifier: Apache-2.0
"""Lock and RLock: each call is checked as the running Python checks it, and sent to the group as one operation.

Who gets a lock, and when, is decided in `replicas/objects`. This side records the holds (`holds`), and guarantees two
things: a grant that is interrupted before it reaches the caller is released again, and a hold whose lease has ended
raises LockLost.
"""

from __future__ import annotations

import _thread
from typing import TYPE_CHECKING, Any, ClassVar, Never

from dthreading.connection import runtime
from dthreading.connection.notifier import logger
from dthreading.connection.os_calls import monotonic
from dthreading.errors import DThreadingError, LockLost
from dthreading.primitives import naming
from dthreading.primitives.holds import Hold, Holds, generation, is_in_fork, is_inherited
from dthreading.primitives.kept_locks import ANYBODY, Keepable, Kept, KeptLock, Turn
from dthreading.primitives.naming import name_given, private_site
from dthreading.primitives.positional_name import not_taken
from dthreading.primitives.process_records import record_of
from dthreading.primitives.proxy import FOR_EVER_S, local_class_of
from dthreading.primitives.with_statement import STRIKES_MAX
from dthreading.session.calls import ACQUIRE, READ, REENTER, RELEASE, RESTORE, TRY_ACQUIRE, TRY_REENTER
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from dthreading.session.calls import Answer

__all__ = ["Lock", "Ownable", "RLock"]


class Ownable(Keepable):
    """What Lock and RLock share, and what a Condition needs of either."""

    __slots__ = (
        "_local_closing",
        "_local_exit",
        "_local_lock",
        "_local_release",
        "_local_taker",
        "_proxy_born",
        "_proxy_holds",
    )

    _proxy_probe: ClassVar[tuple[str, tuple[Any, ...]]] = ("locked", ())
    _proxy_holds: Holds
    _proxy_born: int
    """In which generation of forked processes it was made."""

    # While it is local (`local_locks`):
    _local_lock: Any
    """The interpreter's."""
    _local_taker: Iterator[bool]
    """Its next value is whether the local lock could be taken at once: one step from the try to the answer."""
    _local_exit: Any
    _local_release: Any
    """The ways out."""
    _local_closing: Any
    """None until somebody begins to move it."""

    def __init__(self, *misplaced: Never, name: str | None = None) -> None:
        if misplaced:
            raise not_taken(self, misplaced[0])
        # What `_proxy_init` does, a call earlier: there are many locks.
        if name is not None:
            self._proxy_be(name_given(self, name, alone=type(self) in local_class_of), ())
            return
        local = local_class_of.get(type(self))
        site = private_site(1, self._proxy_kind) if local is not None else None
        if local is None or site is None:
            self._proxy_init(name)
            return
        self.__class__ = local  # which has the same layout
        self._proxy_settled = False
        self._local_site = site
        self._local_begin()

    def _proxy_be(self, named: naming.Name, arguments: tuple[Any, ...]) -> None:
        Keepable._proxy_be(self, named, arguments)  # noqa: SLF001 - not by `super`, which takes longer
        self._proxy_born = generation()

    def _proxy_on_record(self) -> None:
        self._proxy_holds = record_of(Holds, self._proxy_target)

    def _proxy_revived(self, state: dict[str, Any]) -> None:
        super()._proxy_revived(state)
        self._proxy_born = generation()

    # --- what the user calls

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Take it, as `threading` does: True once it is yours; False when it may not, or no longer, wait."""
        raise NotImplementedError

    def release(self) -> None:
        """Give it back."""
        raise NotImplementedError

    def locked(self) -> bool:
        """Whether anybody holds it, in any process. A round trip to the group, unless this process keeps it."""
        if self._proxy_settled and (local := self._proxy_holds.local) is not None and local.fence:
            is_held = local.holder(ANYBODY) is not None
            if local.is_open():
                return is_held
        return bool(self._ask("locked", (), READ).value)

    @property
    def fence(self) -> int | None:
        """The fencing token of the hold: this thread's, else the latest of this process; None where there is none.

        Strictly increasing per lock. Hand it to whatever the lock protects, and let that refuse smaller ones: no lease
        gives mutual exclusion over something that does not check.

        Raises:
            LockLost: the lease has ended, and the hold with it.

        """
        if not self._proxy_settled:
            return None
        holds = self._proxy_holds
        holds.count_anew()  # only the group has new fences
        hold = holds.of_anybody(runtime.thread_token())
        if hold is None:
            return None
        self._check_valid(hold)
        return hold.fence

    # --- inside

    def _check_valid(self, hold: Hold) -> None:
        if not runtime.client().holds_are_valid(hold.session):
            raise LockLost(
                f"{self._proxy_target}: the lease of session {hold.session} has ended, and the hold with fence"
                f" {hold.fence} with it; somebody else may hold it now"
            )

    def _undo_turn(self, local: Kept, turn: Turn) -> None:
        if (hold := self._proxy_holds.of(turn[0])) is not None and hold.fence == local.fence:
            self._give_back()

    def _ask_to_acquire(
        self, blocking: bool, timeout: float, begun: Callable[[], object] | None = None, *, within: int = 0
    ) -> bool:
        """`within`: the session in which this thread holds it already."""
        # The arguments were checked: by the interpreter's own lock, so its errors are those of the running version.
        thread = runtime.thread_token()
        if not blocking or timeout == 0:
            arguments, policy, seconds = (False, thread), TRY_REENTER if within else TRY_ACQUIRE, None
        else:
            arguments, policy = (True, thread), REENTER if within else ACQUIRE
            seconds = None if timeout == -1 or timeout > FOR_EVER_S else float(timeout)
        answer: Answer | None = None
        hold: Hold | None = None
        try:
            answer = self._ask("acquire", arguments, policy, seconds, within=within, begun=begun)
            if answer.value is False:
                return False
            hold = self._hold_in(answer)
            holds = self._proxy_holds
            holds.note(thread, hold)
            KeptLock.consider(holds, self._proxy_pin)
            granted = True
            return granted  # noqa: RET504 - see WithBlock.__enter__
        except BaseException:
            if answer is not None and answer.value is not False:
                self._proxy_holds.note(thread, hold or self._hold_in(answer))
                self._give_back()
            raise

    def _is_held_locally(self) -> bool:
        """Whether this process keeps it, and this thread holds it."""
        local = self._proxy_holds.local if self._proxy_settled else None
        return local is not None and local.holder(runtime.thread_token()) is not None and local.is_open()

    def _is_left_to_parent(self) -> bool:
        """Nothing of it is on record here. A forked child that ends comes to its parent's `finally: release()`, and to
        the end of its `with`: to release would free what the parent holds, so that is LockLost. Only the hooks of the
        fork itself need not hear so: whoever takes a lock around a fork releases it in both processes.
        """
        if self._proxy_settled and self._proxy_holds.unwound:
            if is_in_fork():
                return True
            raise LockLost(
                f"{self._proxy_target}: this process was forked, and left the hold to its parent. To signal to another"
                " process, use an Event or a Semaphore(0)"
            )
        return False

    def _hold_in(self, answer: Answer) -> Hold:
        """What the answer to an acquire gave."""
        raise NotImplementedError

    def _release_once(self, thread: int, hold: Hold) -> int:
        """Asks the group to end that hold, or a level of it; the depth that is left."""
        raise NotImplementedError

    def _free(self) -> None:
        """Release it, however deep its thread is in it."""
        self.release()

    def _finish_release(self, thread: int, hold: Hold) -> None:
        """A release was interrupted on its way. The interrupt must arrive, and the lock must not stay held.

        Whoever wants a program to end presses Ctrl-C again. So further interrupts wait, too, until the group has said
        how things stand, but not for longer than a lease altogether: a group that is away could keep them for ever.
        """
        until = 0.0
        trouble: BaseException | None = None
        for _ in range(STRIKES_MAX):
            try:
                until = until or monotonic() + runtime.client().settings.lease
                if self._is_released(thread, hold):
                    return
                self._release_once(thread, hold)
            except BaseException as error:  # noqa: BLE001 - whatever strikes here, the first one is raised in the end
                trouble = error
                if isinstance(error, DThreadingError) or (until and monotonic() >= until):
                    break
        logger.warning("%r may still be held after an interrupted release", self._proxy_target, exc_info=trouble)

    def _is_released(self, thread: int, hold: Hold) -> bool:
        """Whether the release of that hold has happened, by the group's word. Then the record says so as well."""
        held = self._ask("holder", (), READ).value
        if held is None or held[2] != hold.fence:
            self._proxy_holds.forget(hold)
        elif held[3] < hold.depth:
            self._proxy_holds.note(thread, hold._replace(depth=held[3]))
        else:
            return False
        return True

    def _at_fork_reinit(self) -> None:
        """The lock shall be free, and this process's own: what the standard library's forked children ask for.

        A private lock becomes another one in the child, which the parent does not know. One with a name means the same
        everywhere, so it stays what it is: the child holds nothing of it, and the parent's hold is the parent's.
        Anywhere else, what this process holds is given back.
        """
        if is_inherited(self._proxy_born):
            if self._proxy_target.lifetime == Lifetime.PRIVATE:
                self._proxy_be(naming.Name(naming.mint("forked"), Lifetime.PRIVATE), ())
        elif self._proxy_settled and self._proxy_holds.of_anybody(runtime.thread_token()) is not None:
            self._give_back(self._free)
            self._proxy_holds.forget_all()


# Python names it to whoever gives it a wrong argument, and nobody knows an Ownable.
Ownable.__init__.__qualname__ = "Lock.__init__"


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
            return granted  # noqa: RET504 - see WithBlock.__enter__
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
