# SPDX-License-Identifier: Apache-2.0
"""A second connection, to the leader, which is made while the first one stays in use.

A follower forwards each call to the leader, so a client saves a hop by moving its session there. The session moves only
after the other replica has completed the handshake, and has confirmed that it leads our group. Until then the session
sends nothing on the new connection, so a failed attempt affects no call.
"""

lazy from collections.abc import Callable

from dthreading._client.connection.attempt_timer import AttemptTimer
from dthreading._system.platforms import POLLOUT
from dthreading.errors import DThreadingError
from dthreading.wire.auth.handshake import Relayed
lazy from dthreading._client.connection.link import Link
lazy from dthreading._client.discovery.discovery import Finder

__all__ = ["MoveToLeader"]


class MoveToLeader:
    """One attempt to reach the leader. It belongs to the service thread.

    Args:
        finder: names the leader, and looks its address up.
        connect: creates a link from the endpoint and the identity that the finder returns.
        cluster: the id of the group of the first connection.
        attempt_s: how long the attempt may take.
        now: the current time. The attempt begins at once.

    """

    def __init__(
        self, finder: Finder, connect: Callable[..., Link], cluster: str, attempt_s: float, now: float
    ) -> None:
        # The leader's address, and how many earlier attempts to reach it have failed.
        self.server, self._failures = finder.route.begin_move(now)
        self.link: Link | None = None
        """None while the leader's name is being looked up."""
        self.failure = ""
        """Why the attempt has failed. Empty while it may still succeed."""
        self.timer = AttemptTimer(attempt_s)
        self._finder = finder
        self._connect = connect
        self._cluster = cluster
        self.timer.start(now)
        self.tick(now)  # begins to connect

    @property
    def next_at(self) -> float:
        """When `tick` is due."""
        link = self.link
        if self.failure or (link is not None and link.welcome is not None):
            return 0.0  # at once, since the outcome is known
        if link is None:
            return self.timer.give_up_at
        return self.timer.deadline(link, failures=self._failures)

    def tick(self, now: float) -> Link | None:
        """Returns the connection if it is ready for the session, or else None. Sets `failure` if it never will be."""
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
        elif now >= self.next_at and not self.failure:
            self.failure = "it did not answer in time"
        return None

    def serve(self, events: int) -> None:
        """Handles poll events of `link`, which must exist. The next `tick` reports the outcome."""
        link = self.link
        assert link is not None
        if events & POLLOUT and link.wants_to_write:
            link.writable()
        has_input = events & ~POLLOUT  # data, a hang-up or an error
        if not has_input or link.broken is not None:
            return
        try:
            if link.read(receive=True):
                link.broken = "it is stopping"  # a replica sends nothing else before the session is announced
        except DThreadingError as error:
            link.broken = str(error)
            if isinstance(error, Relayed):
                self._finder.encrypt(self.server)  # the next attempt uses TLS, which makes a relay harmless

    def _dial(self, now: float) -> None:
        """Starts to connect, unless the leader's name is still being looked up."""
        try:
            destination = self._finder.endpoint_of(self.server, self._failures, now)
            if destination is not None:
                self.link = self._connect(*destination)
                self.timer.start(now)
        except Exception as error:  # noqa: BLE001 - a test that forbids the network may raise anything
            self.failure = f"{type(error).__name__}: {error}"
