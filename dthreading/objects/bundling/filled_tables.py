# SPDX-License-Identifier: Apache-2.0
"""Finds the containers that a module fills while it is imported, such as a table that a decorator adds to.
Once the import is over they are constants, although the source changes them.
"""

from __future__ import annotations

import ast
import sys
from types import FrameType
from typing import Final, TypeAlias

from dthreading.objects.bundling.source import changed_by, is_changed, parse
from dthreading.objects.bundling.stripped_source import locals_of

__all__ = ["WHILE_DEFINED", "filling_statements", "is_registry", "is_running_before"]

WHILE_DEFINED: Final = frozenset({"__init_subclass__", "__set_name__"})
"""Hooks that run while classes are defined, and so do the same in every worker."""

_Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef


def filling_statements(name: str, file: str) -> list[ast.stmt] | None:
    """The top-level statements that fill the container, directly or through functions of the file; None if anything
    else may change it. The caller may modify the trees.
    """
    body = parse(file).body
    fillers = _fillers(name, body)
    if fillers is None:
        return None
    found = [one for one in body if any(_fills(part, name, set(fillers)) for part in _run_at_import(one))]
    used = {used for one in (*found, *fillers.values()) for used in _names_in(one)}
    is_unused = any(own not in used and not _is_for_importers(one) for own, one in fillers.items())
    return None if is_unused or any(map(_is_for_main, found)) else found


def is_registry(name: str, file: str) -> bool:
    """Whether the class attribute of that name is changed, but only by the definitions of subclasses."""
    statements = filling_statements(name, file) if is_changed(name, file) else None
    return statements is not None and all(isinstance(statement, ast.ClassDef) for statement in statements)


def is_running_before(file: str, line: int) -> bool:
    """Whether this thread is running the top-level code of that file, and has not passed that line yet."""
    frame: FrameType | None = sys._getframe()  # noqa: SLF001 - the only way to see how far an import is
    while frame is not None and (frame.f_code.co_name, frame.f_code.co_filename) != ("<module>", file):
        frame = frame.f_back
    return frame is not None and frame.f_lineno <= line


def _fillers(name: str, body: list[ast.stmt]) -> dict[str, ast.stmt] | None:
    """The top-level functions, and the classes with hooks, whose use fills the container. None: a method does."""
    found: dict[str, ast.stmt] = {}
    while True:
        before = len(found)
        for statement in body:
            for function in [one for one in _outer_functions(statement) if _body_fills(one, name, found)]:
                if isinstance(statement, _Function) or (
                    isinstance(statement, ast.ClassDef) and getattr(function, "name", "") in WHILE_DEFINED
                ):
                    found[statement.name] = statement
                else:
                    return None
            if isinstance(statement, ast.ClassDef) and any(_hooks(found) & _names_in(one) for one in statement.bases):
                found[statement.name] = statement
        if len(found) == before:
            return found


def _hooks(fillers: dict[str, ast.stmt]) -> set[str]:
    return {name for name, statement in fillers.items() if isinstance(statement, ast.ClassDef)}


def _body_fills(function: _Function | ast.Lambda, name: str, fillers: dict[str, ast.stmt]) -> bool:
    body = [function.body] if isinstance(function, ast.Lambda) else function.body
    called = fillers.keys() - _hooks(fillers) - locals_of(function)
    return any(_fills(part, name, called) for part in body)


def _fills(tree: ast.AST, name: str, fillers: set[str]) -> bool:
    return name in changed_by(tree) or not fillers.isdisjoint(_names_in(tree))


def _outer_functions(tree: ast.AST) -> list[_Function | ast.Lambda]:
    if isinstance(tree, _Function | ast.Lambda):
        return [tree]
    return [function for inner in ast.iter_child_nodes(tree) for function in _outer_functions(inner)]


def _run_at_import(statement: ast.stmt) -> list[ast.AST]:
    """The parts of a statement that run when it does: all but the bodies of functions."""
    if isinstance(statement, _Function):
        return [*statement.decorator_list]
    if isinstance(statement, ast.ClassDef):
        inner = [part for one in statement.body for part in _run_at_import(one)]
        return [*statement.decorator_list, *statement.bases, *inner]
    return [statement]


def _names_in(tree: ast.AST) -> set[str]:
    return {node.id for node in ast.walk(tree) if isinstance(node, ast.Name)}


def _is_for_main(statement: ast.stmt) -> bool:
    return isinstance(statement, ast.If) and "__name__" in _names_in(statement.test)


def _is_for_importers(filler: ast.stmt) -> bool:
    """Whether it is a base class, or looks like a decorator: it returns its argument or an inner function."""
    if not isinstance(filler, _Function):
        return True
    own = {one.arg for one in filler.args.args} | {one.name for one in filler.body if isinstance(one, _Function)}
    last = filler.body[-1]
    return isinstance(last, ast.Return) and isinstance(last.value, ast.Name) and last.value.id in own
