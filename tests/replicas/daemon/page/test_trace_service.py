# SPDX-License-Identifier: Apache-2.0
"""The query `trace`."""

import pytest

from replicas.daemon.page.page_server import RECORDINGS_MAX
from tests.replicas.daemon.harness import Running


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
    assert running.daemon.core.after_entry
    operator.abort()
    running.loop.until(lambda: not len(running.daemon.clients))
    assert not running.daemon.core.after_entry


def test_invalid_arguments_disconnect_operator(running: Running) -> None:
    with pytest.raises(ConnectionError):
        running.operator().query("trace", "test")
