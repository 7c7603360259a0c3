# SPDX-License-Identifier: Apache-2.0
"""Applies a mutant in this process: an import hook compiles the affected module from mutated code.

Nothing is written to disk, so any number of mutants can run in parallel on one tree, even while it is edited.
"""

import ast
import importlib.abc
import importlib.machinery
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import CodeType, ModuleType
from typing import Final

from tests.faults.mutants.catalogue import ROOT, Mutant

MUTANT_MARK: Final = " with the mutant "
"""Marks mutated modules in tracebacks. It follows the path of the original file."""


class MutantImporter(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Finds and loads the mutated modules, ahead of all other finders."""

    def __init__(self, name: str, modules: Mapping[Path, ast.Module]) -> None:
        self._code: dict[str, CodeType] = {}
        self._files: dict[str, str] = {}
        self.unmutated: set[str] = set()
        """The modules that have not been imported yet."""
        for path, tree in modules.items():
            module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
            assert module not in sys.modules, f"{module} was imported before it could be mutated"
            self._files[module] = str(path)
            self._code[module] = compile(tree, f"{path}{MUTANT_MARK}{name}", "exec")
            self.unmutated.add(module)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if fullname not in self._code:
            return None
        return importlib.machinery.ModuleSpec(fullname, self, origin=self._files[fullname])

    def exec_module(self, module: ModuleType) -> None:
        module.__file__ = self._files[module.__name__]
        exec(self._code[module.__name__], module.__dict__)
        self.unmutated.discard(module.__name__)


def install_mutant(mutant: Mutant) -> MutantImporter:
    """Apply a mutant to the product for the rest of this process."""
    return _install(MutantImporter(mutant.name, dict([mutant.module()])))


def install_control(mutants: Sequence[Mutant]) -> MutantImporter:
    """Load the modules that these mutants would change through the same hook, but unchanged."""
    paths = {mutant.module()[0] for mutant in mutants}
    return _install(MutantImporter("control", {path: ast.parse(path.read_bytes()) for path in paths}))


def _install(importer: MutantImporter) -> MutantImporter:
    sys.meta_path.insert(0, importer)
    return importer
