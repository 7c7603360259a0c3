# SPDX-License-Identifier: Apache-2.0
"""The checks that refuse a class which the group could not keep or callers could not use."""

import ast
import os

import pytest

from dthreading import errors
from dthreading.errors import ClassRefused
from dthreading.objects import replicated
from dthreading.objects.bundling.source import definition_of
from dthreading.objects.bundling.validation import check_attributes, check_methods, check_stores
from tests.replicas.classes.harness import module_of

HEAD = """
from contextlib import contextmanager
from dthreading.objects import at, left, when
def counted(method):
    calls = []
    def wrapper(self):
        calls.append(1)
    return wrapper
class Base:
    @when(lambda self: True)
    def guarded(self): pass
class Cart(Base):
"""


def cart_with(body, folder):
    return module_of(HEAD + "".join(f"    {line}\n" for line in body.splitlines()), folder).Cart


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("async def add(self): pass", "without async"),
        ("@contextmanager\ndef add(self): yield", "would return a context manager"),
        ("@counted\ndef add(self): pass", "changes the variable calls"),
        ("@when(lambda self, size: True)\ndef add(self, item): pass", "asks for 'size', .* are: item"),
        ("@left\ndef _gone(self): pass", "one argument: who has left"),
        ("@at(lambda self: 0)\ndef _late(self, now): pass", "no argument but self"),
        ("@at(5)\ndef _late(self): pass", "takes a function"),
        ("def guarded(self): pass", "one with @when in Base"),
    ],
)
def test_check_methods_refuses_with_file_line_and_reason(tmp_path, body, message):
    with pytest.raises(ClassRefused, match=rf"\.py:\d+: .*{message}"):
        check_methods(cart_with(body, tmp_path))


def test_check_methods_accepts_private_coroutines_and_context_managers(tmp_path):
    check_methods(cart_with("async def _add(self): pass\n@contextmanager\ndef _open(self): yield", tmp_path))


def test_check_methods_refuses_subclass_of_immutable_container():
    with pytest.raises(ClassRefused, match="Cart is a kind of frozenset"):
        check_methods(type("Cart", (frozenset,), {}))


def test_check_methods_refuses_builtin_container_itself():
    with pytest.raises(ClassRefused, match="decorate a subclass"):
        check_methods(dict)


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("global total", "total is a global"),
        ("Cart.total = 1", "total is set on Cart"),
        ("cls.total += 1", "total is set on cls"),
        ("del os.total", "total is set on os"),
        ("type(self).total = 1", "total is set on the class"),
        ("self.__class__.total = 1", "total is set on the class"),
    ],
)
def test_check_stores_refuses_state_outside_of_self(statement, message):
    tree = ast.parse(f"class Cart:\n def add(self):\n  self.total = Cart.total\n  {statement}")
    with pytest.raises(ClassRefused, match=f"line 4: {message}"):
        check_stores(tree.body[0], {"os": os}, "Cart")


def test_check_stores_accepts_store_while_subclass_is_defined():
    check_stores(ast.parse("class Cart:\n def __init_subclass__(cls):\n  cls.total = 1").body[0], {}, "Cart")


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("STOP = object()", "make it above the class"),
        ("items = []\ndef add(self): self.items.append(1)", "in __init__"),
    ],
)
def test_check_attributes_refuses_sentinel_and_shared_container(tmp_path, body, message):
    cart = cart_with(body, tmp_path)
    with pytest.raises(ClassRefused, match=message):
        check_attributes(cart, *definition_of(cart))


@pytest.mark.parametrize(
    "body", ["items = [1]", "items = []\ndef __init__(self): self.items = []\ndef add(self): self.items.append(1)"]
)
def test_check_attributes_accepts_container_that_is_constant_or_replaced(tmp_path, body):
    cart = cart_with(body, tmp_path)
    check_attributes(cart, *definition_of(cart))


def test_refused_class_raises_error_of_dthreading_that_is_a_type_error():
    with pytest.raises(TypeError) as raised:
        replicated(type("Name", (str,), {}))
    assert isinstance(raised.value, errors.DThreadingError)
    assert type(raised.value).__module__ == errors.__name__
