# SPDX-License-Identifier: Apache-2.0
"""Rewrites the uses of globals that would not work in the *worker*, the process that runs a replicated class.

Those are the attributes of the user's other modules, and constant containers. Throughout, `names` has the values of the
globals that the source uses. A generated name that begins with "$" cannot clash with the user's names.
"""

import ast
from types import ModuleType
from typing import Final, NamedTuple

from dthreading.objects.bundling.lazy_globals import value_of
from dthreading.objects.bundling.own_modules import is_own
from dthreading.objects.bundling.statements import assigned_names
from dthreading.wire.classes.program import READY

__all__ = ["CONSTANT_CONTAINERS", "GlobalsRewriter", "ModuleAttribute", "locals_of", "resolve"]

CONSTANT_CONTAINERS: Final = frozenset({list, dict, set})
"""The mutable types that a module may use for constants."""


class ModuleAttribute(NamedTuple):
    """A name in another module."""

    module: ModuleType
    name: str


def resolve(node: ast.AST, names: dict[str, object]) -> object:
    """The value of a name or dotted name, such as `shop.Order`; None if it is unknown."""
    match node:
        case ast.Name(id=name):
            return value_of(name, names)
        case ast.Attribute(value=owner, attr=name):
            return getattr(resolve(owner, names), name, None)
    return None


def locals_of(statement: ast.AST) -> frozenset[str]:
    """The names of arguments and local variables, whose values are unknown here."""
    arguments = {node.arg for node in ast.walk(statement) if isinstance(node, ast.arg)}
    return frozenset(arguments | {node.id for node in assigned_names(statement)})


class GlobalsRewriter(ast.NodeTransformer):
    """Rewrites a tree in place.

    Args:
        names: the values of the globals. The names that replace attributes of modules are added to it.
        replaced: gets the attribute that each of those names stands for.
        filled: the containers that the tree fills at import, and which therefore must not be copied.

    """

    def __init__(self, names: dict[str, object], replaced: dict[str, ModuleAttribute], filled: frozenset[str]) -> None:
        self._names = names
        self._replaced = replaced
        self._filled = filled
        self._locals: frozenset[str] = frozenset()
        """The arguments and local variables of the functions around the node that is being visited."""

    def visit_Attribute(self, node: ast.Attribute) -> ast.expr:
        """Replaces `helpers.total` with a plain name if `helpers` is bundled, since a worker cannot import it."""
        name = self._add_name_for(node)
        if name is not None:
            return self.visit_Name(ast.copy_location(ast.Name(name, node.ctx), node))
        self.generic_visit(node)
        return node

    def _add_name_for(self, node: ast.Attribute) -> str | None:
        """Adds and returns a name for an attribute of a bundled module; None if the node has to stay."""
        module = self._resolve(node.value)
        if not isinstance(node.ctx, ast.Load) or _first_name(node) in self._locals:
            return None
        if not isinstance(module, ModuleType):
            return None
        is_bundled = is_own(module, self._names) or module.__name__ == READY
        if not is_bundled or not hasattr(module, node.attr):
            return None
        name = f"{module.__name__.replace('.', '_')}_{node.attr}"
        if node.attr.isupper():  # `visit_Name` recognizes a constant by its capitals
            name = name.upper()
        value = getattr(module, node.attr)
        is_taken = name in self._locals or self._names.get(name, value) is not value
        if is_taken:
            return None
        self._names[name] = value
        self._replaced[name] = ModuleAttribute(module, node.attr)
        return name

    def visit_Name(self, node: ast.Name) -> ast.expr:
        """Wraps each use of a constant list, dict or set in the worker's built-in function `$copy`.

        Otherwise a method could change the constant for all objects, and the group would not keep that change.
        """
        is_constant = node.id.isupper() and node.id not in self._filled
        reads_global = isinstance(node.ctx, ast.Load) and node.id not in self._locals
        if not (is_constant and reads_global and type(self._resolve(node)) in CONSTANT_CONTAINERS):
            return node
        return ast.copy_location(ast.Call(ast.Name("$copy", ast.Load()), [node], []), node)

    def visit_FunctionDef(self, node: ast.FunctionDef | ast.AsyncFunctionDef) -> ast.AST:
        return self._visit_function(node)

    def visit_AsyncFunctionDef(self, node: ast.AsyncFunctionDef) -> ast.AST:
        return self.visit_FunctionDef(node)

    def visit_Lambda(self, node: ast.Lambda) -> ast.AST:
        return self._visit_function(node)

    def _visit_function(self, node: ast.AST) -> ast.AST:
        """Visits a function, whose arguments and local variables shadow the globals of the same name."""
        outside = self._locals
        self._locals |= locals_of(node)
        self.generic_visit(node)
        self._locals = outside
        return node

    def _resolve(self, node: ast.expr) -> object:
        return resolve(node, self._names)


def _first_name(node: ast.expr) -> str | None:
    """`shop` for `shop.orders.total`; None if the expression does not begin with a name."""
    while isinstance(node, ast.Attribute):
        node = node.value
    if isinstance(node, ast.Name):
        return node.id
    return None
