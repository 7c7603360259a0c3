# SPDX-License-Identifier: Apache-2.0
"""Finds the names that a replicated class uses, and rewrites its source so that it runs in a worker.

The *worker* is the process beside the leader that runs the class's methods. `strip` prepares a syntax tree for it:

- It removes what has no effect at run time: annotations, docstrings, type parameters, and `@replicated`. So a class has
  the same digest whether it is annotated or not, on every version of Python.
- It rewrites the uses of globals that would not work in the worker: the attributes of the user's other modules, and
  constant containers.

Throughout, `names` has the values of the globals that the source uses. A generated name begins with "$", so that it
cannot clash with the user's names.
"""

import __future__

import ast
import dataclasses
import dis
import re
import sys
import typing
from collections.abc import Container, Iterator
from contextlib import suppress
from types import CodeType, ModuleType
from typing import Any, Final, NamedTuple

from dthreading.errors import ClassRefused
from dthreading.objects.bundling.module_globals import assigned_names, changed_by, is_own, value_of
from dthreading.wire.classes.program import READY

CONSTANT_CONTAINERS: Final = frozenset({list, dict, set})
"""The mutable types that a module may use for constants."""


class ModuleAttribute(NamedTuple):
    """A name in another module."""

    module: ModuleType
    name: str


def resolve(node: ast.AST, names: dict[str, object]) -> object:
    """Returns the value of a name or dotted name, such as `shop.Order`; None if it is unknown."""
    match node:
        case ast.Name(id=name):
            return value_of(name, names)
        case ast.Attribute(value=owner, attr=name):
            return getattr(resolve(owner, names), name, None)
    return None


def locals_of(statement: ast.AST) -> frozenset[str]:
    """Returns the names of the statement's arguments and local variables, whose values are unknown here."""
    arguments = {node.arg for node in ast.walk(statement) if isinstance(node, ast.arg)}
    return frozenset(arguments | {node.id for node in assigned_names(statement)})


def _first_name(node: ast.expr) -> str | None:
    """Returns "shop" for `shop.orders.total`, or None if the expression does not begin with a name."""
    while isinstance(node, ast.Attribute):
        node = node.value
    return node.id if isinstance(node, ast.Name) else None


# --- Stripping and rewriting a definition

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
    """Yields the value of each name in one annotation, and parses the strings in it as further annotations."""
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
    """Strips the statement and rewrites its uses of globals, both in place. Returns the statement.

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


class _Stripper(ast.NodeTransformer):
    """Implements `strip`, which describes the arguments. It strips and rewrites the tree in one pass."""

    def __init__(
        self,
        names: dict[str, object],
        replaced: dict[str, ModuleAttribute],
        *,
        keeps_annotations: bool,
        filled: frozenset[str],
        unquotes: bool,
    ) -> None:
        self._names = names
        self._replaced = replaced
        self._filled = filled
        self._locals: frozenset[str] = frozenset()
        """The arguments and local variables of the functions around the node that is being visited."""
        self._unquotes = unquotes and not keeps_annotations
        self._keeps_annotations = keeps_annotations

    # --- Stripping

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
        return self._visit_function(node)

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

    # --- Rewriting the uses of globals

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


# --- The names that a definition uses


class Use(NamedTuple):
    """A name that a definition uses and does not define."""

    name: str
    line: int


class Scope(NamedTuple):
    """The definition in which a name is used."""

    module: str
    names: dict[str, Any]
    """The values of the globals and closure variables that the definition can see."""
    replaced: dict[str, ModuleAttribute]
    """The attribute of a module, such as `helpers.total`, for each name that `strip` has added to `names`."""
    file: str
    subject: str
    """The name of the class, function or variable that is defined."""
    closure_names: frozenset[str] = frozenset()
    """Which of the names are closure variables."""
    attributes: dict[str, list[str]] = {}  # noqa: RUF012 - never changed
    """By name, the attribute paths that the definition reads from it: "dom" and "dom.Node" for `xml.dom.Node`."""

    def is_user_module(self, module: str) -> bool:
        """Whether `module` is the definition's own module, or another module that the user has written."""
        return module == self.names.get("__name__") or is_own(sys.modules.get(module), self.names)


