# SPDX-License-Identifier: Apache-2.0
"""The printed warnings about changes that reach only a copy, and their cures."""

import array
import asyncio
import logging
import random
from collections import deque
from functools import partial

import pytest
from sortedcontainers import SortedDict

from dthreading._client.naming import explain
from dthreading.objects import awaited, dropped_copies, private, replicated, when
from replicas.classes import instance


@replicated
class Cart:
    def __init__(self):
        self._things = []
        self._recent = deque()
        self.tags = []
        self.state = "new"
        self.pay = partial(self._go_to, "paid")
        self.is_new = self._is_new

    def __getattr__(self, name):
        if name.startswith("_"):
            raise AttributeError(name)
        return getattr(self._recent, name)

    def _go_to(self, state):
        self.state = state

    def _is_new(self):
        return self.state == "new"

    def settle(self):
        self.pay()

    @property
    def things(self):
        return self._things

    def contents(self):
        return self._things

    def __getitem__(self, _):
        return self._things

    def __iter__(self):
        yield self._things

    def replace(self, things):
        self._things = things["all"]

    def fill(self, out):
        out.append("tea")

    def fill_and_chain(self, *, out):
        out.append("tea")
        return self

    @when(lambda self: self.state)
    def fill_when_ready(self, *outs):
        outs[0].append("tea")

    def filled(self, out):
        out.append("tea")
        return out

    def total(self, *numbers):
        return sum(map(sum, numbers))


@replicated
class Outbox:
    def __init__(self, messages, sent=0):
        self.pending = deque(messages)
        self.sent = {number: [number] for number in range(sent)}
        self.scans = 0

    def drain(self):
        while self.pending:
            yield self.pending.popleft()

    def drain_as_ranges(self):
        for message in self.drain():
            yield iter(range(message))  # it needs a pickle

    def take(self, count):
        return (self.pending.popleft() for _ in range(count))

    def __iter__(self):
        yield from self.pending

    def scan(self):
        self.scans += 1
        yield from self.pending

    def scan_with_flag(self):
        self.scans += 1
        try:
            yield from self.pending
        finally:
            self.scans -= 1

    def count_and_raise(self):
        self.scans += 1
        raise KeyError("refused")

    def append_and_raise(self, number):
        self.sent[number].append(0)
        raise KeyError("refused")

    def delete_and_raise(self, number):
        del self.sent[number]
        raise KeyError("refused")

    def read_and_raise(self, number):
        entry = self.sent[number]
        raise KeyError("refused", entry)


class Memo:
    def __init__(self):
        self.lengths = {}

    def __getstate__(self):
        self.lengths.clear()
        return vars(self)


@replicated
class Ruler(Memo):
    def measure(self, words):
        self.lengths.update({word: len(word) for word in words})
        yield from self.lengths.values()


@replicated
class Tape:
    def __init__(self):
        self.memo = Memo()

    def measure(self, words):
        self.memo.lengths.update({word: len(word) for word in words})
        yield from self.memo.lengths.values()


@replicated
class Series(SortedDict): ...


@replicated
class Raffle(random.Random):
    def __init__(self):
        super().__init__(1)
        self.winners = []

    def draw(self, tickets):
        self.winners.append(self.choice(tickets))


@replicated
class CuredRaffle:
    def __init__(self):
        self._random = random.Random(1)
        self.winners = []

    def draw(self, tickets):
        self.winners.append(self._random.choice(tickets))


@replicated
class Dice(random.Random): ...


@replicated
class CountingDice(random.Random):
    def __init__(self, state=None):
        super().__init__(1)
        self.count = 0

    def __reduce__(self):
        return type(self), (), self.getstate()


@replicated
class SavedDice(random.Random):
    def __init__(self):
        super().__init__(1)
        self.count = 0

    def getstate(self):
        return super().getstate(), self.count

    def setstate(self, state):
        super().setstate(state[0])
        self.count = state[1]


@replicated
class Samples(array.array):
    def __new__(cls):
        return super().__new__(cls, "i")

    def __init__(self):
        self.unit = "ms"


@replicated
class Buffer(bytearray):
    def __init__(self):
        self.position = 0


