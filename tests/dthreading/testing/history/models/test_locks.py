# SPDX-License-Identifier: Apache-2.0
"""The models of Lock, RLock and Condition reject invalid histories and accept the closest valid ones.

Each invalid history is paired with a valid one that differs in one detail, which isolates the reason.
"""

import pytest

# --- Lock and RLock


@pytest.mark.parametrize("released", [True, False])
def test_lock_is_not_granted_twice(history_of, released):
    history = history_of("Lock")
    history.call("A", "acquire", gives=True)
    if released:
        history.call("A", "release")
    history.call("B", "acquire", gives=True)
    assert history.is_valid() is released


@pytest.mark.parametrize("overlaps", [True, False])
def test_lock_acquire_fails_only_while_held(history_of, overlaps):
    """A timed acquire that gave up, too, needs a moment at which the lock was held."""
    history = history_of("Lock")
    trying = history.begin("B", "acquire", True, 0.1) if overlaps else None
    history.call("A", "acquire", gives=True)
    history.call("A", "release")
    trying = trying or history.begin("B", "acquire", True, 0.1)
    history.returned(trying, False)
    assert history.is_valid() is overlaps


def test_lock_acquire_without_timeout_never_returns_false(history_of):
    history = history_of("Lock")
    history.call("A", "acquire", gives=True)
    history.call("B", "acquire", gives=False)
    assert not history.is_valid()


@pytest.mark.parametrize("second", [7, 6, 8])
def test_lock_fences_strictly_increase(history_of, second):
    history = history_of("Lock")
    history.call("A", "acquire", gives=7)
    history.call("A", "release")
    history.call("B", "acquire", gives=second)
    assert history.is_valid() is (second == 8)


def test_fence_is_unique_across_locks(history_of):
    history = history_of("Lock")
    history.declare("other", "Lock")
    history.call("A", "acquire", gives=7)
    history.returned(history.begin("A", "acquire", object="other"), 7)
    with pytest.raises(AssertionError, match="given twice"):
        history.check()


@pytest.mark.parametrize("held", [True, False])
def test_lock_release_when_not_held_must_raise(history_of, held):
    history = history_of("Lock")
    if held:
        history.call("A", "acquire", gives=True)
    history.call("B", "release")
    assert history.is_valid() is held


def test_lock_release_with_old_fence_frees_nothing(history_of):
    history = history_of("Lock")
    for fence in (1, 2):
        history.call("A", "acquire", gives=fence)
        history.call("A", "release", fence)
    assert history.is_valid()
    history.call("A", "acquire", gives=3)
    history.call("B", "release", 2)
    assert not history.is_valid()


@pytest.mark.parametrize("process", ["A", "B"])
def test_rlock_is_reentrant_only_for_owner(history_of, process):
    history = history_of("RLock")
    history.call("A", "acquire", gives=True)
    history.call(process, "acquire", gives=True)
    assert history.is_valid() is (process == "A")


@pytest.mark.parametrize("releases", [1, 2])
def test_rlock_is_free_after_as_many_releases_as_acquires(history_of, releases):
    history = history_of("RLock")
    history.call("A", "acquire", gives=5)
    history.call("A", "acquire", gives=5)
    for _ in range(releases):
        history.call("A", "release")
    history.call("B", "acquire", gives=6)
    assert history.is_valid() is (releases == 2)


def test_rlock_threads_of_one_process_are_different_owners(history_of):
    history = history_of("RLock")
    history.returned(history.begin("A", "acquire", thread="1"), True)
    history.returned(history.begin("A", "acquire", False, thread="2"), False)
    assert history.is_valid()
    history.raised(history.begin("A", "release", thread="2"), "RuntimeError")
    assert history.is_valid()
    history.returned(history.begin("A", "release", thread="2"), None)
    assert not history.is_valid()


# --- the end of a session


@pytest.mark.parametrize("lost", [True, False])
def test_lock_is_freed_by_session_loss(history_of, lost):
    history = history_of("Lock")
    history.call("A", "acquire", gives=1)
    if lost:
        history.session_lost("A")
    history.call("B", "acquire", gives=2)
    assert history.is_valid() is lost


def test_lock_is_not_regranted_before_session_loss(history_of):
    """A client whose lease is valid by its own clock must still hold the lock."""
    history = history_of("Lock")
    history.call("A", "acquire", gives=1)
    history.call("B", "acquire", gives=2)
    history.session_lost("A")
    assert not history.is_valid()


def test_call_has_no_effect_after_its_session_ends(history_of):
    history = history_of("Lock")
    lost = history.begin("A", "acquire")
    history.lost(lost)
    history.call("B", "acquire", gives=2)
    history.call("A", "release", raises="RuntimeError")
    assert not history.is_valid(), "B holds it, so whoever releases it releases it"
    history = history_of("Lock")
    lost = history.begin("A", "acquire")
    history.lost(lost)
    history.call("B", "acquire", False, gives=False)  # A's was granted, and its end is not there yet
    history.call("B", "acquire", False, gives=True)
    history.call("C", "acquire", False, gives=False)
    assert history.is_valid()
    history.call("B", "release")
    history.call("C", "locked", gives=True)
    assert not history.is_valid(), "the old session has ended before B could acquire"


