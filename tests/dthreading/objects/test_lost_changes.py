# SPDX-License-Identifier: Apache-2.0
"""The printed warnings about changes that reach only a copy, and their cures."""

import asyncio
import logging
from collections import deque
from functools import partial

import pytest
from sortedcontainers import SortedDict

from dthreading._client.naming import diagnostics
from dthreading.objects import awaited, private, replicated, returned_copies, when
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
class Series(SortedDict): ...


pytestmark = [pytest.mark.usefixtures("group"), pytest.mark.filterwarnings("error")]


@pytest.fixture
def explaining(monkeypatch):
    monkeypatch.setattr(diagnostics, "IS_ON", True)


@pytest.fixture
def printed(capsys, caplog):
    """Returns the lines on standard error, once the dropped copies have been checked."""

    def lines():
        returned_copies.check()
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
    assert not returned_copies.watched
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


def test_level_of_logger_hides_reports(printed, caplog):
    with caplog.at_level(logging.ERROR, "dthreading"):
        private(Cart).pay()
        assert printed() == []
