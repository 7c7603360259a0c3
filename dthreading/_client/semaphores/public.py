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
    """A semaphore that works like `threading.Semaphore`, and can be shared by processes on many machines.

    A semaphore is normally a *limit*: each permit belongs to the process that acquired it, and returns to the semaphore
    when that process ends. The exception is a private semaphore, whose permits stay taken if the process exits
    normally.

    The permits of a *signalling semaphore* belong to no process, and do not return. A semaphore is of this kind if it
    starts at 0, if it has `owned=False`, or if it has no `name` and was released more often than it was acquired.

    Args:
        value: The initial number of permits, which is 1 by default. If you leave it out, a named semaphore that already
            exists keeps its number.
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.
        owned: If false, the semaphore is a signalling semaphore from the start. Pass False if one process acquires and
            another releases.

    Raises:
        ValueError: `value` is negative.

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
        """Acquire `n` permits, and return True, or return False if they do not become free in time.

        The call takes either all `n` permits or none. Waiters are served in order, so later calls wait behind this one
        even if they need fewer permits.

        Args:
            blocking: If false, the call returns False instead of waiting for permits.
            timeout: The maximum number of seconds to wait for permits, or None to wait without a limit.
            n: The number of permits. Asking for more than one moves a private semaphore to the group.

        Raises:
            ValueError: `n` is larger than the semaphore's limit, so the call could never succeed. After `resize(0)`,
                the call waits instead.
            GroupUnreachable: No server answered for one lease, or for `timeout` seconds if that is longer. A call
                without a time limit keeps waiting through an outage instead.

        """
        return self._dthreading_impl.acquire(blocking, timeout, n)

    def within(self, seconds: float | None = None, *, n: int = 1) -> Within:
        """Return a context manager that acquires `n` permits within `seconds`, or raises `Busy`.

        The permits are released when the block ends. If `seconds` is None, the wait has no limit, so
        `with semaphore.within(n=3):` simply holds three permits. The result also works as a decorator.
        """
        if n == 1:
            return Within(self, seconds)
        return Within(SeveralPermits(self, as_several(n)), seconds)

    def release(self, n: int = 1) -> None:
        """Release `n` permits, which go to the waiters in the order in which they arrived.

        Raises:
            ValueError: `n` is less than 1. Or the semaphore is a limit with a `name`, and this process holds fewer than
                `n` of its permits. A child process of `multiprocessing` may also release the permits of its parent.
            LockLost: The session in which the permits were acquired has ended, so they have already returned. A forked
                child also gets this error for permits that its parent holds. The call releases only the permits that
                were not lost.
            OutcomeUnknown: The session ended during the call, and the permits were released either once or not at all.
                This happens only for permits that this process had not acquired, and for a semaphore that started at 0.

        """
        if n < 1:
            raise ValueError("n must be one or more")
        self._dthreading_impl.release(n)

    def resize(self, value: float) -> None:
        """Change the semaphore's total number of permits to `value`, for all processes.

        Current holders keep their permits. If they hold `value` permits or more, nobody can acquire one until enough
        have been released.

        The new number overrides the one that programs pass to the constructor. The override ends when a program passes
        a number that the semaphore has not had before, as after a deploy.

        Raises:
            ValueError: `value` is negative.

        """
        self._dthreading_impl.resize(as_permits(value))

    def __repr__(self) -> str:
        value = self._dthreading_impl.value_for_repr()
        bound = self._dthreading_impl.bound_for_repr() if isinstance(self, BoundedSemaphore) else None
        return describe(self, f"value={'unknown' if value is None else value}{'' if bound is None else f'/{bound}'}")


class BoundedSemaphore(Semaphore, stdlib_compat.BoundedSemaphore):  # type: ignore[misc]
    """A `Semaphore` that raises `ValueError` if it is released more often than it was acquired.

    A call of `release()` that would make more than `value` permits free changes nothing. The arguments `value`, `name`,
    `private`, `temporary` and `owned` have the same meaning as for `Semaphore`.
    """

    __module__ = "dthreading"
    _dthreading_kind = "BoundedSemaphore"

    _initial_value = Overridable(lambda self: self._dthreading_impl.bound(), "As `_value`.")
