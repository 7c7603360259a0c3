# SPDX-License-Identifier: Apache-2.0
"""Mutants for the model checker: temporarily replaces one function of the product, to test that a search finds it."""

import ast
import contextlib
import importlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.faults.mutants.catalogue import ROOT, spoil


@dataclass(frozen=True, slots=True)
class Mutant:
    """A mutation, as in tests/faults/mutants, and the scope in which the search must find it."""

    name: str
    function: str
    faults: dict[str, str]
    scope: Any

    @contextlib.contextmanager
    def applied(self) -> Iterator[None]:
        """Apply the mutation for the duration of the context."""
        trees: dict[Path, ast.Module] = {}
        for fault, given in self.faults.items():
            path, method = spoil(self.name, trees, self.function, fault, given)
        module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
        names: dict[str, Any] = {}
        code = compile(ast.Module([method], []), f"<{self.name}>", "exec")
        exec(code, vars(module), names)
        mutated = names[method.name]
        classes = [node for node in trees[path].body if isinstance(node, ast.ClassDef) and method in node.body]
        with pytest.MonkeyPatch.context() as patch:
            if classes:
                patch.setattr(getattr(module, classes[0].name), method.name, mutated)
            else:  # other modules may have imported the function by name
                patch.setattr(getattr(module, method.name), "__code__", mutated.__code__)
            yield
