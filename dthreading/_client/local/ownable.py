# SPDX-License-Identifier: Apache-2.0
"""What a private Lock and RLock have in common: the interpreter's own lock, which a move may *close* at any moment.

| state | the valid lock | `release` and `exit` call |
|---|---|---|
| open | the local one | the local lock's own methods, which are C functions that no interrupt can split |
| open, of a subclass that overrides `acquire` or `release` | the local one | `_release`; `exit` is None |
| moving | the local one, until `lock_move` closes it | `_release` |
| closed | its counterpart in the group, which `follow` returns | `_release`, which goes on to the group |

A fork closes a free lock without making the counterpart, so `moved` is None until `follow` has made it. From then on
`release` is the counterpart's and `exit` is None, and only blocks that were already running still call `_release`.

One rule makes a move safe: a thread *first* acquires or releases the local lock, and *then* calls `is_open`. See
`lock_closing`. The C functions cannot do that, which is why a move redirects them.
"""

# ruff: noqa: B007, PLR1704, SLF001 - `for taken in ...` and the private methods of locks: see `interpreter`

from __future__ import annotations

import _thread
import contextlib
import functools
import itertools
import weakref
from typing import TYPE_CHECKING, Any, ClassVar, Final

from dthreading._client.local import lock_move
from dthreading._client.local.lock_closing import Closing
from dthreading._client.primitives.ownable import OwnableProxy
from dthreading._client.primitives.with_statement import Releasable
from dthreading._client.process.interpreter import NOBODY, Exit, LocalHolder
from dthreading._client.proxies.holding.forks import generation, is_inherited
from dthreading._client.proxies.local import Local, sharing
from dthreading._client.session.calls import Answer
from dthreading._system.os_calls import monotonic

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from dthreading._client.naming.names import Name, Site
    from dthreading._client.proxies.proxy_handle import ProxyHandle

__all__ = ["LocalOwnable"]


POLL_S: Final = 0.02
"""A local waiter checks after this long whether the lock has moved, and doubles the interval each time. Nothing wakes
it if the lock was shared while held, and is then released in the group.
"""

POLL_S_MAX: Final = 1.0
"""The longest such interval."""

_NO_TIMEOUT: Final = -1

_NON_BLOCKING: Final = itertools.repeat(False)

_UNUSED: Final[Iterator[bool]] = iter(())


