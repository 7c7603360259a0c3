# SPDX-License-Identifier: Apache-2.0
"""Finding the syntax tree of a live class or function, and reading what a file does with a name."""

import ast
from pathlib import Path

import pytest

from dthreading.errors import ClassRefused
from dthreading.objects.bundling import source
from tests.replicas.classes.harness import module_of

TEXT = """
import collections, dataclasses, functools
class Cart:
    def total(self): return 1
First = Cart
class Cart:
    def total(self): return 2
Point = collections.namedtuple("Point", "x y")
double = lambda n: 2 * n
table = {"half": lambda n: n / 2}
@dataclasses.dataclass
class Order:
    size: int
    borrowed = First.total
    @property
    def price(self): return 1
    @staticmethod
    @functools.cache
    def tax(): return 7
def make(rate):
    class Priced:
        def price(self): return super().price() * rate
    return Priced
"""


@pytest.fixture
def module(tmp_path):
    return module_of(TEXT, tmp_path)


@pytest.mark.parametrize(
    ("name", "ending"),
    [("First", "return 1"), ("Cart", "return 2"), ("Point", "namedtuple('Point', 'x y')"), ("double", "2 * n")],
)
def test_definition_of_finds_statement_that_made_object(module, name, ending):
    statement, file = source.definition_of(getattr(module, name))
    assert ast.unparse(statement).endswith(ending)
    assert file == module.__file__


@pytest.mark.parametrize("addition", ["def unfinished(", "return"])
def test_definition_of_refuses_file_that_no_longer_compiles(module, addition):
    Path(module.__file__).write_text(TEXT + addition)
    with pytest.raises(ClassRefused, match="has changed since Cart was made"):
        source.definition_of(module.Cart)


def test_definition_of_refuses_edited_class_but_not_its_neighbor(module):
    Path(module.__file__).write_text(TEXT.replace("return 2", "return 200"))
    with pytest.raises(ClassRefused, match="has changed since Cart was made"):
        source.definition_of(module.Cart)
    assert source.definition_of(module.First)[0].name == "Cart"


def test_definition_of_refuses_lambda_inside_expression(module):
    with pytest.raises(ClassRefused, match="write it with def"):
        source.definition_of(module.table["half"])


def test_definition_of_refuses_function_without_file():
    with pytest.raises(ClassRefused, match="save it in a file"):
        source.definition_of(eval(compile("lambda: 0", "<typed>", "eval")))


def test_methods_of_unwraps_own_methods_and_skips_generated_or_borrowed_ones(module):
    assert [function.__name__ for function in source.methods_of(module.Order)] == ["price", "tax"]


def test_closed_over_leaves_out_class_cell(module):
    assert source.closed_over(module.make(3)) == {"rate": 3}
