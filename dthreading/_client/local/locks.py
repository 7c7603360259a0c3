# SPDX-License-Identifier: Apache-2.0
"""Lock and RLock while local: the interpreter's own lock, with a check on entry that the object has not moved.

One rule makes this safe with and without the GIL: a thread *first* acquires or releases the local lock, and *then*
checks whether the object is still local. A move does the reverse: it sets up a `Closing`, reads the holder, and
completes the closing. So either the move sees what the thread did, or the thread sees the closing. Only `release` and
`__exit__` do not check, since they are C functions (see `interpreter`); a move first redirects them to Python.

If the lock is free, the counterpart need not even exist in the group: its first user makes it. If it is held, the
counterpart is acquired for the holder before the closing completes.
"""

# ruff: noqa: B007, PLR1704, SLF001 - `for taken in ...` is atomic (test_locks.py); the underscore is for users

from __future__ import annotations

import _thread
import contextlib
import functools
import itertools
import operator
import weakref
from typing import TYPE_CHECKING, Any, ClassVar, Final

from dthreading._client.primitives.locks import Lock, Ownable, RLock
from dthreading._client.process.interpreter import (
    NOBODY,
    Decisions,
    Exit,
    Forwarded,
    LocalHolder,
    holder_of,
    wait_for_exits,
)
from dthreading._client.process.thread_ids import token_of, token_of_unknown_holder
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.holding.holds import Hold, generation, is_inherited
from dthreading._client.proxies.local import Local, forget, has_warning, local_objects, share, share_timeout_s, sharing
from dthreading._client.session.calls import ACQUIRE, RELEASE, RESTORE
from dthreading._system.os_calls import monotonic
from dthreading.errors import GroupUnreachable

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["LocalLock", "LocalOwnable", "LocalRLock", "is_local"]

POLL_S: Final = 0.02
"""A local waiter checks after this long whether the lock has moved, and doubles the interval each time. Nothing wakes
it if the lock was shared while held, and is then released in the group.
"""

POLL_S_MAX: Final = 1.0
"""The longest such interval."""

ATTEMPTS: Final = 3
TURN_S: Final = 0.02
"""Every ATTEMPTS-th attempt of a move waits this long to acquire the lock, which may change hands constantly."""

_AT_ONCE: Final = itertools.repeat(False)
_NOT_YET: Final[Iterator[bool]] = iter(())
_ANYBODY: Final = LocalHolder(0, 1)
"""The holder of a Lock, which has no owner."""
_ref: Final = weakref.ref


class Closing(Decisions):
    """One attempt to close a local lock. It fails if a thread comes by first: what the move saw may be out of date."""

    __slots__ = ()

    def close(self, inside: LocalHolder) -> bool:
        """Tries to close with that holder, who then holds the group's lock. Returns whether it succeeded."""
        return self.decide("inside", inside) is not None

    def closed_on(self) -> LocalHolder | None:
        """The holder at the moment of closing. None: it has not closed, and this call makes the attempt fail."""
        inside: LocalHolder | None = self.decide("inside", None)
        return inside

    def claim(self) -> bool:
        """True only once: for the thread that takes over the hold that moved to the group."""
        me = object()
        return self.decide("claimed", me) is me


def is_local(lock: Ownable) -> bool:
    """Whether the local lock is still the valid one. If so, a later move sees all that this thread has done to it."""
    closing = lock._local_closing
    return closing is None or closing.closed_on() is None


