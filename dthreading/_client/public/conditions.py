# SPDX-License-Identifier: Apache-2.0
"""Condition. `local.conditions` implements the private ones, and `primitives.conditions` the shared ones."""

# ruff: noqa: SLF001 - the standard library's private methods of locks

import operator
import sys
import warnings
from typing import TYPE_CHECKING, Any, Final
lazy from collections.abc import Callable

from dthreading._client.calls import runtime
from dthreading._client.local.conditions import LocalCondition
from dthreading._client.local.locks import LocalRLock
from dthreading._client.naming import explain, names
from dthreading._client.primitives.arguments import as_count, named_by_keyword
from dthreading._client.primitives.conditions import ALL_WAITERS, ConditionProxy
from dthreading._client.primitives.decorators import holding
from dthreading._client.primitives.threads_only import ThreadsOnly
from dthreading._client.primitives.with_statement import Within
from dthreading._client.process.interpreter import Forwarded
from dthreading._client.proxies.handle import Overridable, choose_name, place
from dthreading._client.proxies.local import sharing
from dthreading._client.proxies.proxy_handle import ProxyHandle, make_proxy, starts_local, with_name
from dthreading._client.public.locks import Lock, Ownable, RLock
from dthreading._system import standard_types
from dthreading._system.os_calls import monotonic
from dthreading.errors import LockLost
from dthreading.wire.messages import Lifetime

__all__ = ["Condition"]


def _own_local_lock(chosen: names.Name | names.Site) -> RLock:
    """Makes the lock of a private condition that was given none, named after the condition's place."""
    lock = RLock.__new__(RLock)
    lock._dthreading_impl = LocalRLock(lock, chosen.of_lock() if isinstance(chosen, names.Name) else chosen)
    return lock


def _shared_lock(lock: Lock | RLock | None, named: names.Name) -> Lock | RLock:
    """Returns the lock for a shared condition: `lock`, or else a new RLock with the name `named`.

    All processes need the same lock, so a private one is renamed to `named`, unless it has been used in the group.
    """
    if lock is None:
        return with_name(RLock, named)
    impl: Any = lock._dthreading_impl
    if impl.is_local:
        impl.share(explain.SHARED_LOCK, named)
    elif not impl.is_resolved and impl.target.lifetime == Lifetime.PRIVATE and impl.named.origin is None:
        impl.set_name(named, ())
    return lock


def _lock_of(condition: Condition) -> Lock | RLock:
    return condition._dthreading_impl.lock  # type: ignore[no-any-return]


