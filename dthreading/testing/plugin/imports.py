# SPDX-License-Identifier: Apache-2.0
"""Records the calls that modules make to shared objects at import, and replays them in each test's namespace.

A module may fill a queue or set an event when it is imported, and every test expects to find that state. If the calls
cannot be replayed, all tests share the namespace of the imports instead.
"""

import threading
from typing import Final, NamedTuple

from dthreading._client.kinds import Family, kinds_of
from dthreading._client.proxies.proxy import Proxy
from dthreading._client.session.calls import READ, CallPolicy

__all__ = ["Imports"]

CALLS_MAX: Final = 1000
"""The most calls that are replayed. More would cost each test too much time."""

LOCK_KINDS: Final = kinds_of(Family.LOCK, Family.CONDITION)
"""The kinds whose calls are not replayed, since an acquire and its release leave no state."""

CONTAINER_KINDS: Final = kinds_of(Family.CONTAINER)
CONDITIONAL_WRITES: Final = frozenset({"store", "splice", "remove"})
"""The operations of containers whose last argument may be a version."""


class _ImportCall(NamedTuple):
    proxy: Proxy
    operation: str
    arguments: tuple[object, ...]
    policy: CallPolicy


class Imports:
    """The recorded calls, in order."""

    def __init__(self) -> None:
        self.can_repeat = True
        """Whether their effects can be reproduced for each test."""
        self._calls: list[_ImportCall] = []

    def note(self, proxy: Proxy | None, operation: str, arguments: tuple[object, ...], policy: CallPolicy) -> None:
        """Records an answered call if it leaves state behind, and clears `can_repeat` if it cannot be replayed.

        `proxy` is None if the call was not made through a tracked proxy.
        """
        if proxy is None or policy is READ or proxy.kind in LOCK_KINDS:
            return
        kind = proxy.kind
        if _only_waits(kind, operation, policy):
            return
        # The calls of other threads have no fixed order.
        is_main = threading.current_thread() is threading.main_thread()
        is_full = len(self._calls) == CALLS_MAX
        if (
            _depends_on_version(kind, operation, arguments)
            or _needs_other_party(kind, policy)
            or is_full
            or not is_main
        ):
            self.can_repeat = False
            return
        if kind.endswith("Semaphore") and operation == "release":
            arguments = arguments[:1]  # the number of permits, without the session that took them
        self._calls.append(_ImportCall(proxy, operation, arguments, policy))

    def repeat(self) -> None:
        """Repeats the calls, in the namespace that the proxies point to now."""
        for proxy, operation, arguments, policy in self._calls:
            if not proxy.is_resolved:
                proxy.resolve()
            # Only the proxy of a user's class has `ask`, which first adds the class to the namespace.
            call = getattr(proxy, "ask", proxy.call)
            call(operation, arguments, policy)


def _depends_on_version(kind: str, operation: str, arguments: tuple[object, ...]) -> bool:
    """Whether the call is conditional on a container's version, which means nothing in another namespace."""
    if kind not in CONTAINER_KINDS or operation not in CONDITIONAL_WRITES:
        return False
    *_, version = arguments
    return isinstance(version, int) and version > 0


def _needs_other_party(kind: str, policy: CallPolicy) -> bool:
    """Whether a repetition could block for ever: at a barrier, or on an item that another process has put."""
    return kind == "Barrier" or (kind.endswith("Queue") and policy.hands_out)


def _only_waits(kind: str, operation: str, policy: CallPolicy) -> bool:
    """Whether the call waits for an event or a container to change, and changes nothing itself."""
    if kind == "Event":
        return operation == "wait"
    return kind in CONTAINER_KINDS and policy.parks
