# SPDX-License-Identifier: Apache-2.0
"""The page's HTTP server: static files for everybody, and a stream of overviews for the holder of a key.

The key is in the address's fragment, which browsers do not send, and comes here in a header. So it is in no log and no
referrer, and there is no cookie for another site to exploit.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import ipaddress
import time
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING, Final

from dthreading.wire.limits import NAME_BYTES_MAX
from replicas.daemon.page.overview import Overview, PageQuery
from replicas.daemon.process.log_output import log
from replicas.daemon.sockets.http_server import HttpRequest, HttpServer, Parts, Response

if TYPE_CHECKING:
    import ssl
    from collections.abc import Collection

    from replicas.daemon.page.page_keys import PageKeys

__all__ = ["PageServer"]

FILES: Final = {
    "/": ("index.html", "text/html; charset=utf-8"),
    "/page.css": ("page.css", "text/css; charset=utf-8"),
    "/page.js": ("page.js", "text/javascript; charset=utf-8"),
    "/icon.svg": ("icon.svg", "image/svg+xml"),
}
_CONTENTS: Final = {name: Path(__file__).with_name(name).read_bytes() for name, _ in FILES.values()}
"""Read at the start, since the embedded group may outlive the environment that has these files."""

READERS_MAX: Final = 100
"""The most browsers that are served at one time, at a descriptor each. A hidden tab disconnects."""

NO_KEY: Final = Response.of(HTTPStatus.FORBIDDEN, "this takes a key that is still good: `dthreading page` makes one")


class PageServer(HttpServer):
    """Serves the page.

    Args:
        overview: what is shown.
        keys: checks who may see it.
        names: this replica's host names; numeric addresses are always accepted.
        tls: None on loopback.

    """

    head_bytes_max = 32 * 1024
    """A browser sends the cookies of all that has ever run on this host name, whatever its port."""

    def __init__(self, overview: Overview, keys: PageKeys, names: Collection[str], tls: ssl.SSLContext | None) -> None:
        files = {path: functools.partial(self._file, *file) for path, file in FILES.items()}
        super().__init__({**files, "/key": self._key, "/overview": self._overview}, tls)
        self._source = overview
        self._keys = keys
        self._names = {"localhost", *(name.lower() for name in names)}
        self._readers = 0

    async def _file(self, name: str, content_type: str, request: HttpRequest) -> Response:
        return self._misdirected(request) or Response(HTTPStatus.OK, _CONTENTS[name], content_type)

    async def _key(self, request: HttpRequest) -> Response:
        if refusal := self._misdirected(request):
            return refusal
        key = self._keys.redeem(_bearer(request), time.time())
        return Response(HTTPStatus.OK, key.encode()) if key else NO_KEY

    async def _overview(self, request: HttpRequest) -> Response:
        if refusal := self._misdirected(request):
            return refusal
        key = _bearer(request)
        namespaces = self._keys.namespaces(key, time.time())
        if namespaces is None:
            return NO_KEY
        if self._readers >= READERS_MAX:
            return Response.of(HTTPStatus.SERVICE_UNAVAILABLE, f"{READERS_MAX} browsers are here already")
        query = request.query
        opened = (query.get("namespace", ""), query["open"]) if "open" in query else ()
        view = PageQuery(query.get("name", "")[:NAME_BYTES_MAX], namespaces, opened)
        return Response(HTTPStatus.OK, b"", "application/x-ndjson", self._rounds(key, view))

    async def _rounds(self, key: str, view: PageQuery) -> Parts:
        self._readers += 1
        try:
            while self._keys.namespaces(key, time.time()) is not None:
                yield await self._source.document(view)
                await asyncio.sleep(self._source.ends_s - asyncio.get_running_loop().time())
        except ConnectionError:
            return  # the browser shows that, and reconnects
        except Exception:  # noqa: BLE001 - it must not end the replica
            log.exception("the overview cannot be made")
        finally:
            self._readers -= 1

    def _misdirected(self, request: HttpRequest) -> Response | None:
        """Refuses unknown host names, against DNS rebinding: a site that points its name here would share the page's
        origin.
        """
        host = request.headers.get("host", "").lower()
        host = host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0]
        with contextlib.suppress(ValueError):
            ipaddress.ip_address(host)
            return None
        if host in self._names:
            return None
        why = "this replica is not known by that name: use the address that `dthreading page --print` writes"
        return Response.of(HTTPStatus.MISDIRECTED_REQUEST, why)


def _bearer(request: HttpRequest) -> str:
    return request.headers.get("authorization", "").removeprefix("Bearer ")
