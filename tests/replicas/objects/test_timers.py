# SPDX-License-Identifier: Apache-2.0
"""The heap of timers."""

import random

import pytest

from replicas.objects.clock import Timers


def test_take_returns_due_timers_once_earliest_first() -> None:
    timers = Timers()
    for number, due_ms in ((1, 30), (2, 20), (3, 10)):
        timers.set(number, due_ms)
    assert [timers.take(now_ms) for now_ms in (9, 20, 20)] == [[], [3, 2], []]
    assert timers.earliest == 30


@pytest.mark.parametrize("due_ms", [5, 10, 15, None])
def test_set_replaces_or_cancels_timer(due_ms: int | None) -> None:
    timers = Timers()
    timers.set(1, 10)
    timers.set(1, due_ms)
    assert timers.earliest == due_ms
    assert timers.take(100) == ([] if due_ms is None else [1])


def test_replaced_timers_do_not_accumulate() -> None:
    timers = Timers()
    timers.set(1, 0)
    for due_ms in range(1, 1000):
        timers.set(2, due_ms)
    assert len(timers._heap) < 100
    assert timers.take(998) == [1]
    assert timers.take(999) == [2]


def test_timers_match_dict_model() -> None:
    rng, timers, model = random.Random(0), Timers(), {}
    for now_ms in range(1000):
        number, due_ms = rng.randrange(10), rng.choice([None, now_ms + rng.randrange(20)])
        timers.set(number, due_ms)
        model[number] = due_ms
        due = sorted((at_ms, key) for key, at_ms in model.items() if at_ms is not None and at_ms <= now_ms)
        assert timers.take(now_ms) == [key for _, key in due]
        model = {key: at_ms for key, at_ms in model.items() if at_ms is not None and at_ms > now_ms}
        assert timers.earliest == min(model.values(), default=None)


def test_heap_is_not_rebuilt_for_each_new_timer() -> None:
    """That would take quadratic time."""
    timers = Timers()
    heap = timers._heap
    for number in range(1000):
        timers.set(number, number)
    assert timers._heap is heap


def test_first_returns_a_limited_number_of_due_timers_and_keeps_them() -> None:
    timers = Timers()
    for number, due_ms in ((1, 30), (2, 20), (3, 10)):
        timers.set(number, due_ms)
    assert [timers.first(30, 2), timers.first(10, 2)] == [[3, 2], [3]]
    assert timers.take(30) == [3, 2, 1]


def test_timers_keep_their_order_when_the_heap_is_rebuilt() -> None:
    timers = Timers()
    for number in range(5):
        timers.set(number, 10 - number)
    for due_ms in range(100, 300):
        timers.set(9, due_ms)
        assert timers.earliest == 6
