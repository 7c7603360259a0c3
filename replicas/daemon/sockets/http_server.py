# SPDX-License-Identifier: Apache-2.0
"""A minimal HTTP server for the metrics and the page: one GET per connection, on the replica's own loop.

Visitors are not authenticated, so requests are limited in size, time and number. An error here is reported to the
visitor, and never ends the replica.
"""

import asyncio
import contextlib
import re
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import parse_qsl

from replicas.daemon.process.log_output import log

if TYPE_CHECKING:
    import ssl


HEAD_BYTES_MAX: Final = 8192
"""The largest request, headers included, unless a server sets its own `head_bytes_max`."""

VISITS_MAX: Final = 64
"""The most concurrent requests: a few monitoring systems and probes, or ten browsers that fetch their files."""

REQUEST_S: Final = 5.0
"""How long a visitor may take to send its request, and likewise for the TLS handshake."""

WRITE_S: Final = 10.0
"""How long the client may take to read the response."""

DISCARD_BYTES_MAX: Final = 65536
"""The most bytes that are read and discarded after a request.

Closing a socket with unread bytes would reset the connection, and the visitor would lose the answer.
"""

_REQUEST_LINE: Final = re.compile(r"([A-Z]+) (/[^\s?]*)\??(\S*) HTTP/1\.[01]\r?\n", re.ASCII)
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
"""The headers of every answer. A browser runs only our files, treats no text as markup, and hides all from others."""

type Chunks = AsyncGenerator[bytes]
"""The chunks of a streamed response."""


class HttpRequest(NamedTuple):
    """The parts of a request that are passed to its handler."""

    query: dict[str, str]
    headers: dict[str, str]
    """By their names in lower case."""


class Response(NamedTuple):
    """An HTTP response."""

    status: HTTPStatus
    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    stream: Chunks | None = None
    """Chunks that are streamed after the body until the visitor disconnects.

    A stream does not count towards VISITS_MAX, so a handler may return one only to a visitor that it has authenticated.
    """

    @classmethod
    def text(cls, status: HTTPStatus, message: str) -> Response:
        """A response whose body is one line of plain text."""
        return cls(status, f"{message}\n".encode())


type RequestHandler = Callable[[HttpRequest], Awaitable[Response]]


class _NoRequest(Exception):
    """The visitor has disconnected without sending anything, as a port probe does."""


class _BadRequest(Exception):
    """The head of a request could not be read."""

    def __init__(self, status: HTTPStatus, message: str) -> None:
        super().__init__(message)
        self.status = status


