# SPDX-License-Identifier: Apache-2.0
"""Answering a replica's probe, and handling a reported deadlock. Real deadlocks are in tests/system."""

from types import SimpleNamespace

import pytest

from dthreading._client.process.threads import new_token, thread_token
from dthreading._client.session.calls import ACQUIRE, WAIT_CONDITION
from dthreading._client.settings import config
from dthreading._client.transport import deadlock_reports, long_waits
from dthreading.errors import Deadlock
from dthreading.wire.messages import Deadlocked, Probe, Reply, Status
from tests.dthreading._client.log_messages import logged_by
from tests.dthreading._client.session.harness import opened, target


@pytest.fixture
def script():
    return opened()


@pytest.fixture
def block(script, monkeypatch):
    """Begins a call, and records the calling thread as waiting in it without a timeout."""
    monkeypatch.setattr(long_waits, "endless_waits", {})

    def begin(policy=ACQUIRE):
        call = script.call(target(), policy=policy)
        long_waits.endless_waits[thread_token()] = call, thread_token()
        return call

    return begin


def slot_and_number(call):
    return call.call_slot.index, call.number


def test_answer_lists_only_waiting_threads(script, block):
    call = block()
    (wait,) = deadlock_reports.answer(Probe((thread_token(), new_token()), ()), script.session).waits
    assert (wait.thread, wait.call_slot, wait.number) == (thread_token(), *slot_and_number(call))
    assert any(__file__ in place for place in wait.places)


def test_answer_omits_call_that_was_just_answered(script, block):
    script.receive(Reply(*slot_and_number(block()), Status.OK, 1))
    assert deadlock_reports.answer(Probe((thread_token(),), ()), script.session).waits == ()


def test_answer_lists_only_takers_that_wait(script, block, monkeypatch):
    block()
    monkeypatch.setattr(deadlock_reports, "taken_counters", [lambda *_: {thread_token(): 2, -1: 1}])
    answer = deadlock_reports.answer(Probe((), ((5, "test", "permits"),)), script.session)
    assert answer.takers == ((5, thread_token(), 2),)


@pytest.mark.parametrize(
    ("setting", "policy", "raises"),
    [("raise", ACQUIRE, True), ("warn", ACQUIRE, False), ("raise", WAIT_CONDITION, False)],
)
def test_answer_lets_only_acquire_raise_and_only_if_configured(script, block, monkeypatch, setting, policy, raises):
    monkeypatch.setattr(config, "current", lambda: config.Settings(servers=(), on_deadlock=setting))
    block(policy)
    (wait,) = deadlock_reports.answer(Probe((thread_token(),), ()), script.session).waits
    assert wait.raises is raises


def test_report_warns_once_for_all_replicas(script, caplog):
    call = script.call(target())
    for _ in range(3):
        deadlock_reports.report(Deadlocked(7, (slot_and_number(call),), (), "a waits for b"), script.session)
    assert logged_by(deadlock_reports, caplog) == ["WARNING: deadlock: a waits for b"]
    assert not call.completed


def test_report_fails_only_the_chosen_call(script):
    other, chosen = script.call(target("a")), script.call(target("b"))
    both = slot_and_number(other), slot_and_number(chosen)
    deadlock_reports.report(Deadlocked(7, both, both[1:], "a waits for b"), script.session)
    assert (type(chosen.error), str(chosen.error)) == (Deadlock, "a waits for b")
    assert not other.completed


def test_report_of_resolved_deadlock_is_ignored(script, caplog):
    granted, waiting = script.call(target("a")), script.call(target("b"))
    both = slot_and_number(granted), slot_and_number(waiting)
    script.receive(Reply(*both[0], Status.OK, 1))
    deadlock_reports.report(Deadlocked(7, both, both[1:], "a waits for b"), script.session)
    assert not waiting.completed
    assert not logged_by(deadlock_reports, caplog)


@pytest.mark.parametrize("is_of_other_group", [False, True])
def test_lock_left_by_an_earlier_job_hides_only_waits_in_its_group(script, block, monkeypatch, is_of_other_group):
    key = script.session.key
    group = "other" if is_of_other_group else key.group
    record = SimpleNamespace(kind="Lock", group=group, fences=lambda _, session: session == key.id)
    monkeypatch.setattr(deadlock_reports.stacks, "left_behind", lambda *_: [record])
    block()
    assert bool(deadlock_reports.answer(Probe((thread_token(),), ()), script.session).waits) == is_of_other_group
