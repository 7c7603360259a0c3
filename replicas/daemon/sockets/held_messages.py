# SPDX-License-Identifier: Apache-2.0
"""The messages that wait, not yet encoded, until a client's connection has room.

One reply for each call slot costs little: the replicated state keeps that of a logged call anyway, and the reads of a
full connection are put off (`read_backlog.py`). A client reuses a call slot only after reading its reply, so only the
other messages count towards the limit.

If they were encoded at once, a burst of large answers could fill the replica's memory, and delay its heartbeats until
others elect a new leader. Messages are held in order. Only the renewal of a lease and news of the leader overtake them
(`clients.py`).
"""

from collections import deque
from typing import Final

from dthreading.wire import limits
from dthreading.wire.codec import encode
from dthreading.wire.messages import Reply, Status, ToClient

__all__ = ["UNREAD_BYTES_MAX", "HeldMessages"]

UNREAD_BYTES_MAX: Final = 4 * limits.FRAME_BYTES_MAX
"""The most that waits for one client besides a reply for each call slot. It is several times the largest message."""

_MESSAGE_BYTES: Final = 200
"""The memory of a held message without its contents."""


class HeldMessages:
    """A queue of the messages for one connection."""

    def __init__(self) -> None:
        self._messages: deque[tuple[ToClient, int]] = deque()  # each with the bytes that it counts for
        self._replies: dict[int, Reply] = {}  # by call slot, the reply that does not count
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._messages)

    @property
    def is_over_limit(self) -> bool:
        """Whether more than `UNREAD_BYTES_MAX` is held."""
        return self._bytes > UNREAD_BYTES_MAX

    def add(self, message: ToClient) -> None:
        """Appends the message, unless it repeats a held reply, as after a timeout that came too late."""
        if type(message) is Reply and message.status != Status.PARKED:
            if message.call_slot not in self._replies:
                self._replies[message.call_slot] = message
                self._messages.append((message, 0))
                return
            if self._replies[message.call_slot] is message:
                return
        size = _MESSAGE_BYTES + len(encode(message))
        self._bytes += size
        self._messages.append((message, size))

    def pop(self) -> ToClient:
        """Removes and returns the oldest message."""
        message, size = self._messages.popleft()
        self._bytes -= size
        if type(message) is Reply and not size:
            del self._replies[message.call_slot]
        return message
