# SPDX-License-Identifier: Apache-2.0
"""The API reference lists every public name, links to its source, and mentions every parameter."""

import ast
import importlib
import inspect
import pkgutil
import re
import runpy
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

DOCS = Path(__file__).resolve().parents[2] / "docs"
DIRECTIVE = re.compile(
    r"^(?P<indent> *)\.\. (?P<kind>\w*module|auto\w+):: (?P<name>[\w.]+)(?P<signature>.*)\n(?P<options>(?: +:.*\n)*)",
    re.MULTILINE,
)
MODULES = (
    "dthreading",
    "dthreading.asyncio",
    "dthreading.coordination",
    "dthreading.errors",
    "dthreading.futures",
    "dthreading.jobs",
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


class Entry(NamedTuple):
    """A class, function, method or property that the reference shows."""

    name: str
    value: Any
    options: str = ""
    shows_parameters: bool = True
    """False for a class that users do not construct, whose directive ends with `()`."""


def listed_on(page: Path) -> Iterator[Entry]:
    """What a page names in a directive. An indented directive names a member of the class above it."""
    module = outer = ""
    for directive in DIRECTIVE.finditer(page.read_text(encoding="utf-8")):
        name = directive["name"]
        if directive["kind"].endswith("module"):
            module = name
            continue
        if directive["indent"]:
            name = f"{outer}.{name}"
        else:
            name = outer = name if "." in name else f"{module}.{name}"
        yield Entry(name, pkgutil.resolve_name(name), directive["options"], directive["signature"] != "()")


def listed() -> Iterator[Entry]:
    for page in sorted(DOCS.glob("api*.rst")):
        yield from listed_on(page)


def members(entry: Entry) -> Iterator[Entry]:
    """The methods and properties that Sphinx adds to a class, in alphabetical order."""
    if not isinstance(entry.value, type) or ":no-members:" in entry.options:
        return
    excluded = re.findall(r"\w+", entry.options.partition(":exclude-members:")[2])
    for key in dir(entry.value):
        is_public = not key.startswith("_") or f":special-members: {key}" in entry.options
        member = inspect.getattr_static(entry.value, key)
        is_function = inspect.isfunction(inspect.unwrap(member))  # `Lock.release` is a wrapper that is written in C
        is_method = is_function or isinstance(member, property | classmethod | staticmethod)
        if is_public and is_method and key not in excluded:
            yield Entry(f"{entry.name}.{key}", getattr(entry.value, key))


def shown() -> Iterator[Entry]:
    """What the pages list, and the members of each class."""
    for entry in listed():
        yield entry
        yield from members(entry)


def unmentioned(value: Any) -> list[str]:
    """The parameters that the docstring has neither under `Args:` nor in backticks. A class has its constructor's."""
    function = value.__init__ if isinstance(value, type) else value
    if not inspect.isroutine(function) or not str(getattr(function, "__module__", "")).startswith(
        ("dthreading", __name__)
    ):
        return []  # a property, or inherited from the standard library
    docstring = inspect.getdoc(value) or ""
    mentioned = re.findall(r"^ +\**(\w+): ", docstring, re.MULTILINE)
    mentioned += re.findall(r"\w+", " ".join(re.findall(r"`[^`]+`", docstring)))
    hidden = ("self", "misplaced", "refused")  # docs/conf.py leaves the last two out of signatures
    return [name for name in inspect.signature(function).parameters if name not in (*mentioned, *hidden)]


@pytest.mark.parametrize("name", MODULES)
def test_reference_lists_every_public_name(name: str) -> None:
    """The names that a module takes from the standard library are left to that library's documentation."""
    module = importlib.import_module(name)
    public = {key: getattr(module, key) for key in module.__all__}
    ours = {key: value for key, value in public.items() if getattr(value, "__module__", "").startswith("dthreading")}
    documented = [entry.value for entry in listed()]
    assert ours
    assert [key for key, value in ours.items() if value not in documented] == []


def test_reference_entries_have_docstrings() -> None:
    """Sphinx silently leaves out a method that has none. A method may inherit its docstring, but a class may not."""
    missing = [
        entry.name
        for entry in shown()
        if not (entry.value.__doc__ if isinstance(entry.value, type) else inspect.getdoc(entry.value))
    ]
    assert missing == []


def test_reference_entries_mention_every_parameter() -> None:
    missing = {entry.name: unmentioned(entry.value) for entry in shown() if entry.shows_parameters}
    assert {"dthreading.Lock.acquire", "dthreading.testing.local.LocalGroup.client"} <= missing.keys()
    assert {name: parameters for name, parameters in missing.items() if parameters} == {}


def test_source_links_lead_to_modules_with_definitions() -> None:
    defining_module = runpy.run_path(str(DOCS / "conf.py"))["_defining_module"]
    for entry in listed():
        public, _, name = entry.name.rpartition(".")
        if not inspect.ismodule(pkgutil.resolve_name(public)):  # a method, which is found through its class
            continue
        module = defining_module(None, public, name)
        assert module is not None, entry.name
        body = ast.parse(inspect.getsource(importlib.import_module(module))).body
        assert name in {getattr(node, "name", None) for node in body}, entry.name


def test_unmentioned_does_not_count_plain_words() -> None:
    def put(item: object, block: bool, timeout: float, *more: object) -> None:
        """Puts the item, and waits if `block` is true.

        Args:
            *more: further items, with the same timeout.

        """

    assert unmentioned(put) == ["item", "timeout"]
