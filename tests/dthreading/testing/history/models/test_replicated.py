# SPDX-License-Identifier: Apache-2.0
"""The model of a user's class rejects invalid histories and accepts the closest valid ones, as in test_locks.py."""

import pytest

from dthreading.objects import caller, left, replicated, when
from dthreading.objects.ready import RateLimiter
from dthreading.testing.history.models.replicated import name_of


@replicated
class Seats:
    def __init__(self, free):
        self.free, self.taken = free, {}

    @when(lambda self, count: self.free >= count)
    def book(self, count):
        self.free -= count
        if count > 4:
            raise ValueError("too many")
        self.taken[caller()] = count
        return self.free

    @left
    def _gone(self, who):
        self.free += self.taken.pop(who, 0)


@pytest.fixture
def seats(history_of):
    return lambda free: history_of("Object", name_of(Seats), (free,))


@pytest.mark.parametrize("answer", [0, 1])
def test_calls_are_atomic(seats, answer):
    history = seats(2)
    first, second = history.begin("A", "book", 1), history.begin("B", "book", 1)
    history.returned(first, answer)
    history.returned(second, 1)
    assert history.is_valid() is (answer == 0)


@pytest.mark.parametrize("count", [1, 2])
def test_call_times_out_only_while_guard_is_false(seats, count):
    history = seats(1)
    history.call("A", "book", count, raises="TimeoutError")
    assert history.is_valid() is (count == 2)


@pytest.mark.parametrize("free", [8, 3])
def test_call_that_raises_changes_nothing(seats, free):
    history = seats(9)
    history.call("A", "book", 5, raises="ValueError")
    history.call("A", "book", 1, gives=free)
    assert history.is_valid() is (free == 8)


@pytest.mark.parametrize("lost", ["A", "C"])
def test_left_method_runs_for_lost_session(seats, lost):
    history = seats(1)
    history.call("A", "book", 1, gives=0)
    history.session_lost(lost)
    history.call("B", "book", 1, gives=0)
    assert history.is_valid() is (lost == "A")


def test_class_with_timer_is_refused():
    with pytest.raises(TypeError, match="@at"):
        name_of(RateLimiter)
