# SPDX-License-Identifier: Apache-2.0
"""Records the calls that modules make to shared objects at import, and replays them in each test's namespace."""

# ruff: noqa: SLF001 - this is about the insides of proxies

from __future__ import annotations

import threading
from typing import Any, Final

from dthreading._client.kinds import Family, kinds_of
from dthreading._client.proxies.proxy import Proxy
from dthreading._client.session.calls import READ, CallPolicy

__all__ = ["Imports"]

CALLS_MAX: Final = 1000
"""More would cost each test too much time."""

OWNED: Final = kinds_of(Family.LOCK, Family.CONDITION)
"""Calls to these are not replayed: an acquire and its release leave no state."""

CONTAINERS: Final = kinds_of(Family.CONTAINER)
CONDITIONAL: Final = frozenset({"store", "splice", "remove"})
"""Their operations whose last argument may be a version, which means nothing in another namespace."""


class Imports:
    """The recorded calls, in order."""

    def __init__(self) -> None:
        self.can_repeat = True
        """Whether their effects can be reproduced for each test."""
        self._calls: list[tuple[Proxy, str, tuple[Any, ...], CallPolicy]] = []

    def note(self, proxy: Proxy | None, operation: str, arguments: tuple[Any, ...], policy: CallPolicy) -> None:
        """Records a call that was answered."""
        if proxy is None or policy is READ or proxy._proxy_kind in OWNED:
            return
        kind = proxy._proxy_kind
        if (kind == "Event" and operation == "wait") or (kind in CONTAINERS and policy.parks):
            return
        if kind in CONTAINERS and operation in CONDITIONAL and arguments[-1]:
            self.can_repeat = False
        takes = kind == "Barrier" or (kind.endswith("Queue") and policy.hands_out)
        if takes or len(self._calls) == CALLS_MAX or threading.current_thread() is not threading.main_thread():
            self.can_repeat = False
        elif kind.endswith("Semaphore") and operation == "release":
            self._calls.append((proxy, operation, arguments[:1], policy))  # without the session that took them
        else:
            self._calls.append((proxy, operation, arguments, policy))

    def repeat(self) -> None:
        """Repeats the calls, in the namespace that the proxies point to now."""
        for proxy, *call in self._calls:
            if not proxy._proxy_resolved:
                proxy._proxy_resolve()
            ask: Any = getattr(
                proxy, "_shared_ask", proxy._proxy_call
            )  # an object of a user's class may have to add that first
            ask(*call)
