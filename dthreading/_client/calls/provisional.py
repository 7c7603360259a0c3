# SPDX-License-Identifier: Apache-2.0
"""The *provisional* client, which makes a process's deletions until the process uses that group in another way.

A deletion is not a first use: a later `configure` still counts, the group may be set up anew, and an outage does not
call `on_lost`. A session for each deletion would give that too, at five times the cost. But an interrupted deletion
could then overtake the program's next calls, and delete the queue that those have filled.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from dthreading._client.calls.client import Client
from dthreading._client.session.core import ClientSession
from dthreading._client.session.lease import State
from dthreading._client.settings.config import Settings
from dthreading._system.os_calls import monotonic, sleep

__all__ = ["ProvisionalClient"]

POLL_S: Final = 0.002
"""How often a successor checks whether the last deletions are answered."""

HAND_OVER_LEASES: Final = 2
"""How many leases a successor waits for that. Unless this client's thread is stuck, its session ends sooner."""


class ProvisionalClient(Client):
    """A client without `on_lost`. At the first other use it becomes the process's client, or hands over to that."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings._replace(on_lost=None))
        self._deletions: set[object] = set()  # a token for each that is inside `kept_open`
        self._has_handed_over = False

    @contextmanager
    def kept_open(self) -> Iterator[None]:
        """Encloses a deletion, so that a hand-over in another thread does not close the client meanwhile."""
        token = object()
        try:
            self._deletions.add(token)
            yield
        finally:
            self._deletions.discard(token)
            self._close_if_finished()

    def successor(self, settings: Settings) -> Client:
        """A client with these settings, whose calls follow this one's. It has no effect until its first call.

        It is this client if that has these settings and is connected. Without a connection, its group may have been
        replaced. A new client's callers wait for the hand-over as for a slow group, with their own timeouts.
        """
        is_connected = self.service.dialer.link is not None and not self.closed
        can_connect_anew = not sys.is_finalizing()  # that needs imports
        if is_connected and (settings == self.settings or not can_connect_anew):
            return self
        successor = Client(settings)
        successor.service.hand_over = self._hand_over
        return successor

    def _hand_over(self) -> ClientSession | None:
        """Waits until all deletions are answered or withdrawn. Returns the session if the group may still have it."""
        until = monotonic() + HAND_OVER_LEASES * self.settings.lease
        while self._is_busy() and monotonic() < until:
            sleep(POLL_S)
        session = self.service.session
        is_lost = session is not None and session.state is State.LOST
        self._has_handed_over = True
        self._close_if_finished()
        return session if is_lost else None

    def _is_busy(self) -> bool:
        if self.service.is_behind():
            return not self.closed  # a closed client never catches up
        session = self.service.session
        return session is not None and not session.over and bool(session.in_flight() or session.pending)

    def _close_if_finished(self) -> None:
        if self._has_handed_over and not self._deletions:
            self.close()