pytestmark = [pytest.mark.usefixtures("group"), pytest.mark.filterwarnings("error")]


@pytest.fixture
def explaining(monkeypatch):
    monkeypatch.setattr(explain, "IS_ON", True)


@pytest.fixture
def printed(capsys, caplog):
    """Returns the lines on standard error, once the dropped copies have been checked."""

    def lines():
        dropped_copies.check()
        assert not caplog.records
        return capsys.readouterr().err.splitlines()

    return lines


def change_results(cart):
    for _ in range(2):
        cart.things.append("tea")
        cart.contents().append("tea")
        cart[0].append("tea")
        for things in cart:
            things.append("tea")


def test_changes_of_results_and_arguments_cost_nothing_by_default(printed, monkeypatch):
    monkeypatch.setattr(instance, "ArgumentWatch", None)
    cart = private(Cart)
    change_results(cart)
    cart.fill([])
    assert not dropped_copies.watched
    assert printed() == []


@pytest.mark.usefixtures("explaining")
def test_explain_reports_each_changed_result_once(printed):
    change_results(private(Cart))
    lines = printed()
    assert [line.split()[1] for line in lines] == ["Cart.things", "Cart.contents", "Cart.__getitem__", "Cart.__iter__"]
    assert all("do it in a method" in line for line in lines)


@pytest.mark.usefixtures("explaining")
def test_explain_ignores_result_that_is_read_or_passed_back(printed):
    cart = private(Cart)
    assert len(cart.contents()) == 0
    things = cart.contents()
    things.append("milk")
    cart.replace({"all": things})
    del things
    assert (cart.things, printed()) == (["milk"], [])


@pytest.mark.usefixtures("explaining")
def test_explain_reports_changed_arguments_and_keeps_results(printed):
    cart = private(Cart)
    assert (cart.fill([]), cart.fill([]), cart.fill_when_ready([])) == (None, None, None)
    assert cart.fill_and_chain(out=[]) is cart
    assert [line.split()[1] for line in printed()] == ["Cart.fill", "Cart.fill_when_ready", "Cart.fill_and_chain"]


@pytest.mark.usefixtures("explaining")
def test_explain_ignores_argument_that_is_read_exhausted_or_returned(printed):
    cart = private(Cart)
    assert (cart.total([1], iter([2])), cart.filled([]), printed()) == (3, ["tea"], [])


@pytest.mark.usefixtures("explaining")
def test_explain_reports_under_awaited(printed):
    async def main():
        cart = awaited(private(Cart))
        await cart.fill([])
        (await cart.contents()).append("tea")
        (await cart.tags).append("new")

    asyncio.run(main())
    assert [line.split()[1] for line in printed()] == ["Cart.fill", "Cart.contents", "Cart.tags"]


@pytest.mark.parametrize("sent", [0, 2000], ids=["small", "large"])
def test_generator_that_changes_object_is_reported_once_if_left_early(printed, sent):
    for _ in range(2):
        outbox = private(Outbox, range(3), sent)
        assert (next(outbox.drain()), len(outbox.pending)) == (0, 0)
    (line,) = printed()
    assert line.startswith("dthreading: Outbox.drain is a generator")


def test_generator_of_pickled_items_is_reported_at_exit(printed):
    next(private(Outbox, range(3)).drain_as_ranges())
    dropped_copies.check(exiting=True)
    assert [line.split()[1] for line in printed()] == ["Outbox.drain_as_ranges"]


@pytest.mark.parametrize("cls", [Ruler, Tape])
def test_pickling_hook_does_not_run_inside_a_generator(cls):
    assert list(private(cls).measure(["a", "bb"])) == [1, 2]


@pytest.mark.parametrize("is_explaining", [False, True])
def test_awaited_calls_keep_their_order_under_an_older_worker(monkeypatch, is_explaining):
    monkeypatch.setattr(explain, "IS_ON", is_explaining)
    monkeypatch.setattr(instance, "without_checks", lambda name: name.removesuffix("?"))  # as in release 0.11.0

    async def main():
        outbox = awaited(private(Outbox, range(3)))
        return await asyncio.gather(outbox.drain(), outbox.pending)

    assert [*map(list, asyncio.run(main()))] == [[0, 1, 2], []]


