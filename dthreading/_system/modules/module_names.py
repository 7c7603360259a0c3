# SPDX-License-Identifier: Apache-2.0
"""Gives modules, their objects and test runs names that are the same in every process.

Unnamed objects and sentinels are identified by their module. Its `__name__` is not enough for that, since one process
may run a file as `__main__` while another imports it. `module_name` returns the same name in both.

`dotted_name` finds the name under which every process can look an object up, such as `STOP` or `Pipeline.STOP` in a
module. The search covers the globals of the loaded modules, and their attributes. It avoids running any of their code,
and so tests `issubclass(type(x), ...)`: `isinstance` would read `__class__`, which a lazy object may compute. A module
is represented by the dictionary of its globals.
"""

# ruff: noqa: PTH119, PTH122 - pathlib costs more to import than all of this module

import os
import sys
from collections.abc import Mapping
from itertools import pairwise
from types import FunctionType, MappingProxyType, ModuleType
from typing import Any, Final, NamedTuple
lazy from dis import get_instructions

from dthreading._system.modules.project_root import is_installed

# --- The names of modules and test runs

MAINS: Final = ("__main__", "__mp_main__")
"""The names of the module or script that was started; the second in a child that multiprocessing has spawned."""

XDIST_RUN: Final = "PYTEST_XDIST_TESTRUNUID"
"""The variable in which each worker of pytest-xdist has the id of its run, whoever has started the worker."""

REMOTE_RUN: Final = "xdist-"
"""A run is named after its runner's process. Remote workers cannot see that, and use this prefix with the run's id."""

_TEST_RUN: Final = " (test run "


def of_run(project: str, run: str) -> str:
    """Returns the namespace of a test run in `project`, as in `/shop (test run 12.345)`."""
    return f"{project}{_TEST_RUN}{run})"


def run_in(namespace: str) -> str:
    """Returns the name of the run in a namespace that `of_run` has made; "" for any other namespace."""
    before, _, run = namespace.rpartition(_TEST_RUN)
    if not before or not run.endswith(")"):
        return ""
    return run.removesuffix(")")


def is_in_run(namespace: str) -> bool:
    """Returns whether `namespace` belongs to a test run, or to one of its tests."""
    return _TEST_RUN in namespace


def readable(text: str) -> str:
    """Returns `text` with lone surrogates escaped, so that it can be sent.

    File names that are not UTF-8 contain them.
    """
    return text.encode(errors="backslashreplace").decode()


def file_of(module_globals: Mapping[str, object]) -> str | None:
    """Returns the file of the module with these globals; None for a program that is typed or piped in.

    CPython deletes a script's `__file__` after its last line, though threads and exit handlers may run on. The path is
    then taken from the module's loader, but only if it is on the command line: in an interactive interpreter the loader
    may have the path of the PYTHONSTARTUP file.
    """
    path = module_globals.get("__file__")
    if path is None and module_globals.get("__name__") == "__main__":
        path = getattr(module_globals.get("__loader__"), "path", None)
        if isinstance(path, str) and os.path.basename(path) not in map(os.path.basename, sys.orig_argv):
            return None
    if not isinstance(path, str) or path.startswith("<"):
        return None
    return path


def module_name(module_globals: Mapping[str, object]) -> str | None:
    """The name by which every process knows the module with these globals, or None if they have no `__name__`."""
    name = module_globals.get("__name__")
    if not isinstance(name, str):
        return None
    if name not in MAINS:
        return name
    spec_name = getattr(module_globals.get("__spec__"), "name", None)
    if isinstance(spec_name, str) and spec_name not in MAINS:
        return spec_name
    return _script_stem(file_of(module_globals)) or "__main__"


def find_module(name: str) -> ModuleType | None:
    """Returns the loaded module for which `module_name` returns `name`, if any."""
    for candidate in map(sys.modules.get, (*MAINS, name)):
        if candidate is not None and module_name(vars(candidate)) == name:
            return candidate
    return None


def _script_stem(path: str | None) -> str | None:
    """Returns the script's name without its folder and extension; None if there is no path, or the name is empty."""
    if path is None:
        return None
    folder, file = os.path.split(path)
    stem, _ = os.path.splitext(file)
    if stem == "__main__":
        # `python folder` and `python program.pyz` run a `__main__.py`: the folder or archive is what has a name.
        stem, _ = os.path.splitext(os.path.basename(folder))
    return readable(stem) or None