class Condition(ProxyHandle, ThreadsOnly, standard_types.Condition):
    """`threading.Condition` for all processes that use the group.

    wait() is one command to the group: it releases the lock, waits, and returns once the lock is held again.
    The predicate of wait_for() runs in this process, so it must read state that all processes share.

    Args:
        lock: a Lock or RLock of this package; several conditions may share one. Without it, an RLock of its own.
        name: as for `Lock`. A lock that has no name of its own becomes `<name>.lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

    """

    __module__ = "dthreading"
    _dthreading_kind = "Condition"
    _dthreading_proxy = ConditionProxy
    _dthreading_impl: LocalCondition | ConditionProxy

    _lock = Overridable(operator.attrgetter("_dthreading_impl.lock"), "Private in `threading`, but widely read.")

    @named_by_keyword
    def __init__(
        self,
        lock: Lock | RLock | None = None,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
    ) -> None:
        if lock is not None and not isinstance(lock, Ownable):
            raise TypeError(
                f"a distributed Condition needs a Lock or RLock of dthreading, not a {type(lock).__qualname__}: its"
                " waiters stand on the servers, which know nothing of a lock of one process"
            )
        lock_name = None if lock is None else lock._dthreading_impl.named
        if lock_name is not None and lock_name.is_declared_private:  # a shared condition would share the lock
            names.check_name_over_private_lock(name)
            private = True
        chosen = choose_name(self, name, private, temporary)
        if lock is None and starts_local(self, chosen):
            self._dthreading_impl = LocalCondition(self, chosen, _own_local_lock(chosen))
            return
        if lock is not None and starts_local(self, chosen):
            with sharing:  # so that the lock does not move without this condition
                if lock._dthreading_impl.is_local:
                    self._dthreading_impl = LocalCondition(self, chosen, lock)
                    return
        proxy = self._dthreading_impl = make_proxy(self, chosen)
        proxy.lock = _shared_lock(lock, proxy.named.of_lock())

    # --- forwarded to the lock

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the underlying lock. `blocking`, `timeout` and the result are as for `Lock.acquire`."""
        return _lock_of(self).acquire(blocking, timeout)

    def release(self) -> None:
        """Release the underlying lock."""
        _lock_of(self).release()

    def locked(self) -> bool:
        """Whether the underlying lock is held."""
        return _lock_of(self).locked()

    @property
    def fence(self) -> int | None:
        """The fence of the underlying lock."""
        return _lock_of(self).fence

    def within(self, seconds: float | None) -> Within:
        """As `Lock.within`: acquire the underlying lock, or raise `Busy` if that takes longer than `seconds`."""
        return Within(_lock_of(self), seconds)

    def __call__[**P, T](self, function: Callable[P, T], /) -> Callable[P, T]:
        """Decorate a function, so that each call of it holds the underlying lock."""
        return holding(self, function)

    def __enter__(self) -> bool:
        return self._dthreading_impl.lock.__enter__()  # type: ignore[no-any-return]  # saves a call

    if TYPE_CHECKING:

        def __exit__(self, *error: object) -> None: ...

    else:
        __exit__ = Forwarded(
            operator.attrgetter("_dthreading_impl.lock.__exit__")
        )  # a method could be interrupted before releasing

    def _is_owned(self) -> bool:
        return _lock_of(self)._dthreading_impl.is_owned()

    def _release_save(self) -> tuple[int, int] | None:
        if isinstance(lock := _lock_of(self), RLock):
            return lock._release_save()
        lock.release()
        return None

    def _acquire_restore(self, state: tuple[int, int] | None) -> None:
        _lock_of(self)._acquire_restore(state)  # type: ignore[arg-type]  # None is only for a Lock

    def _recursion_count(self) -> int:
        return lock._recursion_count() if isinstance(lock := _lock_of(self), RLock) else 0

    def _at_fork_reinit(self) -> None:
        _lock_of(self)._at_fork_reinit()
        self._dthreading_impl.at_fork_reinit()

    # --- waiting and waking

    def wait(self, timeout: float | None = None) -> bool:
        """Release the lock, wait for a notification, and acquire the lock again.

        Args:
            timeout: the most seconds to wait for the notification; None for no limit.

        Returns:
            Whether it was notified.

        Raises:
            RuntimeError: the lock is not held.
            LockLost: the lease ended meanwhile; the lock is not held. `wait_for` goes on instead.

        """
        return self._dthreading_impl.wait(timeout)

    def wait_for[T](self, predicate: Callable[[], T], timeout: float | None = None) -> T:
        """Wait until `predicate()` is true or `timeout` seconds have passed, and return its last value.

        As in the standard library, the time counts from the first wait. A false predicate always causes one wait, so a
        caller that polls with a timeout of zero still lets others have the lock in between.

        If the session ends during a wait, it acquires the lock in the next one, and tests the predicate again.

        Raises:
            LockLost: the session ended while the caller held this lock or something else, or the time ran out before
                it had the lock again.

        """
        deadline = None
        remaining = timeout
        result = predicate()
        while not result:
            if deadline is not None:
                remaining = deadline - monotonic()
                if remaining <= 0:
                    break
            elif timeout is not None:  # the first wait
                deadline = monotonic() + timeout
            clients = runtime.clients.copy()  # not `runtime.client`: a private condition needs none
            try:
                self.wait(remaining)
            except LockLost as loss:
                if not isinstance(impl := self._dthreading_impl, ConditionProxy) or not impl.outlasts(
                    loss, clients, deadline
                ):
                    raise
            result = predicate()
        return result

    def notify(self, n: int = 1) -> None:
        """Wake up to `n` waiters. They return one after the other, as each gets the lock."""
        self._dthreading_impl.notify(max(0, as_count(n)))

    def notify_all(self) -> None:
        """Wake all waiters. As in the standard library, this goes through `notify` if a subclass overrides that."""
        if getattr(self.notify, "__func__", None) is _OWN_NOTIFY:  # this saves the round trip that counts the waiters
            self._dthreading_impl.notify(ALL_WAITERS)
        else:
            waiters = self._dthreading_impl.count_waiters()
            self.notify(sys.maxsize if waiters is None else waiters)

    def notifyAll(self) -> None:  # noqa: N802 - the standard library's
        """Deprecated: `notify_all`."""
        warnings.warn("notifyAll() is deprecated, use notify_all() instead", DeprecationWarning, stacklevel=2)
        self.notify_all()

    def __repr__(self) -> str:
        impl = self._dthreading_impl
        return f"<Condition({impl.lock!r}, {impl.count_waiters()}) {place(self)}>"


_OWN_NOTIFY: Final = Condition.notify
