# SPDX-License-Identifier: Apache-2.0
"""Names that are the same in every process: those of modules, and the namespaces of test runs.

Unnamed objects and sentinels are identified by their module. Its `__name__` is not enough for that, since one process
may run a file as `__main__` while another imports it.
"""

# ruff: noqa: PTH119, PTH122 - pathlib costs more to import than all of this module

import os
import sys
from collections.abc import Mapping
from types import ModuleType
from typing import Final

__all__ = [
    "MAINS", "REMOTE_RUN", "XDIST_RUN", "file_of", "find_module", "is_in_run", "module_name", "of_run", "readable",
    "run_in",
]  # fmt: skip

MAINS: Final = ("__main__", "__mp_main__")
"""The names of the module or script that was started; the second in a child that multiprocessing has spawned."""

XDIST_RUN: Final = "PYTEST_XDIST_TESTRUNUID"
"""The variable in which each worker of pytest-xdist has the id of its run, whoever has started the worker."""

REMOTE_RUN: Final = "xdist-"
"""A run is named after its runner's process. Remote workers cannot see that, and use this prefix with the run's id."""

_TEST_RUN: Final = " (test run "


def of_run(project: str, run: str) -> str:
    """The namespace of a test run in `project`, as in `/shop (test run 12.345)`."""
    return f"{project}{_TEST_RUN}{run})"


def run_in(namespace: str) -> str:
    """The name of the run in a namespace that `of_run` has made; "" for any other namespace."""
    before, _, run = namespace.rpartition(_TEST_RUN)
    if not before or not run.endswith(")"):
        return ""
    return run.removesuffix(")")


def is_in_run(namespace: str) -> bool:
    """Whether `namespace` belongs to a test run, or to one of its tests."""
    return _TEST_RUN in namespace


def readable(text: str) -> str:
    """`text` with lone surrogates escaped, so that it can be sent. File names that are not UTF-8 contain them."""
    return text.encode(errors="backslashreplace").decode()


def file_of(module_globals: Mapping[str, object]) -> str | None:
    """The file of the module with these globals; None for a program that is typed or piped in.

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
    """The loaded module for which `module_name` returns `name`, if any."""
    for candidate in map(sys.modules.get, (*MAINS, name)):
        if candidate is not None and module_name(vars(candidate)) == name:
            return candidate
    return None


def _script_stem(path: str | None) -> str | None:
    """The script's name without its folder and extension; None if there is no path, or the name is empty."""
    if path is None:
        return None
    folder, file = os.path.split(path)
    stem, _ = os.path.splitext(file)
    if stem == "__main__":
        # `python folder` and `python program.pyz` run a `__main__.py`: the folder or archive is what has a name.
        stem, _ = os.path.splitext(os.path.basename(folder))
    return readable(stem) or None
