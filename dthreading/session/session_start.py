# SPDX-License-Identifier: Apache-2.0
"""How a session begins: it ends its predecessor first, and is opened then.

A client may have lost a session that the group still believes in, since the group was away for as long, or the client's
clock is ahead. What that session asked for would still count: a party of a barrier, a place in a line. So the next one
speaks for the former (`Resume`, whose nonce nobody else knows), closes it, and is opened behind that in the log. What
the former's callers have taken out of queues they still have, so that is said before its end, or it would come back.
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
        ttl_ms: the lease that is asked for.
        namespace: where its programs' names live.
        label: says to people who this is.
        former: how the client's last session began, which is over.
        taken: (call_slot, number) of the last answers whose items its callers have.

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
        """The session's own, once it was asked for."""
        self.since = 0.0
        """When that was asked first: the lease counts from there."""
        self._ttl_ms = ttl_ms
        self._namespace = namespace
        self._label = label
        self._taken = taken
        self._former = former if former is not None and former.session else None
        """Until the group has said that it is no more: a connection may take its end with it."""
        self._fresh = b""

    def connected(self, fresh: bytes, now: float) -> wire.ToReplica:
        """The first word on a new connection; `fresh` is a nonce for a session."""
        self._fresh = fresh
        return self._open(now) if self._former is None else wire.Resume(self._former.session, self._former.nonce)

    def heard(self, message: wire.Resumed | wire.Ended, now: float) -> tuple[wire.ToReplica, ...]:
        """The group's word on the former session, and what is to be said then."""
        if self._former is None or message.session != self._former.session:
            return ()
        if type(message) is wire.Resumed:
            return self._former.end()
        self._former = None
        return (self._open(now),)

    def end(self) -> tuple[wire.ToReplica, ...]:
        """What ends this session for the group."""
        taken, end = self._taken(), wire.Close(self.session)
        return (wire.Acknowledge(self.session, taken), end) if taken else (end,)

    def refused(self) -> bool:
        """The connection ends in a refusal. True: that was about the former session alone, which is not ours (any
        more), as in a group that was made anew; so it is left to itself.
        """
        former, self._former = self._former, None
        return former is not None

    def _open(self, now: float) -> wire.Open:
        # A session counts its lease from its first Open: one sent too long ago would be born in jeopardy.
        if not self.nonce or now - self.since > self._ttl_ms / 2000:
            self.nonce, self.since = self._fresh, now
        return wire.Open(self.nonce, self._ttl_ms, self._namespace, self._label)
