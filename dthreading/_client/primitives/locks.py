# SPDX-License-Identifier: Apache-2.0
"""Lock and RLock: each call is checked as the running Python checks it, and sent to the group as one operation.

Who gets a lock, and when, is decided in `replicas/objects`. This side records the holds (`holds`), and guarantees two
things: a grant that is interrupted before it reaches the caller is released again, and a hold whose lease has ended
raises LockLost.
"""

from __future__ import annotations

import _thread
from typing import TYPE_CHECKING, Any, ClassVar, Final, Never

from dthreading._client.calls import runtime
from dthreading._client.naming import names
from dthreading._client.naming.names import name_given, private_site
from dthreading._client.primitives.answers import HolderAnswer
from dthreading._client.primitives.arguments import FOR_EVER_S, misplaced_argument
from dthreading._client.primitives.kept_locks import ANYBODY, Keepable, Kept, KeptLock
from dthreading._client.primitives.with_statement import INTERRUPTS_MAX
from dthreading._client.process import pending_writes
from dthreading._client.process.logger import logger
from dthreading._client.proxies.holding.holds import (
    ConditionWait,
    Hold,
    Holds,
    KeptWaiter,
    generation,
    is_in_fork,
    is_inherited,
)
from dthreading._client.proxies.holding.losses import check_valid, refusal
from dthreading._client.proxies.process_records import record_of
from dthreading._client.proxies.proxy import local_class_of
from dthreading._client.session.calls import ACQUIRE, READ, REENTER, RELEASE, RESTORE, TRY_ACQUIRE, TRY_REENTER
from dthreading._system import standard_types
from dthreading._system.os_calls import monotonic
from dthreading.errors import DThreadingError, LockLost
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from dthreading._client.session.calls import Answer

__all__ = ["Lock", "Ownable", "RLock"]

RECHECK_S: Final = 0.05
"""How often an acquire that has interrupted its thread's `Condition.wait` checks whether that wait has got the lock."""


