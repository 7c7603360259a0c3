# SPDX-License-Identifier: Apache-2.0
"""The models of Semaphore, Event and Barrier reject invalid histories and accept valid ones, as in test_locks.py."""

import pytest

from dthreading.testing.history import History
from dthreading.testing.history.linearizability import Verdict


@pytest.mark.parametrize("permits", [1, 2])
def test_semaphore_grants_at_most_its_permits(history_of, permits):
    history = history_of("Semaphore", permits)
    history.call("A", "acquire", gives=True)
    history.call("B", "acquire", gives=True)
    assert history.is_valid() is (permits == 2)


@pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])
def test_bounded_semaphore_rejects_extra_release(history_of, kind):
    history = history_of(kind, 1)
    history.call("A", "release")
    assert history.is_valid() is (kind == "Semaphore")


def test_semaphore_try_acquire_succeeds_with_free_permit(history_of):
    history = history_of("Semaphore", 1)
    history.call("A", "acquire", False, gives=False)
    assert not history.is_valid()


@pytest.mark.parametrize("counts", [True, False])
def test_semaphore_permits_return_on_session_loss_unless_used_as_counter(history_of, counts):
    history = history_of("Semaphore", 1 if counts else 2)
    if counts:
        history.call("B", "release")
    history.call("A", "acquire", gives=True)
    history.session_lost("A")
    history.call("B", "acquire", gives=True)
    history.call("B", "acquire", gives=True)
    assert history.is_valid() is not counts


@pytest.mark.parametrize("is_received", [True, False])
def test_signal_passes_on_only_if_its_acquire_never_returned(history_of, is_received):
    history = history_of("Semaphore", 0)
    history.call("B", "release")
    if is_received:
        history.call("A", "acquire", gives=True)
    else:
        history.begin("A", "acquire")
    history.call("B", "acquire", False, gives=False)
    history.session_lost("A")
    history.call("B", "acquire", gives=True)
    assert history.is_valid() is not is_received


@pytest.mark.parametrize("is_initial", [True, False])
def test_semaphore_may_stop_acting_as_counter_only_at_its_initial_value(history_of, is_initial):
    """The group forgets it then if its last proxy is gone, which a history does not show."""
    history = history_of("BoundedSemaphore", 1 if is_initial else 2)
    history.call("A", "acquire", gives=True)
    if not is_initial:
        history.call("A", "acquire", gives=True)
    history.call("B", "release")
    history.call("C", "acquire", gives=True)
    history.session_lost("C")
    history.call("D", "acquire", gives=True)
    assert history.is_valid() is is_initial


def add_overlapping_acquires(history, *, value_seen):
    """The search tries all 256 subsets of the acquires, and each once more if it allows for a forgotten semaphore."""
    history.returned(history.invoke("A", "slots", "acquire"), True)
    history.returned(history.invoke("B", "slots", "release"))
    slow = history.invoke("B", "slots", "value")
    for call in [history.invoke(process, "slots", "acquire") for process in "CDEFGHIJ"]:
        history.returned(call, True)
    history.returned(slow, value_seen)
    history.session_lost("A")


def test_semaphore_that_may_be_forgotten_needs_no_higher_limit():
    history = History()
    history.declare("slots", "Semaphore", 20)
    add_overlapping_acquires(history, value_seen=20)
    _, finding = history.judge("slots", configurations_max=300)
    assert finding.verdict is Verdict.LINEARIZABLE


def test_violation_of_semaphore_that_may_be_forgotten_needs_no_higher_limit():
    history = History()
    history.declare("slots", "Semaphore", 20)
    add_overlapping_acquires(history, value_seen=99)
    with pytest.raises(AssertionError, match=r"! #3 B: slots.value\(\) -> 99"):
        history.check(configurations_max=300)


