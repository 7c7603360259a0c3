# SPDX-License-Identifier: Apache-2.0
"""The *provisional* client, through which a process deletes objects until it uses their group for anything else.

A deletion does not count as the first use of a group: a later `configure` still applies, the group may be replaced, and
an outage does not call `on_lost`. A separate session for each deletion would achieve the same, but at five times the
cost. Worse, an interrupted deletion could then take effect after the program's next calls, and delete a queue that they
have just filled.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from dthreading._client.calls.client import Client
from dthreading._client.calls.client_class import ProcessClient
from dthreading._client.session.core import ClientSession
from dthreading._client.session.lease import State
from dthreading._client.settings.config import Settings
from dthreading._system.os_calls import monotonic, sleep

__all__ = ["ProvisionalClient"]

POLL_S: Final = 0.002
"""How often the client that succeeds a provisional one checks whether the last deletions are answered."""

HAND_OVER_LEASES: Final = 2
"""For how many lease periods it waits. The provisional session ends sooner, unless its service thread is stuck."""


class ProvisionalClient(ProcessClient):
    """A client without `on_lost`. At the first other use, it becomes the process's client or hands over to one."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings._replace(on_lost=None))
        self._deletions: set[object] = set()  # a token for each deletion that is inside `kept_open`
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
        """Returns a client with these settings, whose calls take effect after this client's deletions.

        This client is reused if it has these settings and is still connected; otherwise its group may have been
        replaced. A new client does nothing until its first call. Its callers then wait for the hand-over as they would
        for a slow group, with their own timeouts.
        """
        is_connected = self.service.dialer.link is not None and not self.closed
        can_connect_anew = not sys.is_finalizing()  # connecting needs imports
        if is_connected and (settings == self.settings or not can_connect_anew):
            return self
        successor = ProcessClient(settings)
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
