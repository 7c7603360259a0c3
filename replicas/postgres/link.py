# SPDX-License-Identifier: Apache-2.0
"""Sends the log's requests to the database, over a single connection that never blocks.

The daemon's loop drives it through libpq's non-blocking calls, so no thread stands between a command and its commit.

One request is in flight at a time. Any error closes the connection, and the request is answered with `ConnectionLost`.
Its reason is shown after a mention of the database, so "it" in a reason means the database.
"""

import contextlib
import os
import select
import threading
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

import psycopg
from psycopg import pq
from psycopg.pq.abc import PGresult

from replicas.daemon.process.exits import FatalError
from replicas.postgres.connecting import SETTINGS, UPLOAD_TIMEOUT, DatabaseConnection, Silence, reason
from replicas.postgres.consensus.requests import (
    Answer,
    Append,
    ConnectionLost,
    DatabaseRequest,
    DatabaseView,
    Location,
    Read,
    TakeTerm,
    Written,
)
from replicas.postgres.statements import CAPACITY_MARK, bind_request, note_statement, parse_read
lazy from replicas.daemon.process.loop import Loop

CANCEL_S: Final = 1.0
"""How long it may take to cancel a request, before the next connection is made."""

LARGE_BYTES: Final = 16 * 1024
"""From this size on, a batch needs separate heartbeats. A smaller one arrives in time on any usable link."""

HUGE_BYTES: Final = 2 * 1024 * 1024
"""From this size on, an upload may outlast `idle_session_timeout`, so an extra round trip raises that first."""

UNSEEN_BYTES_PER_S: Final = 1_000_000
"""The assumed speed of a tunnel or proxy, which accepts a batch at once and then forwards it while our socket is
silent. The request's timeout is extended by the time that this takes.
"""

UNSEEN_S_MAX: Final = 10.0
"""The longest extension of a request's timeout."""

REPORT_S: Final = 1.0
"""How often a read is preceded by a *report*, which publishes our capacity and updates the note of `statements.py`."""

_NO_DESCRIPTOR: Final = -1

_SUCCESS: Final = frozenset({pq.ExecStatus.TUPLES_OK, pq.ExecStatus.COMMAND_OK})


@dataclass(slots=True)
class _Backend:
    """An open connection, with the state of its session and of the statement in progress."""

    connection: DatabaseConnection
    location: Location
    batch_bytes: int = 0
    """The size of the batch in the last request, if that had one."""
    has_upload_timeout: bool = False
    """Whether the session's `idle_session_timeout` is `UPLOAD_TIMEOUT`."""
    report_due_s: float = 0.0
    """The time from which the next read is preceded by a report."""
    is_in_preamble: bool = False
    """Whether the statement in progress only precedes the request: it changes that timeout, or is a report."""
    uncommitted_result: PGresult | None = None
    """Received, but not yet known to be committed."""