def test_call_retried_in_new_session_counts_once_per_session(history_of):
    history = history_of("Lock")
    waiting = history.begin("A", "acquire")
    history.session_lost("A")
    history.call("B", "acquire", False, gives=False)  # A's first grant, dying with its session
    history.returned(waiting, 2)
    assert history.is_valid()
    history.call("B", "acquire", False, gives=True)
    assert not history.is_valid()


def test_abandoned_acquire_may_be_granted_then_released(history_of):
    history = history_of("Lock")
    patient = history.begin("A", "acquire", True, 0.1)
    history.gave_up(patient)
    history.call("B", "acquire", False, gives=False)
    history.call("B", "acquire", False, gives=True)
    assert history.is_valid()
    history.call("C", "acquire", False, gives=True)
    assert not history.is_valid()


# --- Condition


def condition(history_of, kind="Lock"):
    history = history_of(kind)
    history.declare("c", "Condition", "it")
    return history


@pytest.mark.parametrize("notified", [True, False])
def test_condition_wait_returns_true_only_if_notified(history_of, notified):
    history = condition(history_of)
    history.call("A", "acquire", gives=True)
    waiting = history.begin("A", "wait", None, object="c")
    history.call("B", "acquire", gives=True)
    if notified:
        history.returned(history.begin("B", "notify", 1, object="c"))
    history.call("B", "release")
    history.returned(waiting, True)
    assert history.is_valid() is notified


def test_condition_wait_returns_holding_lock(history_of):
    history = condition(history_of)
    history.call("A", "acquire", gives=True)
    waiting = history.begin("A", "wait", None, object="c")
    history.call("B", "acquire", gives=True)
    history.returned(history.begin("B", "notify", 1, object="c"))
    history.returned(waiting, True)
    assert not history.is_valid(), "B has not released it"


@pytest.mark.parametrize("n", [1, 2])
def test_condition_notify_wakes_n_waiters(history_of, n):
    history = condition(history_of, "RLock")
    waits = []
    for process in "AB":
        history.call(process, "acquire", gives=True)
        waits.append(history.begin(process, "wait", None, object="c"))
    history.call("C", "acquire", gives=True)
    history.returned(history.begin("C", "notify", n, object="c"))
    history.call("C", "release")
    for process, waiting in zip("AB", waits, strict=True):
        history.returned(waiting, True)
        history.call(process, "release")
    assert history.is_valid() is (n == 2)


@pytest.mark.parametrize("first", [0, 1])
def test_condition_notifies_waiters_in_fifo_order(history_of, first):
    history = condition(history_of, "RLock")
    waits = []
    for process in "AB":
        history.call(process, "acquire", gives=True)
        waits.append(history.begin(process, "wait", None, object="c"))
        history.call("C", "acquire", gives=True)  # so the wait has freed the lock by now
        history.call("C", "release")
    history.call("C", "acquire", gives=True)
    history.returned(history.begin("C", "notify", 1, object="c"))
    history.call("C", "release")
    history.returned(waits[first], True)
    assert history.is_valid() is (first == 0)


def test_condition_notify_skips_timed_out_waiter(history_of):
    """A times out while C holds the lock, so C's notification must go to B."""
    history = condition(history_of, "RLock")
    waits = {}
    for process, timeout in (("A", 0.1), ("B", None)):
        history.call(process, "acquire", gives=True)
        waits[process] = history.begin(process, "wait", timeout, object="c")
    history.call("C", "acquire", gives=True)
    history.returned(history.begin("C", "notify", 1, object="c"))
    history.call("C", "release")
    history.returned(waits["A"], False)
    history.call("A", "release")
    assert history.is_valid()
    assert not history.is_valid(settled=True), "B was notified, and must come back"
    history.returned(waits["B"], True)
    assert history.is_valid(settled=True)


def test_condition_notification_passes_on_after_session_loss(history_of):
    history = condition(history_of, "RLock")
    waits = {}
    for process in "AB":
        history.call(process, "acquire", gives=True)
        waits[process] = history.begin(process, "wait", None, object="c")
        history.call("C", "acquire", gives=True)
        history.call("C", "release")
    history.call("C", "acquire", gives=True)
    history.returned(history.begin("C", "notify", 1, object="c"))
    history.lost(waits["A"])
    history.call("C", "release")
    assert not history.is_valid(settled=True), "B is forgotten"
    history.returned(waits["B"], True)
    assert history.is_valid(settled=True)


@pytest.mark.parametrize("operation", ["wait", "notify", "notify_all"])
def test_condition_calls_raise_only_without_lock(history_of, operation):
    history = condition(history_of, "RLock")
    history.raised(history.begin("A", operation, object="c"), "RuntimeError")
    assert history.is_valid()
    history.call("A", "acquire", gives=True)
    history.raised(history.begin("A", operation, object="c"), "RuntimeError")
    assert not history.is_valid()