class LocalOwnable[P: OwnableProxy](Local[P], Releasable):
    """The base of the local Lock and RLock."""

    __slots__ = ("attempts", "closing", "exit")  # `with` reads these, and slots are the fastest to read

    make_lock: ClassVar[Callable[[], Any]]
    """Makes the interpreter's own lock."""

    group: Any = None
    """The `LockGroup` of its conditions, if it has any. That module imports this one."""
    counterpart: P | None = None
    """The proxy in which a move has acquired or queued something."""
    _generation = 0
    """The `generation` of the process whose fork has closed it."""
    _release_count = 0
    """How often `_release` has begun to take effect."""

    def __init__(self, handle: ProxyHandle, chosen: Name | Site, is_plain: bool = True) -> None:
        """`is_plain` is false if the handle's class overrides `acquire` or `release`, which `with` then has to call."""
        Local.__init__(self, handle, chosen)
        lock = self.lock = type(self).make_lock()
        self.attempts: Iterator[bool] = _UNUSED
        """Each value is the result of one non-blocking acquire. It has none until the first use, which may warn."""
        self.closing: Closing | None = None
        """The latest attempt to close it. None until a move begins, and after a failed one."""
        self.release: Any = Exit()
        self.release.__call__ = lock.release
        if is_plain:
            self.exit = Exit()
            self.exit.__call__ = lock.__exit__
        else:
            self.exit = None
            self._redirect_weakly()  # so that `_release` counts
        self.register()

    # --- what Lock and RLock differ in

    def holder(self) -> LocalHolder:
        """The holder of the local lock, or NOBODY."""
        raise NotImplementedError

    def _release_closed(self) -> None:
        """Frees the closed local lock, so that its waiters go on to the group."""
        raise NotImplementedError

    def _release(self, *error: Any) -> None:
        """Replaces `release` and `exit`, which passes the `error`, for a thread that may meet a move."""
        raise NotImplementedError

    def acquire_for(self, holder: LocalHolder, counterpart: P) -> tuple[int, Answer]:
        """Acquires one level of the counterpart. Returns the holder's token, and the answer with its fence."""
        raise NotImplementedError

    # --- its state

    @property
    def label(self) -> str:
        return f"a private {self.cls.__name__}"

    def is_open(self) -> bool:
        """Whether the local lock is still the valid one. If so, a later move sees all that this thread has done to it.

        The call makes an unfinished `Closing` fail, so the move has to read the holder again.
        """
        closing = self.closing
        return closing is None or closing.settle() is None

    def follow(self) -> P:
        """The proxy of a closed lock. A fork leaves the last step of its move to the first use, which is done here."""
        if self.moved is None:
            with sharing:
                self.finish_move(self.moved or self.counterpart or self.make_counterpart())  # type: ignore[redundant-expr]
        assert self.moved is not None
        return self.moved

    def locked(self) -> bool:
        is_held = self.holder() is not NOBODY
        return is_held if self.is_open() else self.follow().locked()

    def fence(self) -> int | None:
        return self.share().fence()  # only the group has fences

    # --- acquiring and releasing

    def acquire(self, blocking: bool = True, timeout: float = _NO_TIMEOUT, taken: bool = False) -> bool:
        """Acquires the local lock or, if that closes first, its counterpart with the time that is left.

        `taken` is true whenever this thread has a hold that an interrupt must undo. `with` passes it if it has already
        acquired the local lock, and has then seen a `Closing`.
        """
        claimant = None
        try:
            if blocking is not True or timeout != -1:
                _thread.allocate_lock().acquire(blocking, timeout)  # raises what the running version raises
            elif not taken:
                for taken in self.attempts:  # the usual case: it is free, and no move has begun
                    break
                if taken and self.closing is None:
                    return taken

            if self.attempts is _UNUSED:  # the first use
                self.warn()
                if self.exit is not None:  # otherwise `with` has to call a subclass's `acquire`
                    self.attempts = map(self.lock.acquire, _NON_BLOCKING)
            until = monotonic() + timeout if blocking and timeout >= 0 else None
            taken = taken or self._wait(blocking, timeout, until)
            if self.is_open():
                return taken

            claimant = object()  # the lock has closed, perhaps with this thread as its holder
            taken = taken and self._claim_moved_hold(claimant)
            if taken:
                return taken
        except BaseException:
            if taken:
                self.undo_acquire(claimant)
            raise
        if until is not None:
            timeout = max(0.0, until - monotonic())
        return self.follow().acquire(blocking, timeout)  # no call may follow, or an interrupt would leak it

    def _wait(self, blocking: bool, timeout: float, until: float | None) -> bool:
        """Waits for the local lock in slices: see POLL_S. Returns False if the time runs out or the lock closes."""
        poll_s = POLL_S
        while self.is_open():
            wait_s = (poll_s if until is None else min(poll_s, timeout)) if blocking else _NO_TIMEOUT
            for taken in map(self.lock.acquire, (blocking,), (wait_s,)):  # noqa: B912
                if taken:
                    return True  # no interrupt can come before the caller has assigned this
                break
            if until is not None:
                timeout = max(0.0, until - monotonic())
            if not blocking or timeout == 0:
                break
            poll_s = min(2 * poll_s, POLL_S_MAX)
        return False

    def undo_acquire(self, claimant: object = None) -> None:
        """Undoes the acquire of the local lock after an interrupt. That acquire may have been a `claimant` already."""
        if self.is_open() or self._claim_moved_hold(claimant or object()):
            self._release()

    def _claim_moved_hold(self, claimant: object) -> bool:
        """Releases a closed local lock just after acquiring it. Returns whether this thread holds the counterpart.

        It does if the move has seen the acquire. Otherwise that came too late, and must be repeated in the group. After
        an interrupt, a second call for the same claimant gives the same result.
        """
        closing = self.closing
        assert closing is not None
        holder = self.holder()
        has_claimed = closing.is_claimed_by(claimant) or (closing.settle() == holder and closing.claim(claimant))
        self._release_closed()
        return has_claimed

    def _release_in_group(self, *error: Any) -> None:
        if error:
            self.follow().__exit__(*error)
        else:
            self.follow().release()

    def before_exit(self) -> int:
        return self._release_count

    def exit_interrupted(self, before: int | None, release: Callable[[], object]) -> None:
        """Releases unless `_release` has begun. After a move, the proxy completes its own release."""
        if before is None or (before == self._release_count and self.moved is None):
            self.release_quietly(release)

    # --- the move

    def moved_together(self) -> list[Local[Any]]:
        return [self] if self.group is None else [*self.group.local_conditions(), self]

    def move(self) -> None:
        if self.group is None:
            self.move_alone()
        else:
            self.group.move(self)

    def move_alone(self) -> None:
        """Moves the lock without its conditions. After an error the lock stays local."""
        try:
            self._redirect(self._release)
            lock_move.close(self)
        finally:
            if self.is_open():
                self._reopen()
            else:
                self.follow()

    def finish_move(self, counterpart: P) -> None:
        self._redirect(self._release)  # for the `with` blocks that are running, and the methods that were bound
        super().finish_move(counterpart)
        self.exit, self.release = None, counterpart.release  # ends the cycle that the redirection has made

    def _redirect(self, function: Callable[..., None]) -> None:
        """Makes `release` and `exit` call the function, also in `with` blocks that are running."""
        for each in (self.exit, self.release):
            if isinstance(each, Exit):
                each.__call__ = function

    def _redirect_weakly(self) -> None:
        """Redirects to `_release` for an unknown time, during which a cycle would keep the lock alive."""
        self._redirect(functools.partial(_release_by_weakref, weakref.ref(self)))

    def _reopen(self) -> None:
        """Makes the lock local again: after a failed move, or for a forked child that wants one of its own."""
        if self.exit is not None:
            self.exit.__call__ = self.lock.__exit__
            self.release.__call__ = self.lock.release
        self.abort_move()
        self.counterpart = self.closing = None

    # --- forks

    def before_fork(self, seed: str) -> bool:
        """Closes a free lock without a call to the group. Returns False if the lock is in use, and has to move now.

        A free lock has no state, so its first user can create the counterpart. Parent and child only have to agree on
        its name, which they derive from `seed`.
        """
        with contextlib.nullcontext() if self.group is None else self.group.idle():
            if self.group is not None and not self.group.before_fork(seed):
                return False
            if not self.is_open():
                return True
            self._generation = generation()
            self.set_seed(seed)
            self._redirect_weakly()
            return lock_move.close_free(self)

    def inherited(self, why: object) -> None:  # noqa: ARG002 - used by queues
        if self.group is not None:
            self.group.inherited()

    def at_fork_reinit(self) -> None:
        if self.is_open():
            self.lock._at_fork_reinit()
        elif self.moved is None and is_inherited(self._generation):  # the fork has left it to its first user
            self.lock._at_fork_reinit()
            self._reopen()
        else:
            self.follow().at_fork_reinit()


def _release_by_weakref(reference: weakref.ref[LocalOwnable[Any]], *error: object) -> None:
    if (lock := reference()) is not None:
        lock._release(*error)
