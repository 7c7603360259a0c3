# SPDX-License-Identifier: Apache-2.0
"""What Lock and RLock share: taking and giving back, by this thread, in its process's record of holds.

Three promises are kept here and nowhere else: an interrupt between a grant and the caller's next line gives the grant
back; what a lease took is never used in silence (LockLost); `with` never hides what its body raised.
"""

from __future__ import annotations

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
from dthreading.session.calls import ACQUIRE, READ, REENTER, TRY_ACQUIRE, TRY_REENTER
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from dthreading.session.calls import Answer

__all__ = ["Ownable"]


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
            return granted  # noqa: RET504 - see Entered.__enter__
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
