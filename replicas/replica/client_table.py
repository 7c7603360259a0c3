# SPDX-License-Identifier: Apache-2.0
"""The clients connected to this replica: which connection speaks for which session, and what was passed on for them.

Everything here is local to one replica and may be lost at any moment: a client that reconnects anywhere sends its calls
again. What a client said is kept until apply has seen it, and is passed on again to every new leader; the key is the
command's own bytes, so a copy of something still on its way costs nothing.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Final, TypeAlias

from dthreading.wire.limits import LANES_PER_SESSION_MAX
from dthreading.wire.messages import Call, Ended, ToClient

__all__ = ["PENDING_PER_CONNECTION_MAX", "ClientTable", "Link", "Pending"]

PENDING_PER_CONNECTION_MAX: Final = 100_000
"""Commands of one client that apply has not seen yet. More than its call slots allow twice over: such a client is hung
up."""


class Link:
    """One client connection after its handshake."""

    __slots__ = ("close_at_end", "forbidden", "nonce", "pending", "repeats", "session", "unasked")

    def __init__(self) -> None:
        self.session: int | None = None
        self.nonce: bytes | None = None
        """Of the Open that is on its way."""
        self.close_at_end = False
        self.pending = 0
        self.forbidden: dict[int, tuple[str, str]] = {}
        """Handles of objects that its client may not use, and why (code, sentence): they were never attached."""
        self.repeats = True
        """Until its first keepalive a client says again what it said on its last connection. None of that is refused
        for taking too much: the first copy may be in the log, and what it was granted would be nobody's."""
        self.unasked = LANES_PER_SESSION_MAX
        """So many of its calls pass before `Quotas` is asked about one."""

    def has_repeated(self) -> None:
        """A keepalive has come: what follows is new."""
        if self.repeats:
            self.repeats = False
            self.unasked = 0


Pending: TypeAlias = tuple[int | None, Call | None]
"""A command on its way: its connection; and what its bytes say, if that is known, so that they are read only once."""


class ClientTable:
    """The tables of one replica's clients. No decisions: `replica.Replica` takes those."""

    def __init__(self) -> None:
        self._links: defaultdict[int, Link] = defaultdict(Link)
        self._connection_of_session: dict[int, int] = {}
        self._connection_of_nonce: dict[bytes, int] = {}
        self.pending: dict[bytes, Pending] = {}
        """Commands that apply has not seen, in the order they came: passed on again, each client's keep their order."""

    def link(self, connection: int) -> Link:
        """The connection's state, made on first sight."""
        return self._links[connection]

    def is_here(self, connection: int) -> bool:
        """Whether that connection was seen and has not ended."""
        return connection in self._links

    @property
    def connections(self) -> tuple[int, ...]:
        """All connections, in the order they came."""
        return tuple(self._links)

    @property
    def sessions(self) -> tuple[int, ...]:
        """The sessions whose clients are connected here."""
        return tuple(self._connection_of_session)

    def is_connected(self, session: int) -> bool:
        """Whether its client is connected here."""
        return session in self._connection_of_session

    def connection(self, session: int) -> int | None:
        """Where the session's client is connected here, if it is."""
        return self._connection_of_session.get(session)

    def session_at(self, connection: int) -> int | None:
        """The session that is bound to this connection, if any."""
        return self._links[connection].session if connection in self._links else None

    def address(
        self, replies: Iterable[tuple[int, ToClient]], sender: int | None, words: list[tuple[int, ToClient]]
    ) -> None:
        """Adds to `words` the replies, by session, whose clients are here, by connection. `sender` is where their
        command came from, which hears of a session that is no more.
        """
        for session, message in replies:
            if sender is not None and type(message) is Ended:
                words.append((sender, message))
            elif session in self._connection_of_session:
                words.append((self._connection_of_session[session], message))

    def opening(self, connection: int, nonce: bytes) -> None:
        """An Open with this nonce came from the connection, which waits for no earlier one of its own any more."""
        link = self.link(connection)
        self._forget_opening(link, connection)
        link.nonce = nonce
        self._connection_of_nonce[nonce] = connection

    def judged(self, nonce: bytes) -> int | None:
        """Apply has judged an Open. Returns the connection that waits for it, if that is here."""
        return self._connection_of_nonce.pop(nonce, None)

    def bind(self, connection: int, session: int) -> int | None:
        """From now on this connection speaks for the session. Returns the connection that did so before, if another."""
        link = self.link(connection)
        if link.session is not None and link.session != session:
            self._unbind(link.session, connection)
        link.session = session
        former = self._connection_of_session.get(session)
        self._connection_of_session[session] = connection
        return former if former != connection else None

    def ended(self, session: int) -> None:
        """The session is no more: its connection is free for another."""
        connection = self._connection_of_session.pop(session, None)
        if connection is not None and connection in self._links:
            self._links[connection].session = None

    def gone(self, connection: int) -> Link | None:
        """The connection has ended. What it said stays pending: it was accepted, and its client may be waiting for
        it.
        """
        link = self._links.pop(connection, None)
        if link is None:
            return None
        if link.session is not None:
            self._unbind(link.session, connection)
        self._forget_opening(link, connection)
        return link

    def add(self, body: bytes, connection: int | None, call: Call | None = None) -> bool:
        """Notes a command until it is applied. False when the same bytes are already on their way: they speak for this
        connection from now on.
        """
        pending = self.pending
        known = pending.get(body)
        if known is not None and known[0] is not None and known[0] in self._links:
            self._links[known[0]].pending -= 1
        pending[body] = connection, call
        if connection is not None:
            self._links[connection].pending += 1
        return known is None

    def call_in(self, body: bytes) -> Call | None:
        """What these bytes say, if that is known here."""
        _, call = self.pending.get(body, (None, None))
        return call

    def applied(self, body: bytes) -> Pending:
        """Apply sees this pending command. What is known of it: without the connection, if that has ended."""
        pending = self.pending.pop(body)
        connection, call = pending
        if connection is None or connection not in self._links:
            return None, call
        self._links[connection].pending -= 1
        return pending

    def _forget_opening(self, link: Link, connection: int) -> None:
        if link.nonce is not None and self._connection_of_nonce.get(link.nonce) == connection:
            del self._connection_of_nonce[link.nonce]

    def _unbind(self, session: int, connection: int) -> None:
        if self._connection_of_session.get(session) == connection:
            del self._connection_of_session[session]
