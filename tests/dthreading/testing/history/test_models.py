# SPDX-License-Identifier: Apache-2.0
"""The models of the synchronization primitives reject invalid histories and accept the closest valid ones.

Each invalid history is paired with a valid one that differs in one detail, which isolates the reason.
"""

from __future__ import annotations

import pytest

# --- Lock and RLock


@pytest.mark.parametrize("released", [True, False])
def test_lock_is_not_granted_twice(tell, released):
    story = tell("Lock")
    story.one("A", "acquire", gives=True)
    if released:
        story.one("A", "release")
    story.one("B", "acquire", gives=True)
    assert story.holds() is released


@pytest.mark.parametrize("overlaps", [True, False])
def test_lock_acquire_fails_only_while_held(tell, overlaps):
    """A timed acquire that gave up, too, needs a moment at which the lock was held."""
    story = tell("Lock")
    trying = story("B", "acquire", True, 0.1) if overlaps else None
    story.one("A", "acquire", gives=True)
    story.one("A", "release")
    trying = trying or story("B", "acquire", True, 0.1)
    story.done(trying, False)
    assert story.holds() is overlaps


def test_lock_acquire_without_timeout_never_returns_false(tell):
    story = tell("Lock")
    story.one("A", "acquire", gives=True)
    story.one("B", "acquire", gives=False)
    assert not story.holds()


@pytest.mark.parametrize("second", [7, 6, 8])
def test_lock_fences_strictly_increase(tell, second):
    story = tell("Lock")
    story.one("A", "acquire", gives=7)
    story.one("A", "release")
    story.one("B", "acquire", gives=second)
    assert story.holds() is (second == 8)


def test_fence_is_unique_across_locks(tell):
    story = tell("Lock")
    story.history.declare("other", "Lock")
    story.one("A", "acquire", gives=7)
    story.done(story("A", "acquire", object="other"), 7)
    with pytest.raises(AssertionError, match="given twice"):
        story.history.check()


@pytest.mark.parametrize("held", [True, False])
def test_lock_release_when_not_held_must_raise(tell, held):
    story = tell("Lock")
    if held:
        story.one("A", "acquire", gives=True)
    story.one("B", "release")
    assert story.holds() is held


def test_lock_release_with_old_fence_frees_nothing(tell):
    story = tell("Lock")
    for fence in (1, 2):
        story.one("A", "acquire", gives=fence)
        story.one("A", "release", fence)
    assert story.holds()
    story.one("A", "acquire", gives=3)
    story.one("B", "release", 2)
    assert not story.holds()


@pytest.mark.parametrize("process", ["A", "B"])
def test_rlock_is_reentrant_only_for_owner(tell, process):
    story = tell("RLock")
    story.one("A", "acquire", gives=True)
    story.one(process, "acquire", gives=True)
    assert story.holds() is (process == "A")


@pytest.mark.parametrize("releases", [1, 2])
def test_rlock_is_free_after_as_many_releases_as_acquires(tell, releases):
    story = tell("RLock")
    story.one("A", "acquire", gives=5)
    story.one("A", "acquire", gives=5)
    for _ in range(releases):
        story.one("A", "release")
    story.one("B", "acquire", gives=6)
    assert story.holds() is (releases == 2)


def test_rlock_threads_of_one_process_are_different_owners(tell):
    story = tell("RLock")
    story.done(story("A", "acquire", thread="1"), True)
    story.done(story("A", "acquire", False, thread="2"), False)
    assert story.holds()
    story.failed(story("A", "release", thread="2"), "RuntimeError")
    assert story.holds()
    story.done(story("A", "release", thread="2"), None)
    assert not story.holds()


# --- the end of a session


@pytest.mark.parametrize("lost", [True, False])
def test_lock_is_freed_by_session_loss(tell, lost):
    story = tell("Lock")
    story.one("A", "acquire", gives=1)
    if lost:
        story.history.session_lost("A")
    story.one("B", "acquire", gives=2)
    assert story.holds() is lost


