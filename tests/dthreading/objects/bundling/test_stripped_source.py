# SPDX-License-Identifier: Apache-2.0
"""Removing from a class's source what has no effect at run time."""

import ast
import json
import typing
from types import ModuleType

import pytest

from dthreading.objects import replicated
from dthreading.objects.bundling.module_globals import is_own
from dthreading.objects.bundling.rewriting import annotation_values, strip

HELPERS = ModuleType("helpers")
HELPERS.__file__, HELPERS.total = "/srv/shop/helpers.py", sum
NAMES = {**vars(typing), "__name__": "shop", "replicated": replicated, "helpers": HELPERS, "RATES": {"tea": 7}}


def stripped(text, names=None, replaced=None, **options):
    replaced = {} if replaced is None else replaced
    return ast.unparse(strip(ast.parse(text).body[0], names or dict(NAMES), replaced, **options))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("def f(a: int = 1) -> str:\n 'Doc.'\n return cast(str, a)", "def f(a=1): return a"),
        ("@replicated(version=2)\n@final\n@other\nclass A:\n 'Doc.'", "@other\nclass A: pass"),
        ("class A(Base[int], Generic[T], Protocol): pass", "class A(Base): pass"),
        ("class A:\n @overload\n def f(self): ...\n def f(self): pass", "class A:\n def f(self): pass"),
        (
            "class A:\n a: int = 1\n b: ClassVar[int] = 2\n c: InitVar[int]",
            "class A:\n a: None = 1\n b = 2\n c: InitVar",
        ),
    ],
    ids=["function", "decorators", "bases", "overloads", "fields"],
)
def test_strip_removes_what_only_readers_and_type_checkers_need(text, expected):
    assert stripped(text) == ast.unparse(ast.parse(expected))


def test_typed_class_keeps_annotations_of_fields_as_strings():
    found = stripped("class A:\n a: list[int]\n def f(self):\n  b: int = 1", keeps_annotations=True)
    assert "a: 'list[int]'" in found
    assert "b: None = 1" in found


def test_constant_container_is_copied_unless_shadowed_or_being_filled():
    assert stripped("def f(): return RATES").endswith("$copy(RATES)")
    assert "$copy" not in stripped("def f(RATES): return RATES")
    assert "$copy" not in stripped("def f(): RATES['milk'] = 0", filled=frozenset({"RATES"}))


def test_attribute_of_users_module_becomes_name_of_its_own():
    names, replaced = dict(NAMES), {}
    assert stripped("def f(a): return helpers.total(a)", names, replaced).endswith("helpers_total(a)")
    assert (names["helpers_total"], replaced["helpers_total"]) == (sum, (HELPERS, "total"))
    assert stripped("def f(helpers): return helpers.total").endswith("helpers.total")


def test_annotated_resolves_names_also_inside_strings():
    statement = ast.parse("def f(a: 'list[Order]', b: 'not a name') -> helpers.total: pass")
    assert set(annotation_values(statement, {"Order": complex, "helpers": HELPERS})) == {None, complex, HELPERS, sum}


def test_installed_module_is_own_only_for_classes_of_its_package():
    assert is_own(HELPERS, NAMES)
    assert not is_own(json, NAMES)
    installed = ModuleType("store.helpers")
    installed.__file__ = "/venv/site-packages/store/helpers.py"
    assert not is_own(installed, NAMES)
    assert is_own(installed, {"__name__": "store.cart"})
