# SPDX-License-Identifier: Apache-2.0
"""Names of modules that are the same in every process, for primitives and sentinels; and namespaces of test runs."""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from types import ModuleType
from typing import Any, Final

__all__ = ["MAINS", "file_of", "find_module", "is_in_run", "module_name", "of_run", "readable", "run_in"]

MAINS: Final = ("__main__", "__mp_main__")
"""The names of the module or script that was started; the second in a child that multiprocessing has spawned."""

_TEST_RUN: Final = " (test run "


def of_run(project: str, run: str) -> str:
    """The project that a test run of `project` is; `run` names the process that runs the tests."""
    return f"{project}{_TEST_RUN}{run})"


def run_in(namespace: str) -> str:
    """The `run` in a namespace that `of_run` made; else ""."""
    before, _, run = namespace.rpartition(_TEST_RUN)
    return run[:-1] if before and run.endswith(")") else ""


def is_in_run(namespace: str) -> bool:
    """Whether `namespace` belongs to a test run, or to one of its tests."""
    return _TEST_RUN in namespace


def readable(text: str) -> str:
    """`text` with lone surrogates escaped, so that it can be sent. File names that are not UTF-8 contain them."""
    return text.encode(errors="backslashreplace").decode()


def file_of(namespace: Mapping[str, Any]) -> str | None:
    """The file of the module with these globals; None for a program that is typed or piped in.

    CPython deletes a script's `__file__` after its last line, though threads and exit handlers may run on. Its loader
    still has the path, as it has that of a PYTHONSTARTUP file, which is not on the command line.
    """
    path = namespace.get("__file__")
    if path is None and namespace.get("__name__") == "__main__":
        path = getattr(namespace.get("__loader__"), "path", None)
        if isinstance(path, str) and os.path.split(path)[1] not in [os.path.split(word)[1] for word in sys.orig_argv]:
            return None
    return path if isinstance(path, str) and not path.startswith("<") else None


def module_name(namespace: dict[str, Any]) -> str | None:
    """The name by which every process knows the module with these globals, or None where there is none."""
    name = namespace.get("__name__")
    if not isinstance(name, str):
        return None
    if name not in MAINS:
        return name
    spec_name = getattr(namespace.get("__spec__"), "name", None)
    if isinstance(spec_name, str) and spec_name not in MAINS:
        return spec_name
    return _script_stem(file_of(namespace)) or "__main__"


def find_module(name: str) -> ModuleType | None:
    """The loaded module that `module_name` calls `name`."""
    for candidate in map(sys.modules.get, (*MAINS, name)):
        if candidate is not None and module_name(vars(candidate)) == name:
            return candidate
    return None


def _script_stem(path: str | None) -> str | None:
    if path is None:
        return None
    folder, file = os.path.split(path)
    stem = os.path.splitext(file)[0]  # noqa: PTH122 - pathlib costs more to import than all of this module
    if stem == "__main__":
        # `python folder` and `python program.pyz` run a `__main__.py`: the folder or archive is what has a name.
        stem = os.path.splitext(os.path.basename(folder))[0]  # noqa: PTH119, PTH122
    return readable(stem) or None
