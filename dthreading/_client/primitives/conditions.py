# SPDX-License-Identifier: Apache-2.0
"""Condition: waiting for a notification, under a Lock or RLock."""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import operator
import warnings
from typing import TYPE_CHECKING, Any, ClassVar, ParamSpec, TypeVar

from dthreading._client.calls import runtime
from dthreading._client.naming import names
from dthreading._client.primitives.arguments import as_count, named_by_keyword, timeout_in_seconds
from dthreading._client.primitives.decorators import holding
from dthreading._client.primitives.locks import Lock, Ownable, RLock
from dthreading._client.primitives.threads_only import ThreadsOnly
from dthreading._client.primitives.with_statement import Within
from dthreading._client.process import pending_writes
from dthreading._client.process.interpreter import Forwarded
from dthreading._client.proxies import local
from dthreading._client.proxies.holding.holds import ConditionWait, Hold
from dthreading._client.proxies.proxy import Proxy
from dthreading._client.session.calls import RELEASE, WAIT_CONDITION
from dthreading._system import standard_types
from dthreading._system.os_calls import monotonic
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading._client.session.calls import Answer

__all__ = ["Condition"]

P = ParamSpec("P")
T = TypeVar("T")


class Condition(Proxy, ThreadsOnly, standard_types.Condition):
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
    _proxy_kind: ClassVar = "Condition"
    _proxy_probe = ("waiters", ())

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
        if lock is not None and (lock_name := getattr(lock, "_proxy_named", None)) and lock_name.is_declared_private:
            private = names.over_private_lock(name)
        self._proxy_init(
            name, stays=lock is None or isinstance(lock, local.Local), private=private, temporary=temporary
        )
        if isinstance(self, local.Local):
            condition: Any = self
            condition._local_bind_lock(lock)
            return
        named = self._proxy_named.of_lock()
        if lock is None:
            lock = RLock._proxy_with_name(named)
        elif isinstance(lock, local.Local):
            local.share(lock, named)
        elif not lock._proxy_resolved and lock._proxy_target.lifetime == Lifetime.PRIVATE:
            lock._proxy_set_name(named, ())
        self._lock: Lock | RLock = lock

    def _proxy_resolve(self) -> None:
        if not self._lock._proxy_resolved:
            self._lock._proxy_resolve()
        self._proxy_relocated()
        super()._proxy_resolve()

    def _proxy_relocated(self) -> None:
        lock = self._lock._proxy_target
        self._proxy_target.arguments = (lock.namespace, lock.name, lock.kind)

    # --- forwarded to the lock

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        """Acquire the underlying lock. `blocking`, `timeout` and the result are as for `Lock.acquire`."""
        return self._lock.acquire(blocking, timeout)

    def release(self) -> None:
        """Release the underlying lock."""
        self._lock.release()

    def locked(self) -> bool:
        """Whether the underlying lock is held."""
        return self._lock.locked()

    @property
    def fence(self) -> int | None:
        """The fence of the underlying lock."""
        return self._lock.fence

    def within(self, seconds: float | None) -> Within:
        """As `Lock.within`: acquire the underlying lock, or raise `Busy` if that takes longer than `seconds`."""
        return Within(self._lock, seconds)

    def __call__(self, function: Callable[P, T], /) -> Callable[P, T]:
        """Decorate a function, so that each call of it holds the underlying lock."""
        return holding(self, function)

    def __enter__(self) -> bool:
        return self._lock.__enter__()

    if TYPE_CHECKING:

        def __exit__(self, *error: object) -> None: ...

    else:
        __exit__ = Forwarded(operator.attrgetter("_lock.__exit__"))  # a method would let an interrupt in before that

    def _is_owned(self) -> bool:
        return self._lock._is_locked_by_thread()

    def _release_save(self) -> tuple[int, int] | None:
        if isinstance(self._lock, RLock):
            return self._lock._release_save()
        self._lock.release()
        return None

    def _acquire_restore(self, state: tuple[int, int] | None) -> None:
        if isinstance(self._lock, RLock) and state is not None:
            self._lock._acquire_restore(state)
        else:
            self._lock.acquire()

    def _recursion_count(self) -> int:
        return self._lock._recursion_count() if isinstance(self._lock, RLock) else 0

    def _at_fork_reinit(self) -> None:
        self._lock._at_fork_reinit()

    # --- waiting and waking

    def wait(self, timeout: float | None = None) -> bool:
        """Release the lock, wait for a notification, and acquire the lock again.

        Args:
            timeout: the most seconds to wait for the notification; None for no limit.

        Returns:
            Whether it was notified.

        Raises:
            RuntimeError: the lock is not held.
            LockLost: the lease ended meanwhile; the lock is not held.

        """
        seconds = timeout_in_seconds(timeout)
        pending_writes.write()
        thread, hold = self._require_held("cannot wait on un-acquired lock")
        holds = self._lock._proxy_holds
        lock = self._lock._proxy_target
        waiting = ConditionWait(None if hold is None else hold.fence)
        arguments = (lock, thread, waiting.fence)

        def reacquired(answer: Answer) -> None:
            holds.condition_waits.pop(thread, None)
            if waiting.is_taken_over:
                if holds.of(thread) is None:
                    self._lock.acquire()
                return
            (_, fence), session = answer
            now = Hold(fence, session, 1) if hold is None else hold._replace(fence=fence, session=session)
            self._lock._proxy_holds.note(thread, now)

        try:
            holds.condition_waits[thread] = waiting
            if hold is not None:
                holds.forget(hold)
            answer = self._proxy_call("wait", arguments, WAIT_CONDITION, seconds, (lock,), reacquired)
            if answer.value is False:  # the group was unreachable the whole time, so the lock was never freed
                if hold is not None:
                    holds.note(thread, hold)
                return False
            notified, _ = answer.value
            return bool(notified)
        except BaseException:
            if hold is not None and holds.of(thread) is None:
                holds.note(thread, hold)  # the wait never began; or the hold is lost, which must stay on record
            raise
        finally:
            holds.condition_waits.pop(thread, None)

    def wait_for(self, predicate: Callable[[], T], timeout: float | None = None) -> T:
        """Wait until `predicate()` is true or `timeout` seconds have passed, and return its last value.

        As in the standard library, the time counts from the first wait. A false predicate always causes one wait, so a
        caller that polls with a timeout of zero still lets others have the lock in between.
        """
        end = None
        remaining = timeout
        result = predicate()
        while not result:
            if end is not None:
                remaining = end - monotonic()
                if remaining <= 0:
                    break
            elif timeout is not None:
                end = monotonic() + timeout
            self.wait(remaining)
            result = predicate()
        return result

    def notify(self, n: int = 1) -> None:
        """Wake up to `n` waiters. They return one after the other, as each gets the lock."""
        self._notify_waiters(max(0, as_count(n)))

    def notify_all(self) -> None:
        """Wake all waiters."""
        self._notify_waiters(-1)

    def notifyAll(self) -> None:  # noqa: N802 - the standard library's
        """Deprecated: `notify_all`."""
        warnings.warn("notifyAll() is deprecated, use notify_all() instead", DeprecationWarning, stacklevel=2)
        self.notify_all()

    def _notify_waiters(self, n: int) -> None:
        if self._proxy_target.known and self._lock._holds_kept():
            return  # nobody waits: a lock is not kept while anybody does
        thread, hold = self._require_held("cannot notify on un-acquired lock")
        lock = self._lock._proxy_target
        self._proxy_call("notify", (lock, thread, n, None if hold is None else hold.fence), RELEASE, None, (lock,))

    def _require_held(self, message: str) -> tuple[int, Hold | None]:
        """The calling thread and its hold. For a Lock any thread's hold will do, as in the standard library."""
        if not self._proxy_resolved:
            self._proxy_resolve()
        thread = runtime.thread_token()
        if isinstance(self._lock, RLock):
            hold = self._lock._proxy_holds.of(thread)
            if hold is None:
                raise RuntimeError(message)
        else:
            hold = self._lock._proxy_holds.of_anybody(thread)
            if hold is None and self._lock._proxy_holds.inherited:
                raise RuntimeError(message)  # our parent held it when it forked us
            if hold is None:
                self._lock.locked()  # recalls a kept lock, so that the group knows whether it is held
        if hold is not None:
            self._lock._check_valid(hold)
        return thread, hold

    def __repr__(self) -> str:
        return f"<Condition({self._lock!r}, {self._proxy_peek('waiters')}) {self._proxy_place()}>"
