# SPDX-License-Identifier: Apache-2.0
"""Detects that a class was bundled from the definition of another class of the same name.

A class without methods has no line number, so `source.definition_of` takes the most deeply nested definition of its
name. Choosing another would change the digests of registered classes, so the client can only warn.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator

from dthreading.objects.bundling.source import functions_in
from dthreading.objects.bundling.source_files import parse

__all__ = ["mistaken_for"]


def mistaken_for(cls: type, statement: ast.stmt, file: str) -> str | None:
    """The qualified name of the class that `statement` really defines, if that differs from `cls` in name and text."""
    if functions_in(cls):
        return None
    classes = list(_classes_in(parse(file)))
    own_texts = {ast.dump(node) for name, node in classes if name == cls.__qualname__}
    if not own_texts or ast.dump(statement) in own_texts:
        return None
    for name, node in classes:
        if node.lineno == statement.lineno:
            return name
    return None


def _classes_in(module: ast.Module) -> Iterator[tuple[str, ast.ClassDef]]:
    """Yields each class statement with its qualified name."""
    pending: list[tuple[str, ast.AST]] = [("", module)]
    while pending:
        prefix, node = pending.pop()
        if isinstance(node, ast.ClassDef):
            yield prefix + node.name, node
            prefix += f"{node.name}."
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            prefix += f"{node.name}.<locals>."
        pending += [(prefix, child) for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr)]
