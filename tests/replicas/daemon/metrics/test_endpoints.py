# SPDX-License-Identifier: Apache-2.0
"""The health and readiness endpoints, which need no third-party package, and their listen address."""

import asyncio
import socket
import sys
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any

import pytest

from replicas.daemon.disk.log_writer import LogWriter
from replicas.daemon.metrics.endpoints import MISSING, Monitoring
from replicas.daemon.metrics.readings import MetricsReader
from replicas.daemon.settings.address import Address, BadOptions
from replicas.daemon.settings.options import parse
from replicas.daemon.sockets.listener import bind_service
from tests.replicas.daemon.harness import Running


def test_health_endpoints_work_without_prometheus_client(monkeypatch: pytest.MonkeyPatch) -> None:
    """The probes still answer, and /metrics names the missing package."""
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    monkeypatch.delitem(sys.modules, "replicas.daemon.metrics.exposition", raising=False)
    daemon: Any = SimpleNamespace(core=None, log=SimpleNamespace(hangs=False))
    daemon.on_state_discarded = []
    pages = Monitoring(daemon, daemon)._pages
    answers = {path: asyncio.run(make("")) for path, make in pages.items()}  # type: ignore[arg-type]
    assert [(page.status, page.body.decode().strip()) for page in answers.values()] == [
        (HTTPStatus.NOT_IMPLEMENTED, MISSING),
        (HTTPStatus.OK, "ok"),
        (HTTPStatus.SERVICE_UNAVAILABLE, "it is in no group yet"),
    ]


@pytest.mark.parametrize("hangs", [False, True])
def test_hung_disk_makes_a_replica_unready_but_not_unhealthy(
    running: Running, monkeypatch: pytest.MonkeyPatch, hangs: bool
) -> None:
    monkeypatch.setattr(LogWriter, "hangs", hangs)
    run = running.loop.run_until_complete
    pages: Any = Monitoring(running.daemon, running.health)._pages
    assert run(pages["/healthz"]("")).status == HTTPStatus.OK
    assert run(pages["/readyz"]("")).status == (HTTPStatus.SERVICE_UNAVAILABLE if hangs else HTTPStatus.OK)
    figures: Any = run(MetricsReader(running.daemon, running.health).read())
    assert (figures["ready"], figures["worries"]["cannot_store",]) == (not hangs, hangs)
    assert running.health.status()["cannot_store"] == ("its disk does not answer" if hangs else "")


def test_invalid_or_busy_metrics_address_is_refused() -> None:
    for words in (["--metrics", "unix:/run/x"], ["--metrics", "9450"], ["--metrics-names"]):
        with pytest.raises(BadOptions, match=r"--metrics|host:port"):
            parse(words, {"HOME": "/"})
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = Address(*taken.getsockname())
        with pytest.raises(BadOptions, match=f"cannot serve --metrics at {address}: another process listens there"):
            bind_service("--metrics", address)
