# SPDX-License-Identifier: Apache-2.0
"""Mutants for the model checker: temporarily replaces one method of the product, to test that a search finds it."""

from __future__ import annotations
import __future__

import ast
import contextlib
import importlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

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
        [owner] = [one.name for one in trees[path].body if isinstance(one, ast.ClassDef) and method in one.body]
        module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
        names: dict[str, Any] = {}
        code = compile(ast.Module([method], []), f"<{self.name}>", "exec", __future__.annotations.compiler_flag)
        exec(code, vars(module), names)
        with mock.patch.object(getattr(module, owner), method.name, names[method.name]):
            yield
