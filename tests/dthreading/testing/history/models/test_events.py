# SPDX-License-Identifier: Apache-2.0
"""The models of Event and Barrier reject invalid histories and accept valid ones."""

import pytest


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