@pytest.mark.usefixtures("explaining")
def test_explain_reports_generator_that_a_method_returns(printed):
    assert next(private(Outbox, range(3)).take(2)) == 0
    assert [line.split()[1] for line in printed()] == ["Outbox.take"]


def test_generator_is_not_reported_if_all_its_items_are_used(printed):
    outbox = private(Outbox, range(3))
    messages = outbox.drain()
    assert (next(messages), outbox.scans, next(messages), next(messages)) == (0, 0, 1, 2)
    del messages
    assert len(list(private(Outbox, range(3)).drain_as_ranges())) == 3
    dropped_copies.check(exiting=True)
    assert printed() == []


@pytest.mark.parametrize("method", ["__iter__", "scan", "scan_with_flag"])
def test_generator_is_not_reported_if_its_later_items_change_nothing(printed, method):
    assert next(getattr(private(Outbox, range(3)), method)()) == 0
    assert printed() == []


@pytest.mark.usefixtures("explaining")
@pytest.mark.parametrize("sent", [2, 2000], ids=["small", "large"])
def test_explain_reports_changes_that_an_exception_undoes(printed, sent):
    outbox = private(Outbox, [], sent)
    for method in 2 * [outbox.read_and_raise, outbox.append_and_raise, outbox.delete_and_raise]:
        with pytest.raises(KeyError, match="refused"):
            method(1)
    with pytest.raises(KeyError, match="refused"):
        outbox.count_and_raise()
    assert (outbox.scans, outbox.sent[1]) == (0, [1])
    reported = [line.split()[1] for line in printed()]
    assert reported == ["Outbox.append_and_raise", "Outbox.delete_and_raise", "Outbox.count_and_raise"]


def test_undone_change_is_not_reported_by_default(printed):
    with pytest.raises(KeyError):
        private(Outbox, []).count_and_raise()
    assert printed() == []


@pytest.mark.parametrize("view", ["keys", "values", "items"])
def test_deletion_from_view_of_sorted_dict_is_reported(printed, view):
    series = private(Series, {1: "a", 2: "b"})
    del getattr(series, view)()[:1]
    assert len(series) == 2
    (line,) = printed()
    assert line.startswith(f"dthreading: Series.{view} has returned a list that is a copy")


def test_view_of_sorted_dict_is_a_plain_list(printed):
    keys = private(Series, {1: "a", 2: "b"}).keys()
    keys.reverse()
    assert (type(keys), keys) == (list, [2, 1])
    del keys
    assert printed() == []


def test_bound_attribute_that_changes_its_copy_is_reported_once(printed):
    cart = private(Cart)
    for _ in range(2):
        cart.pay()
        cart.append("tea")
    lines = printed()
    assert [line.split()[1] for line in lines] == ["Cart.pay", "Cart.append"]
    assert all("Call it in a method" in line for line in lines)


def test_bound_attribute_that_only_reads_or_is_called_in_a_method_is_not_reported(printed):
    cart = private(Cart)
    assert (cart.is_new(), cart.count("tea")) == (True, 0)
    cart.settle()
    assert (cart.state, printed()) == ("paid", [])


def test_attributes_beside_reduce_of_library_are_reported_once(printed):
    private(Raffle), private(Raffle)
    (line,) = printed()
    assert "stored by Random.__reduce__, so it may lose winners" in line
    assert "Keep a Random on self" in line


def test_library_object_on_self_keeps_attributes(printed):
    raffle = private(CuredRaffle)
    raffle.draw("a")
    with pytest.raises(IndexError):
        raffle.draw("")
    assert (raffle.winners, printed()) == (["a"], [])


@pytest.mark.parametrize("cls", [Dice, CountingDice, SavedDice, Samples, Buffer])
def test_subclass_that_can_lose_no_attribute_is_not_reported(cls, printed):
    private(cls)
    assert printed() == []


def test_level_of_logger_hides_reports(printed, caplog):
    with caplog.at_level(logging.ERROR, "dthreading"):
        private(Raffle)
        private(Cart).pay()
        assert printed() == []
