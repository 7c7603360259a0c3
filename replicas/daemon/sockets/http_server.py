# SPDX-License-Identifier: Apache-2.0
"""A minimal HTTP server for the metrics and the page: one GET per connection, on the replica's own loop.

Visitors are not authenticated, so requests are limited in size, time and number. An error here is reported to the
visitor, and never ends the replica.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias
from urllib.parse import parse_qsl

from replicas.daemon.process.log_output import log

if TYPE_CHECKING:
    import socket
    import ssl

__all__ = ["HttpRequest", "HttpServer", "Parts", "Response"]

HEAD_BYTES_MAX: Final = 8192
"""The largest request, headers included, unless a server sets its own `head_bytes_max`."""

VISITS_MAX: Final = 64
"""Concurrent requests: a few monitoring systems and probes, or ten browsers that fetch their files in parallel."""

REQUEST_S: Final = 5.0
"""From the connection to the end of its request."""

WRITE_S: Final = 10.0
"""How long the client may take to read the response."""

DISCARD_BYTES_MAX: Final = 65536
"""How much is read and discarded after a request: closing with unread bytes would reset the connection, and lose the
answer.
"""

_REQUEST: Final = re.compile(r"([A-Z]+) (/[^\s?]*)\??(\S*) HTTP/1\.[01]\r?\n", re.ASCII)
_HEADER: Final = re.compile(r"\n([\w-]+):([^\r\n]*)")

POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none';"
    " form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
)

SECURITY_HEADERS: Final = (
    f"Content-Security-Policy: {POLICY}",
    "Cross-Origin-Opener-Policy: same-origin",
    "Cross-Origin-Resource-Policy: same-origin",
    "Referrer-Policy: no-referrer",
    "X-Content-Type-Options: nosniff",
    "Cache-Control: no-store",
)
"""Security headers of every answer: a browser runs only our files, treats no text as markup, and shows nothing to other
sites.
"""

Parts: TypeAlias = AsyncGenerator[bytes, None]


class HttpRequest(NamedTuple):
    """An HTTP request."""

    query: dict[str, str]
    headers: dict[str, str]
    """By their names in lower case."""


class Response(NamedTuple):
    """An HTTP response."""

    status: HTTPStatus
    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    more: Parts | None = None
    """Streamed after the body, for as long as the reader stays. That reader is authenticated, and does not count as a
    visit.
    """

    @classmethod
    def of(cls, status: HTTPStatus, message: str) -> Response:
        """A line of text."""
        return cls(status, f"{message}\n".encode())


class HttpServer:
    """Serves a fixed set of paths.

    Args:
        pages: the handler of each path.
        tls: None for plain HTTP.

    """

    head_bytes_max = HEAD_BYTES_MAX

    def __init__(
        self, pages: Mapping[str, Callable[[HttpRequest], Awaitable[Response]]], tls: ssl.SSLContext | None = None
    ) -> None:
        self._pages = pages
        self._tls = tls
        self._visits = 0
        self._server: asyncio.Server | None = None

    async def open(self, listening: socket.socket) -> None:
        self._server = await asyncio.start_server(self._connected, sock=listening, limit=self.head_bytes_max)

    def close(self) -> None:
        if self._server is not None:
            self._server.close()

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            if self._visits >= VISITS_MAX:
                _write(writer, Response.of(HTTPStatus.SERVICE_UNAVAILABLE, f"{VISITS_MAX} visitors are here already"))
                return
            self._visits += 1
            try:
                more = await self._serve(reader, writer)
            finally:
                self._visits -= 1
            if more is not None:
                await _stream(more, reader, writer)
        except (OSError, TimeoutError, asyncio.CancelledError):
            writer.transport.abort()  # the visitor has gone or does not read, or we are stopping
        finally:
            writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> Parts | None:
        """Returns the parts that are still to be streamed."""
        if self._tls is not None:
            await writer.start_tls(self._tls, ssl_handshake_timeout=REQUEST_S)
        try:
            async with asyncio.timeout(REQUEST_S):
                head = await reader.readuntil(b"\r\n\r\n")
        except TimeoutError:
            response, head = (
                Response.of(HTTPStatus.REQUEST_TIMEOUT, f"no request has come within {REQUEST_S:g} seconds"),
                b"",
            )
        except asyncio.LimitOverrunError:
            why = f"a request has {self.head_bytes_max} bytes at most"
            response, head = Response.of(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, why), b""
        except asyncio.IncompleteReadError as error:
            if not error.partial:
                return None  # a port probe
            response, head = Response.of(HTTPStatus.BAD_REQUEST, "the request has no end"), b""
        else:
            response = await self._answer(head)
        has_body = not head.startswith(b"HEAD ")
        _write(writer, response, has_body=has_body)
        if has_body and response.more is not None:
            return response.more
        async with asyncio.timeout(WRITE_S):
            await writer.drain()
            if writer.can_write_eof():
                writer.write_eof()
                await _discard_input(reader)
        return None

    async def _answer(self, head: bytes) -> Response:
        text = head.decode("latin-1")
        request = _REQUEST.match(text)
        if request is None:
            return Response.of(HTTPStatus.BAD_REQUEST, "this is no request of HTTP/1.1")
        method, path, query = request.groups()
        make = self._pages.get(path)
        if make is None:
            return Response.of(HTTPStatus.NOT_FOUND, f"there are {', '.join(self._pages)}")
        if method not in {"GET", "HEAD"}:
            return Response.of(HTTPStatus.METHOD_NOT_ALLOWED, "pages are read here: GET")
        headers = {name.lower(): value.strip() for name, value in _HEADER.findall(text)}
        try:
            return await make(HttpRequest(dict(parse_qsl(query)), headers))
        except Exception:  # noqa: BLE001 - it must not end the replica
            log.exception("%s cannot be served", path)
            return Response.of(HTTPStatus.INTERNAL_SERVER_ERROR, "an error of ours: this replica's log has the details")


def _write(writer: asyncio.StreamWriter, response: Response, *, has_body: bool = True) -> None:
    lines = (
        f"HTTP/1.1 {response.status.value} {response.status.phrase}",
        f"Content-Type: {response.content_type}",
        f"Content-Length: {len(response.body)}" if response.more is None else "X-Accel-Buffering: no",
        *SECURITY_HEADERS,
        *(["Allow: GET, HEAD"] if response.status is HTTPStatus.METHOD_NOT_ALLOWED else []),
        "Connection: close",
    )
    writer.write("\r\n".join((*lines, "", "")).encode() + (response.body if has_body else b""))


async def _stream(parts: Parts, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    async with contextlib.aclosing(parts):
        async for part in parts:
            if reader.at_eof():
                return
            writer.write(part)
            async with asyncio.timeout(WRITE_S):
                await writer.drain()


async def _discard_input(reader: asyncio.StreamReader) -> None:
    for _ in range(DISCARD_BYTES_MAX // HEAD_BYTES_MAX):
        if not await reader.read(HEAD_BYTES_MAX):
            return