class PostgresLink:
    """The connection to the database. It is opened by the first request, and again after each loss.

    Its state follows from which of `_backend` and `_request` are set:

    - Neither: disconnected. If `_error` is set, the next request is answered with that loss.
    - Only `_request`: a thread is connecting, or `_report_loss` is scheduled.
    - Both: a statement is in progress.
    - Only `_backend`: idle.

    Args:
        replica: this replica's id.
        connect: makes the connection, and blocks.
        on_answer: called in the loop with the answer to each request, never before `ask` has returned.
        on_fatal_error: called instead, when this process must not go on.

    """

    def __init__(
        self,
        loop: Loop,
        replica: int,
        connect: Callable[[], tuple[DatabaseConnection, Location]],
        on_answer: Callable[[Answer], None],
        on_fatal_error: Callable[[FatalError], None],
    ) -> None:
        self._loop = loop
        self._replica = replica
        self._connect = connect
        self._on_answer = on_answer
        self._on_fatal_error = on_fatal_error
        self._backend: _Backend | None = None
        self._descriptor = _NO_DESCRIPTOR  # our duplicate of the connection's socket
        self._silence = Silence(_NO_DESCRIPTOR, now_s=0.0)  # replaced for each request
        self._abandoned: DatabaseConnection | None = None  # its statement is cancelled before the next connection
        self._request: DatabaseRequest | None = None
        self._error = ""  # why the request, or the next one, is lost
        self.asked_s = 0.0
        """When the last request was sent."""
        self.capacity_bytes = 0
        """The bytes of data that this replica can hold, for the next report."""

    def ask(self, request: DatabaseRequest) -> None:
        """Sends a request. The previous one must have been answered."""
        assert self._request is None
        self._request = request
        if self._backend is not None:
            self._send(self._backend)
        elif self._error:
            # The connection broke while idle. The caller must know, as the next one may lead to another database.
            self._loop.call_soon(self._report_loss)
        else:
            threading.Thread(target=self._dial, name="dthreading-database", daemon=True).start()

    def is_uploading(self, longer_than_s: float) -> bool:
        """Whether a large batch has been on its way for that long."""
        if self._backend is None or self._request is None:
            return False
        return self._backend.batch_bytes >= LARGE_BYTES and self._loop.time() > self.asked_s + longer_than_s

    def check_timeout(self, timeout_s: float) -> None:
        """Gives up a request of which no byte has moved for `timeout_s`. Called periodically."""
        backend = self._backend
        if backend is None or self._request is None:
            return
        limit_s = timeout_s + min(backend.batch_bytes // UNSEEN_BYTES_PER_S, UNSEEN_S_MAX)
        if self._silence.seconds(self._loop.time()) > limit_s:
            backend.connection.fell_silent()
            self._disconnect(f"it has not answered within {limit_s:g} s: is a synchronous standby down?")

    def close(self) -> None:
        """Closes the connection; a pending request gets no answer.

        A connection that is still being made is left to the exit of the process.
        """
        self._request = None
        self._disconnect("")
        if self._abandoned is not None:
            self._abandoned.close()

    # --- connecting

    def _dial(self) -> None:
        """Connects. Runs on a thread of its own."""
        former, self._abandoned = self._abandoned, None
        if former is not None:
            # A backend that waits for a standby misses our disconnection, so each retry would leak a backend.
            with contextlib.closing(former), contextlib.suppress(psycopg.Error):
                former.cancel_safe(timeout=CANCEL_S)
        try:
            report_outcome = partial(self._on_connected, *self._connect())
        except psycopg.Error as error:
            report_outcome = partial(self._disconnect, reason(error))
        except FatalError as error:
            report_outcome = partial(self._on_fatal_error, error)
        with contextlib.suppress(RuntimeError):  # the loop has ended meanwhile
            self._loop.call_soon_threadsafe(report_outcome)

    def _on_connected(self, connection: DatabaseConnection, location: Location) -> None:
        try:
            # libpq closes its descriptor when the connection breaks, before we can remove it from epoll.
            self._descriptor = os.dup(connection.fileno())
        except OSError as error:
            connection.close()
            self._disconnect(str(error))
            return
        self._backend = _Backend(connection, location)
        connection.add_notice_handler(self._on_warning)
        self._loop.sockets.watch(self._descriptor, select.EPOLLIN, self._on_socket_ready)
        if self._request is not None:  # otherwise `close` was called meanwhile
            self._send(self._backend)

    def _on_warning(self, warning: psycopg.errors.Diagnostic) -> None:
        """Fails the request on any warning, such as that a commit "might not have been replicated to the standby"."""
        self._error = warning.message_primary or "it gave a warning"

    def _disconnect(self, why: str) -> None:
        """Drops the connection, and has the pending request answered with `ConnectionLost`."""
        if not self._error:  # the first reason counts
            self._error = why
        backend, self._backend = self._backend, None
        if backend is not None:
            connection = backend.connection
            self._loop.sockets.forget(self._descriptor)
            os.close(self._descriptor)
            if connection.pgconn.transaction_status == pq.TransactionStatus.ACTIVE:
                self._abandoned = connection
            else:
                connection.close()
        if self._request is not None:
            self._loop.call_soon(self._report_loss)

    def _report_loss(self) -> None:
        why, self._error = self._error, ""
        if self._request is not None:
            self._request = None
            self._on_answer(ConnectionLost(why))

    # --- a request

    def _send(self, backend: _Backend) -> None:
        """Starts the request's statement, or else its preamble, after which `_advance` calls this method again."""
        assert self._request is not None
        connection = backend.connection
        self.asked_s = self._loop.time()
        self._silence = Silence(self._descriptor, self.asked_s)
        backend.batch_bytes = 0
        if type(self._request) is Append:
            backend.batch_bytes = len(self._request.batch.entries)
        preamble = self._next_preamble(backend)
        backend.is_in_preamble = bool(preamble)
        try:
            if preamble:
                connection.pgconn.send_query(preamble.encode())
            else:
                statement = bind_request(self._request, connection.group, self._replica, backend.location)
                connection.pgconn.send_query_prepared(*statement, pq.Format.BINARY)
            if connection.pgconn.flush():  # true while some bytes are unsent
                self._loop.sockets.watch_for(self._descriptor, select.EPOLLIN | select.EPOLLOUT)
        except psycopg.Error as error:
            self._disconnect(reason(error))

    def _next_preamble(self, backend: _Backend) -> str:
        """Returns the SQL that must run before the request, if any, and records that it is sent."""
        is_huge = backend.batch_bytes >= HUGE_BYTES
        if is_huge != backend.has_upload_timeout:
            backend.has_upload_timeout = is_huge
            return f"SET idle_session_timeout = '{UPLOAD_TIMEOUT if is_huge else SETTINGS['idle_session_timeout']}'"
        if type(self._request) is TakeTerm:  # it may record a new timeline, which the note has to name
            backend.report_due_s = 0.0
        # On a slow link a report may take longer than `REPORT_S`, and the read must still have its turn.
        elif type(self._request) is Read and self.asked_s >= backend.report_due_s and not backend.is_in_preamble:
            backend.report_due_s = self.asked_s + REPORT_S
            name = f"{backend.connection.application_name}{CAPACITY_MARK}{self.capacity_bytes}"
            return f"SET application_name = '{name}'; {note_statement(backend.location)}"
        return ""

    def _on_socket_ready(self, events: int) -> None:
        """Continues the statement in progress, and delivers the answer once it is complete."""
        backend = self._backend
        assert backend is not None
        self._silence.since_s = self._loop.time()
        try:
            answer = self._advance(backend, events)
        except psycopg.Error as error:
            self._disconnect(reason(error))
            return
        if answer is None:
            return
        if type(answer) is DatabaseView:
            # Adopting any id is safe: `DatabaseLog` stops writing when it reads that of an unrelated group.
            backend.connection.group = answer.group
        self._request = None
        self._on_answer(answer)

    def _advance(self, backend: _Backend, events: int) -> Answer | None:
        """Returns the answer to the request; None until it is complete."""
        result = self._receive(backend, events)
        if result is None:
            return None
        if backend.is_in_preamble:  # this is the result of the preamble, so the request itself follows
            self._send(backend)
            return None
        if type(self._request) is Read:
            return parse_read(result, backend.location)
        return Written(result.command_tuples == 1)  # no row is affected if the condition did not hold

    def _receive(self, backend: _Backend, events: int) -> PGresult | None:
        """Returns the result once its transaction has committed, and None until then.

        libpq delivers the result before the commit, which may still fail or warn. Passing it on at once could answer a
        client whose entry is then lost.
        """
        libpq = backend.connection.pgconn
        if events & select.EPOLLOUT and not libpq.flush():
            self._loop.sockets.watch_for(self._descriptor, select.EPOLLIN)
        libpq.consume_input()
        while self._request is not None and not libpq.is_busy():
            result = libpq.get_result()
            if result is None:  # the transaction has ended
                committed, backend.uncommitted_result = backend.uncommitted_result, None
                if self._error or committed is None:
                    # If `_error` is set, `_disconnect` reports that instead of this text.
                    raise psycopg.OperationalError("it gave no answer")
                return committed
            if result.status not in _SUCCESS and not self._error:
                message = " ".join(result.get_error_message().split())
                self._error = message or "the statement failed without a message"
            backend.uncommitted_result = result
        return None
