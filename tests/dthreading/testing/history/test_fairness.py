# SPDX-License-Identifier: Apache-2.0
"""The fairness check: a call known to be waiting before another began must be served first."""

from __future__ import annotations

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
