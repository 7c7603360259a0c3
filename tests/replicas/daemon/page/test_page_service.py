# SPDX-License-Identifier: Apache-2.0
"""The queries `page` and `overview`."""

import json
import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from dthreading.wire.messages import MoveOn, Query, QueryAnswer
from replicas.daemon.page.overview import IDLE_S
from replicas.daemon.page.page_server import PATTERNS_BYTES_MAX
from replicas.daemon.settings.address import BadOptions
from replicas.replica.admin import queries
from tests.replicas.daemon.harness import Running


def test_page_of_local_group_opens_once_on_loopback(running: Running) -> None:
    operator = running.operator()
    first, second = operator.query("page"), operator.query("page")
    assert first["url"].startswith("http://127.0.0.1:")
    assert first["url"] == second["url"]
    assert first["ticket"] != second["ticket"]
    assert first["fingerprint"] == ""


def test_page_with_oversized_patterns_is_refused(running: Running) -> None:
    assert "bytes at most" in running.operator().query("page", "x" * PATTERNS_BYTES_MAX)["refused"]


def test_start_with_port_in_use_raises_bad_options(start_daemon: Callable[..., Running]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        running = start_daemon("--page", "{}:{}".format(*taken.getsockname()))
        with pytest.raises(BadOptions, match="cannot serve --page"):
            running.page.start()


def test_overview_query_filters_by_name(running: Running) -> None:
    client = running.client()
    client.acquire("orders")
    client.acquire("stock")
    document = json.loads(running.operator().query("overview", "sto"))
    assert [entry["name"] for entry in document["objects"]] == ["stock"]


def test_overview_waits_for_slow_searches_and_keeps_command_from_timing_out(
    running: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A filter needs two searches, which together outlast the time after which the cache counts as idle."""
    client = running.client()
    client.acquire("orders")
    client.acquire("stock")
    search = queries.search_objects
    slow: list[float] = []

    def search_slowly(*arguments: Any) -> Iterator[Any]:
        ends_s = running.loop.time() + 7
        slow.append(ends_s)
        while running.loop.time() < ends_s:
            yield None
        yield from search(*arguments)

    monkeypatch.setattr(queries, "search_objects", search_slowly)
    monkeypatch.setattr(queries, "SEARCHED_AT_ONCE", 1)
    for name in ("SEARCH_US_MAX", "KEEPALIVE_INTERVAL_S"):
        monkeypatch.setattr(queries, name, 0)
    operator = running.operator()
    operator.write(Query(1, "overview", ("ord",)))
    for _ in range(4):
        running.loop.until(lambda: running.loop.time() < max(slow, default=0) or operator.closed)
        running.loop.advance(3.5)
        operator.take(MoveOn)
    document = json.loads(operator.take(QueryAnswer).value)
    assert [entry["name"] for entry in document["objects"]] == ["orders"]
    running.loop.advance(3.5)
    assert not operator.received
    running.loop.advance(IDLE_S)
    assert len(running.daemon.clients) == 2, "only the client and the operator are still connected"


@pytest.mark.parametrize("query", [("page", 1), ("overview",), ("overview", 1)])
def test_invalid_arguments_disconnect_operator(running: Running, query: tuple[Any, ...]) -> None:
    with pytest.raises(ConnectionError):
        running.operator().query(*query)