class NotByValue(ClassRefused):
    """No import, definition or constant reproduces a value. The bundler then tries the statement that assigns it."""


def global_uses(statement: ast.stmt) -> list[Use]:
    """Returns the global names that a statement uses and does not define. See also `shadowed_uses`.

    They are read from the statement's bytecode, since the compiler knows best which names are global.
    """
    module_code = compile(ast.fix_missing_locations(ast.Module([statement], [])), "<names>", "exec", dont_inherit=True)
    lines: dict[str, int] = {}
    pending = [module_code]
    while pending:
        code = pending.pop()
        instructions = list(dis.get_instructions(code))
        defined = {instruction.argval for instruction in instructions if instruction.opname == "STORE_NAME"}
        for instruction in instructions:
            is_global = instruction.opname in {"LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"}
            if is_global and instruction.argval not in defined:
                line = getattr(instruction.positions, "lineno", None) or statement.lineno
                lines.setdefault(instruction.argval, line)
        pending += [inner for inner in code.co_consts if isinstance(inner, CodeType)]
    # Python provides names such as `__name__`, and the worker provides its helpers, whose names begin with "$".
    return [Use(name, line) for name, line in lines.items() if not name.startswith(("__", "$"))]


def shadowed_uses(statement: ast.stmt) -> Iterator[Use]:
    """Yields the names that a class body reads before it assigns them, as in `LIMIT = LIMIT`."""
    for node in ast.walk(statement):
        if not isinstance(node, ast.ClassDef):
            continue
        names = [name for inner in node.body for name in _names_in_order(inner)]
        unassigned = {name.id for name in names if isinstance(name.ctx, ast.Store)}
        for name in names:
            if isinstance(name.ctx, ast.Store):
                unassigned.discard(name.id)
            elif name.id in unassigned:
                yield Use(name.id, node.lineno)


def _names_in_order(node: ast.AST) -> Iterator[ast.Name]:
    """Yields the names that a part of a class body reads or assigns in the class's own scope, as it runs."""
    parts: list[ast.AST]
    match node:
        case ast.Name():
            yield node
            return
        case ast.Assign():
            parts = [node.value, *node.targets]
        case ast.AnnAssign():
            parts = [node.value, node.target] if node.value else []
        case ast.AugAssign(target=ast.Name(id=name)):
            parts = [ast.Name(name, ast.Load()), node.value, node.target]
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            parts = [*node.decorator_list, node.args, ast.Name(node.name, ast.Store())]
        case ast.ClassDef():
            parts = [*node.decorator_list, *node.bases, *node.keywords, ast.Name(node.name, ast.Store())]
        case ast.Lambda():
            parts = [node.args]
        case ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
            parts = [node.generators[0].iter]
        case _:
            parts = [*ast.iter_child_nodes(node)]
    for part in parts:
        yield from _names_in_order(part)


def attribute_paths(statement: ast.stmt) -> dict[str, list[str]]:
    """Returns the attribute paths that the statement reads from each name: "dom" and "dom.Node" for `xml.dom.Node`."""
    paths: dict[str, list[str]] = {}
    for node in ast.walk(statement):
        if isinstance(node, ast.Attribute):
            name, _, path = ast.unparse(node).partition(".")
            paths.setdefault(name, []).append(path)
    return paths


def names_in_annotations(statement: ast.stmt) -> list[str]:
    """Returns the names in the annotations of attributes, including those in quotes."""
    annotations = [ast.unparse(node.annotation) for node in ast.walk(statement) if isinstance(node, ast.AnnAssign)]
    # Matches only the first part of a dotted name.
    return re.findall(r"(?<![\w.])\w+", " ".join(annotations))
