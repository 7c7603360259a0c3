# SPDX-License-Identifier: Apache-2.0
"""Looking up the methods of a class, and calling them with one value for each parameter."""

from functools import cached_property, partialmethod
from typing import Any

import pytest

from dthreading.wire.classes.marks import ATTRIBUTE, at, left, when
from replicas.classes.failures import CallRefused
from replicas.classes.methods import Methods


class Shop:
    limit = 3

    def order(self, item: str, /, count: int = 1, *extras: str, urgent: bool = False, **notes: str) -> Any:
        return item, count, extras, urgent, notes

    order_tea = partialmethod(order, "tea")

    @when(lambda self, count: count <= self.limit)
    def take(self, item: str, count: int) -> None: ...

    @property
    def size(self) -> int:
        return self.limit

    @size.setter
    def size(self, value: int) -> None:
        self.limit = value

    @property
    def read_only(self) -> None: ...

    @cached_property
    def double(self) -> int:
        return 2 * self.limit

    @staticmethod
    def static() -> None: ...

    @at(lambda self: None)
    def _expire(self) -> None: ...

    @left
    def _forget(self, who: str) -> None: ...

    def _private(self) -> str:
        return "private"

    def __len__(self) -> int:
        return 7


@pytest.mark.parametrize(
    ("arguments", "named"),
    [(("tea",), {}), (("tea",), {"count": 2}), (("tea", 2, "milk", "sugar"), {"urgent": True, "item": "a note"})],
)
def test_call_with_bound_values_matches_plain_call(arguments: tuple[Any, ...], named: dict[str, Any]) -> None:
    method = Methods(Shop).find("order")
    assert method.invoke(Shop(), method.bind(arguments, named)) == Shop().order(*arguments, **named)


def test_guard_takes_arguments_by_name() -> None:
    method = Methods(Shop).find("take")
    assert method.guard_positions == [1]
    assert [method.guard.invoke(Shop(), [count]) for count in (3, 4)] == [True, False]


@pytest.mark.parametrize(
    ("name", "values", "result"),
    [("__len__", [], 7), ("double", [], 6), ("order_tea", [(2,), {}], ("tea", 2, (), False, {}))],
)
def test_operators_and_functools_wrappers_are_methods(name: str, values: list[Any], result: Any) -> None:
    assert Methods(Shop).find(name).invoke(Shop(), values) == result


@pytest.mark.parametrize("name", ["size", f"{ATTRIBUTE}limit"], ids=["property", "attribute"])
def test_name_with_equals_sign_is_setter(name: str) -> None:
    methods, shop = Methods(Shop), Shop()
    methods.find(f"{name}=").invoke(shop, [9])
    assert methods.find(name).invoke(shop, []) == shop.limit == 9


@pytest.mark.parametrize("name", ["missing", "limit", "static", "read_only=", "__init__", f"{ATTRIBUTE}__dict__"])
def test_name_that_is_not_public_method_is_refused(name: str) -> None:
    with pytest.raises(CallRefused, match="Shop has no method"):
        Methods(Shop).find(name)


class Shelf(list[str]):
    label = staticmethod(str)

    def fill(self, shop: Any) -> None:
        self.count = self.label = shop.fill = 0


@pytest.mark.parametrize(
    ("cls", "name"), [(Shop, "order"), (Shop, "order_tea"), (Shop, "static"), (Shelf, "append"), (Shelf, "fill")]
)
def test_method_cannot_be_overwritten_as_attribute(cls: type, name: str) -> None:
    with pytest.raises(CallRefused, match=f"{cls.__name__}.{name} is a method"):
        Methods(cls).find(f"{ATTRIBUTE}{name}=")


@pytest.mark.parametrize("name", ["count", "label"])
def test_attribute_with_which_class_hides_a_method_can_be_set(name: str) -> None:
    shelf = Shelf()
    Methods(Shelf).find(f"{ATTRIBUTE}{name}=").invoke(shelf, [9])
    assert getattr(shelf, name) == 9


def test_private_method_stays_hidden_after_internal_lookup() -> None:
    methods = Methods(Shop)
    assert methods.find("_private", private=True).invoke(Shop(), []) == "private"
    with pytest.raises(CallRefused, match="Shop has no method"):
        methods.find("_private")


def test_at_and_left_methods_are_inherited() -> None:
    methods = Methods(type("Branch", (Shop,), {}))
    assert (methods.at, methods.left) == ([Shop._expire], [Shop._forget])
