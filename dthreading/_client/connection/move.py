# SPDX-License-Identifier: Apache-2.0
"""A second connection, to the leader, which is made while the first one stays in use.

Only a replica that completes the handshake, belongs to our group and says itself that it leads is moved to. Nothing of
the session is sent before that, so a failure costs no call anything.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dthreading._client.discovery.server_rotation import connect_part
from dthreading._system.platforms import POLLOUT
from dthreading.errors import DThreadingError
from dthreading.wire.auth.handshake import Relayed

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading._client.connection.link import Link
    from dthreading._client.discovery.discovery import Finder

__all__ = ["MoveToLeader"]


class MoveToLeader:
    """One attempt to reach the leader. It belongs to the service thread.

    Args:
        finder: names the leader, and looks its address up.
        connect: creates a link from what the finder returns.
        cluster: the id of the group of the first connection.
        attempt_s: how long the attempt may take.

    """

    def __init__(
        self, finder: Finder, connect: Callable[..., Link], cluster: str, attempt_s: float, now: float
    ) -> None:
        self.server, self._failures = finder.route.begin_move(now)
        self.link: Link | None = None
        """None while the leader's name is being looked up."""
        self.failure = ""
        self.give_up_at = now + attempt_s
        self._finder, self._connect, self._cluster, self._attempt_s = finder, connect, cluster, attempt_s
        self.tick(now)

    @property
    def next_at(self) -> float:
        """When `tick` is due."""
        link = self.link
        if self.failure or (link is not None and link.welcome is not None):
            return 0.0
        if link is not None and link.connecting:
            return self.give_up_at - self._attempt_s * (1 - connect_part(self._failures))
        return self.give_up_at

    def tick(self, now: float) -> Link | None:
        """Returns the connection once it is ready for the session. Sets `failure` if it never will be."""
        if self.link is None and not self.failure:
            self._dial(now)
        link = self.link
        if link is not None and link.broken is not None:
            self.failure = link.broken
        elif self._finder.route.leader != self.server:
            self.failure = "it no longer leads"
        elif link is not None and link.welcome is not None:
            if (link.welcome.cluster, link.welcome.leader) == (self._cluster, self.server):
                return link
            self.failure = "it does not lead this group"
        elif now >= self.next_at:
            self.failure = self.failure or "it did not answer in time"
        return None

    def serve(self, events: int) -> None:
        """Handles poll events of the connection."""
        link = self.link
        assert link is not None
        if events & POLLOUT and link.wants_to_write:
            link.writable()
        try:
            if events & ~POLLOUT and link.broken is None and link.read(receive=True):
                link.broken = "it is stopping"  # a replica says nothing else before it is spoken to
        except DThreadingError as error:
            link.broken = str(error)
            if isinstance(error, Relayed):
                self._finder.encrypt(self.server)

    def _dial(self, now: float) -> None:
        try:
            found = self._finder.endpoint_of(self.server, self._failures, now)
            if found is not None:
                self.link, self.give_up_at = self._connect(*found), now + self._attempt_s
        except Exception as error:  # noqa: BLE001 - a test that forbids the network may raise anything
            self.failure = f"{type(error).__name__}: {error}"
