# SPDX-License-Identifier: Apache-2.0
"""Semaphore, BoundedSemaphore, Event and Barrier.

`local.permits` and `local.signals` implement the private ones, and `primitives.signals` the shared ones.
"""

import threading as _threading
import warnings
from collections.abc import Callable
from typing import Never

from dthreading._client.local.permits import LocalSemaphore
from dthreading._client.local.signals import LocalBarrier, LocalEvent
from dthreading._client.primitives.arguments import (
    as_count,
    as_permits,
    as_several,
    misplaced_argument,
    named_by_keyword,
)
from dthreading._client.primitives.defaults import ONE, flags_for
from dthreading._client.primitives.several_permits import SeveralPermits
from dthreading._client.primitives.signals import BarrierProxy, EventProxy, SemaphoreProxy
from dthreading._client.primitives.with_statement import WithBlock, Within
from dthreading._client.proxies.handle import Overridable, choose_name, describe
from dthreading._client.proxies.proxy_handle import ProxyHandle, make_proxy, starts_local
from dthreading._system import standard_types

__all__ = ["Barrier", "BoundedSemaphore", "Event", "Semaphore"]


class Semaphore(WithBlock, ProxyHandle, standard_types.Semaphore):  # type: ignore[misc]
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


class BoundedSemaphore(Semaphore, standard_types.BoundedSemaphore):  # type: ignore[misc]
    """A `Semaphore` whose `release` raises ValueError, and changes nothing, if it would exceed `value` permits.

    `name`, `private` and `temporary` are as for `Lock`, and `owned` is as for `Semaphore`.
    """

    __module__ = "dthreading"
    _dthreading_kind = "BoundedSemaphore"

    _initial_value = Overridable(lambda self: self._dthreading_impl.bound(), "As `_value`.")


class Event(ProxyHandle, standard_types.Event):
    """`threading.Event` for all processes that use the group.

    With servers, `is_set()` of a shared event is a round trip, also in each iteration of `while not stop.is_set()`.

    Args:
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

    """

    __module__ = "dthreading"
    _dthreading_kind = "Event"
    _dthreading_proxy = EventProxy
    _dthreading_impl: LocalEvent | EventProxy

    def __init__(
        self, *misplaced: Never, name: str | None = None, private: bool = False, temporary: bool = False
    ) -> None:
        if misplaced:
            raise misplaced_argument(self, misplaced[0])
        chosen = choose_name(self, name, private, temporary)
        self._dthreading_impl = LocalEvent(self, chosen) if starts_local(self, chosen) else make_proxy(self, chosen)

    def is_set(self) -> bool:
        """Whether the flag is set."""
        return self._dthreading_impl.is_set()

    def isSet(self) -> bool:  # noqa: N802 - the standard library's
        """Deprecated: `is_set`."""
        warnings.warn("isSet() is deprecated, use is_set() instead", DeprecationWarning, stacklevel=2)
        return self.is_set()

    def set(self) -> None:
        """Set the flag. All current waiters wake, even if it is cleared again at once."""
        self._dthreading_impl.set()

    def clear(self) -> None:
        """Clear the flag."""
        self._dthreading_impl.clear()

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the flag is set, for at most `timeout` seconds. Returns False if the time has run out."""
        return self._dthreading_impl.wait(timeout)

    def __repr__(self) -> str:
        return describe(self, {True: "set", False: "unset", None: "unknown"}[self._dthreading_impl.state_for_repr()])


class Barrier(ProxyHandle, standard_types.Barrier):
    """`threading.Barrier` for all processes that use the group.

    It breaks if a waiting process ends. The last to arrive of the parties that have an action runs it, in its own
    process, while the others wait. If the action fails, or its process dies, the barrier breaks.

    Args:
        parties: how many must arrive.
        action: called by one of them when all have arrived, before any returns.
        timeout: the default timeout of wait().
        name: as for `Lock`.
        private: as for `Lock`.
        temporary: as for `Lock`.

    """

    __module__ = "dthreading"
    _dthreading_kind = "Barrier"
    _dthreading_proxy = BarrierProxy
    _dthreading_impl: LocalBarrier | BarrierProxy

    @named_by_keyword
    def __init__(
        self,
        parties: float,
        action: Callable[[], object] | None = None,
        timeout: float | None = None,
        *,
        name: str | None = None,
        private: bool = False,
        temporary: bool = False,
    ) -> None:
        if parties < 1:
            _threading.Barrier(0)  # raises what the running version raises
        count = as_count(parties)
        chosen = choose_name(self, name, private, temporary)
        if starts_local(self, chosen):
            self._dthreading_impl = LocalBarrier(self, chosen, count, action, timeout)
        else:
            proxy = self._dthreading_impl = make_proxy(self, chosen, count)
            proxy.action, proxy.timeout = action, timeout

    def wait(self, timeout: float | None = None) -> int:
        """Wait until all parties have arrived.

        Args:
            timeout: the seconds after which the barrier breaks. The default is the barrier's own timeout.

        Returns:
            The order of arrival, from 0 to parties - 1.

        Raises:
            BrokenBarrierError: a party timed out or its process died, or the barrier was aborted or reset.

        """
        impl = self._dthreading_impl
        return impl.wait(impl.timeout if timeout is None else timeout)

    def reset(self) -> None:
        """Return to the initial state. Current waiters get BrokenBarrierError."""
        self._dthreading_impl.reset()

    def abort(self) -> None:
        """Break the barrier: current and future waiters get BrokenBarrierError until it is reset."""
        self._dthreading_impl.abort()

    @property
    def parties(self) -> int:
        """How many must arrive."""
        return self._dthreading_impl.parties

    @property
    def n_waiting(self) -> int:
        """How many are waiting now."""
        return self._dthreading_impl.status().waiting

    @property
    def broken(self) -> bool:
        """Whether it is broken."""
        return self._dthreading_impl.status().broken

    def __repr__(self) -> str:
        if (state := self._dthreading_impl.state_for_repr()) is None:
            return describe(self, "unknown")
        return describe(self, "broken" if state.broken else f"waiters={state.waiting}/{state.parties}")