# --- The names of objects

DOTS_MAX: Final = 2
"""How deep the search goes: enough for `Pipeline.Queue.STOP` and `app.store.locks`."""


class DottedName(NamedTuple):
    """The globals of a module, and the name of an object there."""

    module: dict[str, Any]
    dotted: str


def dotted_name(value: object, *, installed: bool = True) -> DottedName | None:
    """Returns a name of `value`, or None. The module that creates it is preferred to those that import it.

    Args:
        value: the object.
        installed: whether to search installed modules, too.

    """
    modules = _loaded_modules()
    if not installed:
        modules = [module for module in modules if is_own(module)]
    candidates = []
    for dots in range(DOTS_MAX + 1):
        for module in modules:
            dotted = _name_in(module, value, dots)
            if dotted and _is_found_by_name(module):
                candidates.append(DottedName(module, dotted))
        # Other processes may run another script, so a longer name in a module is better than one in the script.
        if any(not _is_in_main(candidate) for candidate in candidates):
            break
    if len(candidates) == 1:  # ranking it would load its module's code
        return candidates[0]
    return min(candidates, key=_rank, default=None)


def _loaded_modules() -> list[dict[str, Any]]:
    loaded = list(sys.modules.values())  # a copy, since another thread may import meanwhile
    return [module for module in map(attributes, loaded) if isinstance(module, dict)]


def _rank(name: DottedName) -> tuple[bool, bool]:
    """Returns a sort key that puts the creating module first, and among equals the main script last."""
    return not _is_made_in(name.module, name.dotted), _is_in_main(name)


def _is_in_main(name: DottedName) -> bool:
    return name.module.get("__name__") in MAINS


def attributes(owner: object) -> Mapping[str, Any]:
    """The object's own attributes. Avoids `vars`, which would load a lazy module or make a proxy call its target."""
    try:
        # The built-in `__getattribute__` bypasses any that the class or metaclass defines.
        base: Any = type if issubclass(type(owner), type) else object
        namespace: Mapping[str, Any] = base.__getattribute__(owner, "__dict__")
    except Exception:  # noqa: BLE001 - the object has no `__dict__`, or a property of that name has failed
        return {}
    if type(namespace) not in {dict, MappingProxyType}:
        return {}
    return namespace


def is_own(module: Mapping[str, object]) -> bool:
    """Returns whether the module with these globals is a file of the user's."""
    file = file_of(module)
    package, _, _ = str(module.get("__name__")).partition(".")
    return file is not None and package != "dthreading" and not is_installed(file)


def _is_found_by_name(module: dict[str, object]) -> bool:
    """Returns whether `find_module` finds this module by its name."""
    return attributes(find_module(module_name(module) or "")) is module


def _name_in(module: dict[str, object], value: object, dots: int) -> str | None:
    """Returns a name of `value` in this module that has exactly `dots` dots, or None.

    The search descends into the classes that the module defines. In the user's own modules it also descends into other
    objects, except modules and functions.
    """
    searches_objects = dots > 0 and is_own(module)

    def is_searched(owner: object) -> bool:
        if issubclass(type(owner), type):
            return attributes(owner).get("__module__") == module.get("__name__")
        return searches_objects and not issubclass(type(owner), ModuleType | FunctionType)

    level = list(module.items())
    for _ in range(dots):
        next_level = []
        for name, owner in level:
            if is_searched(owner):
                next_level += [(f"{name}.{key}", inner) for key, inner in list(attributes(owner).items())]
        level = next_level
    return next((name for name, candidate in level if candidate is value), None)


def _is_made_in(module: dict[str, Any], dotted: str) -> bool:
    """Returns whether the module creates the global with which `dotted` begins.

    That is so if its bytecode stores the name, other than directly after `from ... import` or reading an attribute.
    """
    name, _, _ = dotted.partition(".")
    try:
        loader = module["__loader__"]
        code = loader.get_code(getattr(loader, "name", module["__name__"]))
        instructions = [each for each in get_instructions(code) if each.opname != "EXTENDED_ARG"]
    except Exception:  # noqa: BLE001 - no source, or another kind of loader
        return False
    for previous, instruction in pairwise(instructions):
        is_copied = previous.opname in {"IMPORT_FROM", "LOAD_ATTR"}
        if instruction.opname == "STORE_NAME" and instruction.argval == name and not is_copied:
            return True
    return False