class HttpServer:
    """Serves a fixed set of paths.

    Args:
        pages: the handler of each path.
        tls: None for plain HTTP.

    """

    head_bytes_max = HEAD_BYTES_MAX

    def __init__(self, pages: Mapping[str, RequestHandler], tls: ssl.SSLContext | None = None) -> None:
        self._pages = pages
        self._tls = tls
        self._visits = 0  # the requests in progress, without the streams
        self._server: asyncio.Server | None = None

    async def open(self, listening: socket.socket) -> None:
        """Starts to serve on the listening socket."""
        self._server = await asyncio.start_server(self._on_connection, sock=listening, limit=self.head_bytes_max)

    def close(self) -> None:
        if self._server is not None:
            self._server.close()

    async def _on_connection(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Handles one connection from start to end."""
        try:
            if self._visits >= VISITS_MAX:
                _write(
                    writer,
                    Response.text(
                        HTTPStatus.SERVICE_UNAVAILABLE, f"the limit of {VISITS_MAX} HTTP connections is reached"
                    ),
                )
                return
            self._visits += 1
            try:
                chunks = await self._serve(reader, writer)
            finally:
                self._visits -= 1
            if chunks is not None:
                await _stream(chunks, reader, writer)
        except OSError, TimeoutError, asyncio.CancelledError:
            writer.transport.abort()  # the visitor has gone or does not read, or we are stopping
        finally:
            writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> Chunks | None:
        """Reads one request and writes the response. Returns the chunks that are still to be streamed, if any."""
        if self._tls is not None:
            await writer.start_tls(self._tls, ssl_handshake_timeout=REQUEST_S)
        try:
            head = await self._read_head(reader)
        except _NoRequest:
            return None
        except _BadRequest as error:
            response = Response.text(error.status, str(error))
            has_body = True
        else:
            response = await self._answer(head)
            has_body = not head.startswith(b"HEAD ")
        _write(writer, response, has_body=has_body)
        if has_body and response.stream is not None:
            return response.stream
        await _finish(reader, writer)
        return None

    async def _read_head(self, reader: asyncio.StreamReader) -> bytes:
        """Returns the request line and the headers. Raises `_NoRequest` or `_BadRequest`."""
        try:
            async with asyncio.timeout(REQUEST_S):
                return await reader.readuntil(b"\r\n\r\n")
        except TimeoutError:
            why = f"no request has come within {REQUEST_S:g} seconds"
            raise _BadRequest(HTTPStatus.REQUEST_TIMEOUT, why) from None
        except asyncio.LimitOverrunError:
            why = f"a request has {self.head_bytes_max} bytes at most"
            raise _BadRequest(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, why) from None
        except asyncio.IncompleteReadError as error:
            if error.partial:
                raise _BadRequest(HTTPStatus.BAD_REQUEST, "the request is incomplete") from None
            raise _NoRequest from None

    async def _answer(self, head: bytes) -> Response:
        """Parses the request line and the headers, and calls the path's handler."""
        text = head.decode("latin-1")
        request_line = _REQUEST_LINE.match(text)
        if request_line is None:
            return Response.text(HTTPStatus.BAD_REQUEST, "this is not an HTTP/1.1 request")
        method, path, query = request_line.groups()
        handler = self._pages.get(path)
        if handler is None:
            return Response.text(HTTPStatus.NOT_FOUND, f"there are {', '.join(self._pages)}")
        if method not in {"GET", "HEAD"}:
            return Response.text(HTTPStatus.METHOD_NOT_ALLOWED, "the method must be GET")
        headers = {name.lower(): value.strip() for name, value in _HEADER.findall(text)}
        try:
            return await handler(HttpRequest(dict(parse_qsl(query)), headers))
        except Exception:  # noqa: BLE001 - it must not end the replica
            log.exception("%s cannot be served", path)
            return Response.text(HTTPStatus.INTERNAL_SERVER_ERROR, "internal error: this replica's log has the details")


def _write(writer: asyncio.StreamWriter, response: Response, *, has_body: bool = True) -> None:
    """Writes the response, except for its stream. `has_body` is False for a HEAD request."""
    lines = [f"HTTP/1.1 {response.status.value} {response.status.phrase}", f"Content-Type: {response.content_type}"]
    if response.stream is None:
        lines.append(f"Content-Length: {len(response.body)}")
    else:
        lines.append("X-Accel-Buffering: no")  # asks a reverse proxy to pass each part on at once
    lines += SECURITY_HEADERS
    if response.status is HTTPStatus.METHOD_NOT_ALLOWED:
        lines.append("Allow: GET, HEAD")
    lines.append("Connection: close")
    data = "\r\n".join(lines).encode() + b"\r\n\r\n"
    if has_body:
        data += response.body
    writer.write(data)


async def _stream(chunks: Chunks, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Writes the chunks until they end or the visitor disconnects."""
    async with contextlib.aclosing(chunks):
        async for chunk in chunks:
            if reader.at_eof():
                return
            writer.write(chunk)
            async with asyncio.timeout(WRITE_S):
                await writer.drain()


async def _finish(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Waits until the response has left, and ends the connection gracefully where it can be half closed."""
    async with asyncio.timeout(WRITE_S):
        await writer.drain()
        if writer.can_write_eof():
            writer.write_eof()
            await _discard_input(reader)


async def _discard_input(reader: asyncio.StreamReader) -> None:
    """Reads until the visitor closes its end, but at most DISCARD_BYTES_MAX bytes."""
    for _ in range(DISCARD_BYTES_MAX // HEAD_BYTES_MAX):
        if not await reader.read(HEAD_BYTES_MAX):
            return
