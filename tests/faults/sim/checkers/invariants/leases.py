# SPDX-License-Identifier: Apache-2.0
"""Checks a client's lease and message order from its connection's traffic, using only the client's clock.

A lease runs from when the last acknowledged keepalive was sent, or from the session's first Open. On one
connection, no call follows the Detach of its object.
"""

from collections.abc import Hashable
from typing import Any, Final

from dthreading.wire import messages as wire
from dthreading.wire.codec import TAGS, decode
lazy from dthreading._client.session.core import ClientSession

__all__ = ["LeaseChecker"]

_TAG_OF: Final = {kind: tag for tag, kind in TAGS.items()}
_LOOKED_AT: Final = {_TAG_OF[kind] for kind in (wire.Keepalive, wire.Open, wire.Attach, wire.Detach)}
_CALL: Final = _TAG_OF[wire.Call]


class LeaseChecker:
    """The lease of one client, across all its sessions."""

    def __init__(self) -> None:
        self._left: dict[Hashable, float] = {}
        """When each keepalive (session, beat) or Open (nonce) was first sent."""
        self._since: dict[int, float] = {}
        """The time from which each session's lease counts."""
        self._connection = 0
        self._detached: set[int] = set()

    def says(self, connection: int, body: bytes, now: float) -> None:
        """Record a message that the client sends."""
        if connection != self._connection:
            self._connection, self._detached = connection, set()
        tag = body[1]
        if tag not in _LOOKED_AT and not (self._detached and tag == _CALL):
            return
        match message := decode(body):
            case wire.Keepalive():
                self._left.setdefault((message.session, message.beat), now)
            case wire.Open():
                self._left.setdefault(message.nonce, now)
            case wire.Attach() if message.detaches:
                self._detached.add(message.detaches)
            case wire.Detach():
                self._detached.add(message.handle)
            case wire.Call():
                assert message.handle not in self._detached, f"{message} is said behind its Detach"

    def heard(self, message: Any, session: ClientSession) -> None:
        """Check the lease after the client has processed a message."""
        if type(message) is wire.Alive:
            left = self._left.get((message.session, message.beat))
        elif type(message) is wire.Opened:
            left = self._left.get(message.nonce)
        else:
            return
        if left is None or message.session != session.id:
            return
        since = self._since[session.id] = max(self._since.get(session.id, left), left)
        lease = session._lease
        assert lease._deadline <= since + lease.ttl_s, (
            f"session {session.id} believes in its lease until {lease._deadline}, and it counts from {since}"
        )
