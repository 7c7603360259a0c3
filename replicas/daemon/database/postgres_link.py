# SPDX-License-Identifier: Apache-2.0
"""The one connection that carries the log's requests. The daemon's loop drives it through libpq's non-blocking calls,
so no thread stands between a command and its commit.
"""

from __future__ import annotations

import contextlib
import os
import select
import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import psycopg
from psycopg import pq

from replicas.daemon.database.silence import Silence
from replicas.daemon.database.tables import SETTINGS, UPLOAD_TIMEOUT, DatabaseConnection, reason
from replicas.daemon.process.exits import FatalError
from replicas.database.requests import (
    Answer,
    Append,
    Confirm,
    ConnectionLost,
    DatabaseRequest,
    Doubt,
    EntryBatch,
    Found,
    Location,
    Read,
    Take,
    Written,
)
from replicas.paxos.values import Member

if TYPE_CHECKING:
    from psycopg.pq.abc import PGresult

    from replicas.daemon.process.loop import Loop

__all__ = ["PostgresLink"]

CANCEL_S: Final = 1.0
"""How long it may take to cancel a request, before the next connection is made."""

LARGE_BYTES: Final = 16 * 1024
"""A smaller batch arrives within a heartbeat on any usable link."""

HUGE_BYTES: Final = 2 * 1024 * 1024
"""A larger batch may take longer than `idle_session_timeout`, which is raised for it at the cost of a round trip."""

UNSEEN_BYTES_PER_S: Final = 1_000_000
UNSEEN_S_MAX: Final = 10.0
"""A tunnel or proxy accepts megabytes at once and passes them on unseen, so a batch adds to the silence allowed."""

_GOOD: Final = frozenset({pq.ExecStatus.TUPLES_OK, pq.ExecStatus.COMMAND_OK})