class Ownable(Keepable):
    """The base of Lock and RLock, with what a Condition needs of either."""

    __slots__ = (
        "_local_closing",
        "_local_exit",
        "_local_lock",
        "_local_release",
        "_local_taker",
        "_proxy_generation",
        "_proxy_holds",
    )

    _proxy_probe: ClassVar[tuple[str, tuple[Any, ...]]] = ("locked", ())
    _proxy_holds: Holds
    _proxy_generation: int
    """The `generation` of the process that made it."""

    # While it is local (`local_locks`):
    _local_lock: Any
    """The interpreter's own lock."""
    _local_taker: Iterator[bool]
    """Each value is the result of one non-blocking acquire: see `interpreter` for why it is an iterator."""
    _local_exit: Any
    _local_release: Any
    """The `Exit` objects behind `__exit__` and `release`."""
    _local_closing: Any
    """The latest `Closing`; None until a move begins."""

    def __init__(
        self, *misplaced: Never, name: str | None = None, private: bool = False, temporary: bool = False
    ) -> None:
        if misplaced:
            raise misplaced_argument(self, misplaced[0])
        if private or temporary:
            self._proxy_init(name, private=private, temporary=temporary)
            return
        # The common cases of `_proxy_init`, inlined: programs make many locks.
        if name is not None:
            self._proxy_set_name(name_given(self, name, alone=type(self) in local_class_of), ())
            return
        local = local_class_of.get(type(self))
        site = private_site(1, self._proxy_kind) if local is not None else None
        if local is None or site is None:
            self._proxy_init(name)
            return
        self.__class__ = local  # which has the same layout
        self._proxy_resolved = False
        self._local_site = site
        self._local_begin()

    def _proxy_set_name(self, named: names.Name, arguments: tuple[Any, ...]) -> None:
        Keepable._proxy_set_name(self, named, arguments)  # noqa: SLF001 - not by `super`, which takes longer
        self._proxy_generation = generation()

    def _proxy_find_record(self) -> None:
        self._proxy_holds = record_of(Holds, self._proxy_target)

    def _proxy_revived(self, state: dict[str, Any]) -> None:
        super()._proxy_revived(state)
        self._proxy_generation = generation()

    # --- what the user calls

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the lock, as in `threading`. Returns False if it could not be had at once, or in time."""
        raise NotImplementedError

    def release(self) -> None:
        """Release the lock."""
        raise NotImplementedError

    def locked(self) -> bool:
        """Whether anybody holds it, in any process. A round trip to the group, unless this process keeps it."""
        if self._proxy_resolved and (kept := self._proxy_holds.kept) is not None and kept.fence:
            is_held = kept.holder(ANYBODY) is not None
            if kept.is_open():
                return is_held
        return bool(self._proxy_call("locked", (), READ).value)

    @property
    def fence(self) -> int | None:
        """The fence of this thread's hold, or else of this process's latest one. None if the process holds none.

        Each hold of a lock has a larger fence than all earlier ones. Send it with each write to the resource that the
        lock protects, and let that refuse smaller fences. Otherwise a holder that was paused can still write late.

        Raises:
            LockLost: the lease has ended, and the hold with it.

        """
        if not self._proxy_resolved:
            self._proxy_resolve()  # this process may hold it through another proxy
        holds = self._proxy_holds
        holds.reset_use_count()  # only the group has new fences
        hold = holds.of_anybody(runtime.thread_token())
        if hold is None:
            return None
        self._check_valid(hold)
        return hold.fence

    # --- inside

    def _check_valid(self, hold: Hold) -> None:
        check_valid(self._proxy_target, hold.session, hold.fence)

    def _undo_waiter(self, kept: Kept, waiter: KeptWaiter) -> None:
        if (hold := self._proxy_holds.of(waiter.thread)) is not None and hold.fence == kept.fence:
            self._release_quietly()

    def _ask_to_acquire(
        self, blocking: bool, timeout: float, begun: Callable[[], object] | None = None, *, within: int = 0
    ) -> bool:
        """`within`: the session in which this thread already holds it."""
        thread = runtime.thread_token()
        if blocking and timeout and (waiting := self._proxy_holds.condition_waits.pop(thread, None)) is not None:
            try:
                return self._acquire_inside_wait(waiting, timeout, begun)
            finally:
                self._proxy_holds.condition_waits[thread] = waiting
        if not blocking or timeout == 0:
            arguments, policy, seconds = (False, thread), TRY_REENTER if within else TRY_ACQUIRE, None
        else:
            arguments, policy = (True, thread), REENTER if within else ACQUIRE
            seconds = None if timeout == -1 or timeout > FOR_EVER_S else float(timeout)
        answer: Answer | None = None
        hold: Hold | None = None
        try:
            answer = self._proxy_call("acquire", arguments, policy, seconds, within=within, begun=begun)
            if answer.value is False:
                return False
            hold = self._hold_from(answer)
            holds = self._proxy_holds
            holds.note(thread, hold)
            KeptLock.consider(holds, self._proxy_pin)
            granted = True
            return granted  # noqa: RET504 - see WithBlock.__enter__
        except BaseException:
            if answer is not None and answer.value is not False:
                self._proxy_holds.note(thread, hold or self._hold_from(answer))
                self._release_quietly()
            raise

    def _acquire_inside_wait(self, waiting: ConditionWait, timeout: float, begun: Callable[[], object] | None) -> bool:
        """For a signal handler or finalizer. The wait that it has interrupted cannot give way without losing its
        notification, and may be granted the lock at any moment. So this never stays in line for long.
        """
        until = monotonic() + timeout if timeout > 0 else float("inf")
        while (left := until - monotonic()) > 0:
            if self._ask_to_acquire(True, min(left, RECHECK_S), begun) or self._take_over(waiting):
                return True
        return False

    def _take_over(self, waiting: ConditionWait) -> bool:  # noqa: ARG002 - used by Lock
        """Uses the grant that has ended the wait, if there is one. An RLock needs none of this: it is reentered."""
        return False

    def _holds_kept(self) -> bool:
        """Whether this process keeps it, and this thread holds it."""
        kept = self._proxy_holds.kept if self._proxy_resolved else None
        return kept is not None and kept.holder(runtime.thread_token()) is not None and kept.is_open()

    def _is_left_to_parent(self) -> bool:
        """For a release without a hold on record: whether to ignore it, because the hold is the parent's.

        An exiting forked child reaches its parent's `finally: release()`, or the end of its `with`. That would free the
        parent's hold, so it raises LockLost; except in a fork hook, since a lock that is acquired around a fork is
        released in both processes.
        """
        if self._proxy_resolved and self._proxy_holds.forker_held:
            if is_in_fork():
                return True
            raise LockLost(
                f"{self._proxy_target}: this process was forked, and left the hold to its parent. To signal to another"
                " process, use an Event or a Semaphore(0)"
            )
        return False

    def _hold_from(self, answer: Answer) -> Hold:
        """The hold that the answer to an acquire has granted."""
        raise NotImplementedError

    def _release_once(self, thread: int, hold: Hold) -> int:
        """Releases one level of that hold in the group. Returns the remaining depth."""
        raise NotImplementedError

    def _free_lock(self) -> None:
        """Releases all levels."""
        self.release()

    def _finish_release(self, thread: int, hold: Hold) -> None:
        """Completes an interrupted release: the interrupt must reach the caller, and the lock must not stay held.

        Users often press Ctrl-C again, so further interrupts are swallowed until the group has answered. That lasts one
        lease at most, since the group may be unreachable.
        """
        until = 0.0
        last_error: BaseException | None = None
        for _ in range(INTERRUPTS_MAX):
            try:
                until = until or monotonic() + runtime.client().settings.lease
                if self._is_released(thread, hold):
                    return
                self._release_once(thread, hold)
            except BaseException as error:  # noqa: BLE001 - the caller raises the first interrupt
                last_error = error
                if isinstance(error, DThreadingError) or (until and monotonic() >= until):
                    break
        logger.warning("%r may still be held after an interrupted release", self._proxy_target, exc_info=last_error)

    def _is_released(self, thread: int, hold: Hold) -> bool:
        """Asks the group whether the release has happened, and if so updates the record."""
        held = self._proxy_call("holder", (), READ).value
        if held is None or (holder := HolderAnswer(*held)).fence != hold.fence:
            self._proxy_holds.forget(hold)
        elif holder.depth < hold.depth:
            self._proxy_holds.note(thread, hold._replace(depth=holder.depth))
        else:
            return False
        return True

    def _at_fork_reinit(self) -> None:
        """Makes the lock free and this process's own, as the standard library does in forked children.

        In a child, a private lock becomes a new one, unknown to the parent. A named lock stays the same, and its hold
        stays with the parent. In the process that made the lock, the hold is released.
        """
        if is_inherited(self._proxy_generation):
            if self._proxy_target.lifetime == Lifetime.PRIVATE:
                self._proxy_set_name(names.private_name("forked"), ())
        elif self._proxy_resolved and self._proxy_holds.of_anybody(runtime.thread_token()) is not None:
            self._release_quietly(self._free_lock)
            self._proxy_holds.forget_all()


# Python's errors for wrong arguments show this name, and users know no Ownable.
Ownable.__init__.__qualname__ = "Lock.__init__"


class Lock(Ownable, standard_types.Lock):  # type: ignore[misc]
    """`threading.Lock` for all processes that use the group.

    Args:
        name: locks with the same name are the same lock, in every process. Without a name, a lock that a module or
            class body assigns to a variable is shared by the processes that run that file. Any other lock is private:
            another process has it only if it is passed on, by pickling or by a fork.
        private: if true, the lock is private wherever it is made, without a warning.
        temporary: if true, a named object lasts for one run of its programs, as an unnamed one does.

    Raises:
        ValueError: both `name`, `private` and `temporary` are given.

    """

    __slots__ = ()
    __module__ = "dthreading"
    _proxy_kind: ClassVar = "Lock"

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the lock. Returns True if it was acquired, and False if others held it for too long.

        Args:
            blocking: if false, return at once instead of waiting.
            timeout: the most seconds to wait for other holders; -1 for no limit.

        Raises:
            GroupUnreachable: the call does not wait, and no replica answered for one lease.

        """
        if blocking is not True or timeout != -1:
            _thread.allocate_lock().acquire(blocking, timeout)  # raises what the running version raises
        if not self._proxy_resolved:
            self._proxy_resolve()  # the process may keep it through another proxy
        holds = self._proxy_holds
        if (kept := holds.kept) is not None and not holds.has_thread(thread := runtime.thread_token()):
            return self._acquire_kept(kept, thread, 0, blocking, timeout)
        return self._ask_to_acquire(blocking, timeout)

    def release(self) -> None:
        """Release the lock; any thread of any process may.

        Raises:
            RuntimeError: it is not locked.
            LockLost: the hold has ended with the session, an operator or another process has released it, or it belongs
                to the process that forked this one. The message says which. Nothing was released.

        """
        if pending_writes.sources:
            pending_writes.write()
        hold = None
        if self._proxy_resolved:
            thread, holds = runtime.thread_token(), self._proxy_holds
            if (kept := holds.kept) is not None and not holds.has_thread(thread) and self._release_kept(kept, ANYBODY):
                return
            hold = holds.of_anybody(thread)
        if hold is None:  # a lock used as a signal: somebody else has acquired it
            if not self._is_left_to_parent():
                self._proxy_call("release", (None,), RELEASE)
            return
        try:
            self._check_valid(hold)
            self._release_once(0, hold)
            self._proxy_holds.forget(hold)
        except LockLost:
            self._proxy_holds.note_left(hold)
            raise refusal(self._proxy_target, hold.session, hold.fence) from None
        except (DThreadingError, RecursionError):
            self._proxy_holds.note_left(hold)
            raise
        except RuntimeError as error:
            self._proxy_holds.forget(hold)  # it is free
            if hold.left:  # an earlier release has happened after all
                raise
            raise refusal(self._proxy_target, hold.session, hold.fence, error) from None
        except BaseException:  # Ctrl-C, or what a signal handler raises
            self._finish_release(thread, hold)
            raise

    def _take_over(self, waiting: ConditionWait) -> bool:
        thread, (held, session) = runtime.thread_token(), self._proxy_call("holder", (), READ)
        holder = None if held is None else HolderAnswer(*held)
        if holder is None or (holder.session, holder.thread) != (session, thread) or holder.fence == waiting.fence:
            return False
        if waiting.is_taken_over:  # the handler holds it already
            return False
        waiting.is_taken_over = True
        self._proxy_holds.note(thread, Hold(holder.fence, session, 1))
        return True

    def _exit_interrupted(self, before: Hold | None) -> None:  # noqa: ARG002 - used by RLock
        # Any hold on record belongs to this `with`.
        thread = runtime.thread_token()
        hold = self._proxy_holds.of(thread) if self._proxy_resolved else None
        if hold is not None:
            self._finish_release(thread, hold)

    def _release_once(self, thread: int, hold: Hold) -> int:  # noqa: ARG002 - used by RLock
        self._proxy_call("release", (hold.fence,), RELEASE)
        return 0

    def _hold_from(self, answer: Answer) -> Hold:
        return Hold(answer.value, answer.session, 1)

    def _is_locked_by_thread(self) -> bool:
        return self.locked()  # for a Condition "owned" means locked by somebody, as in the standard library

    def __repr__(self) -> str:
        locked = self._proxy_peek("locked")
        state = "unknown" if locked is None else "locked" if locked else "unlocked"
        cls = type(self)
        return f"<{state} {cls.__module__}.{cls.__qualname__} object {self._proxy_place()}>"


