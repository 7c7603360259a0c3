# SPDX-License-Identifier: Apache-2.0
"""Recording the holds and waits of one object as spans."""

from typing import Any

import pytest

from replicas.machine.log_commands import Delete
from replicas.machine.reports import trace_recorder
from replicas.machine.reports.trace_recorder import TraceRecorder
from tests.replicas.machine.harness import Bench, Client


def changes(recording: TraceRecorder, bench: Bench, now_us: int) -> list[tuple[Any, ...]]:
    """Records the state. Returns (span, label, is waiting) for each new span, and (span,) for each ended one."""
    recording.on_applied(bench.machine, now_us)
    taken = recording.take()
    assert not taken["has_gap"]
    assert all(change["at_us"] == now_us for change in taken["changes"])
    return [tuple(change[key] for key in ("span", "label", "waits") if key in change) for change in taken["changes"]]


def test_handover_ends_hold_and_wait_and_begins_new_hold(bench: Bench, ann: Client, bob: Client) -> None:
    recording, lock = TraceRecorder("n", "x"), ann.attach("Lock", "x")
    fence = lock.acquire(True, 1)
    assert changes(recording, bench, 10) == [(0, "ann", False)]
    bob.attach("Lock", "x").parked("acquire", True, 1)
    assert changes(recording, bench, 20) == [(1, "bob", True)]
    lock.release(fence)
    assert changes(recording, bench, 30) == [(0,), (1,), (2, "bob", False)]


def test_new_hold_of_same_session_is_a_new_span(bench: Bench, ann: Client) -> None:
    recording, lock = TraceRecorder("n", "x"), ann.attach("Lock", "x")
    fence = lock.acquire(True, 1)
    changes(recording, bench, 10)
    lock.release(fence)
    lock.acquire(True, 1)
    assert changes(recording, bench, 20) == [(0,), (1, "ann", False)]


def test_replaced_waiter_is_noticed_at_equal_queue_length(bench: Bench, ann: Client, bob: Client) -> None:
    recording, waiting = TraceRecorder("n", "x"), ann.attach("Event", "x").parked("wait")
    changes(recording, bench, 10)
    waiting.withdraw()
    bob.attach("Event", "x").parked("wait")
    assert changes(recording, bench, 20) == [(0,), (1, "bob", True)]


def test_other_objects_are_not_recorded(bench: Bench, ann: Client) -> None:
    ann.attach("Lock", "y").acquire(True, 1)
    ann.attach("Lock", "x", namespace="other").acquire(True, 1)
    assert changes(TraceRecorder("n", "x"), bench, 10) == []


def test_recording_follows_name_after_delete(bench: Bench, ann: Client, bob: Client) -> None:
    recording = TraceRecorder("n", "x")
    ann.attach("Lock", "x").acquire(True, 1)
    changes(recording, bench, 10)
    bench.do(Delete("n", "x"))
    assert changes(recording, bench, 20) == [(0,)]
    bob.attach("Event", "x").parked("wait")
    assert changes(recording, bench, 30) == [(1, "bob", True)]


def test_full_buffer_pauses_recording_and_reports_gap(
    bench: Bench, ann: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trace_recorder, "CHANGES_MAX", 2)
    recording, event = TraceRecorder("n", "x"), ann.attach("Event", "x")
    for now_us in (10, 20, 30):
        event.parked("wait")
        recording.on_applied(bench.machine, now_us)
    taken = recording.take()
    assert taken["has_gap"]
    assert [change["at_us"] for change in taken["changes"]] == [10, 20]
    assert changes(recording, bench, 40) == [(2, "ann", True)]
