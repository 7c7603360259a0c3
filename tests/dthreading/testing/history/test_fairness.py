# SPDX-License-Identifier: Apache-2.0
"""The fairness check: a call known to be waiting before another began must be served first."""

import pytest


def is_fair(history):
    try:
        history.check_fairness()
    except AssertionError:
        return False
    return True


@pytest.mark.parametrize("told", [True, False])
@pytest.mark.parametrize("fences", [(2, 3), (3, 2)])
def test_fairness_check_orders_grants_by_fence(history_of, told, fences):
    """The order of arrival is known only for callers that were told that they are parked."""
    history = history_of("Lock")
    history.call("C", "acquire", gives=1)
    earlier = history.begin("A", "acquire")
    if told:
        history.parked(earlier)
    later = history.begin("B", "acquire")
    history.parked(later)
    history.call("C", "release")
    for call, fence in sorted(zip((earlier, later), fences, strict=True), key=lambda pair: pair[1]):
        history.returned(call, fence)
        history.call(call.process, "release")
    assert history.is_valid()
    assert is_fair(history) is (not told or fences == (2, 3))


@pytest.mark.parametrize("later_comes_back", ["before", "after"])
def test_timeout_while_later_waiter_is_served_is_unfair(history_of, later_comes_back):
    history = history_of("Semaphore", 0)
    earlier = history.begin("A", "acquire", True, 0.1)
    history.parked(earlier)
    later = history.begin("B", "acquire")
    history.call("C", "release")
    if later_comes_back == "before":
        history.returned(later, True)
        history.returned(earlier, False)
    else:
        history.returned(earlier, False)
        history.returned(later, True)
    assert history.is_valid()
    assert is_fair(history) is (later_comes_back == "after")


def test_still_waiting_while_later_waiter_is_served_is_unfair(history_of):
    history = history_of("Queue", 1)
    history.call("P", "put", 0)
    history.parked(history.begin("A", "put", 1))
    later = history.begin("B", "put", 2)
    history.call("C", "get", gives=0)
    assert is_fair(history)
    history.returned(later)
    assert not is_fair(history)


@pytest.mark.parametrize("items", [(1, 2), (2, 1)])
def test_getters_must_be_served_in_arrival_order(history_of, items):
    history = history_of("Queue")
    waits = [history.begin("A", "get"), None]
    history.parked(waits[0])
    waits[1] = history.begin("B", "get")
    history.call("P", "put", 1)
    history.call("P", "put", 2)
    for call, item in zip(waits, items, strict=True):
        history.returned(call, item)
    assert history.is_valid()
    assert is_fair(history) is (items == (1, 2))


def test_fairness_check_ignores_lost_caller(history_of):
    history = history_of("Lock")
    history.call("C", "acquire", gives=1)
    earlier = history.begin("A", "acquire")
    history.parked(earlier)
    later = history.begin("B", "acquire")
    history.lost(earlier)
    history.call("C", "release")
    history.returned(later, 2)
    assert is_fair(history)


def two_getters(history):
    """Begins two gets, of which the first is parked before the second begins."""
    earlier = history.begin("A", "get")
    history.parked(earlier)
    return earlier, history.begin("B", "get")


@pytest.mark.parametrize("kind", ["Queue", "SimpleQueue", "LifoQueue", "PriorityQueue"])
def test_first_getter_with_newer_item_is_unfair_only_in_fifo_queue(history_of, kind):
    history = history_of(kind)
    earlier, later = two_getters(history)
    history.fill(2, 1)
    history.returned(earlier, 1)
    history.returned(later, 2)
    assert history.is_valid()
    assert is_fair(history) is (kind in {"LifoQueue", "PriorityQueue"})


@pytest.mark.parametrize("kind", ["LifoQueue", "PriorityQueue"])
def test_getter_left_waiting_is_unfair_in_any_queue(history_of, kind):
    history = history_of(kind)
    _, later = two_getters(history)
    history.fill(1)
    history.returned(later, 1)
    assert not is_fair(history)


@pytest.mark.parametrize("cause", ["failed block", "lost session", "abandoned get"])
def test_later_getter_may_receive_older_item_that_came_back(history_of, cause):
    history = history_of("Queue")
    history.fill(1)
    taker = history.begin("C", "tasks", 1, True, None, 7)
    if cause != "abandoned get":
        history.returned(taker, [1])
    earlier, later = two_getters(history)
    history.fill(2)
    history.returned(earlier, 2)
    if cause == "failed block":
        history.call("C", "end_tasks", 7, False)
    elif cause == "lost session":
        history.session_lost("C")
    else:
        history.gave_up(taker)
    history.returned(later, 1)
    assert history.is_valid()
    assert is_fair(history)


def test_getter_that_receives_false_is_served(history_of):
    history = history_of("Queue")
    earlier, later = two_getters(history)
    history.fill(False, True)
    history.returned(later, True)
    history.returned(earlier, False)
    assert history.is_valid()
    assert is_fair(history)
