# SPDX-License-Identifier: Apache-2.0
"""Strips from a class what has no effect at run time: annotations, docstrings, type parameters, and `@replicated`. So a
class is the same whether it is annotated or not, on every version of Python.
"""

from __future__ import annotations

import ast
import sys
import typing
from collections.abc import Container, Iterator
from types import ModuleType
from typing import Any, Final

from dthreading._system.modules.module_names import file_of
from dthreading.objects.bundling.source import assigned_names, changed_by
from dthreading.wire.classes.program import READY

__all__ = ["SHARED", "annotated", "is_in_every_worker", "is_own", "locals_of", "strip"]

SHARED: Final = frozenset({list, dict, set})
"""The mutable types that a module may use for constants."""

_NO_OP_BASES: Final = (typing.Generic, typing.Protocol, object)
"""Bases that change nothing in what an instance does."""

_TYPING: Final = frozenset({"typing", "typing_extensions"})

_FOR_CHECKERS: Final = frozenset({"final", "no_type_check", "override", "runtime_checkable"})
"""Decorators of `typing` that change nothing."""

_FIELD_MARKS: Final = frozenset({"InitVar", "KW_ONLY"})
"""Annotations that a dataclass reads."""


def meaning(node: ast.AST, names: dict[str, Any]) -> Any:
    """The value of a name or dotted name, such as `shop.Order`; None if it is unknown."""
    match node:
        case ast.Name(id=name):
            return names.get(name)
        case ast.Attribute(value=owner, attr=name):
            return getattr(meaning(owner, names), name, None)
    return None


def annotated(statement: ast.AST, names: dict[str, Any]) -> Iterator[Any]:
    """What the annotations of a class or function name."""
    for node in ast.walk(statement):
        annotations = [getattr(node, "annotation", None), getattr(node, "returns", None)]
        pending = [annotation for annotation in annotations if annotation is not None]
        while pending:
            for inner in ast.walk(pending.pop()):
                if isinstance(inner, ast.Name | ast.Attribute):
                    yield meaning(inner, names)
                elif isinstance(inner, ast.Constant) and isinstance(inner.value, str):
                    try:
                        pending.append(ast.parse(inner.value, mode="eval").body)
                    except SyntaxError:
                        continue  # a Literal, say


def strip(statement: Any, names: dict[str, Any], *, typed: bool = False, filled: frozenset[str] = frozenset()) -> Any:
    """Strips the statement in place, and returns it.

    Args:
        statement: a class or function.
        names: the values of its names. Each attribute of a user's module, as in `helpers.total()`, is replaced by a new
            name, which is added here; "$" plus that name gives its module and original name.
        typed: whether a library reads the annotations of its attributes, which then stay as strings.
        filled: the containers that are filled at import. A statement that fills one does not work on a copy.

    """
    return _Stripper(names, typed, changed_by(statement) & filled).visit(statement)


def locals_of(statement: ast.AST) -> frozenset[str]:
    """The names of arguments and local variables, whose values are unknown here."""
    arguments = {node.arg for node in ast.walk(statement) if isinstance(node, ast.arg)}
    return frozenset(arguments | {node.id for node in assigned_names(statement)})


def is_in_every_worker(module: str) -> bool:
    """Whether every worker has this module: it is part of Python or of dthreading."""
    package = module.partition(".")[0]
    return package in sys.stdlib_module_names or package == "dthreading"


def is_own(module: Any, names: dict[str, Any]) -> bool:
    """Whether a module is the user's: neither Python's nor installed, unless the class is installed with it."""
    if not isinstance(module, ModuleType) or is_in_every_worker(module.__name__):
        return False
    is_installed = "-packages" in (file_of(vars(module)) or "-packages")
    return not is_installed or module.__name__.partition(".")[0] == str(names.get("__name__")).partition(".")[0]


