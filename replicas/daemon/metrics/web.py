# SPDX-License-Identifier: Apache-2.0
"""As much of HTTP as monitoring systems and the page need: one GET a connection. On the replica's own loop.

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

from replicas.daemon.log_output import log

if TYPE_CHECKING:
    import socket
    import ssl

__all__ = ["Page", "Parts", "Request", "Web"]

HEAD_BYTES_MAX: Final = 8192
"""The largest request, headers included; browsers with many cookies send the most."""

VISITS_MAX: Final = 64
"""Concurrent requests: a few monitoring systems and probes, or ten browsers that fetch their files in parallel."""

ASK_S: Final = 5.0
"""From a connection to the end of its request."""

TAKE_S: Final = 10.0
"""For the reader to take the answer."""

LAST_BYTES_MAX: Final = 65536
"""How much is read and discarded after a request: closing with unread bytes would reset the connection, and lose the
answer.
"""

_REQUEST: Final = re.compile(r"([A-Z]+) (/[^\s?]*)\??(\S*) HTTP/1\.[01]\r?\n", re.ASCII)
_HEADER: Final = re.compile(r"\n([\w-]+):([^\r\n]*)")

POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none';"
    " form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
)

GUARDS: Final = (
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


class Request(NamedTuple):
    """An HTTP request."""

    query: dict[str, str]
    headers: dict[str, str]
    """By their names in lower case."""


class Page(NamedTuple):
    """An HTTP response."""

    status: HTTPStatus
    body: bytes
    content_type: str = "text/plain; charset=utf-8"
    more: Parts | None = None
    """Streamed after the body, for as long as the reader stays. That reader is authenticated, and does not count as a
    visit.
    """

    @classmethod
    def of(cls, status: HTTPStatus, sentence: str) -> Page:
        """A line of text."""
        return cls(status, f"{sentence}\n".encode())


class Web:
    """Serves pages.

    Args:
        pages: by path, what makes each.
        tls: what encrypts; None: nothing does.

    """

    def __init__(
        self, pages: Mapping[str, Callable[[Request], Awaitable[Page]]], tls: ssl.SSLContext | None = None
    ) -> None:
        self._pages = pages
        self._tls = tls
        self._visits = 0
        self._server: asyncio.Server | None = None

    async def open(self, listening: socket.socket) -> None:
        """Serve whoever comes there."""
        self._server = await asyncio.start_server(self._visited, sock=listening, limit=HEAD_BYTES_MAX)

    def close(self) -> None:
        """Serve nobody any more."""
        if self._server is not None:
            self._server.close()

    async def _visited(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            if self._visits >= VISITS_MAX:
                _write(writer, Page.of(HTTPStatus.SERVICE_UNAVAILABLE, f"{VISITS_MAX} visitors are here already"))
                return
            self._visits += 1
            try:
                more = await self._serve(reader, writer)
            finally:
                self._visits -= 1
            if more is not None:
                await _pour(more, reader, writer)
        except (OSError, TimeoutError, asyncio.CancelledError):
            writer.transport.abort()  # the visitor has gone or does not read, or we are stopping
        finally:
            writer.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> Parts | None:
        """Returns what is still to be sent."""
        if self._tls is not None:
            await writer.start_tls(self._tls, ssl_handshake_timeout=ASK_S)
        try:
            async with asyncio.timeout(ASK_S):
                head = await reader.readuntil(b"\r\n\r\n")
        except TimeoutError:
            page, head = Page.of(HTTPStatus.REQUEST_TIMEOUT, f"no request has come within {ASK_S:g} seconds"), b""
        except asyncio.LimitOverrunError:
            why = f"a request has {HEAD_BYTES_MAX} bytes at most"
            page, head = Page.of(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, why), b""
        except asyncio.IncompleteReadError as error:
            if not error.partial:
                return None  # somebody looked whether the port is open
            page, head = Page.of(HTTPStatus.BAD_REQUEST, "the request has no end"), b""
        else:
            page = await self._answer(head)
        has_body = not head.startswith(b"HEAD ")
        _write(writer, page, has_body=has_body)
        if has_body and page.more is not None:
            return page.more
        async with asyncio.timeout(TAKE_S):
            await writer.drain()
            if writer.can_write_eof():
                writer.write_eof()
                await _forget(reader)
        return None

    async def _answer(self, head: bytes) -> Page:
        text = head.decode("latin-1")
        request = _REQUEST.match(text)
        if request is None:
            return Page.of(HTTPStatus.BAD_REQUEST, "this is no request of HTTP/1.1")
        method, path, query = request.groups()
        make = self._pages.get(path)
        if make is None:
            return Page.of(HTTPStatus.NOT_FOUND, f"there are {', '.join(self._pages)}")
        if method not in {"GET", "HEAD"}:
            return Page.of(HTTPStatus.METHOD_NOT_ALLOWED, "pages are read here: GET")
        headers = {name.lower(): value.strip() for name, value in _HEADER.findall(text)}
        try:
            return await make(Request(dict(parse_qsl(query)), headers))
        except Exception:  # noqa: BLE001 - it must not end the replica
            log.exception("%s cannot be served", path)
            return Page.of(HTTPStatus.INTERNAL_SERVER_ERROR, "an error of ours: this replica's log has the details")


def _write(writer: asyncio.StreamWriter, page: Page, *, has_body: bool = True) -> None:
    lines = (
        f"HTTP/1.1 {page.status.value} {page.status.phrase}",
        f"Content-Type: {page.content_type}",
        f"Content-Length: {len(page.body)}" if page.more is None else "X-Accel-Buffering: no",
        *GUARDS,
        *(["Allow: GET, HEAD"] if page.status is HTTPStatus.METHOD_NOT_ALLOWED else []),
        "Connection: close",
    )
    writer.write("\r\n".join((*lines, "", "")).encode() + (page.body if has_body else b""))


async def _pour(parts: Parts, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    async with contextlib.aclosing(parts):
        async for part in parts:
            if reader.at_eof():
                return
            writer.write(part)
            async with asyncio.timeout(TAKE_S):
                await writer.drain()


async def _forget(reader: asyncio.StreamReader) -> None:
    for _ in range(LAST_BYTES_MAX // HEAD_BYTES_MAX):
        if not await reader.read(HEAD_BYTES_MAX):
            return
