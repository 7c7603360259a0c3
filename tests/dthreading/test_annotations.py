# SPDX-License-Identifier: Apache-2.0
"""Annotations are evaluated when a tool asks for them, so each name in them must exist at run time.

That holds for ours. Those of a user's functions may name what only a type checker imports, so we never evaluate them.
"""

import importlib
import inspect
import pydoc
import typing
from collections.abc import Iterator
from unittest import mock

import pytest

import dthreading
from dthreading.objects import named
from tests.project.pages import rows
from tests.replicas.classes.harness import module_of

PUBLIC_MODULES = [name.strip("`") for names, _ in rows("reference.md", "Public modules") for name in names.split(", ")]


def is_ours(value: object) -> bool:
    is_definition = inspect.isclass(value) or inspect.isfunction(value)
    return is_definition and (value.__module__ or "").startswith(("dthreading", "replicas"))


def methods_of(cls: type) -> Iterator[object]:
    """Yield our functions behind the class's methods and properties, including the inherited ones."""
    for _, member in inspect.getmembers_static(cls):
        function = member.fget if isinstance(member, property) else member
        function = function.__func__ if isinstance(function, classmethod | staticmethod) else function
        if inspect.isfunction(function) and is_ours(function):
            yield function


@pytest.mark.parametrize("module_name", PUBLIC_MODULES)
def test_tools_can_inspect_every_public_class_and_function(module_name):
    for extra in {"dthreading.django": ["django"], "dthreading.limits": ["limits"]}.get(module_name, []):
        pytest.importorskip(extra)
    module = importlib.import_module(module_name)
    for value in filter(is_ours, (getattr(module, name) for name in getattr(module, "__all__", ()))):
        typing.get_type_hints(value)
        for function in methods_of(value) if inspect.isclass(value) else [value]:
            inspect.signature(function)
            typing.get_type_hints(function)
        assert value.__name__ in pydoc.plaintext.document(value)
        assert callable(mock.create_autospec(value))


@pytest.mark.usefixtures("group")
def test_subclass_may_annotate_with_names_that_do_not_exist():
    class Slots(dthreading.Semaphore):
        def __init__(self, value: Missing = 1, **options: Missing) -> None:  # noqa: F821
            super().__init__(value, **options)

        def release(self, n: Missing = 1) -> None:  # noqa: F821
            super().release(n)

    slots = Slots(2, name="slots")
    with slots.within(n=2):
        assert not slots.acquire(blocking=False)
    with pytest.raises(TypeError, match="to name it"):
        Slots("slots")


SHOP = """
from dataclasses import KW_ONLY, InitVar, dataclass
from typing import TYPE_CHECKING, ClassVar, NamedTuple
from dthreading.objects import replicated

if TYPE_CHECKING:
    from decimal import Decimal

class Line(NamedTuple):
    price: Decimal
    count: int = 1

@dataclass
class Order:
    FEE: ClassVar[int] = 3
    lines: list[Line]
    discount: InitVar[Decimal] = 0
    _: KW_ONLY
    total: Decimal = 0

    def __post_init__(self, discount: Decimal) -> None:
        self.total = sum(line.price * line.count for line in self.lines) + self.FEE - discount

@replicated
class Shop:
    def __init__(self) -> None:
        self.orders: list[Order] = []

    def buy(self, line: Line, discount: Decimal | None = None) -> Order:
        self.orders.append(Order([line], discount or 0))
        return self.orders[-1]
"""


@pytest.mark.usefixtures("group")
@pytest.mark.parametrize("first_line", ["", "from __future__ import annotations"], ids=["deferred", "strings"])
def test_replicated_class_works_with_either_kind_of_annotations(first_line, tmp_path):
    module = module_of(first_line + SHOP, tmp_path)
    order = named("shop", module.Shop).buy(module.Line(10, 2), discount=1)
    assert (type(order), vars(order)) == (module.Order, {"lines": [module.Line(10, 2)], "total": 22})
    assert [*module.Order.__dataclass_fields__] == ["FEE", "lines", "discount", "total"]
