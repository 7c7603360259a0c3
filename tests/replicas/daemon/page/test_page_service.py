# SPDX-License-Identifier: Apache-2.0
"""The queries `page`, `overview` and `trace`."""

from __future__ import annotations

import json
import socket
from collections.abc import Callable
from typing import Any

import pytest

from replicas.daemon.page.page_service import PATTERNS_BYTES_MAX, RECORDINGS_MAX
from replicas.daemon.settings.address import BadOptions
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


def test_trace_returns_changes_since_last_query(running: Running) -> None:
    client, operator = running.client(), running.operator()
    lock = client.attach("Lock", "orders")
    assert operator.query("trace", "test", "orders")["changes"] == ()
    client.call(lock, "release", client.call(lock, "acquire", True, 1))
    began, ended = operator.query("trace", "test", "orders")["changes"]
    assert (began["session"], began["waits"], began["span"]) == (client.session, False, ended["span"])
    assert operator.query("trace", "test", "orders")["changes"] == ()


def test_trace_over_limit_is_refused_until_another_ends(running: Running) -> None:
    *operators, last = (running.operator() for _ in range(RECORDINGS_MAX + 1))
    for operator in operators:
        assert "changes" in operator.query("trace", "test", "orders")
    assert "RECORDINGS_MAX" in last.query("trace", "test", "orders")["refused"]
    operators[0].abort()
    running.loop.until(lambda: len(running.daemon.clients) == RECORDINGS_MAX)
    assert "changes" in last.query("trace", "test", "orders")


def test_recording_stops_when_last_operator_disconnects(running: Running) -> None:
    operator = running.operator()
    operator.query("trace", "test", "orders")
    assert running.daemon.core.after_entry is not None
    operator.abort()
    running.loop.until(lambda: not len(running.daemon.clients))
    assert running.daemon.core.after_entry is None


@pytest.mark.parametrize("query", [("page", 1), ("overview",), ("overview", 1), ("trace", "test")])
def test_invalid_arguments_disconnect_operator(running: Running, query: tuple[Any, ...]) -> None:
    with pytest.raises(ConnectionError):
        running.operator().query(*query)
