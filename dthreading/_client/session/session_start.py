# SPDX-License-Identifier: Apache-2.0
"""Opens a session, after closing the client's previous one.

A client may have lost a session that the group still considers alive, because the group was down for as long, or the
client's clock is fast. That session's requests would still count, as a party of a barrier or a place in a wait queue.
So the new session resumes the old one (only this client knows its nonce), closes it, and is opened behind that in the
log. Items that the old session took from queues are acknowledged before it is closed, or they would be put back.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from dthreading.wire import messages as wire

if TYPE_CHECKING:
    from collections.abc import Callable

__all__ = ["Opening"]


class Opening:
    """From the first connection until the group has answered `Opened`.

    Args:
        ttl_ms: the requested lease.
        namespace: the namespace of the program's names.
        label: identifies this client to operators.
        former: the `Opening` of the client's previous session, which is over.
        taken: returns (call slot, number) of the last answers whose items were delivered.

    """

    def __init__(
        self,
        ttl_ms: int,
        namespace: str,
        label: str,
        former: Opening | None,
        taken: Callable[[], tuple[tuple[int, int], ...]],
    ) -> None:
        self.session = 0
        """The id that the group has given it."""
        self.nonce = b""
        """The session's nonce, once `Open` was sent."""
        self.since = 0.0
        """When `Open` was first sent: the lease counts from then."""
        self.last_note: tuple[wire.Attach, ...] = ()
        """Says that the process goes on, if the session was lost. A `Close` alone is taken for its exit."""
        self._ttl_ms = ttl_ms
        self._namespace = namespace
        self._label = label
        self._taken = taken
        self._former = former if former is not None and former.session else None
        """Kept until the group confirms its end: a `Close` may be lost with a connection."""
        self._fresh = b""

    def connected(self, fresh: bytes, now: float) -> wire.ToReplica:
        """Returns the first message for a new connection. `fresh` is an unused nonce."""
        self._fresh = fresh
        return self._open(now) if self._former is None else wire.Resume(self._former.session, self._former.nonce)

    def step(self, message: wire.Resumed | wire.Ended, now: float) -> tuple[wire.ToReplica, ...]:
        """Handles the group's answer about the previous session, and returns the messages to send next."""
        if self._former is None or message.session != self._former.session:
            return ()
        if type(message) is wire.Resumed:
            return self._former.end()
        self._former = None
        return (self._open(now),)

    def end(self) -> tuple[wire.ToReplica, ...]:
        """The messages that close this session."""
        taken = self._taken()
        end: tuple[wire.ToReplica, ...] = (*self.last_note, wire.Close(self.session))
        return (wire.Acknowledge(self.session, taken), *end) if taken else end

    def refused(self) -> bool:
        """The group has rejected the connection. True: that concerned only the previous session, which is not ours any
        more (the group was recreated, say), and is now forgotten.
        """
        former, self._former = self._former, None
        return former is not None

    def _open(self, now: float) -> wire.Open:
        # The lease counts from the first Open, so after half a lease the session would start in jeopardy.
        if not self.nonce or now - self.since > self._ttl_ms / 2000:
            self.nonce, self.since = self._fresh, now
        return wire.Open(self.nonce, self._ttl_ms, self._namespace, self._label)
