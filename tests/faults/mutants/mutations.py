# SPDX-License-Identifier: Apache-2.0
"""Mutation operators, which find their place in a function by the names that it uses, not by its source text.

Names are those of variables, attributes and functions; leading underscores are ignored. Where one name is
ambiguous, several are given: "ballot promised". Asserts are never mutated.
"""

import ast
from collections.abc import Callable, Iterator
from typing import Final

Function = ast.FunctionDef | ast.AsyncFunctionDef

SIMPLE: Final = ast.Expr | ast.Assign | ast.AugAssign | ast.AnnAssign | ast.Delete | ast.Raise


def skips(function: Function, names: str) -> int:
    """Remove each call, assignment, deletion and raise that contains these names."""
    return _replace(function, _statements(function, names), ast.Pass)


def true(function: Function, names: str) -> int:
    """Replace each check that contains these names with True."""
    return _replace(function, _checks(function, names), _always)


def false(function: Function, names: str) -> int:
    """Replace each check that contains these names with False."""
    return _replace(function, _checks(function, names), lambda: ast.Constant(value=False))


def confuses(function: Function, names: str) -> int:
    """Given "durable with last", read the second name wherever the code reads the first."""
    right, wrong = names.split(" with ")
    places = 0
    for node in _nodes(function):
        if isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Load) and _name(node) == right:
            setattr(node, "id" if isinstance(node, ast.Name) else "attr", wrong)
            places += 1
    return places


def replaces(function: Function, names: str) -> int:
    """Given "prepare: self.lead()", put that code in place of each statement that `skips` would remove."""
    names, code = names.split(": ", 1)
    return _replace(function, _statements(function, names), lambda: ast.If(_always(), ast.parse(code).body, []))


def returns(function: Function, expression: str) -> int:
    """Replace the body with a return of this expression."""
    function.body = [ast.Return(ast.parse(expression, mode="eval").body)]
    return 1


FAULTS: Final[dict[str, Callable[[Function, str], int]]] = {
    fault.__name__: fault for fault in (skips, true, false, confuses, replaces, returns)
}
"""Each operator changes the function and returns the number of places changed."""


def _always() -> ast.expr:
    return ast.Constant(value=True)


def _nodes(node: ast.AST) -> Iterator[ast.AST]:
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.Assert):
            yield child
            yield from _nodes(child)


def _name(node: ast.Name | ast.Attribute) -> str:
    return (node.id if isinstance(node, ast.Name) else node.attr).lstrip("_")


def _uses(node: ast.AST, names: str) -> bool:
    return set(names.split()) <= {_name(one) for one in ast.walk(node) if isinstance(one, ast.Name | ast.Attribute)}


def _statements(function: Function, names: str) -> list[ast.AST]:
    return [node for node in _nodes(function) if isinstance(node, SIMPLE) and _uses(node, names)]


def _checks(function: Function, names: str) -> list[ast.AST]:
    """Return the smallest comparisons, conditions and boolean operands that contain the names."""
    checks: list[ast.AST] = []
    for node in _nodes(function):
        match node:
            case ast.Compare():
                checks.append(node)
            case ast.If(test=test) | ast.IfExp(test=test) | ast.While(test=test) | ast.UnaryOp(ast.Not(), test):
                checks.append(test)
            case ast.BoolOp(values=tests) | ast.comprehension(ifs=tests):
                checks += tests
    fitting = [check for check in dict.fromkeys(checks) if _uses(check, names)]
    return [check for check in fitting if not any(inner in fitting for inner in _nodes(check))]


def _replace(function: Function, places: list[ast.AST], make: Callable[[], ast.AST]) -> int:
    class Replacing(ast.NodeTransformer):
        def visit(self, node: ast.AST) -> ast.AST:
            return ast.copy_location(make(), node) if node in places else self.generic_visit(node)

    Replacing().visit(function)
    return len(places)
