# SPDX-License-Identifier: Apache-2.0
"""Finds the next endpoint to dial: runs DNS lookups in the background, and starts the embedded group.

Nothing here blocks its caller, the thread that keeps the lease alive. A name is looked up again for each dial, so a
stale address is not dialed for ever. While a lookup hangs the other servers are tried, and its result is used when that
name's turn comes again.

The name of a whole group is also looked up with the first dial after each connection, whichever server that goes to,
and when its records expire. So a program finds the current members after all that it knew are gone, even if no name
server answers then.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias

from dthreading._client.discovery import embedded, embedded_start, resolve
from dthreading._client.discovery.client_credentials import with_credentials
from dthreading._client.discovery.group_check import GroupCheck
from dthreading._client.discovery.resolve import Endpoint
from dthreading._client.discovery.server_rotation import Route
from dthreading._client.settings.config import Settings
from dthreading._system.os_calls import NEVER, run_in_thread
from dthreading.errors import DThreadingError, GroupUnreachable
from dthreading.wire.auth.keys import Identity
from dthreading.wire.messages import Welcome

__all__ = ["Finder"]

LOOK_UP_S: Final = 2.0
"""How long one lookup delays the other servers: as long as a replica that does not answer (see `dialer`)."""

LOOK_AGAIN_S_MIN: Final = 10.0
"""The shortest interval between lookups of a group's name while connected: a record's TTL may be tiny."""

LOOK_AGAIN_S: Final = 60.0
"""The interval if there is no TTL, and after a failed lookup."""

_Found: TypeAlias = "deque[list[Endpoint] | DThreadingError]"
"""Receives the single result of a lookup."""


class Finder:
    """Tells the dialer where to connect, and with which credentials.

    Args:
        settings: the servers, or the embedded group, and the secret.
        jitter: returns numbers in [0, 1).
        wake: called from another thread when a look-up has ended.

    """

    def __init__(self, settings: Settings, jitter: Callable[[], float], wake: Callable[[], None]) -> None:
        self._settings = settings
        self._wake = wake
        self._starter = embedded_start.Starter() if settings.embedded else None
        self.route = Route(settings.servers or (embedded.server_name(),), jitter)
        self.name = ""
        """The server that was tried last."""
        self._group_check = GroupCheck(settings, wake)
        self._looking_up = ""
        self._give_up_at = 0.0
        self._running: dict[str, _Found] = {}
        """Lookups by name, including those that are no longer waited for."""
        self._look_at = {server: 0.0 for server in settings.servers if ":" not in server}
        """When to look up each group's name again."""
        self._hosts: dict[str, str] = {}
        """The host name of each address that was found, for checking its certificate."""
        self._relayed: set[str] = set()
        """Servers behind a relay, which need TLS. Never cleared, so that nobody can downgrade the connection."""

    def dial_at(self) -> float:
        """When `next` is due. The end of a look-up wakes the caller as well."""
        if self._looking_up and not self._running[self._looking_up]:
            return self._give_up_at
        if self._group_check.is_waiting:
            return self._group_check.until
        return self.route.dial_at

    def next(self, now: float) -> tuple[Endpoint, Identity | None] | None:
        """The endpoint to dial now and its credentials; None while a lookup is running.

        Raises:
            GroupUnreachable: the name does not resolve, or the embedded group's folder is not private.
            NotAuthenticated: there is no usable secret.
            WrongGroup: the servers belong to different groups.

        """
        self._group_check.check()
        if self._looking_up:
            endpoint = self._awaited_result(now)
        else:
            if self.route.is_before_first_attempt:
                self._look_at = dict.fromkeys(self._look_at, now)
            self.look_again(now)
            self.name = self.route.next(now)
            if self._starter is not None:
                embedded.guard(self.name)
            endpoint = resolve.numeric(self.name)
            if endpoint is None:
                if self.name not in self._running:
                    self._start_lookup(self.name)
                self._looking_up = self.name
                self._give_up_at = now + LOOK_UP_S
        return None if endpoint is None else self._with_credentials(self.name, endpoint)

    def endpoint_of(self, server: str, failures: int, now: float) -> tuple[Endpoint, Identity | None] | None:
        """As `next`, for a server that is dialed beside the current one. Each failure selects its next address."""
        endpoint = resolve.numeric(server)
        if endpoint is None:
            if server not in self._running:
                self._start_lookup(server)
            if not self._running[server]:
                return None
            found = self._take_result(server, now)
            if isinstance(found, DThreadingError):
                raise found
            endpoint = found[failures % len(found)]
        return self._with_credentials(server, endpoint)

    def _with_credentials(self, server: str, endpoint: Endpoint) -> tuple[Endpoint, Identity | None]:
        host = self._hosts.get(endpoint.name, endpoint.host)
        return with_credentials(self._settings, endpoint._replace(sealed=server in self._relayed, host=host))

    def starts_group_check(self, welcome: Welcome, now: float) -> bool:
        """Asks other servers for their group if need be. True: the current one must not be used until they have
        answered.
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
            self.route.dial_at = now + embedded_start.RETRY_S

    @property
    def hint(self) -> str:
        """A suffix for an error message that explains why nothing listens; may be empty."""
        return self._starter.hint if self._starter is not None else ""

    def succeeded(self) -> None:
        """The group has accepted our session at the current server."""
        self.route.succeeded(self.name)
        self._group_check.forget()
        if self._starter is not None:
            self._starter.found()

    def look_again(self, now: float) -> float:
        """Starts the lookups of groups' names that are due, and takes in finished ones. Returns when to call again; the
        end of a lookup wakes the caller as well.
        """
        if not self._look_at:
            return NEVER
        for name, look_at in self._look_at.items():
            if name == self._looking_up:
                continue  # which `next` waits for
            if self._running.get(name):
                found = self._take_result(name, now)
                if not isinstance(found, DThreadingError):
                    self.route.found([endpoint.name for endpoint in found])
            elif now >= look_at and name not in self._running:
                try:
                    self._start_lookup(name)
                except GroupUnreachable:
                    self._look_at[name] = now + LOOK_AGAIN_S
        return min((at for name, at in self._look_at.items() if name not in self._running), default=NEVER)

    def _take_result(self, name: str, now: float) -> list[Endpoint] | DThreadingError:
        """The result of a finished lookup."""
        found = self._running.pop(name).popleft()
        lives_s = 0.0
        if not isinstance(found, DThreadingError):
            self._hosts.update({endpoint.name: endpoint.host for endpoint in found})
            lives_s = min(endpoint.lives_s for endpoint in found)
        if name in self._look_at:
            self._look_at[name] = now + (max(lives_s, LOOK_AGAIN_S_MIN) if lives_s else LOOK_AGAIN_S)
        return found

    def _start_lookup(self, name: str) -> None:
        found: _Found = deque()
        try:
            run_in_thread(self._resolve, name, found)
        except RuntimeError as error:  # too many threads
            raise GroupUnreachable(f"looking up {name} failed: {error}") from None
        self._running[name] = found

    def _resolve(self, name: str, found: _Found) -> None:
        try:
            found.append(resolve.endpoints(name))
        except DThreadingError as error:
            found.append(error)
        except Exception as error:  # noqa: BLE001 - any error of a resolver is a failed lookup
            found.append(GroupUnreachable(f"looking up {name} failed: {error}"))
        self._wake()

    def _awaited_result(self, now: float) -> Endpoint | None:
        name = self._looking_up
        if not self._running[name]:
            if now >= self._give_up_at:
                self._looking_up = ""
                raise GroupUnreachable(f"looking up {name} has taken more than {LOOK_UP_S:g} s so far")
            return None
        self._looking_up = ""
        found = self._take_result(name, now)
        if isinstance(found, DThreadingError):
            raise found
        self.route.found([endpoint.name for endpoint in found[1:]])
        return found[0]
