# SPDX-License-Identifier: Apache-2.0
"""Finds the containers that a module fills while it is imported, such as a table that a decorator adds to.
Once the import is over they are constants, although the source changes them.

A *filler* is a top-level function that changes the container, directly or through other fillers, or a class that
changes it in a *hook* (`WHILE_DEFINED`). Throughout, `name` is the name of the container.
"""

import ast
import sys
from types import FrameType
from typing import Final

from dthreading.objects.bundling.globals_rewriter import locals_of
from dthreading.objects.bundling.source_files import parse
from dthreading.objects.bundling.statements import changed_by, is_changed

__all__ = ["WHILE_DEFINED", "filling_statements", "is_registry", "is_running_before"]

WHILE_DEFINED: Final = frozenset({"__init_subclass__", "__set_name__"})
"""Hooks that run while classes are defined, and so do the same in every worker."""

_Function = ast.FunctionDef | ast.AsyncFunctionDef


def filling_statements(name: str, file: str) -> list[ast.stmt] | None:
    """The top-level statements that fill the container, directly or through fillers. The caller may modify the trees.

    Returns None if anything else may change the container. The list is empty if the file's own import adds nothing.
    """
    body = parse(file).body
    fillers = _fillers(name, body)
    if fillers is None:
        return None
    statements = [statement for statement in body if _fills_at_import(statement, name, set(fillers))]
    if any(map(_is_for_main, statements)):
        return None  # the contents depend on whether the file is run or imported
    used_names: set[str] = set()
    for statement in (*statements, *fillers.values()):
        used_names |= _names_in(statement)
    for filler_name, filler in fillers.items():
        if filler_name not in used_names and not _is_for_importers(filler):
            return None  # the import does not call it, so it is meant to be called later
    return statements


def is_registry(name: str, file: str) -> bool:
    """Whether the class attribute of that name is changed, but only by the definitions of subclasses."""
    if not is_changed(name, file):
        return False
    statements = filling_statements(name, file)
    return statements is not None and all(isinstance(statement, ast.ClassDef) for statement in statements)


def is_running_before(file: str, line: int) -> bool:
    """Whether this thread is running the top-level code of that file, and has not passed that line yet."""
    frame: FrameType | None = sys._getframe()  # noqa: SLF001 - the only way to see how far an import is
    while frame is not None:
        if frame.f_code.co_name == "<module>" and frame.f_code.co_filename == file:
            return frame.f_lineno <= line
        frame = frame.f_back
    return False


def _fillers(name: str, body: list[ast.stmt]) -> dict[str, ast.stmt] | None:
    """The fillers among the top-level statements, by name.

    Returns None if other code changes the container, such as an ordinary method, which may run after the import.
    """
    fillers: dict[str, ast.stmt] = {}
    while True:  # until there are no more, since whatever uses a filler is a filler too
        before = len(fillers)
        for statement in body:
            filling = [function for function in _outer_functions(statement) if _body_fills(function, name, fillers)]
            if filling and not _can_be_filler(statement, filling):
                return None
            if isinstance(statement, _Function | ast.ClassDef) and (filling or _inherits_hook(statement, fillers)):
                fillers[statement.name] = statement
        if len(fillers) == before:
            return fillers


def _can_be_filler(statement: ast.stmt, filling: list[_Function | ast.Lambda]) -> bool:
    """Whether the statement is a function, or a class in which all the `filling` functions are hooks."""
    if isinstance(statement, ast.ClassDef):
        return all(isinstance(function, _Function) and function.name in WHILE_DEFINED for function in filling)
    return isinstance(statement, _Function)


def _inherits_hook(statement: ast.stmt, fillers: dict[str, ast.stmt]) -> bool:
    """Whether the statement defines a subclass of one of the fillers."""
    if not isinstance(statement, ast.ClassDef):
        return False
    return any(_class_names(fillers) & _names_in(base) for base in statement.bases)


def _class_names(fillers: dict[str, ast.stmt]) -> set[str]:
    return {filler.name for filler in fillers.values() if isinstance(filler, ast.ClassDef)}


def _fills_at_import(statement: ast.stmt, name: str, filler_names: set[str]) -> bool:
    return any(_fills(part, name, filler_names) for part in _parts_run_at_import(statement))


def _body_fills(function: _Function | ast.Lambda, name: str, fillers: dict[str, ast.stmt]) -> bool:
    """Whether calling the function changes the container. Its local names hide fillers of the same name."""
    body = [function.body] if isinstance(function, ast.Lambda) else function.body
    visible_functions = fillers.keys() - _class_names(fillers) - locals_of(function)
    return any(_fills(part, name, visible_functions) for part in body)


def _fills(tree: ast.AST, name: str, filler_names: set[str]) -> bool:
    """Whether the code changes the container, or mentions one of the fillers."""
    return name in changed_by(tree) or not filler_names.isdisjoint(_names_in(tree))


def _outer_functions(tree: ast.AST) -> list[_Function | ast.Lambda]:
    """The functions and lambdas in the tree that are not inside another function."""
    if isinstance(tree, _Function | ast.Lambda):
        return [tree]
    return [function for inner in ast.iter_child_nodes(tree) for function in _outer_functions(inner)]


def _parts_run_at_import(statement: ast.stmt) -> list[ast.AST]:
    """The parts of a statement that run when it does: all but the bodies of functions."""
    if isinstance(statement, _Function):
        return [*statement.decorator_list]
    if isinstance(statement, ast.ClassDef):
        inner = [part for member in statement.body for part in _parts_run_at_import(member)]
        return [*statement.decorator_list, *statement.bases, *inner]
    return [statement]


def _names_in(tree: ast.AST) -> set[str]:
    return {node.id for node in ast.walk(tree) if isinstance(node, ast.Name)}


def _is_for_main(statement: ast.stmt) -> bool:
    """Whether it is `if __name__ == "__main__":` or similar."""
    return isinstance(statement, ast.If) and "__name__" in _names_in(statement.test)


def _is_for_importers(filler: ast.stmt) -> bool:
    """Whether other modules are likely to use the filler while they are imported.

    That is so for a class, and for what looks like a decorator: it returns its argument or an inner function.
    """
    if not isinstance(filler, _Function):
        return True
    parameters = {parameter.arg for parameter in filler.args.args}
    inner_functions = {statement.name for statement in filler.body if isinstance(statement, _Function)}
    match filler.body[-1]:
        case ast.Return(value=ast.Name(id=returned)):
            return returned in parameters or returned in inner_functions
    return False
