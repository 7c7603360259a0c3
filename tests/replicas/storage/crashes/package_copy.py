# SPDX-License-Identifier: Apache-2.0
"""Loads copies of the storage package with small I/O slices and, for mutants, one altered function.

The crash search runs these copies. They are the source of `replicas.storage`, except that a slice of zeroing or
of a snapshot is a few sectors instead of a megabyte, so each takes many operations.
"""

import ast
import importlib
import importlib.machinery
import importlib.util
import sys
from collections.abc import Iterable
from pathlib import Path
from types import ModuleType
from typing import Final, NamedTuple

import replicas.storage
from tests.faults.mutants.catalogue import spoil

__all__ = ["SEGMENT_BYTES", "Edit", "load"]

SEGMENT_BYTES: Final = 8 * 512
"""The smallest size that storage accepts, so that a short run uses many segments."""


class Edit(NamedTuple):
    """A function of the package, and its mutation as tests/faults/mutants/mutations.py describes it."""

    function: str
    fault: str
    given: str


SMALL: Final = {"ZEROING_SLICE_BYTES": 5 * 512, "SYNC_SLICE_BYTES": 700}

_HOME: Final = Path(replicas.storage.__file__).resolve().parent


class _Finder:
    """Finds the modules of one copy."""

    def __init__(self, package: str, edits: Iterable[Edit]) -> None:
        self._package = package
        trees = {path: ast.parse(path.read_bytes()) for path in _HOME.glob("*.py")}
        for function, fault, given in edits:
            spoil(package, trees, f"replicas/storage {function}", fault, given)
        nodes = [node for tree in trees.values() for node in tree.body if isinstance(node, ast.AnnAssign)]
        constants = {ast.unparse(node.target): node for node in nodes}
        for name, value in SMALL.items():
            constants[name].value = ast.Constant(value)
        self._texts = {path.stem: ast.unparse(tree) for path, tree in trees.items()}

    def find_spec(self, name: str, path: object = None, target: object = None) -> importlib.machinery.ModuleSpec | None:
        package, _, stem = name.partition(".")
        stem = stem or "__init__"
        if package != self._package or stem not in self._texts:
            return None
        return importlib.util.spec_from_loader(name, self, is_package=stem == "__init__")  # type: ignore[arg-type]

    def create_module(self, spec: importlib.machinery.ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        stem = module.__name__.partition(".")[2] or "__init__"
        text = self._texts[stem].replace("replicas.storage", self._package)
        exec(compile(text, f"{self._package}/{stem}.py", "exec"), module.__dict__)


def load(name: str, edits: Iterable[Edit] = ()) -> ModuleType:
    """A copy of the package, under a name of its own."""
    package = f"storage_copy_{name}"
    if package in sys.modules:
        return sys.modules[package]
    finder = _Finder(package, edits)
    sys.meta_path.insert(0, finder)  # type: ignore[arg-type]
    try:
        return importlib.import_module(package)
    finally:
        sys.meta_path.remove(finder)  # type: ignore[arg-type]