class _Stripper(ast.NodeTransformer):
    def __init__(self, names: dict[str, Any], typed: bool, filled: frozenset[str]) -> None:
        self._names, self._typed, self._filled = names, typed, filled
        self._locals: frozenset[str] = frozenset()

    def visit_Attribute(self, node: ast.Attribute) -> ast.expr:
        module = self._meaning(node.value)
        is_read = isinstance(node.ctx, ast.Load) and self._locals.isdisjoint(_first_name(node))
        is_bundled = is_own(module, self._names) or (isinstance(module, ModuleType) and module.__name__ == READY)
        if is_read and is_bundled and hasattr(module, node.attr):
            name = f"{module.__name__.replace('.', '_')}_{node.attr}"
            name = name.upper() if node.attr.isupper() else name
            value = getattr(module, node.attr)
            if name not in self._locals and self._names.setdefault(name, value) is value:
                self._names[f"${name}"] = module, node.attr
                return self.visit_Name(ast.copy_location(ast.Name(name, node.ctx), node))
        self.generic_visit(node)
        return node

    def visit_Name(self, node: ast.Name) -> ast.expr:
        """Copies a constant list, dict or set at each use: the group keeps no state that objects share."""
        is_constant = type(self._names.get(node.id)) in SHARED and node.id.isupper() and node.id not in self._filled
        if not is_constant or node.id in self._locals or not isinstance(node.ctx, ast.Load):
            return node
        return ast.copy_location(ast.Call(ast.Name("$copy", ast.Load()), [node], []), node)

    def visit_Call(self, node: ast.Call) -> ast.expr:
        """Drops `cast`, which has no effect at run time."""
        if self._meaning(node.func) is typing.cast and len(node.args) == 2 and not node.keywords:
            value: ast.expr = self.visit(node.args[1])
            return value
        self.generic_visit(node)
        return node

    def visit_FunctionDef(self, node: Any) -> Any:
        kinds = [one.annotation for one in node.args.args if one.annotation is not None][:1]
        node.decorator_list = [  # `singledispatch` would read it there
            ast.Call(one, kinds, []) if kinds and getattr(one, "attr", "") == "register" else one
            for one in node.decorator_list
        ]
        node.returns = None
        _drop_type_params(node)
        node.decorator_list = [one for one in node.decorator_list if not self._is_for_checkers(one, _FOR_CHECKERS)]
        node.body = _without_docstring(node.body)
        self.visit_Lambda(node)
        return node

    visit_AsyncFunctionDef = visit_FunctionDef  # noqa: N815 - the name in ast

    def visit_Lambda(self, node: Any) -> Any:
        """Arguments and local variables shadow the globals of the same name."""
        outside, self._locals = self._locals, self._locals | locals_of(node)
        self.generic_visit(node)
        self._locals = outside
        return node

    def visit_arg(self, node: ast.arg) -> ast.arg:
        node.annotation = None
        return node

    def visit_ClassDef(self, node: ast.ClassDef) -> ast.ClassDef:
        _drop_type_params(node)
        node.bases = [_plain_base(base) for base in node.bases if not self._is_no_op(base)]
        node.decorator_list = [
            one
            for one in node.decorator_list
            if self._name_of(one) != "replicated" and not self._is_for_checkers(one, _FOR_CHECKERS)
        ]
        node.body = _without_docstring([one for one in node.body if not self._is_overload(one)])
        self.generic_visit(node)
        return node

    def _is_overload(self, statement: ast.stmt) -> bool:
        return isinstance(statement, ast.FunctionDef) and any(
            self._is_for_checkers(one, {"overload"}) for one in statement.decorator_list
        )

    def _is_for_checkers(self, decorator: ast.expr, names: Container[str]) -> bool:
        meant = self._meaning(decorator)
        return getattr(meant, "__module__", "") in _TYPING and getattr(meant, "__name__", "") in names

    def _is_no_op(self, base: ast.expr) -> bool:
        while isinstance(base, ast.Subscript):  # Generic[T]
            base = base.value
        return self._meaning(base) in _NO_OP_BASES

    def _name_of(self, decorator: ast.expr) -> str:
        if isinstance(decorator, ast.Call):
            decorator = decorator.func
        return getattr(self._meaning(decorator), "__name__", "")

    def _meaning(self, node: ast.expr) -> Any:
        return meaning(node, self._names)

    def visit_AnnAssign(self, node: ast.AnnAssign) -> ast.stmt:
        """Keeps the annotated name, of which a dataclass makes a field, and drops the type."""
        mark = ast.unparse(node.annotation).partition("[")[0].rpartition(".")[2]
        if mark == "ClassVar" and not self._typed:
            made: ast.stmt = ast.Pass() if node.value is None else ast.Assign([node.target], node.value)
            made.lineno = node.lineno
            return self.generic_visit(made)  # type: ignore[return-value]
        if mark in _FIELD_MARKS:
            node.annotation = _plain_base(node.annotation)
        else:
            is_read = self._typed and not self._locals  # else it is in a function
            node.annotation = ast.Constant(ast.unparse(node.annotation) if is_read else None)
        self.generic_visit(node)
        return node


def _drop_type_params(node: Any) -> None:
    """Drops type parameters, as in `class Store[T]` from 3.12 on."""
    if hasattr(node, "type_params"):
        node.type_params = []


def _first_name(node: ast.expr) -> set[str]:
    while isinstance(node, ast.Attribute):
        node = node.value
    return {node.id} if isinstance(node, ast.Name) else set()


def _plain_base(base: ast.expr) -> ast.expr:
    """Drops type arguments: `Store` for `Store[int]`."""
    return base.value if isinstance(base, ast.Subscript) else base


def _without_docstring(body: list[ast.stmt]) -> list[ast.stmt]:
    match body:
        case [ast.Expr(value=ast.Constant(value=str())) as first, *rest]:
            stays = ast.Pass()
            stays.lineno = first.lineno
            return rest or [stays]
    return body
