# SPDX-License-Identifier: Apache-2.0
"""Finding the syntax tree of a live class or function, and reading what a file does with a name."""

import ast
from pathlib import Path

import pytest

from dthreading.objects.bundling import source
from dthreading.wire.classes.syntax_trees import Refusal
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


def file_with(text, folder):
    (folder / "shop.py").write_text(text)
    return str(folder / "shop.py")


@pytest.mark.parametrize(
    ("name", "ending"),
    [("First", "return 1"), ("Cart", "return 2"), ("Point", "namedtuple('Point', 'x y')"), ("double", "2 * n")],
)
def test_definition_of_finds_statement_that_made_object(module, name, ending):
    statement, file = source.definition_of(getattr(module, name))
    assert ast.unparse(statement).endswith(ending)
    assert file == module.__file__


def test_definition_of_refuses_edited_class_but_not_its_neighbor(module):
    Path(module.__file__).write_text(TEXT.replace("return 2", "return 200"))
    with pytest.raises(Refusal, match="has changed since Cart was made"):
        source.definition_of(module.Cart)
    assert source.definition_of(module.First)[0].name == "Cart"


def test_definition_of_refuses_lambda_inside_expression(module):
    with pytest.raises(Refusal, match="write it with def"):
        source.definition_of(module.table["half"])


def test_definition_of_refuses_function_without_file():
    with pytest.raises(Refusal, match="save it in a file"):
        source.definition_of(eval(compile("lambda: 0", "<typed>", "eval")))


def test_functions_of_unwraps_own_methods_and_skips_generated_or_borrowed_ones(module):
    assert [function.__name__ for function in source.functions_of(module.Order)] == ["price", "tax"]


def test_closed_over_leaves_out_class_cell(module):
    assert source.closed_over(module.make(3)) == {"rate": 3}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("tax = 1\ntax: int = 2", "tax = 2"),
        ("tax, other = 1, 2", "tax, $ = (1, 2)"),
        ("from rates import vat as tax, other", "from rates import vat as tax"),
        ("try:\n    tax = 1\nexcept KeyError:\n    tax = 2", "tax = 1"),
        ("def f():\n    tax = 1", None),
    ],
)
def test_binding_of_gives_last_top_level_binding_of_that_name_alone(tmp_path, text, expected):
    found = source.binding_of("tax", file_with(text, tmp_path))
    assert (found and ast.unparse(found)) == expected


def test_set_up_of_skips_other_names_and_main_block(tmp_path):
    text = "app.tax = 7\napple.add(1)\nfor n in (1, 2): app[n] = n\n@app.route\ndef f(): pass\n"
    file = file_with(text + "if __name__ == '__main__': app.run()", tmp_path)
    assert [statement.lineno for statement in source.set_up_of("app", file)] == [1, 3, 5]


def test_changed_by_finds_mutations_but_not_reads_or_rebinding():
    text = "a[1][2] = 0; del b[1]; c += [1]; self.d.append(1); e.get(1); print(f[1]); g = []"
    assert source.changed_by(ast.parse(text)) == {"a", "b", "c", "d"}
