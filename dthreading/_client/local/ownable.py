# SPDX-License-Identifier: Apache-2.0
"""What a private Lock and RLock have in common: the interpreter's own lock, which a move may *close* at any moment.

One rule makes a move safe: a thread *first* acquires or releases the local lock, and *then* calls `confirm_open` (see
`lock_closing`). An acquire does that in `confirm_acquire`, and a release in `_release`.

A release is usually the local lock's C method, which no interrupt can split, but which cannot follow that rule. So a
move first *routes* releases through `_release`. The handle's `release()` calls this object's `__call__` slot, and its
`with` statement calls the `__call__` slot of `exit`. Both have the same route:

| state | the valid lock | releases go to | set by |
|---|---|---|---|
| open | the local one | the local lock's C methods | `_route_directly` |
| open, of a subclass that overrides a method | the local one | `_release` | `_route_weakly` |
| moving | the local one, until `lock_move` closes it | `_release` | `_route_through` |
| closed by a fork, and not used since | its counterpart, which `follow` makes | `_release` | `_route_weakly` |
| moved | its counterpart | the counterpart; `_release` for blocks that were running | `finish_move` |
"""

# ruff: noqa: SLF001 - the private methods of locks: see `interpreter`

import _thread
import contextlib
import functools
import itertools
import operator
import weakref
from typing import Any, ClassVar, Final
lazy from collections.abc import Callable, Iterable

from dthreading._client.local import lock_move
from dthreading._client.local.lock_closing import Closing
from dthreading._client.primitives.ownable import OwnableProxy
from dthreading._client.primitives.with_statement import Releasable
from dthreading._client.process.interpreter import NOBODY, Exit, LocalHolder
from dthreading._client.proxies.holding.forks import generation, is_inherited
from dthreading._client.proxies.local import Local, sharing
from dthreading._client.session.calls import Answer
from dthreading._system.os_calls import monotonic
lazy from dthreading._client.naming.names import Name, Site
lazy from dthreading._client.proxies.proxy_handle import ProxyHandle

__all__ = ["LocalOwnable"]


POLL_S: Final = 0.02
"""A local waiter checks after this long whether the lock has moved, and doubles the interval each time. Nothing wakes
it if the lock was shared while held, and is then released in the group.
"""

POLL_S_MAX: Final = 1.0
"""The longest such interval."""

_NO_TIMEOUT: Final = -1

_NON_BLOCKING: Final = itertools.repeat(False)


