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


class Barrier(ProxyHandle, stdlib_compat.Barrier):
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
