# SPDX-License-Identifier: Apache-2.0
"""The names by which all processes know a module, and the namespaces of test runs."""

import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

import pytest

from dthreading._system.modules.module_names import find_module, is_in_run, module_name, of_run, run_in


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ({"__name__": "shop.jobs", "__file__": "/srv/other.py"}, "shop.jobs"),
        ({"__name__": "__main__", "__file__": "/srv/jobs.py"}, "jobs"),
        ({"__name__": "__mp_main__", "__file__": "/srv/jobs.py"}, "jobs"),
        (
            {"__name__": "__main__", "__file__": "/srv/shop/jobs.py", "__spec__": ModuleSpec("shop.jobs", None)},
            "shop.jobs",
        ),
        (
            {"__name__": "__main__", "__file__": "/srv/shop.pyz/__main__.py", "__spec__": ModuleSpec("__main__", None)},
            "shop",
        ),
        ({"__name__": "__main__", "__file__": "/srv/caf\udce9.py"}, "caf\\udce9"),
        ({"__name__": "__main__", "__file__": "<stdin>"}, "__main__"),
        ({"__name__": "__main__"}, "__main__"),
        ({}, None),
    ],
    ids=["imported", "script", "spawned child", "-m", "zipapp", "not UTF-8", "piped", "interactive", "exec"],
)
def test_module_name_is_same_however_module_was_started(names, expected):
    assert module_name(names) == expected


def test_find_module_prefers_running_script_to_its_import(monkeypatch):
    script, imported = ModuleType("__main__"), ModuleType("named_jobs")
    script.__file__ = "/srv/named_jobs.py"
    assert find_module("named_jobs") is None
    monkeypatch.setitem(sys.modules, "named_jobs", imported)
    assert find_module("named_jobs") is imported
    monkeypatch.setitem(sys.modules, "__main__", script)
    assert find_module("named_jobs") is script


def test_run_is_read_back_from_its_namespace():
    namespace = of_run("/srv/shop (old)", "12.34")
    assert (is_in_run(namespace), run_in(namespace)) == (True, "12.34")
    assert (is_in_run("/srv/shop (old)"), run_in("/srv/shop (old)")) == (False, "")
