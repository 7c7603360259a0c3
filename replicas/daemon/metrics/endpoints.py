# SPDX-License-Identifier: Apache-2.0
"""Serves the HTTP endpoints of `--metrics`: /metrics, /healthz and /readyz.

`Monitoring` answers them in the replica's event loop. A server with a database may take long to get that far, so
`StartupProbes` answers on the same port until then.
"""

import asyncio
import socket
import threading
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from dthreading._system.signal_masks import block_signals
from replicas.daemon.metrics.readings import MetricsReader
from replicas.daemon.process.log_output import log
from replicas.daemon.readiness import why_unready
from replicas.daemon.sockets.http_server import HttpRequest, HttpServer, Response

if TYPE_CHECKING:
    from replicas.daemon.health_check import HealthCheck
    from replicas.daemon.metrics.exposition import Exposition
    from replicas.daemon.server import Daemon


MISSING: Final = "/metrics needs one more package here: pip install prometheus_client"


class Monitoring(HttpServer):
    """Serves the endpoints. Only /metrics needs `prometheus_client`."""

    def __init__(self, daemon: Daemon, health: HealthCheck) -> None:
        super().__init__({"/metrics": self._metrics, "/healthz": _healthy, "/readyz": self._readiness})
        self._daemon = daemon
        self._reader = MetricsReader(daemon, health)
        self._exposition: Exposition | None = None
        try:
            from replicas.daemon.metrics.exposition import Exposition  # noqa: PLC0415 - an optional dependency
        except ImportError:
            log.warning("%s", MISSING)
        else:
            self._exposition = Exposition()

    async def _metrics(self, request: HttpRequest) -> Response:
        if self._exposition is None:
            return Response.text(HTTPStatus.NOT_IMPLEMENTED, MISSING)
        figures = await self._reader.read()
        body, content_type = self._exposition.write(figures, request.headers.get("accept", ""))
        return Response(HTTPStatus.OK, body, content_type)

    async def _readiness(self, _: HttpRequest) -> Response:
        if why := why_unready(self._daemon.core, disk_hangs=self._daemon.log.hangs):
            return Response.text(HTTPStatus.SERVICE_UNAVAILABLE, why)
        return Response.text(HTTPStatus.OK, "ready")


STARTING: Final = "it is waiting for its database, or loading the group's state"


class StartupProbes:
    """Reports a starting server as healthy but not ready, between `start` and `stop`.

    The replica's event loop does not run while the server waits for its database and loads its state from there, so a
    thread answers. A supervisor would otherwise restart a healthy server.
    """

    def __init__(self) -> None:
        self._running: tuple[asyncio.AbstractEventLoop, threading.Thread] | None = None
        self._stopping = asyncio.Event()

    def start(self, listening: socket.socket) -> None:
        """Begins to answer on a duplicate of the socket, so that the port stays open after `stop`."""
        loop = asyncio.SelectorEventLoop()  # Windows' default loop would take over the wakeup descriptor for signals
        thread = threading.Thread(target=self._run, args=(loop, listening.dup()), name="dthreading-probes", daemon=True)
        thread.start()
        self._running = loop, thread

    def stop(self) -> None:
        """Ends the thread, if it runs."""
        if self._running is None:
            return
        loop, thread = self._running
        self._running = None
        loop.call_soon_threadsafe(self._stopping.set)
        thread.join()

    def _run(self, loop: asyncio.AbstractEventLoop, listening: socket.socket) -> None:
        block_signals()  # a stop signal must interrupt the main thread's wait
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(self._serve(listening))

    async def _serve(self, listening: socket.socket) -> None:
        server = HttpServer({"/metrics": _unavailable, "/healthz": _healthy, "/readyz": _unavailable})
        await server.open(listening)
        await self._stopping.wait()
        server.close()


async def _healthy(_: HttpRequest) -> Response:
    """Answers /healthz. Any answer shows that the event loop is running."""
    return Response.text(HTTPStatus.OK, "ok")


async def _unavailable(_: HttpRequest) -> Response:
    return Response.text(HTTPStatus.SERVICE_UNAVAILABLE, STARTING)