def test_lock_is_not_regranted_before_session_loss(tell):
    """Whoever still believes in its lease must be right."""
    story = tell("Lock")
    story.one("A", "acquire", gives=1)
    story.one("B", "acquire", gives=2)
    story.history.session_lost("A")
    assert not story.holds()


def test_call_has_no_effect_after_its_session_ends(tell):
    story = tell("Lock")
    lost = story("A", "acquire")
    story.history.lost(lost)
    story.one("B", "acquire", gives=2)
    story.one("A", "release", raises="RuntimeError")
    assert not story.holds(), "B holds it, so whoever releases it releases it"
    story = tell("Lock")
    lost = story("A", "acquire")
    story.history.lost(lost)
    story.one("B", "acquire", False, gives=False)  # A's was granted, and its end is not there yet
    story.one("B", "acquire", False, gives=True)
    story.one("C", "acquire", False, gives=False)
    assert story.holds()
    story.one("B", "release")
    story.one("C", "locked", gives=True)
    assert not story.holds(), "the old session has ended before B could acquire"


def test_call_retried_in_new_session_counts_once_per_session(tell):
    story = tell("Lock")
    waiting = story("A", "acquire")
    story.history.session_lost("A")
    story.one("B", "acquire", False, gives=False)  # A's first grant, dying with its session
    story.done(waiting, 2)
    assert story.holds()
    story.one("B", "acquire", False, gives=True)
    assert not story.holds()


def test_abandoned_acquire_may_be_granted_then_released(tell):
    story = tell("Lock")
    patient = story("A", "acquire", True, 0.1)
    story.history.gave_up(patient)
    story.one("B", "acquire", False, gives=False)
    story.one("B", "acquire", False, gives=True)
    assert story.holds()
    story.one("C", "acquire", False, gives=True)
    assert not story.holds()


# --- Condition


def condition(tell, kind="Lock"):
    story = tell(kind)
    story.history.declare("c", "Condition", "it")
    return story


@pytest.mark.parametrize("notified", [True, False])
def test_condition_wait_returns_true_only_if_notified(tell, notified):
    story = condition(tell)
    story.one("A", "acquire", gives=True)
    waiting = story("A", "wait", None, object="c")
    story.one("B", "acquire", gives=True)
    if notified:
        story.done(story("B", "notify", 1, object="c"))
    story.one("B", "release")
    story.done(waiting, True)
    assert story.holds() is notified


def test_condition_wait_returns_holding_lock(tell):
    story = condition(tell)
    story.one("A", "acquire", gives=True)
    waiting = story("A", "wait", None, object="c")
    story.one("B", "acquire", gives=True)
    story.done(story("B", "notify", 1, object="c"))
    story.done(waiting, True)
    assert not story.holds(), "B has not released it"


@pytest.mark.parametrize("n", [1, 2])
def test_condition_notify_wakes_n_waiters(tell, n):
    story = condition(tell, "RLock")
    waits = []
    for process in "AB":
        story.one(process, "acquire", gives=True)
        waits.append(story(process, "wait", None, object="c"))
    story.one("C", "acquire", gives=True)
    story.done(story("C", "notify", n, object="c"))
    story.one("C", "release")
    for process, waiting in zip("AB", waits, strict=True):
        story.done(waiting, True)
        story.one(process, "release")
    assert story.holds() is (n == 2)


@pytest.mark.parametrize("first", [0, 1])
def test_condition_notifies_waiters_in_fifo_order(tell, first):
    story = condition(tell, "RLock")
    waits = []
    for process in "AB":
        story.one(process, "acquire", gives=True)
        waits.append(story(process, "wait", None, object="c"))
        story.one("C", "acquire", gives=True)  # so the wait has freed the lock by now
        story.one("C", "release")
    story.one("C", "acquire", gives=True)
    story.done(story("C", "notify", 1, object="c"))
    story.one("C", "release")
    story.done(waits[first], True)
    assert story.holds() is (first == 0)


