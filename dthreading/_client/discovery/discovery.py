# SPDX-License-Identifier: Apache-2.0
"""Finds the next endpoint to dial: runs DNS lookups in the background, and starts the embedded group.

Nothing here blocks its caller, the thread that keeps the lease alive. A name is looked up again for each dial, so a
stale address is not dialed for ever. While a lookup hangs the other servers are tried, and its result is used when that
name's turn comes again.

A DNS name that stands for a whole group is also looked up whenever its records expire, and whenever a connection has
ended. The list of members thus stays current, and the program can reconnect after all its original servers were
replaced, even if no name server answers at that time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias

from dthreading._client.discovery import embedded, embedded_start, resolve
from dthreading._client.discovery.client_credentials import Destination, with_credentials
from dthreading._client.discovery.group_check import GroupCheck
from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.discovery.server_rotation import Route
from dthreading._client.settings.config import Settings
from dthreading._system.os_calls import NEVER, run_in_thread
from dthreading.errors import DThreadingError, GroupUnreachable
from dthreading.wire.messages import Welcome

__all__ = ["Finder"]

LOOK_UP_S: Final = 2.0
"""How long one lookup delays the other servers: as long as a replica that does not answer (see `attempt_timer`)."""

REFRESH_S_MIN: Final = 10.0
"""The shortest interval between lookups of a group's name while connected: a record's TTL may be tiny."""

REFRESH_S: Final = 60.0
"""The interval if there is no TTL, and after a failed lookup."""

_LookupResult: TypeAlias = list[Endpoint] | DThreadingError


class _Lookups:
    """DNS lookups, each in a thread of its own. A lookup is *pending* from its start until its result is taken."""

    def __init__(self, wake: Callable[[], None]) -> None:
        self._wake = wake
        self._pending: dict[str, deque[_LookupResult]] = {}
        """By name, a deque that is empty while the lookup runs. Appending the result to it takes no lock."""

    def is_pending(self, name: str) -> bool:
        return name in self._pending

    def has_result(self, name: str) -> bool:
        return bool(self._pending.get(name))

    def start(self, name: str) -> None:
        """Starts a lookup of that name, unless one is pending. Raises GroupUnreachable if no thread can be started."""
        if self.is_pending(name):
            return
        result: deque[_LookupResult] = deque()
        try:
            run_in_thread(self._resolve, name, result)
        except RuntimeError as error:
            raise GroupUnreachable(f"looking up {name} failed: {error}") from None
        self._pending[name] = result

    def take_result(self, name: str) -> _LookupResult:
        """Removes a finished lookup, and returns its endpoints or its error."""
        return self._pending.pop(name).popleft()

    def _resolve(self, name: str, result: deque[_LookupResult]) -> None:
        try:
            result.append(resolve.endpoints(name))
        except DThreadingError as error:
            result.append(error)
        except Exception as error:  # noqa: BLE001 - any error of a resolver is a failed lookup
            result.append(GroupUnreachable(f"looking up {name} failed: {error}"))
        self._wake()


class Finder:
    """Tells the dialer where to connect, and with which credentials.

    Args:
        settings: the servers, or the embedded group, and the secret.
        jitter: returns numbers in [0, 1).
        wake: called from another thread when a lookup has ended.

    """

    def __init__(self, settings: Settings, jitter: Callable[[], float], wake: Callable[[], None]) -> None:
        self._settings = settings
        self._starter = embedded_start.Starter() if settings.embedded else None
        """Starts the embedded group; None if servers are configured."""
        self.route = Route(settings.servers or (embedded.server_name(),), jitter)
        self.name = ""
        """The server that was tried last."""
        self._group_check = GroupCheck(settings, wake)
        self._lookups = _Lookups(wake)
        self._awaited_name: str | None = None
        """The server whose lookup `next` is waiting for."""
        self._give_up_at = 0.0
        """When to stop waiting for that lookup. It stays pending, and its result is used at the server's next turn."""
        self._refresh_at = {server: 0.0 for server in settings.servers if resolve.is_group_name(server)}
        """When to look up each group's name again."""
        self._hosts: dict[str, str] = {}
        """The host name of each address that was found, for checking its certificate."""
        self._relayed: set[str] = set()
        """Servers behind a relay, which need TLS. Never cleared, so that nobody can downgrade the connection."""

    def dial_at(self) -> float:
        """When `next` is due. The end of a lookup wakes the caller as well."""
        if self._awaited_name is not None and not self._lookups.has_result(self._awaited_name):
            return self._give_up_at
        if self._group_check.is_waiting:
            return self._group_check.until
        return self.route.dial_at

    def next(self, now: float) -> Destination | None:
        """The endpoint to dial now and its credentials; None while a lookup runs, or a replica is being replaced.

        Raises:
            GroupUnreachable: the name does not resolve, or the embedded group's folder is not private.
            NotAuthenticated: there is no usable secret.
            WrongGroup: the servers belong to different groups.

        """
        self._group_check.check()
        if self._awaited_name is None:
            endpoint = self._advance_to_next_server(now)
        else:
            endpoint = self._poll_lookup(self._awaited_name, now)
        if endpoint is None:
            return None
        return self._with_credentials(self.name, endpoint)

    def _advance_to_next_server(self, now: float) -> Endpoint | None:
        """Goes on to the next server. Returns its endpoint if that can be dialed at once."""
        if self.route.is_before_first_attempt:
            # There was no connection yet, or it has just ended, so the lookups of all groups' names are due.
            self._refresh_at = dict.fromkeys(self._refresh_at, now)
        self.refresh_names(now)
        self.name = self.route.next(now)
        if self._starter is not None:
            embedded.check_socket_folder(self.name)
            must_wait = self._starter.replace_older_replica(now)
            if must_wait:
                self.route.dial_at = now + embedded_start.RETRY_S
                return None
        endpoint = resolve.numeric(self.name)
        if endpoint is None:
            self._lookups.start(self.name)
            self._awaited_name = self.name
            self._give_up_at = now + LOOK_UP_S
        return endpoint

    def _poll_lookup(self, name: str, now: float) -> Endpoint | None:
        """Returns the first endpoint of the awaited lookup, or None while it runs. The others join the route."""
        if self._lookups.has_result(name):
            self._awaited_name = None
            first, *others = self._take_endpoints(name, now)
            self.route.set_resolved([endpoint.name for endpoint in others])
            return first
        if now >= self._give_up_at:
            self._awaited_name = None
            raise GroupUnreachable(f"looking up {name} has taken more than {LOOK_UP_S:g} s so far")
        return None

    def endpoint_of(self, server: str, failures: int, now: float) -> Destination | None:
        """As `next`, for the leader to which a connected client is about to move.

        `failures` counts the earlier attempts, so that each tries another of the server's addresses.
        """
        endpoint = resolve.numeric(server)
        if endpoint is None:
            self._lookups.start(server)
            if not self._lookups.has_result(server):
                return None
            endpoints = self._take_endpoints(server, now)
            endpoint = endpoints[failures % len(endpoints)]
        return self._with_credentials(server, endpoint)

    def _with_credentials(self, server: str, endpoint: Endpoint) -> Destination:
        host = self._hosts.get(endpoint.name, endpoint.host)
        is_relayed = server in self._relayed
        return with_credentials(self._settings, endpoint._replace(forces_tls=is_relayed, host=host))

    def start_group_check(self, welcome: Welcome, now: float) -> bool:
        """Asks the servers that `welcome` does not list which group they belong to (see `group_check`).

        Returns whether there are any. If so, the current server must not be used until they have answered.
        """
        return self._group_check.start(self.name, welcome, self.route.members, now)

    def encrypt(self, server: str) -> None:
        """Uses TLS for that server from now on, since it is behind a relay."""
        self._relayed.add(server)

    def failed(self, now: float) -> None:
        """Notes that the current server could not be reached, or does not serve.

        Raises:
            GroupUnreachable: the embedded group cannot be started.

        """
        self.route.failed(self.name, now)
        if self._starter is not None:
            self._starter.ensure(now)
            self.route.dial_at = now + embedded_start.RETRY_S  # replaces the route's backoff while the group starts

    def disk_failed(self, why: str, now: float) -> None:
        """The embedded replica has reported that it exits because of its disk."""
        if self._starter is not None:
            self._starter.back_off(why, now)

    @property
    def hint(self) -> str:
        """A suffix for an error message that explains why nothing listens; may be empty."""
        if self._starter is None:
            return ""
        return self._starter.hint

    def succeeded(self) -> None:
        """The group has accepted our session at the current server."""
        self.route.succeeded(self.name)
        self._group_check.forget()
        if self._starter is not None:
            self._starter.succeeded()

    def refresh_names(self, now: float) -> float:
        """Starts the lookups of groups' names that are due, and passes the results of finished ones to the route.

        Returns when to call it again. The end of a lookup wakes the caller as well.
        """
        if not self._refresh_at:
            return NEVER
        for name, refresh_at in self._refresh_at.items():
            if name == self._awaited_name:
                continue  # `next` takes that result
            if self._lookups.has_result(name):
                self._update_route(name, now)
            elif now >= refresh_at:
                try:
                    self._lookups.start(name)
                except GroupUnreachable:
                    self._refresh_at[name] = now + REFRESH_S
        # The time of a pending lookup may be in the past, and would make the caller spin.
        times = [at for name, at in self._refresh_at.items() if not self._lookups.is_pending(name)]
        return min(times, default=NEVER)

    def _update_route(self, name: str, now: float) -> None:
        """Passes the members that a finished lookup has found to the route. After a failure the old ones stay."""
        try:
            endpoints = self._take_endpoints(name, now)
        except DThreadingError:
            return
        self.route.set_resolved([endpoint.name for endpoint in endpoints])

    def _take_endpoints(self, name: str, now: float) -> list[Endpoint]:
        """Returns the endpoints of a finished lookup, or raises its error. Schedules the next one of a group's name."""
        result = self._lookups.take_result(name)
        if name in self._refresh_at:
            self._refresh_at[name] = now + _refresh_interval_s(result)
        if isinstance(result, DThreadingError):
            raise result
        self._hosts.update({endpoint.name: endpoint.host for endpoint in result})
        return result


def _refresh_interval_s(result: _LookupResult) -> float:
    """How long to wait before a group's name is looked up again."""
    if isinstance(result, DThreadingError):
        return REFRESH_S
    ttl_s = min(endpoint.ttl_s for endpoint in result)
    if not ttl_s:
        return REFRESH_S
    return max(ttl_s, REFRESH_S_MIN)