class LocalOwnable(Local, Ownable):
    """What the local Lock and RLock share."""

    __slots__ = ()

    _local_make: ClassVar[type[Any]]

    def _local_begin(self) -> None:
        lock = self._local_lock = type(self)._local_make()
        self._local_exit, self._local_release = Exit(), Exit()
        self._local_exit.__call__, self._local_release.__call__ = lock.__exit__, lock.release
        self._local_closing = None
        self._local_taker = _NOT_YET
        local_objects.add(_ref(self, forget))

    def __enter__(self) -> bool:
        taken = False
        try:
            for taken in self._local_taker:
                break
            if taken and self._local_closing is None:
                return taken
        except BaseException:
            if taken:
                _back_out(self)
            raise
        return _wait(self, taken=taken)

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if blocking is not True or timeout != -1:
            _thread.allocate_lock().acquire(blocking, timeout)  # raises what the running version raises
            return _wait(self, bool(blocking), timeout)
        return LocalOwnable.__enter__(self)

    if TYPE_CHECKING:

        def release(self) -> None: ...
        def __exit__(self, *error: object) -> None: ...

    else:
        release = Forwarded(operator.attrgetter("_local_release"))
        __exit__ = Forwarded(operator.attrgetter("_local_exit"))

    # --- the move

    def _local_move(self) -> None:
        try:
            _point_exits(self, functools.partial(_leave, self))
            attempts = 0
            while is_local(self) and not _close_free(self):
                wait_for_exits()
                attempts += 1
                if attempts % ATTEMPTS:
                    _close_held(self)
                else:
                    _wait_for_turn(self)
        finally:
            if is_local(self):
                _reopen(self)
            else:
                _become(self)

    def _local_before_fork(self, reference: weakref.ref[Any], seed: str) -> bool:
        """A lock's state ends with its holders and waiters, so a free one can be made anew by its first user. Parent
        and child only have to agree on its name, which is made on demand.
        """
        if not is_local(self):
            return True
        self._proxy_generation = generation()
        self._local_seed(seed)
        _point_exits(self, functools.partial(_leave_by_weakref, reference))
        return _close_free(self)

    # --- what can be read

    @property
    def fence(self) -> int | None:
        share(self)
        return self.fence

    def _at_fork_reinit(self) -> None:
        if is_local(self):
            self._local_lock._at_fork_reinit()
        elif is_inherited(self._proxy_generation):
            # The fork left the lock to its first user, but this child wants one of its own.
            self._local_lock._at_fork_reinit()
            _reopen(self)
        else:
            _shared_class(self)._at_fork_reinit(self)


# --- Calls that may be under way during a move. Functions, since the lock's class may have changed by then.


def _wait(lock: LocalOwnable, blocking: bool = True, timeout: float = -1, *, taken: bool = False) -> bool:
    """The slow path of acquire: the lock is held, has been shared, or is used for the first time."""
    try:
        if lock._local_taker is _NOT_YET:
            _begin(lock)
        until = monotonic() + timeout if blocking and timeout >= 0 else None
        left, poll_s = timeout, POLL_S
        while not taken and is_local(lock):
            most = min(poll_s, left) if until is not None else poll_s if blocking else -1
            for taken in map(lock._local_lock.acquire, (blocking,), (most,)):
                break
            if not taken and until is not None:
                left = max(0.0, until - monotonic())
            if not taken and (not blocking or left == 0) and is_local(lock):
                return False
            poll_s = min(2 * poll_s, POLL_S_MAX)
        if taken and not is_local(lock):
            taken = _is_handed_over(lock)
        if taken:
            return taken
    except BaseException:
        if taken:
            _back_out(lock)
        raise
    return _shared_class(lock).acquire(lock, blocking, left)  # type: ignore[no-any-return]  # as in `__enter__`


def _begin(lock: LocalOwnable) -> None:
    """Prepares the first use, and issues the pending warning, if any."""
    if has_warning(lock):
        lock._proxy_warn()
    lock._local_taker = map(lock._local_lock.acquire, _AT_ONCE)


def _is_handed_over(lock: LocalOwnable) -> bool:
    """After acquiring a local lock that has closed: releases it, and returns whether the move counted this thread as
    the holder.
    """
    closing, holder = lock._local_closing, _holder(lock)
    counted = closing.closed_on() == holder and closing.claim()
    if isinstance(lock, RLock):
        _release_fully(lock)
    else:
        with contextlib.suppress(RuntimeError):  # any thread may release a Lock
            lock._local_lock.release()
    return bool(counted)


