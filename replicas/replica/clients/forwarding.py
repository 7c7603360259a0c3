# SPDX-License-Identifier: Apache-2.0
"""Forwards clients' commands from a follower to the leader, in order, and repeats them until they are applied.

A message to the leader may be lost while later ones arrive, because its link broke or was full. Suppose that a client
sends an `Attach` and then a call, and only the call arrives. The call would be applied first, and fail for lack of its
handle.

So the messages form a numbered *stream*, and the leader accepts nothing after a gap. The follower starts a new stream
with all pending commands when the leader reports a gap. It also does so when none of its commands is applied for a
while, since only the follower can notice that the end of a stream is lost.
"""

from typing import Final, NamedTuple

from replicas.replica.clients.client_table import ClientTable, Pending
from replicas.replica.peer_messages import Forward, Missed

RETRY_MS: Final = 1000
"""A new stream begins when commands are pending and none has been applied for this long.

So a command may be logged twice. A session recognises its duplicates; for other commands, see `log_commands.REPEATS`.
"""

FORWARD_BYTES_MAX: Final = 1024 * 1024
"""The most bytes of commands in one `Forward`, so that its frame stays well below FRAME_BYTES_MAX."""

FORWARD_BODIES_MAX: Final = 8192
"""The most commands in one `Forward`. Very small ones could otherwise exceed the codec's limit on an array's length."""


class _MaybeSkipped(NamedTuple):
    """The commands that were pending when a snapshot was installed, and may have been applied within it."""

    bodies: tuple[bytes, ...]
    deadline_ms: int
    """If any of them is still pending at this time, a new stream begins."""


class Forwarding:
    """The follower's end of the streams. All its commands are also pending in the `ClientTable`, so dropping them loses
    nothing.

    The numbers of the streams count up from `life`, which must exceed all stream numbers of the replica's earlier
    processes. Otherwise a leader that remembers an old stream could accept the middle of a new one.
    """

    def __init__(self, clients: ClientTable, now_ms: int, life: int) -> None:
        self._clients = clients
        self.unsent: list[bytes] = []
        """The commands that the next `take` forwards."""
        self._stream = life
        self._number = 0
        """The number of the stream's next message."""
        self._quiet_since_ms = now_ms
        """Since when commands have been outstanding without any being applied."""
        self._broken = False
        """Whether the next `retry` has to start a new stream."""
        self._maybe_skipped: _MaybeSkipped | None = None

    def add(self, body: bytes) -> None:
        """Queues a client's command, which must be pending in the `ClientTable`."""
        self.unsent.append(body)

    def cancel(self, body: bytes) -> None:
        """Drops a pending command, so that it is not sent from now on."""
        self._clients.pop_applied(body)
        if body in self.unsent:
            self.unsent.remove(body)

    def clear(self) -> None:
        """Drops the unsent commands when the leader changes. `begin` resends all that are pending."""
        self.unsent.clear()

    def begin(self, now_ms: int) -> None:
        """Starts a new stream with all pending commands, for a new leader, a new link to the leader, or after a gap."""
        self.unsent = list(self._clients.pending)
        self._stream += 1
        self._number = 0
        self._quiet_since_ms = now_ms
        self._broken = False
        self._maybe_skipped = None

    def state_replaced(self, now_ms: int) -> None:
        """Records which commands were pending when a snapshot was installed, for `retry` to check.

        A command that the snapshot covers is never applied here, so it would stay pending, and the client's copies
        would be dropped as duplicates. Other commands may meanwhile keep the stream from looking stalled.
        """
        self._maybe_skipped = _MaybeSkipped(tuple(self._clients.pending), now_ms + RETRY_MS)

    def missed(self, stream: int) -> None:
        """Records that the leader has seen a gap in this stream.

        Resending is left to `retry`, so that a slow link is not flooded with all pending commands for each report.
        """
        if stream == self._stream:
            self._broken = True

    def pop_applied(self, body: bytes, now_ms: int) -> Pending:
        """Like `ClientTable.pop_applied`, and also records that the stream is making progress."""
        self._quiet_since_ms = now_ms
        return self._clients.pop_applied(body)

    def retry(self, now_ms: int) -> None:
        """Starts a new stream if this one has a gap, has stalled, or has commands that a snapshot has skipped."""
        if self._maybe_skipped is not None and now_ms >= self._maybe_skipped.deadline_ms:
            if any(body in self._clients.pending for body in self._maybe_skipped.bodies):
                self._broken = True
            self._maybe_skipped = None
        if self._broken:
            self.begin(now_ms)
        elif not self._clients.pending or self.unsent:
            self._quiet_since_ms = now_ms  # not stalled: nothing is outstanding, or more is about to be sent
        elif now_ms - self._quiet_since_ms >= RETRY_MS:
            self.begin(now_ms)

    def take(self) -> list[Forward]:
        """Removes the unsent commands, and returns them in order, in as few messages as their size allows."""
        bodies, self.unsent = self.unsent, []
        forwards: list[Forward] = []
        start = size = 0
        for index, body in enumerate(bodies):
            full = size + len(body) > FORWARD_BYTES_MAX or index - start == FORWARD_BODIES_MAX
            if full and index > start:  # a command above the limit is sent alone
                forwards.append(self._next_message(bodies[start:index]))
                start = index
                size = 0
            size += len(body)
        if bodies:
            forwards.append(self._next_message(bodies[start:]))
        return forwards

    def _next_message(self, bodies: list[bytes]) -> Forward:
        forward = Forward(self._stream, self._number, tuple(bodies))
        self._number += 1
        return forward


class IncomingStreams:
    """The leader's end of the streams. It knows the stream and number of the next message from each follower."""

    def __init__(self) -> None:
        self._expected: dict[int, tuple[int, int]] = {}

    def clear(self) -> None:
        """Forgets all streams when the leader or its ballot changes. Each follower then starts a new one."""
        self._expected.clear()

    def try_accept(self, source: int, forward: Forward) -> bool:
        """Accepts the message, and returns True, if it begins a stream or continues that of `source` without a gap."""
        if forward.number and self._expected.get(source) != (forward.stream, forward.number):
            return False
        self._expected[source] = (forward.stream, forward.number + 1)
        return True

    def gap(self, source: int, forward: Forward) -> Missed | None:
        """The reply to a message that was not accepted; None if it is only late or a duplicate."""
        expected = self._expected.get(source, (0, 0))
        if (forward.stream, forward.number) > expected:
            return Missed(forward.stream)
        return None
