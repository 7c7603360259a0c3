# SPDX-License-Identifier: Apache-2.0
"""Decides from its source whether a script is a file of tests. In doubt it is not: a program that is mistaken for one
would share no lock with the rest of its project.
"""

from __future__ import annotations

import ast
import warnings
from typing import Final, TypeGuard

__all__ = ["runs_tests"]

RUNNERS: Final = ("unittest.main", "pytest.main", "doctest.testmod", "TextTestRunner")

_SIMPLE: Final = (ast.Expr, ast.Assign, ast.Raise, ast.Return)


def runs_tests(text: bytes, *, is_named_like_tests: bool) -> bool:
    """Whether it always calls a test runner; or is named like a file of tests, and contains tests or a runner."""
    try:
        with warnings.catch_warnings(action="ignore"):  # the interpreter has shown them already
            module = ast.parse(text)
    except (SyntaxError, ValueError, RecursionError):
        return False
    if is_named_like_tests:
        return any(map(_is_test, ast.walk(module))) or any(name.endswith(RUNNERS) for name in _calls_in(module))
    always = [inner for outer in module.body for inner in (outer.body if _is_main(outer) else [outer])]
    called = _called(always)
    for one in module.body:
        if isinstance(one, ast.FunctionDef) and one.name in called:  # its `main()`
            called |= _called(one.body)
    return any(name.endswith(RUNNERS) for name in called)


def _called(statements: list[ast.stmt]) -> set[str]:
    """The functions that these statements call unconditionally."""
    return {name for one in statements if isinstance(one, _SIMPLE) for name in _calls_in(one)}


def _is_test(node: ast.AST) -> bool:
    return isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test")


def _calls_in(tree: ast.AST) -> list[str]:
    return [ast.unparse(node.func) for node in ast.walk(tree) if isinstance(node, ast.Call)]


def _is_main(statement: ast.stmt) -> TypeGuard[ast.If]:
    return isinstance(statement, ast.If) and ast.unparse(statement.test) == "__name__ == '__main__'"
