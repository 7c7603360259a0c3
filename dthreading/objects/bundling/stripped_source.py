# SPDX-License-Identifier: Apache-2.0
"""Prepares the source of a replicated class for the *worker*, the process that runs its methods.

It strips what has no effect at run time: annotations, docstrings, type parameters, and `@replicated`. So a class has
the same digest whether it is annotated or not, on every version of Python.

Throughout, `names` has the values of the globals that the source uses.
"""

# ruff: noqa: N802 - the methods of a visitor are named after the classes of `ast`

import __future__

import ast
import dataclasses
import typing
from collections.abc import Container, Iterator
from contextlib import suppress
from typing import Final

from dthreading.objects.bundling.globals_rewriter import GlobalsRewriter, ModuleAttribute, resolve
from dthreading.objects.bundling.statements import changed_by

__all__ = ["annotation_values", "strip", "type_argument_values"]

_NO_OP_BASES: Final = (typing.Generic, typing.Protocol, object)
"""Bases that change nothing in what an instance does."""

_TYPING: Final = frozenset({"typing", "typing_extensions"})

_FOR_CHECKERS: Final = frozenset({"final", "no_type_check", "override", "runtime_checkable"})
"""Decorators of `typing` that change nothing."""

_FIELD_MARKS: Final = frozenset({"InitVar", "KW_ONLY"})
"""Annotations that a dataclass reads."""

ast.unparse(ast.Pass())  # its first call imports a module, and the first use of a class may be unable to open files


def annotation_values(statement: ast.AST, names: dict[str, object]) -> Iterator[object]:
    """Yields the value of each name in the annotations of a class or function, including those in quotes."""
    for node in ast.walk(statement):
        if isinstance(node, ast.arg | ast.AnnAssign) and node.annotation is not None:
            yield from _values_in(node.annotation, names)
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.returns is not None:
            yield from _values_in(node.returns, names)


def type_argument_values(statement: ast.ClassDef, names: dict[str, object]) -> Iterator[object]:
    """Yields the value of each name in the type arguments of a class's bases, as in `class Jobs(dict[int, Job])`."""
    for base in statement.bases:
        if isinstance(base, ast.Subscript):
            yield from _values_in(base.slice, names)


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
    replaced: dict[str, ModuleAttribute],
    *,
    keeps_annotations: bool = False,
    filled: frozenset[str] = frozenset(),
    unquotes: bool = True,
) -> ast.stmt:
    """Strips the statement and rewrites its globals (see `globals_rewriter`), both in place. Returns the statement.

    Args:
        statement: a class or function.
        names: the values of its names. Each attribute of a user's module, as in `helpers.total()`, is replaced by a new
            name, which is added here.
        replaced: gets the attribute that each new name stands for.
        keeps_annotations: whether a library reads the annotations of its attributes, which then stay as strings.
        filled: the containers that are filled at import. Unlike other constants, they are not copied in a statement
            that fills them.
        unquotes: whether a dataclass's quoted `ClassVar` and the like are recognized.

    """
    stripper = _Stripper(
        names, replaced, keeps_annotations=keeps_annotations, filled=changed_by(statement) & filled, unquotes=unquotes
    )
    stripped: ast.stmt = stripper.visit(statement)
    return stripped


class _Stripper(GlobalsRewriter):
    """Implements `strip`, which describes the arguments. The base class rewrites globals in the same pass."""

    def __init__(
        self,
        names: dict[str, object],
        replaced: dict[str, ModuleAttribute],
        *,
        keeps_annotations: bool,
        filled: frozenset[str],
        unquotes: bool,
    ) -> None:
        super().__init__(names, replaced, filled)
        self._unquotes = unquotes and not keeps_annotations
        self._keeps_annotations = keeps_annotations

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
        node.type_params = []
        node.decorator_list = self._without_checker_decorators(node.decorator_list)
        node.body = _without_docstring(node.body)
        return super().visit_FunctionDef(node)

    def visit_arg(self, node: ast.arg) -> ast.arg:
        node.annotation = None
        return node

    def visit_ClassDef(self, node: ast.ClassDef) -> ast.ClassDef:
        node.type_params = []
        node.bases = [_without_type_arguments(base) for base in node.bases if not self._is_no_op_base(base)]
        decorators = [decorator for decorator in node.decorator_list if self._decorator_name(decorator) != "replicated"]
        node.decorator_list = self._without_checker_decorators(decorators)
        node.body = _without_docstring([statement for statement in node.body if not self._is_overload(statement)])
        if "dataclass" in map(self._decorator_name, decorators) and self._unquotes:
            for statement in node.body:
                if isinstance(statement, ast.AnnAssign):
                    statement.annotation = self._unquoted_mark(statement.annotation)
        self.generic_visit(node)
        return node

    def _unquoted_mark(self, annotation: ast.expr) -> ast.expr:
        """Removes the quotes from `"ClassVar[int]"` and the like, if a dataclass recognizes it."""
        if not isinstance(annotation, ast.Constant) or not isinstance(annotation.value, str):
            return annotation
        if self._names.get("annotations") is __future__.annotations:  # the dataclass sees the quotes too
            return annotation
        with suppress(SyntaxError):
            mark = _without_type_arguments(ast.parse(annotation.value.strip(), mode="eval").body)
            if self._resolve(mark) in (typing.ClassVar, dataclasses.InitVar, dataclasses.KW_ONLY):
                return mark
        return annotation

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

    def _without_checker_decorators(self, decorators: list[ast.expr]) -> list[ast.expr]:
        return [decorator for decorator in decorators if not self._is_from_typing(decorator, _FOR_CHECKERS)]

    def _is_overload(self, statement: ast.stmt) -> bool:
        return isinstance(statement, ast.FunctionDef) and any(
            self._is_from_typing(decorator, {"overload"}) for decorator in statement.decorator_list
        )

    def _is_from_typing(self, decorator: ast.expr, candidates: Container[str]) -> bool:
        function = self._resolve(decorator)
        return getattr(function, "__module__", "") in _TYPING and getattr(function, "__name__", "") in candidates

    def _is_no_op_base(self, base: ast.expr) -> bool:
        while isinstance(base, ast.Subscript):  # Generic[T]
            base = base.value
        return self._resolve(base) in _NO_OP_BASES

    def _decorator_name(self, decorator: ast.expr) -> str:
        if isinstance(decorator, ast.Call):
            decorator = decorator.func
        return getattr(self._resolve(decorator), "__name__", "")


def _spell_out_dispatch_type(function: ast.FunctionDef | ast.AsyncFunctionDef) -> None:
    """Turns `@f.register` into `@f.register(int)`, since `singledispatch` would need the first annotation."""
    annotations = [parameter.annotation for parameter in function.args.args if parameter.annotation is not None]
    if not annotations:
        return
    for index, decorator in enumerate(function.decorator_list):
        if isinstance(decorator, ast.Attribute) and decorator.attr == "register":
            function.decorator_list[index] = ast.Call(decorator, annotations[:1], [])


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
