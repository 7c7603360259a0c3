# SPDX-License-Identifier: Apache-2.0
"""Runs DNS lookups in the background, and schedules the next lookup of each name that stands for a whole group.

A lookup may block for seconds, and the caller is the thread that keeps the lease alive.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from dthreading._client.discovery import resolve
from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.process.logger import in_background
from dthreading._system import unpatched
from dthreading._system.os_calls import NEVER, BlockedByPatch, run_in_thread
from dthreading.errors import DThreadingError, GroupUnreachable

__all__ = ["NameLookups"]

REFRESH_S_MIN: Final = 10.0
"""The shortest interval between lookups of a group's name while connected: a record's TTL may be tiny."""

REFRESH_S: Final = 60.0
"""The interval if there is no TTL, and after a failed lookup."""

type _LookupResult = list[Endpoint] | DThreadingError


class NameLookups:
    """DNS lookups, each in a thread of its own. A lookup is *pending* from its start until its result is taken.

    Args:
        group_names: the names whose lookups are repeated.
        wake: called from a lookup's thread when it has ended.

    """

    def __init__(self, group_names: Iterable[str], wake: Callable[[], None]) -> None:
        self._wake = wake
        self._pending: dict[str, deque[_LookupResult]] = {}
        """By name, a deque that is empty while the lookup runs. Appending the result to it takes no lock."""
        self._refresh_at = dict.fromkeys(group_names, 0.0)
        """When to look up each group's name again."""
        self._hosts: dict[str, str] = {}
        """The host name of each address that was found."""
        self._last_known: dict[str, list[Endpoint]] = {}
        """By name, the result of the last lookup that succeeded. The lookups' threads write it."""
        self._prefetching: set[str] = set()
        self.overdue: set[str] = set()
        """The names whose pending lookup the caller has waited for in vain."""

    def last_known(self, name: str) -> list[Endpoint]:
        """The endpoints that the name last resolved to; empty if it never did."""
        return self._last_known.get(name, [])

    def prefetch(self, name: str) -> None:
        """Looks up a name only for `last_known`, if that is possible in the background."""
        if name in self._prefetching or name in self._pending or not unpatched.main_thread().is_alive():
            return
        self._prefetching.add(name)
        try:
            run_in_thread(self._prefetch, name)
        except RuntimeError:
            self._prefetching.discard(name)

    def has_result(self, name: str) -> bool:
        """Whether a pending lookup of that name has finished."""
        return bool(self._pending.get(name))

    def start(self, name: str) -> None:
        """Starts a lookup of that name, unless one is pending. Raises GroupUnreachable if no thread can be started."""
        if name in self._pending:
            return
        result: deque[_LookupResult] = deque()
        try:
            run_in_thread(self._resolve, name, result)
        except RuntimeError as error:
            raise GroupUnreachable(f"looking up {name} failed: {error}") from None
        self._pending[name] = result

    def take_endpoints(self, name: str, now: float) -> list[Endpoint]:
        """Returns the endpoints that a lookup has found, or raises its error. `has_result(name)` must be true.

        For a group's name, this also schedules the next lookup.
        """
        result = self._pending.pop(name).popleft()
        self.overdue.discard(name)
        if name in self._refresh_at:
            self._refresh_at[name] = now + _refresh_interval_s(result)
        if isinstance(result, DThreadingError):
            raise result
        self._note_hosts(result)
        return result

    def fall_back(self, name: str, error: DThreadingError) -> list[Endpoint]:
        """Returns the last known endpoints of a name whose lookup has failed. Raises `error` if there are none."""
        endpoints = self.last_known(name)
        if not endpoints:
            raise error
        self._note_hosts(endpoints)
        return endpoints

    def _note_hosts(self, endpoints: list[Endpoint]) -> None:
        self._hosts.update({endpoint.name: endpoint.host for endpoint in endpoints})

    def host_of(self, endpoint: Endpoint) -> str:
        """The name that the endpoint's certificate must have: the host that resolved to it, or else its own host."""
        return self._hosts.get(endpoint.name, endpoint.host)

    def make_refreshes_due(self, now: float) -> None:
        """Makes the lookups of all groups' names due, even if their records have not expired."""
        self._refresh_at = dict.fromkeys(self._refresh_at, now)

    def refresh_if_due(self, group_name: str, now: float) -> None:
        """Starts the lookup of a group's name if it is due. If no thread can be started, it is postponed."""
        if now >= self._refresh_at[group_name]:
            try:
                self.start(group_name)
            except GroupUnreachable:
                self._refresh_at[group_name] = now + REFRESH_S

    def next_refresh_at(self) -> float:
        """When the next lookup of a group's name is due."""
        # The time of a pending lookup may be in the past, and would make the caller spin.
        times = [at for name, at in self._refresh_at.items() if name not in self._pending]
        return min(times, default=NEVER)

    def _prefetch(self, name: str) -> None:
        with contextlib.suppress(Exception):  # the lookup for a dial reports the error
            self._last_known[name] = resolve.endpoints(name)
        self._prefetching.discard(name)

    def _resolve(self, name: str, result: deque[_LookupResult]) -> None:
        try:
            with in_background():  # a log handler may wait for the group, and so for this lookup
                self._last_known[name] = endpoints = resolve.endpoints(name)
            result.append(endpoints)
        except DThreadingError as error:
            result.append(error)
        except Exception as error:  # noqa: BLE001 - a test that forbids the network may raise anything
            result.append(BlockedByPatch(f"looking up {name} failed: {error}"))
        self._wake()


def _refresh_interval_s(result: _LookupResult) -> float:
    """How long to wait before a group's name is looked up again."""
    if isinstance(result, DThreadingError):
        return REFRESH_S
    ttl_s = min(endpoint.ttl_s for endpoint in result)
    if not ttl_s:  # only SRV records supply one
        return REFRESH_S
    return max(ttl_s, REFRESH_S_MIN)
