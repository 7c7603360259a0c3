# SPDX-License-Identifier: Apache-2.0
"""Finds the next endpoint to dial: runs DNS lookups in the background, and starts the embedded group.

Nothing here blocks its caller, the thread that keeps the lease alive. A name is looked up again for each dial, so a
stale address is not dialed for ever. While a lookup hangs the other servers are tried, and its result is used when that
name's turn comes again.

If a lookup fails or hangs, the name's last known addresses are dialed. So that the other servers have such addresses
too, their names are looked up along with the first attempt at each connection.

A DNS name that stands for a whole group is also looked up whenever its records expire, and whenever a connection has
ended. The list of members thus stays current, and the program can reconnect after all its original servers were
replaced, even if no name server answers at that time.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from dthreading._client.discovery import embedded, embedded_start, resolve
from dthreading._client.discovery.client_credentials import Destination, with_credentials
from dthreading._client.discovery.group_check import GroupCheck
from dthreading._client.discovery.name_lookups import NameLookups
from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.discovery.server_rotation import Route
from dthreading._client.settings.config import Settings
from dthreading._system.os_calls import NEVER
from dthreading.errors import DThreadingError, GroupUnreachable
from dthreading.wire.messages import Welcome

__all__ = ["Finder"]

LOOK_UP_S: Final = 2.0
"""How long one lookup delays the other servers: as long as a replica that does not answer (see `attempt_timer`)."""


class _AwaitedLookup(NamedTuple):
    """The lookup that `Finder.next` is waiting for."""

    name: str
    give_up_at: float
    """When to stop waiting. The lookup stays pending, and its result is used at that server's next turn."""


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
        """The current server: the one that was tried last. The dialer sets it after a move to the leader."""
        self._group_check = GroupCheck(settings, wake)
        self._group_names = tuple(dict.fromkeys(filter(resolve.is_group_name, settings.servers)))
        """The configured servers that are DNS names for a whole group, each once."""
        if self._group_names or settings.nameservers:
            resolve.name_servers_class()  # imported now, since the client's threads import nothing of ours
        self._lookups = NameLookups(self._group_names, wake)
        self._awaited: _AwaitedLookup | None = None
        """While this is set, `next` polls the lookup instead of going on to another server."""
        self._relayed: set[str] = set()
        """Servers behind a relay, which need TLS. Never cleared, so that nobody can downgrade the connection."""

    def dial_at(self) -> float:
        """When `next` is due. The end of a lookup wakes the caller as well."""
        if self._awaited is not None and not self._lookups.has_result(self._awaited.name):
            return self._awaited.give_up_at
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
        self._group_check.finish()
        if self._awaited is None:
            endpoint = self._advance_to_next_server(now)
        else:
            endpoint = self._poll_lookup(self._awaited, now)
        if endpoint is None:
            return None
        return self._with_credentials(self.name, endpoint)

    def _advance_to_next_server(self, now: float) -> Endpoint | None:
        """Goes on to the next server. Returns its endpoint if that can be dialed at once."""
        if self.route.is_before_first_attempt:  # there was no connection yet, or it has just ended
            self._lookups.make_refreshes_due(now)
        self.refresh_names(now)
        self.name = self.route.next(now)
        if self._starter is not None:
            embedded.check_socket_folder(self.name)
            must_wait = self._starter.replace_older_replica(now)
            if must_wait:
                self.route.dial_at = now + embedded_start.RETRY_S
                return None
        endpoint = resolve.numeric(self.name) or self._start_lookup(now)
        if self.route.is_first_attempt:
            for server in dict.fromkeys((*self._settings.servers, *self.route.members)):
                if not resolve.is_group_name(server) and resolve.numeric(server) is None:
                    self._lookups.prefetch(server)
        return endpoint

    def _start_lookup(self, now: float) -> Endpoint | None:
        """Starts to look up the current server. Returns its last known endpoint if no lookup can be started."""
        wait_s = LOOK_UP_S
        if self.name in self._lookups.overdue and self._lookups.last_known(self.name):
            wait_s = 0.0  # waiting for a hanging lookup at every turn would use up the lease
        try:
            self._lookups.start(self.name)
        except GroupUnreachable as error:
            return self._first_of(self._lookups.fall_back(self.name, error))
        self._awaited = _AwaitedLookup(self.name, give_up_at=now + wait_s)
        return None

    def _poll_lookup(self, awaited: _AwaitedLookup, now: float) -> Endpoint | None:
        """Returns the first endpoint of the awaited lookup, or None while it runs."""
        name, give_up_at = awaited
        if self._lookups.has_result(name):
            self._awaited = None
            return self._first_of(self._found_or_last_known(name, now))
        if now >= give_up_at:
            self._awaited = None
            self._lookups.overdue.add(name)
            error = GroupUnreachable(f"looking up {name} has taken more than {LOOK_UP_S:g} s so far")
            return self._first_of(self._lookups.fall_back(name, error))
        return None

    def _found_or_last_known(self, name: str, now: float) -> list[Endpoint]:
        try:
            return self._lookups.take_endpoints(name, now)
        except DThreadingError as error:
            return self._lookups.fall_back(name, error)

    def _first_of(self, endpoints: list[Endpoint]) -> Endpoint:
        """Returns the endpoint to dial now. The others join the route."""
        first, *others = endpoints
        self.route.set_resolved([endpoint.name for endpoint in others])
        return first

    def endpoint_of(self, server: str, failures: int, now: float) -> Destination | None:
        """As `next`, for the leader to which a connected client is about to move.

        `failures` counts the earlier attempts, so that each tries another of the server's addresses.
        """
        endpoint = resolve.numeric(server)
        if endpoint is None:
            self._lookups.start(server)
            if not self._lookups.has_result(server):
                return None
            endpoints = self._found_or_last_known(server, now)
            endpoint = endpoints[failures % len(endpoints)]
        return self._with_credentials(server, endpoint)

    def _with_credentials(self, server: str, endpoint: Endpoint) -> Destination:
        host = self._lookups.host_of(endpoint)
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
        # A connection also ends while its replica lives, as after an interrupt. Only the next dial can tell.
        if self._starter is not None and not self.route.is_before_first_attempt:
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
        if not self._group_names:
            return NEVER
        for name in self._group_names:
            if self._awaited is not None and name == self._awaited.name:
                continue  # `next` takes that result
            if self._lookups.has_result(name):
                self._update_route(name, now)
            else:
                self._lookups.refresh_if_due(name, now)
        return self._lookups.next_refresh_at()

    def _update_route(self, name: str, now: float) -> None:
        """Passes the members that a finished lookup has found to the route. After a failure the old ones stay."""
        try:
            endpoints = self._lookups.take_endpoints(name, now)
        except DThreadingError:
            return
        self.route.set_resolved([endpoint.name for endpoint in endpoints])
