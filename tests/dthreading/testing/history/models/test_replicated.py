# SPDX-License-Identifier: Apache-2.0
"""The model of a user's class rejects invalid histories and accepts the closest valid ones, as in test_locks.py."""

import functools

import pytest

from dthreading.objects import caller, left, named, replicated, when
from dthreading.objects.ready import Election, RateLimiter
from dthreading.testing.history import History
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


def passed_through(method):
    @functools.wraps(method)
    def wrapper(*args, **kwargs):
        return method(*args, **kwargs)

    return wrapper


@replicated
class Stock:
    """Each method has another kind of signature, and returns how many are left."""

    def __init__(self):
        self.count = 5

    @when(lambda self, n: self.count >= n)
    def take(self, n=1):
        self.count -= n
        return self.count

    @when(lambda self, *, n: self.count >= n)
    def take_by_keyword(self, *, n=1):
        return self.take(n)

    @when(lambda self, n: self.count >= n)
    @passed_through
    def take_decorated(self, n):
        return self.take(n)

    def take_all(self, *amounts, **more):
        return self.take(sum(amounts) + sum(more.values()))

    def count_arguments(self, *arguments):
        return len(arguments)

    take_two = functools.partialmethod(take_all, 2)

    @property
    def pairs(self):
        return self.count // 2

    @pairs.setter
    def pairs(self, pairs):
        self.count = 2 * pairs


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


@replicated
class Lookalike:
    """Has the names of an election, but the group never raises its count."""

    def __init__(self):
        self._who, self._fence = "", 0

    def lead(self, name=None):
        self._fence += 1
        return self._fence


@pytest.mark.parametrize("fence", [6, 7, 8, 2**52])
def test_fences_of_election_may_skip_but_must_grow(history_of, fence):
    history = history_of("Object", name_of(Election))
    history.call("A", "lead", "ann", gives=7)
    history.call("A", "resign")
    history.call("B", "lead", "bob", gives=fence)
    assert history.is_valid() is (fence > 7)


def test_higher_fence_does_not_excuse_second_leader(history_of):
    history = history_of("Object", name_of(Election))
    history.call("A", "lead", "ann", gives=7)
    history.call("B", "lead", "bob", gives=90)
    assert not history.is_valid()


@pytest.mark.parametrize("fence", [7, 8])
def test_leader_keeps_its_fence(history_of, fence):
    history = history_of("Object", name_of(Election))
    history.call("A", "lead", "ann", gives=7)
    history.call("B", "leader", gives=("ann", fence))
    assert history.is_valid() is (fence == 7)


@pytest.mark.parametrize("later", [7, 8])
def test_leader_shows_fence_that_lead_has_not_returned(history_of, later):
    history = history_of("Object", name_of(Election))
    history.begin("A", "lead", "ann")
    history.call("B", "leader", gives=("ann", 7))
    history.call("B", "leader", gives=("ann", later))
    assert history.is_valid() is (later == 7)


def test_count_of_other_class_may_not_skip(history_of):
    history = history_of("Object", name_of(Lookalike))
    history.call("A", "lead", "ann", gives=7)
    assert not history.is_valid()


def test_class_with_timer_is_refused():
    with pytest.raises(TypeError, match="@at"):
        name_of(RateLimiter)


@pytest.mark.parametrize("answer", [4, 5])
def test_omitted_argument_has_its_default(history_of, answer):
    history = history_of("Object", name_of(Stock))
    history.call("A", "take", gives=answer)
    assert history.is_valid() is (answer == 4)


@pytest.mark.parametrize("amounts", [(), (1,), (1, 2), (1, 1, 2)])
def test_call_may_be_recorded_with_its_positional_arguments(history_of, amounts):
    history = history_of("Object", name_of(Stock))
    history.call("A", "take_all", *amounts, gives=5 - sum(amounts))
    assert history.is_valid()


@pytest.mark.parametrize("answer", [1, 2, 3])
def test_lone_tuple_may_be_one_argument_or_all_of_them(history_of, answer):
    history = history_of("Object", name_of(Stock))
    history.call("A", "count_arguments", ("a", "b"), gives=answer)
    assert history.is_valid() is (answer != 3)


@pytest.mark.usefixtures("group")
@pytest.mark.parametrize(
    "use",
    [
        pytest.param(lambda stock: stock.take(), id="default"),
        pytest.param(lambda stock: stock.take_by_keyword(n=2), id="keyword-only"),
        pytest.param(lambda stock: stock.take_decorated(2), id="decorated"),
        pytest.param(lambda stock: stock.take_all(1, 1, other=1), id="variadic"),
        pytest.param(lambda stock: stock.take_two(1), id="partialmethod"),
        pytest.param(lambda stock: stock.pairs, id="get property"),
        pytest.param(lambda stock: setattr(stock, "pairs", 1), id="set property"),
        pytest.param(lambda stock: stock.count, id="get attribute"),
        pytest.param(lambda stock: setattr(stock, "count", 3), id="set attribute"),
    ],
)
def test_watched_call_is_explained(use):
    history = History()
    stock = history.watch(named("stock", Stock))
    use(stock)
    stock.take(1)
    history.check()
