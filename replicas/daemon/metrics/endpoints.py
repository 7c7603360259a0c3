# SPDX-License-Identifier: Apache-2.0
"""`--metrics`: the HTTP endpoints /metrics, /healthz and /readyz."""

from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from replicas.daemon.metrics.figures import FigureReader
from replicas.daemon.process.log_output import log
from replicas.daemon.readiness import why_unready
from replicas.daemon.sockets.http_server import HttpRequest, HttpServer, Response

if TYPE_CHECKING:
    from replicas.daemon.health_check import HealthCheck
    from replicas.daemon.metrics.exposition import Exposition
    from replicas.daemon.server import Daemon

__all__ = ["Monitoring"]

MISSING: Final = "/metrics needs one more package here: pip install prometheus_client"


class Monitoring(HttpServer):
    """Serves the endpoints. Only /metrics needs `prometheus_client`."""

    def __init__(self, daemon: Daemon, health: HealthCheck) -> None:
        super().__init__({"/metrics": self._metrics, "/healthz": self._health, "/readyz": self._readiness})
        self._daemon = daemon
        self._reader = FigureReader(daemon, health)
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

    async def _health(self, _: HttpRequest) -> Response:
        """An answer shows that the loop is running."""
        return Response.text(HTTPStatus.OK, "ok")

    async def _readiness(self, _: HttpRequest) -> Response:
        if why := why_unready(self._daemon.core, disk_hangs=self._daemon.log.hangs):
            return Response.text(HTTPStatus.SERVICE_UNAVAILABLE, why)
        return Response.text(HTTPStatus.OK, "ready")
