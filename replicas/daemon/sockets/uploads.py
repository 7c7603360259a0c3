# SPDX-License-Identifier: Apache-2.0
"""Lets clients send large frames in turn, so that many of them at once cannot fill the replica's memory.

No quota and no back pressure sees a command before its whole frame has arrived. So a large frame is read on only while
it fits a share of the replica's room, together with the other uploads and the commands that wait for the log. A client
that is slow holds the next one up only for `TURN_S`.

A client's keepalives wait behind its frame. So once one is due, the frame is read out of turn, unless it is very large
and its session holds nothing. Very large frames of holders have a higher bound, since a replica's death costs more.
"""

from typing import Final, NamedTuple

lazy from replicas.daemon.process.loop import Loop
lazy from replicas.daemon.sockets.clients import Clients
lazy from replicas.replica.core import Replica

__all__ = ["Uploads"]

BYTES_MIN: Final = 8 * 1024 * 1024
"""So much may be under way on the smallest replica. A larger frame is read alone."""

SHARE_OF_ROOM: Final = 0.125
"""The same for a larger replica. A command takes about six times its size until it is applied."""

TURN_S: Final = 2.0
"""After how long the next upload begins although it does not fit."""

PENDING_FACTOR: Final = 1.5
"""No upload begins while so many times the share wait for the log, as they may during an election."""

STALLED_S: Final = 1.0
"""An upload of which nothing has arrived for so long no longer counts."""

ORDINARY_BYTES_MAX: Final = 1024 * 1024
"""A frame up to this size, such as a part of a large item, never costs its client the session."""

URGENT_FACTOR: Final = 3
"""A holder's larger frame is read out of turn while it fits so many times the share."""

POLL_S: Final = 0.002
"""How often the waiting uploads are checked."""


class _Turn(NamedTuple):
    size: int
    until_s: float


class Uploads:
    """The incomplete large frames of a replica's clients, by connection."""

    def __init__(self, clients: Clients, loop: Loop) -> None:
        self._clients = clients
        self._loop = loop
        self._bytes_max = BYTES_MIN
        self._reading: dict[int, _Turn] = {}
        self._waiting: dict[int, int] = {}
        """The sizes of the frames whose connections are paused, the oldest first."""
        self._is_polling = False
        self._forced_s = 0.0
        """When the next upload begins even without room."""

    def set_room(self, room_bytes: int) -> None:
        """Says how many bytes of data fit the replica."""
        self._bytes_max = max(BYTES_MIN, int(room_bytes * SHARE_OF_ROOM))

    def on_data(self, core: Replica, connection: int, size: int) -> None:
        """Called when a part of a frame of `size` bytes has arrived. Pauses the connection unless it is its turn."""
        if connection in self._reading:
            self._reading[connection] = _Turn(size, self._loop.time() + STALLED_S)
            return
        if not self._waiting:
            self._forced_s = self._loop.time() + TURN_S
            if self._fits(core, size):
                self._begin(connection, size)
                return
        self._waiting[connection] = size
        self._clients.set_reading(connection, is_reading=False)
        if not self._is_polling:
            self._is_polling = True
            self._loop.call_later(POLL_S, self._poll, core)

    def end(self, connection: int) -> None:
        """Called when the connection's frame is complete, or the connection has ended."""
        self._reading.pop(connection, None)
        if self._waiting.pop(connection, None) is not None:
            self._clients.set_reading(connection, is_reading=True)

    def _bytes_under_way(self, core: Replica) -> int:
        now_s = self._loop.time()
        reading = sum(turn.size for turn in self._reading.values() if now_s < turn.until_s)
        return reading + sum(map(len, core.clients.pending))

    def _fits(self, core: Replica, size: int) -> bool:
        under_way = self._bytes_under_way(core)
        return under_way + min(size, self._bytes_max * 7 // 8) <= self._bytes_max  # small commands never cease

    def _is_overdue(self, core: Replica) -> bool:
        """Whether the next upload has waited a whole turn, and the log is not so far behind that it would do harm."""
        if self._loop.time() < self._forced_s:
            return False
        return sum(map(len, core.clients.pending)) < PENDING_FACTOR * self._bytes_max

    def _risks_lease(self, core: Replica, connection: int, size: int) -> bool:
        """Whether a further wait could end a session, and that is worse than the memory that the frame takes."""
        if self._loop.time() * 1000 < core.clients.link(connection).keepalive_due_ms:
            return False
        if size <= ORDINARY_BYTES_MAX:
            return True
        session_id = core.clients.session_at(connection)
        session = None if session_id is None else core.machine.sessions.get(session_id)
        if session is None or not session.holdings:
            return False
        return self._bytes_under_way(core) + size <= URGENT_FACTOR * self._bytes_max

    def _begin(self, connection: int, size: int) -> None:
        self._forced_s = self._loop.time() + TURN_S
        self._reading[connection] = _Turn(size, self._loop.time() + STALLED_S)

    def _poll(self, core: Replica) -> None:
        is_first = True
        for connection, size in list(self._waiting.items()):
            is_first = is_first and (self._is_overdue(core) or self._fits(core, size))
            # The session of a process that has exited ends soon, so what it has sent cannot wait.
            if is_first or not core.clients.may_pause(connection) or self._risks_lease(core, connection, size):
                del self._waiting[connection]
                self._begin(connection, size)
                self._clients.set_reading(connection, is_reading=True)
        self._is_polling = bool(self._waiting)
        if self._is_polling:
            self._loop.call_later(POLL_S, self._poll, core)
