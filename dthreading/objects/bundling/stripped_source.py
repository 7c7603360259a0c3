# SPDX-License-Identifier: Apache-2.0
"""Prepares the source of a replicated class for the *worker*, the process that runs its methods.

It strips what has no effect at run time: annotations, docstrings, type parameters, and `@replicated`. So a class has
the same digest whether it is annotated or not, on every version of Python. It also rewrites the uses of the user's
other modules, and of constant containers.

Throughout, `names` has the values of the globals that the source uses. A generated name that begins with "$" cannot
clash with the user's names.
"""

from __future__ import annotations

import ast
import typing
from collections.abc import Container, Iterator
from contextlib import suppress
from types import ModuleType
from typing import Final, NamedTuple

from dthreading.objects.bundling.own_modules import is_own
from dthreading.objects.bundling.statements import assigned_names, changed_by
from dthreading.wire.classes.program import READY

__all__ = ["CONSTANT_CONTAINERS", "ModuleAttribute", "annotation_values", "locals_of", "replaced_attribute", "strip"]

CONSTANT_CONTAINERS: Final = frozenset({list, dict, set})
"""The mutable types that a module may use for constants."""

_NO_OP_BASES: Final = (typing.Generic, typing.Protocol, object)
"""Bases that change nothing in what an instance does."""

_TYPING: Final = frozenset({"typing", "typing_extensions"})

_FOR_CHECKERS: Final = frozenset({"final", "no_type_check", "override", "runtime_checkable"})
"""Decorators of `typing` that change nothing."""

_FIELD_MARKS: Final = frozenset({"InitVar", "KW_ONLY"})
"""Annotations that a dataclass reads."""


class ModuleAttribute(NamedTuple):
    """A name in another module."""

    module: ModuleType
    name: str


def replaced_attribute(name: str, names: dict[str, object]) -> ModuleAttribute | None:
    """The attribute of a module that `strip` has replaced with `name`; None if `strip` has not added that name."""
    attribute = names.get(f"${name}")
    return attribute if isinstance(attribute, ModuleAttribute) else None


def resolve(node: ast.AST, names: dict[str, object]) -> object:
    """The value of a name or dotted name, such as `shop.Order`; None if it is unknown."""
    match node:
        case ast.Name(id=name):
            return names.get(name)
        case ast.Attribute(value=owner, attr=name):
            return getattr(resolve(owner, names), name, None)
    return None


def annotation_values(statement: ast.AST, names: dict[str, object]) -> Iterator[object]:
    """Yields the value of each name in the annotations of a class or function, including those in quotes."""
    for node in ast.walk(statement):
        if isinstance(node, ast.arg | ast.AnnAssign) and node.annotation is not None:
            yield from _values_in(node.annotation, names)
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.returns is not None:
            yield from _values_in(node.returns, names)


def _values_in(annotation: ast.expr, names: dict[str, object]) -> Iterator[object]:
    pending = [annotation]
    while pending:
        for node in ast.walk(pending.pop()):
            if isinstance(node, ast.Name | ast.Attribute):
                yield resolve(node, names)
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                with suppress(SyntaxError):  # the string is no type, as in `Literal["a b"]`
                    pending.append(ast.parse(node.value, mode="eval").body)


def strip(
    statement: ast.stmt,
    names: dict[str, object],
    *,
    keeps_annotations: bool = False,
    filled: frozenset[str] = frozenset(),
) -> ast.stmt:
    """Strips the statement in place, and returns it.

    Args:
        statement: a class or function.
        names: the values of its names. Each attribute of a user's module, as in `helpers.total()`, is replaced by a new
            name, which is added here. `replaced_attribute` looks up the original.
        keeps_annotations: whether a library reads the annotations of its attributes, which then stay as strings.
        filled: the containers that are filled at import. Unlike other constants, they are not copied in a statement
            that fills them.

    """
    stripper = _Stripper(names, keeps_annotations=keeps_annotations, filled=changed_by(statement) & filled)
    stripped: ast.stmt = stripper.visit(statement)
    return stripped


def locals_of(statement: ast.AST) -> frozenset[str]:
    """The names of arguments and local variables, whose values are unknown here."""
    arguments = {node.arg for node in ast.walk(statement) if isinstance(node, ast.arg)}
    return frozenset(arguments | {node.id for node in assigned_names(statement)})