class PostgresLink:
    """The connection to the database. It connects when it is asked something.

    Args:
        replica: who asks.
        connect: makes the connection, and blocks.
        answered: called in the loop with the answer to each request, never before `ask` has returned.
        refused: called instead, when this process must not go on.

    """

    def __init__(
        self,
        loop: Loop,
        replica: int,
        connect: Callable[[], tuple[DatabaseConnection, Location]],
        answered: Callable[[Answer], None],
        refused: Callable[[FatalError], None],
    ) -> None:
        self._loop, self._replica, self._connect, self._answered, self._refused = (
            loop,
            replica,
            connect,
            answered,
            refused,
        )
        self._connection: DatabaseConnection | None = None
        self._given_up: DatabaseConnection | None = None
        self._location = Location("", "")
        self._descriptor = -1
        self._request: DatabaseRequest | None = None
        self._result: PGresult | None = None
        self._error = ""  # why the request, or the next one, is lost
        self._silence = Silence(-1, 0.0)
        self._batch_bytes = 0  # the size of the request's batch
        self._allows_huge = False  # whether the session has `UPLOAD_TIMEOUT`
        self._sets_timeout = False  # whether the statement in progress changes that, ahead of the request
        self.asked_s = 0.0
        """When the last request was sent."""

    def ask(self, request: DatabaseRequest) -> None:
        """Sends a request. The previous one must have been answered."""
        assert self._request is None
        self._request = request
        if self._connection is not None:
            self._send(self._connection)
        elif self._error:  # the next connection may lead to another database
            self._loop.call_soon(self._lost)
        else:
            threading.Thread(target=self._dial, name="dthreading-database", daemon=True).start()

    def is_uploading(self, longer_than_s: float) -> bool:
        """Whether a large batch has been on its way for that long."""
        is_pending = self._connection is not None and self._request is not None
        return is_pending and self._batch_bytes >= LARGE_BYTES and self._loop.time() > self.asked_s + longer_than_s

    def check_timeout(self, patience_s: float) -> None:
        """Gives up a request of which no byte has moved for `patience_s`. Called periodically."""
        if self._connection is None or self._request is None:
            return
        patience_s += min(self._batch_bytes // UNSEEN_BYTES_PER_S, UNSEEN_S_MAX)
        if self._silence.seconds(self._loop.time()) > patience_s:
            self._connection.fell_silent()
            self._break(f"it has not answered within {patience_s:g} s: is a standby down that commits wait for?")

    def close(self) -> None:
        """Closes the connection; a pending request gets no answer."""
        self._request = None
        self._break("")
        if self._given_up is not None:
            self._given_up.close()

    # --- connecting

    def _dial(self) -> None:
        """Connects. Runs on a thread of its own."""
        former, self._given_up = self._given_up, None
        if former is not None:
            # A backend that waits for a standby does not see that we are gone: each try would leave one behind.
            with contextlib.closing(former), contextlib.suppress(psycopg.Error):
                former.cancel_safe(timeout=CANCEL_S)
        with contextlib.suppress(RuntimeError):  # the loop has ended meanwhile
            try:
                self._loop.call_soon_threadsafe(self._connected, *self._connect())
            except psycopg.Error as error:
                self._loop.call_soon_threadsafe(self._break, reason(error))
            except FatalError as error:
                self._loop.call_soon_threadsafe(self._refused, error)

    def _connected(self, connection: DatabaseConnection, location: Location) -> None:
        self._connection, self._location, self._allows_huge = connection, location, False
        connection.add_notice_handler(self._warned)
        # libpq closes its descriptor when the connection breaks, before we can remove it from epoll.
        self._descriptor = os.dup(connection.fileno())
        self._loop.sockets.watch(self._descriptor, select.EPOLLIN, self._ready)
        if self._request is not None:
            self._send(connection)

    def _warned(self, warning: psycopg.errors.Diagnostic) -> None:
        """Any warning fails the request, such as that a commit "might not have been replicated to the standby"."""
        self._error = warning.message_primary or "it gave a warning"

    def _break(self, why: str) -> None:
        connection, self._connection, self._result, self._error = self._connection, None, None, self._error or why
        if connection is not None:
            self._loop.sockets.forget(self._descriptor)
            os.close(self._descriptor)
            if connection.pgconn.transaction_status == pq.TransactionStatus.ACTIVE:
                self._given_up = connection
            else:
                connection.close()
        if self._request is not None:
            self._loop.call_soon(self._lost)

    def _lost(self) -> None:
        why, self._error = self._error, ""
        if self._request is not None:
            self._request = None
            self._answered(ConnectionLost(why))

    # --- a request

    def _send(self, connection: DatabaseConnection) -> None:
        values: tuple[int | str | bytes, ...]
        match self._request:
            case Append(term, batch, begins):
                name, values = b"begin" if begins else b"append", (term, *batch)
            case Confirm(term):
                name, values = b"confirm", (term,)
            case Read(after):
                name, values = b"read", (after, self._replica)
            case Take(former, term, leader, doubt):
                name, values = b"take", (former, term, leader, int(doubt), *self._location)
            case _:
                raise AssertionError(self._request)
        values = (connection.group, *values)
        formats = [int(type(value) is bytes) for value in values]
        words = [value if isinstance(value, bytes) else str(value).encode() for value in values]
        self.asked_s = self._loop.time()
        self._silence = Silence(self._descriptor, self.asked_s)
        self._batch_bytes = len(self._request.batch.entries) if type(self._request) is Append else 0
        self._sets_timeout = self._allows_huge != (self._batch_bytes >= HUGE_BYTES)
        try:
            if self._sets_timeout:
                self._allows_huge = not self._allows_huge
                timeout = UPLOAD_TIMEOUT if self._allows_huge else SETTINGS["idle_session_timeout"]
                connection.pgconn.send_query(f"SET idle_session_timeout = '{timeout}'".encode())
            else:
                connection.pgconn.send_query_prepared(b"dthreading_" + name, words, formats, pq.Format.BINARY)
            if connection.pgconn.flush():
                self._loop.sockets.watch_for(self._descriptor, select.EPOLLIN | select.EPOLLOUT)
        except psycopg.Error as error:
            self._break(reason(error))

    def _ready(self, events: int) -> None:
        assert self._connection is not None
        self._silence.since_s = self._loop.time()
        try:
            result = self._receive(self._connection.pgconn, events)
            if result is None:
                return
            if self._sets_timeout:
                self._send(self._connection)
                return
            answer = self._found(result) if type(self._request) is Read else Written(result.command_tuples == 1)
        except psycopg.Error as error:
            self._break(reason(error))
            return
        if type(answer) is Found:  # `DatabaseLog` writes nothing more if it is not its group
            self._connection.group = answer.group
        self._request = None
        self._answered(answer)

    def _receive(self, libpq: pq.abc.PGconn, events: int) -> PGresult | None:
        """The result, once its transaction has ended well. libpq delivers it before the commit, which may still fail or
        warn.
        """
        if events & select.EPOLLOUT and not libpq.flush():
            self._loop.sockets.watch_for(self._descriptor, select.EPOLLIN)
        libpq.consume_input()
        while self._request is not None and not libpq.is_busy():
            result = libpq.get_result()
            if result is None:
                result, self._result = self._result, None
                if self._error or result is None:
                    raise psycopg.OperationalError("it gave no answer")
                return result
            if result.status not in _GOOD:
                self._error = self._error or " ".join(result.get_error_message().split()) or "it broke off"
            self._result = result
        return None

    def _found(self, result: PGresult) -> Found:
        if not (result.ntuples and result.get_value(0, 0) == bytes(4)):
            raise psycopg.OperationalError("the table dthreading_group is empty")
        kinds: tuple[list[tuple[list[int], bytes]], ...] = [], [], []
        groups, servers, batches = kinds
        for row in range(result.ntuples):
            kind, numbers, data = (bytes(result.get_value(row, column) or b"") for column in range(3))
            kinds[kind[-1]].append(([*map(int, numbers[1:-1].split(b","))], data))
        (term, leader, doubt, synchronous, waits, snapshot, last, chain, beat, busy), words = groups[0]
        group, system, timeline, table = words.decode().split("\n")
        if not self._location.system.endswith(f"/{table}"):  # a dump was restored in one transaction
            raise psycopg.OperationalError("its tables were replaced")
        return Found(
            group=group,
            term=term,
            leader=leader,
            beat=beat,
            busy=bool(busy),
            doubt=Doubt(doubt),
            recorded=Location(system, timeline),
            here=self._location,
            synchronous=bool(synchronous),
            waits=bool(waits),
            servers=tuple((Member(server, address.decode(), b""), knows) for (server, knows), address in servers),
            snapshot=snapshot,
            last=last,
            chain=chain,
            batches=tuple(EntryBatch(first, end, linked, entries) for (first, end, linked), entries in batches),
        )