def _release_fully(lock: LocalOwnable) -> None:
    """Releases the closed local RLock completely, so that its waiters go on to the group."""
    if lock._local_closing.closed_on().ident == _thread.get_ident():
        lock._local_closing.claim()
    if lock._local_lock._is_owned():
        lock._local_lock._release_save()


def _back_out(lock: LocalOwnable) -> None:
    """Undoes the acquire of the local lock after an interrupt."""
    if is_local(lock) or _is_handed_over(lock):
        _leave(lock)


def _leave(lock: LocalOwnable, *error: Any) -> None:
    """Releases during or after a move, for a thread that acquired before it."""
    leave = _leave_rlock if isinstance(lock, RLock) else _leave_lock  # type: ignore[redundant-expr]
    leave(lock, lambda: _shared_class(lock).__exit__(lock, *error) if error else _shared_class(lock).release(lock))


def _leave_lock(lock: LocalOwnable, in_group: Callable[[], object]) -> None:
    if is_local(lock):
        lock._local_lock.release()
        if not is_local(lock):
            _release_if_unheld(lock)
        return
    counted = _claim(lock)
    try:
        in_group()
    finally:
        if counted:
            lock._local_lock.release()


def _leave_rlock(lock: LocalOwnable, in_group: Callable[[], object]) -> None:
    before = _holder(lock)
    if is_local(lock):
        lock._local_lock.release()
        if is_local(lock):
            return
        if lock._local_closing.closed_on() != before:  # the move has seen this release
            _release_fully(lock)
            return
    _release_fully(lock)
    in_group()


def _leave_by_weakref(reference: weakref.ref[LocalOwnable], *error: Any) -> None:
    """`_leave` for a lock that was free at a fork. It keeps its exit functions until its first use, so they refer to it
    weakly, or they would keep it alive.
    """
    lock = reference()
    if lock is not None:
        _leave(lock, *error)


def _release_if_unheld(lock: LocalOwnable) -> None:
    """Releases the group's Lock if it was acquired for a local holder who has left since."""
    if lock._local_lock.acquire(False):
        try:
            if _claim(lock):
                _shared_class(lock).release(lock)
        finally:
            lock._local_lock.release()


def _claim(lock: LocalOwnable) -> bool:
    """For a Lock that has moved: whether this thread is the one that takes over the group's hold."""
    return lock._local_closing.closed_on() is _ANYBODY and bool(lock._local_closing.claim())


def _shared_class(lock: LocalOwnable) -> Any:
    """Finishes the move of a closed lock, and returns the shared class, whose methods apply from now on."""
    if isinstance(lock, Local):
        with sharing:
            if isinstance(lock, Local):
                _become(lock)
    return lock._local_shared


# --- The steps of a move. Functions too: a signal handler that uses the lock may finish the move in between.


def _holder(lock: LocalOwnable) -> LocalHolder:
    if isinstance(lock, RLock):
        return holder_of(lock._local_lock)
    return _ANYBODY if lock._local_lock.locked() else NOBODY


def _point_exits(lock: LocalOwnable, to: Callable[..., None]) -> None:
    lock._local_exit.__call__ = lock._local_release.__call__ = to


def _close_free(lock: LocalOwnable) -> bool:
    """Closes the local lock if it is free. Returns whether it did."""
    closing = lock._local_closing = Closing()
    return _holder(lock) is NOBODY and closing.close(NOBODY)


def _close_held(lock: LocalOwnable) -> None:
    """Acquires the counterpart for the holder and closes the local lock, unless the holder leaves meanwhile."""
    owner, depth = _holder(lock)
    if not depth:
        return
    counterpart, token = lock._local_counterpart(), token_of(owner) if owner else token_of_unknown_holder()
    if isinstance(lock, RLock):
        fence, session = counterpart._proxy_call("acquire_restore", (token, 1), RESTORE, share_timeout_s())
        release: tuple[str, tuple[int, ...]] = "release_save", (token, fence)
    else:
        fence, session = counterpart._proxy_call("acquire", (True, token), ACQUIRE, share_timeout_s())
        release = "release", (fence,)
    if not session or fence is False:
        raise GroupUnreachable(f"{lock!r} is held, and to share it the group has to answer")
    try:
        lock._local_become(counterpart)
        lock._proxy_holds.anybody = 0 if owner else token
        while is_local(lock):
            closing = lock._local_closing = Closing()
            inside = _holder(lock)
            if inside is NOBODY or inside.ident != owner:
                break
            counterpart._proxy_holds.note(token, Hold(fence, session, 1, inner=inside.depth - 1))
            fencing.note_moved(counterpart._proxy_holds, token, session)
            closing.close(inside)
    finally:
        if is_local(lock):
            counterpart._proxy_holds.forget_all()
            counterpart._proxy_call(*release, RELEASE)


