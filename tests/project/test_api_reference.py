# SPDX-License-Identifier: Apache-2.0
"""The API reference lists every public name, and each method of a listed class has a docstring to show."""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import re
from pathlib import Path
from typing import Any

import pytest

DOCS = Path(__file__).resolve().parents[2] / "docs"
DIRECTIVE = re.compile(
    r"^\.\. (?P<kind>\w*module|auto\w+):: (?P<name>[\w.]+).*\n(?P<options>(?: +:.*\n)*)", re.MULTILINE
)
MODULES = (
    "dthreading",
    "dthreading.asyncio",
    "dthreading.errors",
    "dthreading.managers",
    "dthreading.objects",
    "dthreading.objects.ready",
    "dthreading.queue",
    "dthreading.testing",
    "dthreading.testing.groups",
    "dthreading.testing.history",
    "dthreading.testing.local",
    "dthreading.testing.machines",
)


def listed() -> list[tuple[Any, str]]:
    """Each object that the pages document, with the options of its directive."""
    found = []
    for page in sorted(DOCS.glob("api*.rst")):
        module = ""
        for directive in DIRECTIVE.finditer(page.read_text(encoding="utf-8")):
            name = directive["name"]
            if directive["kind"].endswith("module"):
                module = name
            else:
                found.append((pkgutil.resolve_name(name if "." in name else f"{module}.{name}"), directive["options"]))
    return found


@pytest.mark.parametrize("name", MODULES)
def test_reference_lists_every_public_name(name: str) -> None:
    """The names that a module takes from the standard library are left to that library's documentation."""
    module = importlib.import_module(name)
    public = {key: getattr(module, key) for key in module.__all__ if key != "ShutDown"}  # ours only before 3.13
    ours = {key: value for key, value in public.items() if getattr(value, "__module__", "").startswith("dthreading")}
    documented = [value for value, _ in listed()]
    assert ours
    assert [key for key, value in ours.items() if value not in documented] == []


def test_listed_objects_and_their_methods_have_docstrings() -> None:
    """Sphinx silently leaves out a method that has none."""
    missing = []
    for value, options in listed():
        if not value.__doc__:
            missing.append(value.__qualname__)
        if isinstance(value, type) and ":no-members:" not in options:
            excluded = re.findall(r"\w+", options.partition(":exclude-members:")[2])
            for key in dir(value):
                member = inspect.getattr_static(value, key)
                is_method = inspect.isfunction(member) or isinstance(member, property)
                if is_method and key[0] != "_" and key not in excluded and not inspect.getdoc(getattr(value, key)):
                    missing.append(f"{value.__qualname__}.{key}")
    assert missing == []
