# SPDX-License-Identifier: Apache-2.0
"""Forwards clients' commands from a follower to the leader, in order, and again until they are applied.

A message to the leader may be lost while later ones arrive (its link broke, or was full), so the messages form a
numbered stream, and the leader accepts nothing after a gap. The follower starts a new stream with everything pending
when the leader reports a gap, or when none of its commands is applied for a while: only the follower can notice that
the end of a stream is lost.
"""

from __future__ import annotations

from typing import Final

from replicas.replica.clients.client_table import ClientTable, Pending
from replicas.replica.peer_messages import Forward, Missed

__all__ = ["Forwarding", "Streams"]

RETRY_MS: Final = 1000
"""With something pending and nothing of it applied for so long, a new stream begins. (Copies are harmless.)"""

FORWARD_BYTES_MAX: Final = 1024 * 1024
"""The most of one Forward, so that a frame stays well below FRAME_BYTES_MAX whatever is pending."""

FORWARD_BODIES_MAX: Final = 8192
"""The most commands of one Forward: small ones by the hundred thousand would be more than an array may hold."""


class Forwarding:
    """The follower's end. All that it holds is also pending in the `ClientTable`, so dropping it loses nothing.

    Streams are numbered on from `life`, which is above those of the replica's earlier starts: what a leader remembers
    of an old stream must not make it accept the middle of a new one.
    """

    def __init__(self, clients: ClientTable, now_ms: int, life: int) -> None:
        self._clients = clients
        self.unsent: list[bytes] = []
        """What the next `take` forwards."""
        self._stream = life
        self._number = 0
        self._quiet_since_ms = now_ms
        self._broken = False
        self._skipped: tuple[bytes, ...] = ()
        """The commands that were pending when a snapshot was installed, and may have been applied within it."""
        self._skipped_ms = 0

    def add(self, body: bytes) -> None:
        """A client's command, just noted as pending."""
        self.unsent.append(body)

    def clear(self) -> None:
        """The leader has changed: `begin` will resend what is pending."""
        self.unsent.clear()

    def begin(self, now_ms: int) -> None:
        """A new stream, with all that is pending: there is a new leader, a new link to it, or a gap."""
        self.unsent = list(self._clients.pending)
        self._stream += 1
        self._number = 0
        self._quiet_since_ms = now_ms
        self._broken = False
        self._skipped = ()

    def state_replaced(self, now_ms: int) -> None:
        """A snapshot was installed. A pending command that it covers is never seen to be applied, and a client's copy
        of it is not forwarded, so `retry` must not wait for the whole stream to stall.
        """
        self._skipped, self._skipped_ms = tuple(self._clients.pending), now_ms

    def missed(self, stream: int) -> None:
        """The leader has seen a gap in this stream. It is left to `retry`, so that a link too slow for all that is
        pending is not flooded with a copy for each report.
        """
        self._broken = self._broken or stream == self._stream

    def applied(self, body: bytes, now_ms: int) -> Pending:
        """A pending command is being applied, so the stream works. Returns what `ClientTable.applied` does."""
        self._quiet_since_ms = now_ms
        return self._clients.applied(body)

    def retry(self, now_ms: int) -> None:
        """Starts a new stream if this one has a gap, has stalled, or has commands that a snapshot has skipped."""
        if self._skipped and now_ms - self._skipped_ms >= RETRY_MS:
            self._broken = self._broken or any(body in self._clients.pending for body in self._skipped)
            self._skipped = ()
        if self._broken:
            self.begin(now_ms)
        elif not self._clients.pending or self.unsent:
            self._quiet_since_ms = now_ms
        elif now_ms - self._quiet_since_ms >= RETRY_MS:
            self.begin(now_ms)

    def take(self) -> list[Forward]:
        """The commands of this iteration in as few messages as their size allows, in the order they came."""
        bodies, self.unsent = self.unsent, []
        forwards: list[Forward] = []
        start = size = 0
        for index, body in enumerate(bodies):
            full = size + len(body) > FORWARD_BYTES_MAX or index - start == FORWARD_BODIES_MAX
            if full and index > start:
                forwards.append(self._next(bodies[start:index]))
                start, size = index, 0
            size += len(body)
        if bodies:
            forwards.append(self._next(bodies[start:]))
        return forwards

    def _next(self, bodies: list[bytes]) -> Forward:
        self._number += 1
        return Forward(self._stream, self._number - 1, tuple(bodies))


class Streams:
    """The leader's end: the stream and number of the next message from each follower."""

    def __init__(self) -> None:
        self._due: dict[int, tuple[int, int]] = {}

    def clear(self) -> None:
        """The leader or its ballot has changed: every follower starts a new stream when it notices."""
        self._due.clear()

    def takes(self, source: int, forward: Forward) -> bool:
        """Whether this message may be taken: it begins a stream, or continues the one from there without a gap."""
        if forward.number and self._due.get(source) != (forward.stream, forward.number):
            return False
        self._due[source] = (forward.stream, forward.number + 1)
        return True

    def gap(self, source: int, forward: Forward) -> Missed | None:
        """The reply to a message that was not taken; None if it is only late or a duplicate."""
        return Missed(forward.stream) if (forward.stream, forward.number) > self._due.get(source, (0, 0)) else None