def _wait_for_turn(lock: LocalOwnable) -> None:
    """For a lock that changes hands faster than the group answers: acquires it, and closes it as free."""
    taken = False
    try:
        for taken in map(lock._local_lock.acquire, (True,), (TURN_S,)):
            break
        if taken and is_local(lock) and _holder(lock).depth == 1:
            closing = Closing()
            closing.close(NOBODY)
            lock._local_closing = closing
    finally:
        if taken:
            with contextlib.suppress(RuntimeError):  # a signal handler has released it
                lock._local_lock.release()


def _reopen(lock: LocalOwnable) -> None:
    """Makes the lock local again: after a failed move, or for a forked child that wants one of its own."""
    lock._local_exit.__call__, lock._local_release.__call__ = lock._local_lock.__exit__, lock._local_lock.release
    lock._local_abort_move()
    lock._local_closing = None


def _become(lock: LocalOwnable) -> None:
    """The last step of a move: gives the lock the shared class."""
    Local._local_make_target(lock)
    with contextlib.suppress(AttributeError):  # a signal handler has done it
        _point_exits(lock, functools.partial(_leave, lock))  # for `with` blocks that are running
        lock.__class__ = lock._local_shared
        del lock._local_exit, lock._local_release
    forget(weakref.ref(lock))


class LocalLock(LocalOwnable, Lock, shared=Lock):  # type: ignore[misc]
    """A private Lock."""

    __slots__ = ()
    _local_make: ClassVar[Any] = _thread.allocate_lock

    def locked(self) -> bool:
        locked = self._local_lock.locked()
        return bool(locked if is_local(self) else _shared_class(self).locked(self))

    def __repr__(self) -> str:
        state = "locked" if self._local_lock.locked() else "unlocked"
        if not is_local(self):
            return str(_shared_class(self).__repr__(self))
        return f"<{state} dthreading.Lock object {self._proxy_place()}>"


class LocalRLock(LocalOwnable, RLock, shared=RLock):  # type: ignore[misc]
    """A private RLock."""

    __slots__ = ()
    _local_make: ClassVar[Any] = _thread.RLock

    def locked(self) -> bool:
        holder = _holder(self)
        return bool(holder.depth if is_local(self) else _shared_class(self).locked(self))

    # --- what Condition and concurrent.futures ask of an RLock

    def _is_owned(self) -> bool:
        owned = self._local_lock._is_owned()
        return bool(owned if is_local(self) else _shared_class(self)._is_owned(self))

    def _recursion_count(self) -> int:
        depth = _holder(self).depth if self._local_lock._is_owned() else 0
        return depth if is_local(self) else int(_shared_class(self)._recursion_count(self))

    def _release_save(self) -> tuple[int, int]:
        if is_local(self):
            count, owner = self._local_lock._release_save()
            if is_local(self) or self._local_closing.closed_on().ident != owner:
                return count, owner
        _release_fully(self)
        count, fence = _shared_class(self)._release_save(self)
        return count, fence

    def _acquire_restore(self, state: tuple[int, int]) -> None:
        for _ in range(state[0]):
            self.acquire()

    def __repr__(self) -> str:
        owner, depth = _holder(self)
        if not is_local(self):
            return str(_shared_class(self).__repr__(self))
        state = "locked" if depth else "unlocked"
        return f"<{state} dthreading.RLock object owner={owner} count={depth} {self._proxy_place()}>"
