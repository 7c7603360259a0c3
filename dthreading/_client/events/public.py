# SPDX-License-Identifier: Apache-2.0
"""The public classes Event and Barrier for threads.

Each passes its calls to the implementation in `_dthreading_impl`, which comes from `private` or from `shared`.
"""

import threading as _threading
import warnings
from collections.abc import Callable
from typing import Never

from dthreading._client.events.private import LocalBarrier, LocalEvent
from dthreading._client.events.shared import BarrierProxy, EventProxy
from dthreading._client.handles.arguments import as_count, misplaced_argument, named_by_keyword
from dthreading._client.handles.handle import choose_name, describe
from dthreading._client.handles.proxy_handle import ProxyHandle, make_proxy, starts_local
from dthreading._system import stdlib_compat


class Event(ProxyHandle, stdlib_compat.Event):
    """An event that works like `threading.Event`, and can be shared by processes on many machines.

    An event has a flag, which is false at first, and threads can wait until it is set. An event with a name stays set
    after the program that set it has ended, unless it is `temporary`.

    Args:
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.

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
        """Return True if the event is set.

        With servers, each call on a shared event takes a round trip to the group. Call `wait(timeout)` instead of
        polling in a loop such as `while not stop.is_set():`.
        """
        return self._dthreading_impl.is_set()

    def isSet(self) -> bool:  # noqa: N802 - the standard library's
        """Return the result of `is_set()`, for which this method is a deprecated alias."""
        warnings.warn("isSet() is deprecated, use is_set() instead", DeprecationWarning, stacklevel=2)
        return self.is_set()

    def set(self) -> None:
        """Set the event, and wake all threads that wait for it, in any process.

        The threads that are waiting wake even if `clear()` is called immediately afterwards.
        """
        self._dthreading_impl.set()

    def clear(self) -> None:
        """Clear the event, so that calls of `wait()` block until it is set again."""
        self._dthreading_impl.clear()

    def wait(self, timeout: float | None = None) -> bool:
        """Wait until the event is set, and return True, or return False if the timeout passes first.

        Args:
            timeout: The maximum number of seconds to wait, or None to wait without a limit.

        """
        return self._dthreading_impl.wait(timeout)

    def __repr__(self) -> str:
        return describe(self, {True: "set", False: "unset", None: "unknown"}[self._dthreading_impl.state_for_repr()])


class Barrier(ProxyHandle, stdlib_compat.Barrier):
    """A barrier that works like `threading.Barrier`, and can be shared by processes on many machines.

    Each thread that calls `wait()` blocks until `parties` threads have called it. If a process ends while one of its
    threads is waiting, the barrier breaks, and the other waiters get `BrokenBarrierError`.

    Args:
        parties: The number of threads that must call `wait()` before any of them continues.
        action: A function that one thread calls, in its own process, when all have arrived and before any continues.
            That thread is the last to arrive among those whose barrier has an action. If the action raises an
            exception, or its process dies, the barrier breaks.
        timeout: The default timeout of `wait()`, in seconds.
        name: The name under which processes share the object. See `dthreading.Lock` for objects without a name.
        private: If true, other processes get the object only if it is passed to them. See `dthreading.Lock`.
        temporary: If true, a named object lasts only for one run of its programs. See `dthreading.Lock`.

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
        """Wait until all parties have called `wait()`, and return the caller's position in the order of arrival.

        Args:
            timeout: The number of seconds after which the barrier breaks. The default is the constructor's `timeout`.

        Returns:
            An integer from 0 to `parties - 1`, which is different for each party.

        Raises:
            BrokenBarrierError: A party has timed out, the process of a waiting party has ended, or `abort()` or
                `reset()` was called.

        """
        impl = self._dthreading_impl
        return impl.wait(impl.timeout if timeout is None else timeout)

    def reset(self) -> None:
        """Return the barrier to its initial, empty state.

        Parties that are waiting get `BrokenBarrierError`.
        """
        self._dthreading_impl.reset()

    def abort(self) -> None:
        """Put the barrier into the broken state.

        Current and future calls of `wait()` raise `BrokenBarrierError`, until `reset()` is called.
        """
        self._dthreading_impl.abort()

    @property
    def parties(self) -> int:
        """The number of parties that must call `wait()` before any of them continues."""
        return self._dthreading_impl.parties

    @property
    def n_waiting(self) -> int:
        """The number of parties that are currently waiting at the barrier, in all processes."""
        return self._dthreading_impl.status().waiting

    @property
    def broken(self) -> bool:
        """True if the barrier is broken, in which case `wait()` raises `BrokenBarrierError`."""
        return self._dthreading_impl.status().broken

    def __repr__(self) -> str:
        if (state := self._dthreading_impl.state_for_repr()) is None:
            return describe(self, "unknown")
        return describe(self, "broken" if state.broken else f"waiters={state.waiting}/{state.parties}")