def test_violation_of_semaphore_that_may_be_forgotten_names_its_first_culprit_near_the_limit():
    history = History()
    history.declare("slots", "Semaphore", 20)
    history.returned(history.invoke("A", "slots", "acquire"), True)
    history.returned(history.invoke("B", "slots", "release"))
    refused = [history.invoke(process, "slots", "acquire", (False,)) for process in "XY"]
    for call in [history.invoke(process, "slots", "acquire") for process in "CDEFGHIJ"]:
        history.returned(call, True)
    history.session_lost("A")
    for call in refused:
        history.returned(call, False)
    with pytest.raises(AssertionError, match=r"! #3 X: slots.acquire"):
        history.check(configurations_max=1000)


def test_call_that_a_forgotten_semaphore_explains_is_not_blamed_at_the_limit():
    history = History()
    history.declare("slots", "Semaphore", 20)
    history.returned(history.invoke("X", "slots", "acquire"), True)
    history.returned(history.invoke("Y", "slots", "release"))
    history.returned(history.invoke("Z", "slots", "acquire"), True)
    history.session_lost("Z")
    history.returned(history.invoke("Y", "slots", "value"), 20)  # Z's permit has returned, so it was no counter
    add_overlapping_acquires(history, value_seen=20)
    _, finding = history.judge("slots", configurations_max=100)
    assert finding.verdict is Verdict.UNDECIDED


@pytest.mark.parametrize("seen", [True, False])
def test_event_is_set_is_never_stale(history_of, seen):
    history = history_of("Event")
    history.call("A", "set")
    history.call("B", "is_set", gives=seen)
    assert history.is_valid() is seen


@pytest.mark.parametrize("begun", ["before", "between", "after"])
def test_event_wait_succeeds_only_if_set_during_call(history_of, begun):
    history = history_of("Event")
    waiting = history.begin("B", "wait", None) if begun == "before" else None
    history.call("A", "set")
    waiting = waiting or (history.begin("B", "wait", None) if begun == "between" else None)
    history.call("A", "clear")
    waiting = waiting or history.begin("B", "wait", None)
    history.returned(waiting, True)
    assert history.is_valid() is (begun != "after")


def test_event_wait_times_out_only_if_clear_during_call(history_of):
    history = history_of("Event")
    history.call("A", "set")
    history.call("B", "wait", 0.1, gives=False)
    assert not history.is_valid()


@pytest.mark.parametrize("came", [1, 2])
def test_barrier_wait_needs_all_parties(history_of, came):
    history = history_of("Barrier", 2)
    waits = [history.begin(process, "wait", None) for process in "AB"[:came]]
    history.returned(waits[0], 0)
    assert history.is_valid() is (came == 2)


@pytest.mark.parametrize("indices", [(0, 1), (1, 0), (0, 0), (1, 1), (1, 2)])
def test_barrier_indices_are_unique(history_of, indices):
    history = history_of("Barrier", 2)
    waits = [history.begin(process, "wait", None) for process in "AB"]
    for waiting, index in zip(waits, indices, strict=True):
        history.returned(waiting, index)
    assert history.is_valid() is (sorted(indices) == [0, 1])


@pytest.mark.parametrize("why", ["abort", "reset", "timeout", "lost", ""])
def test_barrier_breaks_only_with_a_cause(history_of, why):
    history = history_of("Barrier", 3)
    waits = [history.begin("A", "wait", None), history.begin("B", "wait", 0.1 if why == "timeout" else None)]
    match why:
        case "abort" | "reset":
            history.call("C", why)
        case "timeout":
            history.raised(waits[1], "BrokenBarrierError")
        case "lost":
            history.lost(waits[1])
    history.raised(waits[0], "BrokenBarrierError")
    assert history.is_valid() is bool(why)
    history.call("C", "broken", gives=why != "reset")
    assert history.is_valid() is bool(why)


def test_barrier_breaks_when_action_raises(history_of):
    history = history_of("Barrier", 2, True)
    waits = [history.begin(process, "wait", None) for process in "AB"]
    history.raised(waits[1], "ZeroDivisionError")
    history.raised(waits[0], "BrokenBarrierError")
    assert history.is_valid()
    history = history_of("Barrier", 2, True)
    waits = [history.begin(process, "wait", None) for process in "AB"]
    history.raised(waits[1], "ZeroDivisionError")
    history.returned(waits[0], 0)
    assert not history.is_valid()