class RLock(Ownable, standard_types.RLock):  # type: ignore[misc]
    """`threading.RLock` for all processes that use the group: its holder may acquire it again.

    Args:
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

    """

    __slots__ = ()
    __module__ = "dthreading"
    _proxy_kind: ClassVar = "RLock"

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the lock, or add a level of recursion if this thread holds it.

        `blocking`, `timeout`, the result and the errors are as for `Lock.acquire`.
        """
        if blocking is not True or timeout != -1:
            _thread.RLock().acquire(blocking, timeout)
        if not self._proxy_resolved:
            self._proxy_resolve()  # this thread may hold it through another proxy
        holds = self._proxy_holds
        if (kept := holds.kept) is not None and not holds.has_thread(thread := runtime.thread_token()):
            if (waiter := kept.holder(thread)) is not None:
                return self._acquire_kept(kept, thread, waiter.outer + 1, blocking, timeout)
            if not kept.is_closed:
                return self._acquire_kept(kept, thread, 0, blocking, timeout)
        hold = self._own_hold()
        if hold is None or (hold.left >= hold.depth and not self._is_owned()):
            return self._ask_to_acquire(blocking, timeout)
        self._check_valid(hold)  # a lost lock cannot be re-entered
        if hold.left:  # only the group knows whether the unanswered release has happened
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
        """Release one level of recursion; the last one frees the lock.

        Raises:
            RuntimeError: this thread does not hold it.
            LockLost: the hold has ended with the session, an operator has released it, or it belongs to the process
                that forked this one.

        """
        if pending_writes.sources:
            pending_writes.write()
        if not self._proxy_resolved:
            self._proxy_resolve()  # as in `acquire`
        kept = self._proxy_holds.kept
        if kept is not None and self._release_kept(kept, runtime.thread_token()):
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
            # A signal handler may acquire before the answer comes. `left` sends that acquire to the group.
            self._proxy_holds.note(thread, hold._replace(left=hold.left + 1))
            self._set_depth(thread, hold, self._release_once(thread, hold))
        except LockLost:
            self._set_depth(thread, hold, hold.depth - 1)
            raise refusal(self._proxy_target, hold.session, hold.fence) from None
        except (DThreadingError, RecursionError):
            raise
        except RuntimeError as error:
            self._proxy_holds.forget(hold)
            if hold.left:  # an earlier release has happened after all
                raise
            raise refusal(self._proxy_target, hold.session, hold.fence, error) from None
        except BaseException:  # as in Lock.release
            self._finish_release(thread, hold)
            raise

    def _before_exit(self) -> Hold | KeptWaiter | None:
        return self._own_waiter() or self._own_hold()

    def _exit_interrupted(self, before: Hold | KeptWaiter | None) -> None:
        # By now the hold on record may be that of an outer `with`.
        hold = self._own_hold()
        if hold is None:
            return
        if before is not None and not isinstance(before, Hold):
            before = hold._replace(depth=1, left=0, inner=before.outer)
        if before in {None, hold}:
            self._release_quietly()

    def _leave_inner(self, thread: int, hold: Hold) -> None:
        outer = hold._replace(inner=hold.inner - 1)
        try:
            self._proxy_holds.note(thread, outer)
            self._check_valid(hold)
        except BaseException:  # an interrupt, too: the level was left
            self._proxy_holds.note(thread, outer)
            raise

    def _release_once(self, thread: int, hold: Hold) -> int:
        return int(self._proxy_call("release", (hold.fence, thread), RELEASE).value)

    def _set_depth(self, thread: int, hold: Hold, depth: int) -> None:
        if depth > 0:
            self._proxy_holds.note(thread, hold._replace(depth=depth))
        else:
            self._proxy_holds.forget(hold)

    def _own_waiter(self) -> KeptWaiter | None:
        kept = self._proxy_holds.kept if self._proxy_resolved else None
        return None if kept is None else kept.holder(runtime.thread_token())

    def _own_hold(self) -> Hold | None:
        return self._proxy_holds.of(runtime.thread_token()) if self._proxy_resolved else None

    def _hold_from(self, answer: Answer) -> Hold:
        fence, depth = answer.value
        hold = self._own_hold()
        if hold is None or hold.fence != fence:
            hold = Hold(fence, answer.session, 0)
        # Any further levels that the group counts were left by this thread, or belong to an acquire still in flight.
        return hold._replace(depth=depth, left=max(0, depth - 1 - (hold.depth - hold.left)))

    # --- private methods that Condition (also the standard library's) and concurrent.futures call

    def _is_owned(self) -> bool:
        if self._holds_kept():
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
            answer = self._proxy_call("release_save", (thread, hold.fence), RELEASE)
            self._proxy_holds.forget(hold)
        except BaseException:
            if answer is None:
                self._proxy_holds.note(thread, hold)
            else:
                self._proxy_holds.forget(hold)
            raise
        depth, fence = answer.value
        return depth + hold.inner, fence

    def _free_lock(self) -> None:
        self._release_save()

    def _acquire_restore(self, state: tuple[int, int]) -> None:
        thread, (depth, _) = runtime.thread_token(), state
        answer: Answer | None = None
        try:
            answer = self._proxy_call("acquire_restore", (thread, depth), RESTORE)
            self._proxy_holds.note(thread, Hold(answer.value, answer.session, depth))
        except BaseException:
            if answer is not None:
                self._proxy_holds.note(thread, Hold(answer.value, answer.session, depth))
            raise

    def _is_locked_by_thread(self) -> bool:
        return self._is_owned()

    def __repr__(self) -> str:
        held = self._proxy_peek("holder") if self._proxy_peek("locked") else ()
        state = "unknown" if held is None else "locked" if held else "unlocked"
        # The owner is (session, thread): `dthreading locks` says which process that is.
        owner, depth = "0", 0
        if held:
            holder = HolderAnswer(*held)
            owner, depth = f"{holder.session}/{holder.thread}", holder.depth + self._proxy_holds.inner(holder.fence)
        cls = type(self)
        name = f"{cls.__module__}.{cls.__qualname__}"
        return f"<{state} {name} object owner={owner} count={depth} {self._proxy_place()}>"