def test_condition_notify_skips_timed_out_waiter(tell):
    """A gives up while C holds the lock; what C notifies then is B's, and nobody else's."""
    story = condition(tell, "RLock")
    waits = {}
    for process, timeout in (("A", 0.1), ("B", None)):
        story.one(process, "acquire", gives=True)
        waits[process] = story(process, "wait", timeout, object="c")
    story.one("C", "acquire", gives=True)
    story.done(story("C", "notify", 1, object="c"))
    story.one("C", "release")
    story.done(waits["A"], False)
    story.one("A", "release")
    assert story.holds()
    assert not story.holds(settled=True), "B was notified, and must come back"
    story.done(waits["B"], True)
    assert story.holds(settled=True)


def test_condition_notification_passes_on_after_session_loss(tell):
    story = condition(tell, "RLock")
    waits = {}
    for process in "AB":
        story.one(process, "acquire", gives=True)
        waits[process] = story(process, "wait", None, object="c")
        story.one("C", "acquire", gives=True)
        story.one("C", "release")
    story.one("C", "acquire", gives=True)
    story.done(story("C", "notify", 1, object="c"))
    story.history.lost(waits["A"])
    story.one("C", "release")
    assert not story.holds(settled=True), "B is forgotten"
    story.done(waits["B"], True)
    assert story.holds(settled=True)


@pytest.mark.parametrize("operation", ["wait", "notify", "notify_all"])
def test_condition_calls_raise_only_without_lock(tell, operation):
    story = condition(tell, "RLock")
    story.failed(story("A", operation, object="c"), "RuntimeError")
    assert story.holds()
    story.one("A", "acquire", gives=True)
    story.failed(story("A", operation, object="c"), "RuntimeError")
    assert not story.holds()


# --- Semaphore, Event, Barrier


@pytest.mark.parametrize("permits", [1, 2])
def test_semaphore_grants_at_most_its_permits(tell, permits):
    story = tell("Semaphore", permits)
    story.one("A", "acquire", gives=True)
    story.one("B", "acquire", gives=True)
    assert story.holds() is (permits == 2)


@pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])
def test_bounded_semaphore_rejects_extra_release(tell, kind):
    story = tell(kind, 1)
    story.one("A", "release")
    assert story.holds() is (kind == "Semaphore")


def test_semaphore_try_acquire_succeeds_with_free_permit(tell):
    story = tell("Semaphore", 1)
    story.one("A", "acquire", False, gives=False)
    assert not story.holds()


@pytest.mark.parametrize("counts", [True, False])
def test_semaphore_permits_return_on_session_loss_unless_used_as_counter(tell, counts):
    story = tell("Semaphore", 1)
    if counts:
        story.one("B", "release")
        story.one("B", "acquire", gives=True)
    story.one("A", "acquire", gives=True)
    story.history.session_lost("A")
    story.one("B", "acquire", gives=True)
    assert story.holds() is not counts


@pytest.mark.parametrize("unused", [True, False])
def test_unused_semaphore_stops_acting_as_counter(tell, unused):
    """It is back at its beginning and dropped, and the next one to come makes it anew."""
    story = tell("BoundedSemaphore", 1)
    story.one("A", "acquire", gives=True)
    story.one("B", "release")
    if unused:
        story.history.session_lost("A")
        story.history.session_lost("B")
    story.one("C", "acquire", gives=True)
    story.history.session_lost("C")
    story.one("D", "acquire", gives=True)
    assert story.holds() is unused


@pytest.mark.parametrize("seen", [True, False])
def test_event_is_set_is_never_stale(tell, seen):
    story = tell("Event")
    story.one("A", "set")
    story.one("B", "is_set", gives=seen)
    assert story.holds() is seen


@pytest.mark.parametrize("begun", ["before", "between", "after"])
def test_event_wait_succeeds_only_if_set_during_call(tell, begun):
    story = tell("Event")
    waiting = story("B", "wait", None) if begun == "before" else None
    story.one("A", "set")
    waiting = waiting or (story("B", "wait", None) if begun == "between" else None)
    story.one("A", "clear")
    waiting = waiting or story("B", "wait", None)
    story.done(waiting, True)
    assert story.holds() is (begun != "after")


def test_event_wait_times_out_only_if_clear_during_call(tell):
    story = tell("Event")
    story.one("A", "set")
    story.one("B", "wait", 0.1, gives=False)
    assert not story.holds()


