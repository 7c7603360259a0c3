# SPDX-License-Identifier: Apache-2.0
"""The public classes Semaphore and BoundedSemaphore for threads.

Each passes its calls to the implementation in `_dthreading_impl`, which comes from `private` or from `shared`.
"""

from dthreading._client.handles.arguments import ONE, as_count, as_permits, as_several, flags_for, named_by_keyword
from dthreading._client.handles.handle import Overridable, choose_name, describe
from dthreading._client.handles.proxy_handle import ProxyHandle, make_proxy, starts_local
from dthreading._client.locks.with_statement import SeveralPermits, WithBlock, Within
from dthreading._client.semaphores.private import LocalSemaphore
from dthreading._client.semaphores.shared import SemaphoreProxy
from dthreading._system import stdlib_compat


class Semaphore(WithBlock, ProxyHandle, stdlib_compat.Semaphore):  # type: ignore[misc]
    """`threading.Semaphore` for all processes that use the group.

    The permits of a process that dies are returned, unless the semaphore is a *counter*: it began at 0, is not `owned`,
    or has no `name` and was released more often than acquired. They also return at a normal exit, unless it is private.

    Args:
        value: how many permits there are at first. If it is left out, a named semaphore that exists keeps its own.
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.
        owned: if false, it is a counter from the start. Use that if one process acquires and another releases.

    """

    __module__ = "dthreading"
    _dthreading_kind = "Semaphore"
    _dthreading_proxy = SemaphoreProxy
    _dthreading_impl: LocalSemaphore | SemaphoreProxy

    _value = Overridable(lambda self: self._dthreading_impl.value(), "Private in `threading`, but widely read.")

    @named_by_keyword
    def __init__(
        self,
        value: float = ONE,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
        owned: bool = True,
    ) -> None:
        if value < 0:
            raise ValueError("semaphore initial value must be >= 0")
        count = as_count(value)
        chosen = choose_name(self, name, private, temporary, count)
        if starts_local(self, chosen):
            self._dthreading_impl = LocalSemaphore(self, chosen, count, is_owned=bool(owned))
        else:
            flags = 0 if name is None else flags_for(value)  # tells the default `ONE` from an explicit 1
            self._dthreading_impl = make_proxy(self, chosen, count, flags=flags)
            self._dthreading_impl.is_owned = bool(owned)

    def acquire(self, blocking: bool = True, timeout: float | None = None, *, n: int = 1) -> bool:
        """Acquire a permit, or `n` together. Returns False, and has taken none, if they did not become free in time.

        Args:
            blocking: if false, return at once instead of waiting.
            timeout: the most seconds to wait for other holders; None for no limit.
            n: how many permits. Later calls wait behind this one. Above 1, a private semaphore becomes shared.

        Raises:
            ValueError: `n` is more than can ever be free. A limit of 0 only makes the call wait.
            GroupUnreachable: no replica answered for one lease, or for the timeout if that is longer. A call
                that waits without limit also waits through an outage.

        """
        return self._dthreading_impl.acquire(blocking, timeout, n)

    def within(self, seconds: float | None = None, *, n: int = 1) -> Within:
        """As `Lock.within`, for `n` permits together. Without `seconds` it waits without limit."""
        if n == 1:
            return Within(self, seconds)
        return Within(SeveralPermits(self, as_several(n)), seconds)

    def release(self, n: int = 1) -> None:
        """Release `n` permits, and wake as many waiters, in arrival order.

        Raises:
            ValueError: it has a `name` and is no counter, and this process does not hold `n` permits. A child of
                `multiprocessing` may also release those of its parent.
            LockLost: their session has ended and returned them, or they belong to the process that forked this one.
                Only those that were not lost are released.
            OutcomeUnknown: the session ended during a release of permits that this process had not acquired, or of a
                semaphore that began at 0. They were released once or not at all.

        """
        if n < 1:
            raise ValueError("n must be one or more")
        self._dthreading_impl.release(n)

    def resize(self, value: float) -> None:
        """Set the permits for all programs. A constructor that passes a new number ends this; an earlier one does not.

        Holders keep their permits. If there are more of them than `value`, nobody acquires until enough have released.

        Raises:
            ValueError: `value` is negative.

        """
        self._dthreading_impl.resize(as_permits(value))

    def __repr__(self) -> str:
        value = self._dthreading_impl.value_for_repr()
        bound = self._dthreading_impl.bound_for_repr() if isinstance(self, BoundedSemaphore) else None
        return describe(self, f"value={'unknown' if value is None else value}{'' if bound is None else f'/{bound}'}")


class BoundedSemaphore(Semaphore, stdlib_compat.BoundedSemaphore):  # type: ignore[misc]
    """A `Semaphore` whose `release` raises ValueError, and changes nothing, if it would exceed `value` permits.

    `name`, `private` and `temporary` are as for `Lock`, and `owned` is as for `Semaphore`.
    """

    __module__ = "dthreading"
    _dthreading_kind = "BoundedSemaphore"

    _initial_value = Overridable(lambda self: self._dthreading_impl.bound(), "As `_value`.")