class _Stripper(ast.NodeTransformer):
    """Implements `strip`, which describes the arguments."""

    def __init__(self, names: dict[str, object], *, keeps_annotations: bool, filled: frozenset[str]) -> None:
        self._names = names
        self._keeps_annotations = keeps_annotations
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
        self._names[f"${name}"] = ModuleAttribute(module, node.attr)  # for `replaced_attribute`
        return name

    def visit_Name(self, node: ast.Name) -> ast.expr:
        """Wraps each use of a constant list, dict or set in the worker's built-in function `$copy`.

        Otherwise a method could change the constant for all objects, and the group would not keep that change.
        """
        is_container = type(self._names.get(node.id)) in CONSTANT_CONTAINERS
        is_constant = node.id.isupper() and node.id not in self._filled
        reads_global = isinstance(node.ctx, ast.Load) and node.id not in self._locals
        if not (is_container and is_constant and reads_global):
            return node
        return ast.copy_location(ast.Call(ast.Name("$copy", ast.Load()), [node], []), node)

    def visit_Call(self, node: ast.Call) -> ast.expr:
        """Drops `cast`, which has no effect at run time."""
        if self._resolve(node.func) is typing.cast and len(node.args) == 2 and not node.keywords:
            _type, argument = node.args
            value: ast.expr = self.visit(argument)
            return value
        self.generic_visit(node)
        return node

    def visit_FunctionDef(self, node: ast.FunctionDef | ast.AsyncFunctionDef) -> ast.AST:
        _spell_out_dispatch_type(node)
        node.returns = None
        _drop_type_params(node)
        node.decorator_list = self._without_checker_decorators(node.decorator_list)
        node.body = _without_docstring(node.body)
        return self._visit_function(node)

    visit_AsyncFunctionDef = visit_FunctionDef  # noqa: N815 - the name in ast

    def visit_Lambda(self, node: ast.Lambda) -> ast.AST:
        return self._visit_function(node)

    def _visit_function(self, node: ast.AST) -> ast.AST:
        """Visits a function, whose arguments and local variables shadow the globals of the same name."""
        outside = self._locals
        self._locals |= locals_of(node)
        self.generic_visit(node)
        self._locals = outside
        return node

    def visit_arg(self, node: ast.arg) -> ast.arg:
        node.annotation = None
        return node

    def visit_ClassDef(self, node: ast.ClassDef) -> ast.ClassDef:
        _drop_type_params(node)
        node.bases = [_without_type_arguments(base) for base in node.bases if not self._is_no_op_base(base)]
        decorators = [decorator for decorator in node.decorator_list if self._decorator_name(decorator) != "replicated"]
        node.decorator_list = self._without_checker_decorators(decorators)
        node.body = _without_docstring([statement for statement in node.body if not self._is_overload(statement)])
        self.generic_visit(node)
        return node

    def _without_checker_decorators(self, decorators: list[ast.expr]) -> list[ast.expr]:
        return [decorator for decorator in decorators if not self._is_from_typing(decorator, _FOR_CHECKERS)]

    def _is_overload(self, statement: ast.stmt) -> bool:
        return isinstance(statement, ast.FunctionDef) and any(
            self._is_from_typing(decorator, {"overload"}) for decorator in statement.decorator_list
        )

    def _is_from_typing(self, decorator: ast.expr, names: Container[str]) -> bool:
        function = self._resolve(decorator)
        return getattr(function, "__module__", "") in _TYPING and getattr(function, "__name__", "") in names

    def _is_no_op_base(self, base: ast.expr) -> bool:
        while isinstance(base, ast.Subscript):  # Generic[T]
            base = base.value
        return self._resolve(base) in _NO_OP_BASES

    def _decorator_name(self, decorator: ast.expr) -> str:
        if isinstance(decorator, ast.Call):
            decorator = decorator.func
        return getattr(self._resolve(decorator), "__name__", "")

    def _resolve(self, node: ast.expr) -> object:
        return resolve(node, self._names)

    def visit_AnnAssign(self, node: ast.AnnAssign) -> ast.AST:
        """Keeps the annotated name, of which a dataclass makes a field, and drops the type."""
        dotted_name, _, _ = ast.unparse(node.annotation).partition("[")
        _, _, type_name = dotted_name.rpartition(".")
        if type_name == "ClassVar" and not self._keeps_annotations:
            # With any annotation but `ClassVar`, a dataclass would take the name for a field.
            statement: ast.stmt = ast.Pass() if node.value is None else ast.Assign([node.target], node.value)
            statement.lineno = node.lineno
            return self.generic_visit(statement)
        if type_name in _FIELD_MARKS:
            node.annotation = _without_type_arguments(node.annotation)
        elif self._keeps_annotations and not self._locals:  # no library reads the annotations inside a function
            node.annotation = ast.Constant(ast.unparse(node.annotation))
        else:
            node.annotation = ast.Constant(None)
        self.generic_visit(node)
        return node


def _spell_out_dispatch_type(function: ast.FunctionDef | ast.AsyncFunctionDef) -> None:
    """Turns `@f.register` into `@f.register(int)`, since `singledispatch` would need the first annotation."""
    annotations = [parameter.annotation for parameter in function.args.args if parameter.annotation is not None]
    if not annotations:
        return
    for index, decorator in enumerate(function.decorator_list):
        if isinstance(decorator, ast.Attribute) and decorator.attr == "register":
            function.decorator_list[index] = ast.Call(decorator, annotations[:1], [])


def _drop_type_params(node: ast.AST) -> None:
    """Drops type parameters, as in `class Store[T]` from 3.12 on."""
    if hasattr(node, "type_params"):
        node.type_params = []


def _first_name(node: ast.expr) -> str | None:
    """`shop` for `shop.orders.total`; None if the expression does not begin with a name."""
    while isinstance(node, ast.Attribute):
        node = node.value
    if isinstance(node, ast.Name):
        return node.id
    return None


def _without_type_arguments(base: ast.expr) -> ast.expr:
    """Drops type arguments: `Store` for `Store[int]`."""
    if isinstance(base, ast.Subscript):
        return base.value
    return base


def _without_docstring(body: list[ast.stmt]) -> list[ast.stmt]:
    match body:
        case [ast.Expr(value=ast.Constant(value=str())) as first, *rest]:
            if rest:
                return rest
            placeholder = ast.Pass()
            placeholder.lineno = first.lineno
            return [placeholder]
    return body