class LocalOwnable[P: OwnableProxy](Local[P], Releasable):
    """The base of the local Lock and RLock."""

    __slots__ = ("__call__", "attempts", "closing", "exit")  # the handle reads these, and slots are the fastest to read

    __call__: Any
    """The function that releases it."""
    release: Any = property(operator.attrgetter("__call__"))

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
        self.lock = type(self).make_lock()
        self.attempts: Iterable[bool] = ()
        """The handle's fast path: each value is the result of one non-blocking acquire. See `_begin_use`."""
        self.closing: Closing | None = None
        """The latest attempt to close it. None until a move begins, and after a failed one."""
        self._is_plain = is_plain
        self.exit = Exit() if is_plain else None
        self._route_directly()
        self.register()

    # --- what Lock and RLock differ in

    def holder(self) -> LocalHolder:
        """The holder of the local lock, or NOBODY."""
        raise NotImplementedError

    def _release_closed(self) -> None:
        """Frees the closed local lock, so that its waiters go on to the group."""
        raise NotImplementedError

    def _release(self, *error: Any) -> None:
        """Releases for a thread that may meet a move. `error` has the arguments of `__exit__`, if any."""
        raise NotImplementedError

    def acquire_for(self, holder: LocalHolder, counterpart: P) -> tuple[int, Answer]:
        """Acquires one level of the counterpart. Returns the holder's token, and the answer with its fence."""
        raise NotImplementedError

    # --- its state

    @property
    def label(self) -> str:
        return f"a private {self.cls.__name__}"

    def confirm_open(self) -> bool:
        """Returns whether the local lock is still the valid one. If so, a move sees all that this thread has done.

        To that end it makes an unfinished `Closing` fail, so that the move reads the holder again.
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
        return is_held if self.confirm_open() else self.follow().locked()

    def fence(self) -> int | None:
        return self.share().fence()  # only the group has fences

    # --- acquiring and releasing

    def acquire(self, blocking: bool = True, timeout: float = _NO_TIMEOUT) -> bool:
        """Acquires the local lock or, if that closes first, its counterpart with the time that is left."""
        if blocking is not True or timeout != _NO_TIMEOUT:
            _thread.allocate_lock().acquire(blocking, timeout)  # raises what the running version raises
        if not self.attempts:
            self._begin_use()
        until = monotonic() + timeout if blocking and timeout >= 0 else None
        claimant = object()
        taken: list[bool] = []
        try:
            self._wait(blocking, timeout, until, taken)
            if taken and self.confirm_acquire(claimant):
                return taken[0]  # `return True` would leave the `try` first, where an interrupt leaks the lock
        except BaseException:
            if taken:
                self.undo_acquire(claimant)
            raise
        if self.confirm_open():
            return False
        if until is not None:
            timeout = max(0.0, until - monotonic())
        return self.follow().acquire(blocking, timeout)  # no call may follow, or an interrupt would leak it

    def _begin_use(self) -> None:
        """Issues the warning that the first use may owe, and only then opens the fast path."""
        self.warn()
        if self._is_plain:  # otherwise `with` has to call a subclass's `acquire`
            self.attempts = map(self.lock.acquire, _NON_BLOCKING)

    def _wait(self, blocking: bool, timeout: float, until: float | None, taken: list[bool]) -> None:
        """Waits for the local lock in slices (see POLL_S), until the time runs out or the lock closes.

        If it gets the lock, `taken` gets True in the same step, so that the caller can undo that after an interrupt.
        """
        poll_s = POLL_S
        while self.confirm_open():
            wait_s = (poll_s if until is None else min(poll_s, timeout)) if blocking else _NO_TIMEOUT
            taken.extend(filter(None, map(self.lock.acquire, (blocking,), (wait_s,))))  # noqa: B912
            if taken or not blocking:
                return
            if until is not None and not (timeout := max(0.0, until - monotonic())):
                return
            poll_s = min(2 * poll_s, POLL_S_MAX)

    def confirm_acquire(self, claimant: object) -> bool:
        """Follows each acquire of the local lock. Returns whether this thread holds the valid lock.

        | the lock | the local lock | result |
        |---|---|---|
        | is open | stays held | True |
        | has closed with this acquire, and the move holds the counterpart for it | is released | True |
        | had closed before or as free, so the acquire must be repeated in the group | is released | False |

        `claimant` is a new object for each acquire. It makes a second call, after an interrupt, give the same result.
        """
        if self.confirm_open():
            return True
        closing = self.closing
        assert closing is not None
        holder = self.holder()  # NOBODY at a second call, which must not match a lock that has closed as free
        was_moved = holder is not NOBODY and closing.settle() == holder
        has_claimed = closing.is_claimed_by(claimant) or (was_moved and closing.claim(claimant))
        self._release_closed()
        return has_claimed

    def undo_acquire(self, claimant: object | None) -> None:
        """Undoes an acquire of the local lock after an interrupt. `claimant` is that of its `confirm_acquire`."""
        if self.confirm_acquire(claimant or object()):
            self._release()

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
            self._route_through(self._release)
            lock_move.close(self)
        finally:
            if self.confirm_open():
                self._reopen()
            else:
                self.follow()

    def finish_move(self, counterpart: P) -> None:
        self._route_through(self._release)  # for the `with` blocks that are running, which keep their `exit`
        super().finish_move(counterpart)
        self.exit, self.__call__ = None, counterpart.release  # ends the cycle through `_release`

    def _reopen(self) -> None:
        """Makes the lock local again: after a failed move, or for a forked child that wants one of its own."""
        self._route_directly()
        self.abort_move()
        self.counterpart = self.closing = None

    # --- where `release` and `exit` lead, also in `with` blocks that are running

    def _route_directly(self) -> None:
        """Routes an open lock. That of a subclass still goes through `_release`, which counts for `before_exit`."""
        if self._is_plain:
            self.exit.__call__ = self.lock.__exit__
            self.__call__ = self.lock.release
        else:
            self._route_weakly()

    def _route_through(self, function: Callable[..., None]) -> None:
        self.__call__ = function
        if (block_exit := self.exit) is not None:  # read once: a signal handler may finish the move meanwhile
            block_exit.__call__ = function

    def _route_weakly(self) -> None:
        """Routes through `_release` for an unknown time, during which a cycle would keep the lock alive."""
        self._route_through(functools.partial(_release_by_weakref, weakref.ref(self)))

    # --- forks

    def before_fork(self, seed: str) -> bool:
        """Closes a free lock without a call to the group. Returns False if the lock is in use, and has to move now.

        A free lock has no state, so its first user can create the counterpart. Parent and child only have to agree on
        its name, which they derive from `seed`.
        """
        with contextlib.nullcontext() if self.group is None else self.group.idle():
            if self.group is not None and not self.group.before_fork(seed):
                return False
            if not self.confirm_open():
                return True
            self._generation = generation()
            self.set_seed(seed)
            self._route_weakly()
            return lock_move.close_free(self)

    def inherited(self, why: object) -> None:  # noqa: ARG002 - used by queues
        if self.group is not None:
            self.group.inherited()

    def at_fork_reinit(self) -> None:
        if self.confirm_open():
            self.lock._at_fork_reinit()
        elif self.moved is None and is_inherited(self._generation):  # the fork has left it to its first user
            self.lock._at_fork_reinit()
            self._reopen()
        else:
            self.follow().at_fork_reinit()


def _release_by_weakref(reference: weakref.ref[LocalOwnable[Any]], *error: object) -> None:
    if (lock := reference()) is not None:
        lock._release(*error)