@pytest.mark.parametrize("came", [1, 2])
def test_barrier_wait_needs_all_parties(tell, came):
    story = tell("Barrier", 2)
    waits = [story(process, "wait", None) for process in "AB"[:came]]
    story.done(waits[0], 0)
    assert story.holds() is (came == 2)


@pytest.mark.parametrize("indices", [(0, 1), (1, 0), (0, 0), (1, 1), (1, 2)])
def test_barrier_indices_are_unique(tell, indices):
    story = tell("Barrier", 2)
    waits = [story(process, "wait", None) for process in "AB"]
    for waiting, index in zip(waits, indices, strict=True):
        story.done(waiting, index)
    assert story.holds() is (sorted(indices) == [0, 1])


@pytest.mark.parametrize("why", ["abort", "reset", "timeout", "lost", ""])
def test_barrier_breaks_only_with_a_cause(tell, why):
    story = tell("Barrier", 3)
    waits = [story("A", "wait", None), story("B", "wait", 0.1 if why == "timeout" else None)]
    match why:
        case "abort" | "reset":
            story.one("C", why)
        case "timeout":
            story.failed(waits[1], "BrokenBarrierError")
        case "lost":
            story.history.lost(waits[1])
    story.failed(waits[0], "BrokenBarrierError")
    assert story.holds() is bool(why)
    story.one("C", "broken", gives=why != "reset")
    assert story.holds() is bool(why)


def test_barrier_breaks_when_action_raises(tell):
    story = tell("Barrier", 2, True)
    waits = [story(process, "wait", None) for process in "AB"]
    story.failed(waits[1], "ZeroDivisionError")
    story.failed(waits[0], "BrokenBarrierError")
    assert story.holds()
    story = tell("Barrier", 2, True)
    waits = [story(process, "wait", None) for process in "AB"]
    story.failed(waits[1], "ZeroDivisionError")
    story.done(waits[0], 0)
    assert not story.holds()


# --- ReadWriteLock


@pytest.mark.parametrize("first", [False, True])
@pytest.mark.parametrize("second", [False, True])
def test_read_write_lock_writer_is_exclusive(tell, first, second):
    story = tell("ReadWriteLock")
    story.one("A", "acquire", True, -1, first, gives=7)
    story.one("B", "acquire", True, -1, second, gives=8)
    assert story.holds() is not (first or second)


@pytest.mark.parametrize("second", [6, 7, 8])
def test_read_write_lock_reader_fences_increase(tell, second):
    story = tell("ReadWriteLock")
    story.one("A", "acquire", True, -1, False, gives=7)
    story.one("B", "acquire", True, -1, False, gives=second)
    assert story.holds() is (second == 8)


@pytest.mark.parametrize("writes", [True, False])
def test_read_write_lock_writer_may_read_but_reader_may_not_write(tell, writes):
    story = tell("ReadWriteLock")
    story.one("A", "acquire", True, -1, writes, gives=7)
    story.one("A", "acquire", True, -1, not writes, gives=8)
    assert story.holds() is writes


@pytest.mark.parametrize("how", ["stays", "releases", "is lost"])
def test_read_write_lock_reader_is_refused_only_while_held(tell, how):
    story = tell("ReadWriteLock")
    story.one("A", "acquire", True, -1, True, gives=7)
    if how == "releases":
        story.one("A", "release", True)
    elif how == "is lost":
        story.history.session_lost("A")
        story.one("C", "locked", True, gives=False)
    story.one("B", "acquire", False, -1, False, gives=False)
    assert story.holds() is (how == "stays")


@pytest.mark.parametrize("gave_up", [True, False])
def test_read_write_lock_abandoned_acquire_is_released(tell, gave_up):
    story = tell("ReadWriteLock")
    (story.history.gave_up if gave_up else story.history.unknown)(story("A", "acquire", True, 0.1, False))
    story.one("B", "locked", False, gives=True)
    story.one("B", "acquire", True, -1, True, gives=8)
    assert story.holds() is gave_up
