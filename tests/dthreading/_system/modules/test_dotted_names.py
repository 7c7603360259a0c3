# SPDX-License-Identifier: Apache-2.0
"""Finding the module and the name under which an object is known."""

import importlib
import sys

import pytest

from dthreading._system.modules.module_names import attributes, dotted_name, is_own

SHOP = """
STOP = object()
class Pipeline:
    STOP = object()
    class Queue:
        STOP = object()
        class Deep:
            STOP = object()
pipeline = Pipeline()
pipeline.done = object()
listed = [object()]
"""


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Imports a module with the given name and text."""
    monkeypatch.syspath_prepend(tmp_path)
    names = []

    def load(name, text):
        (tmp_path / f"{name}.py").write_text(text)
        importlib.invalidate_caches()
        names.append(name)
        return importlib.import_module(name)

    yield load
    for name in names:
        del sys.modules[name]


@pytest.mark.parametrize("name", ["STOP", "Pipeline.STOP", "Pipeline.Queue.STOP", "pipeline.done"])
def test_global_or_its_attribute_is_found(load, name):
    shop = load("dotted_shop", SHOP)
    assert dotted_name(eval(name, vars(shop)), installed=False) == (vars(shop), name)


def test_element_or_deeply_nested_attribute_is_not_found(load):
    shop = load("dotted_shop", SHOP)
    assert dotted_name(shop.listed[0], installed=False) is None
    assert dotted_name(shop.Pipeline.Queue.Deep.STOP, installed=False) is None


def test_defining_module_is_preferred_to_importing_one(load):
    shop = load("dotted_shop", SHOP)
    load("dotted_app", "from dotted_shop import STOP as END")
    sys.modules["dotted_shop"] = sys.modules.pop("dotted_shop")  # now it is searched last
    assert dotted_name(shop.STOP) == (vars(shop), "STOP")


def test_attributes_runs_no_code_of_object():
    class Lazy:
        def __init__(self):
            self.size = 1

        def __getattribute__(self, name):
            pytest.fail(f"{name} was looked up")

    assert attributes(Lazy()) == {"size": 1}
    assert attributes(1) == {}


def test_is_own_excludes_installed_and_builtin_modules_and_dthreading():
    assert is_own(globals())
    assert not any(is_own(vars(module)) for module in (pytest, sys, sys.modules["dthreading"]))


@pytest.mark.parametrize("last", ["dotted_shop", "dotted_large"])
def test_importer_with_many_names_is_not_taken_for_the_creator(load, last):
    shop = load("dotted_shop", SHOP)
    names = "".join(f"name_{index} = 0\n" for index in range(256))
    load("dotted_large", f"{names}from dotted_shop import STOP")
    sys.modules[last] = sys.modules.pop(last)
    assert dotted_name(shop.STOP, installed=False).module is vars(shop)
