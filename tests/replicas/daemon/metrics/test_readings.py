# SPDX-License-Identifier: Apache-2.0
"""The figures that are read from a replica, and its readiness."""

from collections.abc import Callable

import pytest

from dthreading.wire.kinds.primitives import LEADING_SUFFIX
from replicas.daemon.metrics.readings import FAILED_SUFFIX, FRESH_S, METRICS, Figures, MetricsReader
from replicas.machine.reports.metrics import NAMED_MAX
from tests.replicas.daemon.harness import Running


def read(running: Running, reader: MetricsReader | None = None) -> Figures:
    return running.loop.run_until_complete((reader or MetricsReader(running.daemon, running.health)).read())


def contend(running: Running) -> None:
    """Three sessions want the lock "orders", and the queue "jobs" gets two items."""
    for _ in range(3):
        client = running.client()
        client.acquire("orders")
    jobs = client.attach("Queue", "jobs", 0, False)
    for _ in range(2):
        client.call(jobs, "put", True, b"item", None)


def test_figures_count_sessions_objects_waiters_and_items(running: Running) -> None:
    contend(running)
    figures = read(running)
    wanted = {"ready": True, "leads": True, "members": 1, "sessions": 3, "connections": 3, "queued_items": 2}
    assert {name: figures[name] for name in wanted} == wanted
    assert {kind: count for (kind,), count in figures["objects"].items() if count} == {"Lock": 1, "Queue": 1}
    assert list(figures["waiting_calls"].values()) == list(figures["longest_line"].values()) == [2]
    assert figures["entries"] == running.daemon.core.machine.applied
    assert figures.keys() <= {metric.name for metric in METRICS}


def test_objects_are_not_named_by_default(running: Running) -> None:
    contend(running)
    assert not [name for name in read(running) if name.startswith("object_")]


def test_metrics_names_option_names_busiest_objects(start_daemon: Callable[..., Running]) -> None:
    running = start_daemon("--metrics", "127.0.0.1:0", "--metrics-names")
    contend(running)
    figures = read(running)
    assert figures["object_line"] == {("test", "orders", "Lock"): 2}
    assert figures["object_queued_items"] == {("test", "jobs", "Queue"): 2}


def test_rates_name_only_the_most_active_queues(start_daemon: Callable[..., Running]) -> None:
    running = start_daemon("--metrics", "127.0.0.1:0", "--metrics-names")
    client = running.client()
    running.loop.advance(1)
    for number in range(NAMED_MAX + 2):
        jobs = client.attach("SimpleQueue", f"jobs {number}")
        for _ in range(number + 1):
            client.call(jobs, "put", True, b"item", None)
    client.call(jobs, "get", True)
    for _ in range(4):
        running.loop.advance(0.5)
    figures = read(running)
    counts = range(3, NAMED_MAX + 3)
    assert figures["object_puts_last_minute"] == {("test", f"jobs {n - 1}", "SimpleQueue"): n for n in counts}
    assert sum(figures["object_finishes_last_minute"].values()) == figures["queue_finishes"] == 1
    assert (figures["queue_puts"], figures["queue_failures"]) == (1 + 2 + sum(counts), 0)


def test_figures_are_cached_briefly(running: Running) -> None:
    reader = MetricsReader(running.daemon, running.health)
    assert read(running, reader)["sessions"] == 0
    running.client()
    assert read(running, reader)["sessions"] == 0
    running.loop.advance(FRESH_S)
    assert read(running, reader)["sessions"] == 1


def test_group_counters_are_withheld_during_replay(running: Running) -> None:
    core = running.daemon.core
    core.shell.recovered_slot = core.machine.applied + 100
    assert not {"entries", "elections"} & read(running).keys()


def test_replica_without_group_reports_only_itself(forming: Running) -> None:
    figures = read(forming)
    assert not figures["ready"]
    assert [kind for (kind,), count in figures["worries"].items() if count] == ["no_group"]
    assert not {"leads", "sessions", "disk_used_bytes"} & figures.keys()


def test_standbys_of_election_count_only_as_waiting_calls(start_daemon: Callable[..., Running]) -> None:
    running = start_daemon("--metrics", "127.0.0.1:0", "--metrics-names")
    for _ in range(3):
        running.client().acquire("scheduler" + LEADING_SUFFIX)
    figures = read(running)
    assert figures["waiting_calls"] == {("Lock.acquire",): 2}
    for name in ("longest_line", "line_stands_still_seconds", "object_stands_still_seconds"):
        assert not figures[name]


@pytest.mark.parametrize(("name", "counts"), [("jobs", True), (f"jobs{FAILED_SUFFIX}", False)])
def test_age_of_backlog_leaves_out_failed_items(running: Running, name: str, counts: bool) -> None:
    client = running.client()
    client.call(client.attach("Queue", name, 0, False), "put", True, b"item", None)
    read(running)
    for _ in range(40):
        running.loop.advance(0.5)
    figures = read(running)
    assert (figures["oldest_item_seconds"] > 10) is counts
    assert (figures["backlog_unserved_seconds"] > 10) is counts


def test_end_of_certificate_is_reported_only_if_there_is_one(running: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "certificate_ends_timestamp_seconds" not in read(running)
    facts = running.health.facts() | {"certificate_ends": 4e9}
    monkeypatch.setattr(running.health, "facts", lambda: facts)
    assert read(running)["certificate_ends_timestamp_seconds"] == 4e9
