# SPDX-License-Identifier: Apache-2.0
"""A replica's status, and what its periodic check logs and records."""

import time
from collections.abc import Callable
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from replicas.daemon import health_check
from replicas.daemon.health_check import CHECK_S, EVENTS_MAX, GRACE_MS, RECENT_S
from tests.replicas.daemon.harness import Running


@pytest.fixture(autouse=True)
def _leave_garbage_collector_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health_check, "GarbageCollector", Mock())


def run_checks(running: Running, count: int) -> None:
    running.health.start()
    for _ in range(count):
        running.loop.advance(CHECK_S)


def test_status_describes_leader_of_group_of_one(start_daemon: Callable[..., Running]) -> None:
    running = start_daemon("--zone", "north")
    running.client()
    status = running.health.status()
    wanted = {"role": "leader", "leader": 1, "ids": [1], "silent": [], "in_reach": 1, "sessions": 1, "zone": "north"}
    assert {key: status[key] for key in wanted} == wanted
    assert (status["durable"], status["directory"], status["disk_free"]) == (False, "", None)


def test_status_before_group_exists_lists_expected_members(forming: Running) -> None:
    status = forming.health.status()
    assert (status["role"], status["cluster"], status["leader"], status["linked"]) == ("forming", "", None, [])
    assert status["servers"] == [str(address) for address in forming.daemon.options.cluster]


def test_new_leader_is_logged_and_recorded_once(running: Running, logged: list[str]) -> None:
    run_checks(running, 3)
    assert logged == ["INFO this replica leads"]
    assert [(event["kind"], event["text"]) for event in running.health.timeline()] == [("election", "replica 1 leads")]


def test_lasting_problem_is_logged_and_recorded_once(forming: Running, logged: list[str]) -> None:
    run_checks(forming, GRACE_MS // 1000 + 3)
    (event,) = forming.health.timeline()
    assert "is in no group yet: it has no link to" in event["text"]
    assert logged.count(f"WARNING {event['text']}") == 1


def test_many_events_of_one_kind_do_not_displace_others(running: Running) -> None:
    run_checks(running, 1)
    for number in range(2):
        running.daemon.core.losses.latest.extend([("expired", f"batch {number}", "test")] * EVENTS_MAX)
        running.loop.advance(CHECK_S)
    texts = sorted(event["text"] for event in running.health.timeline())
    assert texts == ["batch 1"] * EVENTS_MAX + ["replica 1 leads"]


def test_timeline_omits_old_events(running: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    run_checks(running, 1)
    assert running.health.timeline()
    monkeypatch.setattr(health_check, "time", SimpleNamespace(time=lambda: time.time() + RECENT_S + 60))
    assert running.health.timeline() == []


def test_use_of_force_is_reported_for_an_hour(running: Running) -> None:
    assert running.health.facts()["forced"] == ""
    running.operator().query("end", running.client().session, "ada")
    assert "ada" in running.health.facts()["forced"]
    running.loop.advance(RECENT_S)
    assert running.health.facts()["forced"] == ""


def test_watchdog_is_notified_at_each_check_until_closed(running: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    notifications: list[str] = []
    monkeypatch.setenv("WATCHDOG_USEC", "30000000")
    monkeypatch.setattr(health_check, "notify_supervisor", notifications.append)
    run_checks(running, 2)
    running.health.close()
    running.loop.advance(CHECK_S)
    assert notifications == ["WATCHDOG=1"] * 2
