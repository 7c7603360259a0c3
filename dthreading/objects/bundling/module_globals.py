# SPDX-License-Identifier: Apache-2.0
"""Inspects the user's own modules: their globals, and the statements that bind or change them.

The searches read the source of a file, or of a notebook's cell. The statements that they find become part of a class's
digest. If a search found more or fewer of them, a group would no longer recognize the classes that an earlier release
has registered.
"""

import ast
import contextlib
import sys
from collections.abc import Iterator, Mapping
from functools import lru_cache
from itertools import chain
from operator import attrgetter
from types import LazyImportType, ModuleType
from typing import Any, Final

from dthreading._system.modules.module_names import file_of
from dthreading.objects.bundling.source import FILES_CACHED, cells_of, is_cell, lines_of, parse

# --- Statements that bind a name or change its value

MUTATORS: Final = frozenset({
    "add", "append", "appendleft", "clear", "difference_update", "discard", "extend", "extendleft", "insert",
    "intersection_update", "move_to_end", "pop", "popitem", "popleft", "remove", "reverse", "rotate", "setdefault",
    "sort", "subtract", "symmetric_difference_update", "update",
})  # fmt: skip
"""Methods of Python's own containers that change them."""

_CHANGING_METHODS: Final = MUTATORS | {"__setitem__", "__delitem__"}

_DISCARDED: Final = "$"
"""A target for values that are not wanted. It is no identifier, so it cannot be one of the program's names."""


def binding_of(name: str, file: str) -> ast.stmt | None:
    """Returns the last top-level statement of the file that binds the name, or None. The caller may modify the tree."""
    for statement in reversed([*_top_level(parse(file).body)]):
        binding = _as_binding(statement, name)
        if binding is not None:
            return binding
    return None


def _as_binding(statement: ast.stmt, name: str) -> ast.stmt | None:
    """Returns the statement, reduced to the part that binds the name; None if it does not bind the name."""
    match statement:
        case ast.FunctionDef() if statement.name == name:
            return statement
        case ast.Assign():
            return _discard_other_targets(statement, name)
        case ast.AnnAssign(target=ast.Name(id=bound_name), value=ast.expr() as value) if bound_name == name:
            return ast.copy_location(ast.Assign([statement.target], value), statement)
        case ast.ImportFrom(names=aliases):
            for alias in reversed(aliases):
                if (alias.asname or alias.name) == name:
                    return ast.copy_location(ast.ImportFrom(statement.module, [alias], statement.level), statement)
    return None


def _discard_other_targets(statement: ast.Assign, name: str) -> ast.Assign | None:
    """Changes `name, other = pair` into `name, $ = pair`, since a later statement may give `other` another value.

    Returns the statement, which is modified in place, or None if it does not assign to `name`.
    """
    targets = assigned_names(*statement.targets)
    if not any(target.id == name for target in targets):
        return None
    for target in targets:
        if target.id != name:
            target.id = _DISCARDED
    return statement


def file_that_binds(name: str, file: str, names: Mapping[str, object]) -> str:
    """Returns the latest cell that binds the name if `file` is a notebook's cell, and otherwise `file` itself."""
    if is_cell(file):
        for cell in cells_of(names):
            if binding_of(name, cell) is not None:
                return cell
    return file


def assigned_names(*trees: ast.AST) -> list[ast.Name]:
    """Returns the nodes of the names that these trees assign to."""
    nodes = [node for tree in trees for node in ast.walk(tree)]
    return [node for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)]


def assigned_attributes(*trees: ast.AST) -> set[str]:
    """Returns the names of the attributes that these trees assign to, on whatever object."""
    nodes = [node for tree in trees for node in ast.walk(tree)]
    return {node.attr for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)}


def registered_with(name: str, file: str) -> list[ast.stmt]:
    """Returns the top-level definitions of the file that are decorated with `@name.register`."""
    definitions: list[ast.stmt] = []
    for statement in _top_level(parse(file).body):
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            decorators = map(ast.unparse, statement.decorator_list)
            if any(decorator.startswith(f"{name}.register") for decorator in decorators):
                definitions.append(statement)
    return definitions


def set_up_of(name: str, file: str) -> list[ast.stmt]:
    """Returns the top-level statements of the file that modify the value of `name`. The caller may modify the trees.

    Examples are `name.add(1)`, `name.tax = 7`, and a function under `@name.route`.
    """
    return [statement for statement in parse(file).body if _sets_up(statement, name)]


def _sets_up(statement: ast.stmt, name: str) -> bool:
    match statement:
        case ast.For() | ast.If():
            if _tests_module_name(statement):  # such a block is the program itself, and not set-up
                return False
            return any(_sets_up(inner, name) for inner in statement.body + statement.orelse)
        case ast.Expr(value=ast.Call(func=function)):
            return _is_part_of(function, name)
        case ast.Assign(targets=[target]) | ast.AugAssign(target=target):
            return _is_part_of(target, name)
        case ast.FunctionDef(decorator_list=[outermost, *_]):
            return _is_part_of(outermost, name)
    return False


def _tests_module_name(statement: ast.stmt) -> bool:
    """Whether the statement contains `if __name__ == "__main__"` or similar."""
    tests = [node.test for node in ast.walk(statement) if isinstance(node, ast.If)]
    for test in tests:
        for node in ast.walk(test):
            match node:
                case ast.Name(id="__name__"):
                    return True
                case ast.Constant(value="__main__") if "__name__" in ast.unparse(test):
                    return True
    return False


def _is_part_of(expression: ast.expr, name: str) -> bool:
    """Whether the expression begins with an attribute or an item of `name`."""
    return ast.unparse(expression).startswith((f"{name}.", f"{name}["))


def _top_level(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    """Yields the statements, including those inside `if`, `try` and `with`.

    An `else` branch comes before the body, so a search for the last binding of a name prefers the body.
    """
    for statement in body:
        yield statement
        if isinstance(statement, ast.If | ast.Try):
            yield from _top_level(statement.orelse + statement.body)
        elif isinstance(statement, ast.With):
            yield from _top_level(statement.body)


def is_changed(name: str, file: str) -> bool:
    """Whether any code in that file mutates the container with this name."""
    return name in _changed_in_lines(lines_of(file))


def rebound_in(file: str) -> frozenset[str]:
    """Returns the names that the file declares `global`."""
    return _rebound_in_lines(lines_of(file))


# These two are cached by a file's lines and not by its name, since the file may be edited and loaded again.
@lru_cache(FILES_CACHED)
def _rebound_in_lines(lines: tuple[str, ...]) -> frozenset[str]:
    names = (node.names for node in ast.walk(ast.parse("".join(lines))) if isinstance(node, ast.Global))
    return frozenset(chain.from_iterable(names))


@lru_cache(FILES_CACHED)
def _changed_in_lines(lines: tuple[str, ...]) -> frozenset[str]:
    return changed_by(ast.parse("".join(lines)))


def changed_by(tree: ast.AST) -> frozenset[str]:
    """Returns the names of the containers that this code mutates, judged by syntax alone: `n += 1` counts too."""
    owners = []
    for node in ast.walk(tree):
        match node:
            case ast.Subscript(value=owner, ctx=ast.Store() | ast.Del()) | ast.AugAssign(target=owner):
                owners.append(owner)
            case ast.Call(func=ast.Attribute(value=owner, attr=method)) if method in _CHANGING_METHODS:
                owners.append(owner)
    return frozenset(name for name in map(_last_name, owners) if name is not None)


def _last_name(node: ast.expr) -> str | None:
    """Returns "prices" for `shop.prices[day]`, or None if the expression has no such name."""
    while isinstance(node, ast.Subscript):
        node = node.value
    match node:
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name
    return None


# --- Reading globals that may be lazy imports


def loaded(value: Any) -> Any:
    """Returns the real value of a global. For the placeholder of a `lazy import`, it runs the import."""
    if type(value) is LazyImportType:
        return value.resolve()
    return value


def load_submodule(package: ModuleType, path: str) -> None:
    """Runs the pending import of `package.path`, if any. Using only the package does not."""
    if f"{package.__name__}.{path}" in sys.lazy_modules:
        with contextlib.suppress(ImportError, AttributeError):  # the method raises if it needs the submodule
            attrgetter(path)(package)


def value_of(name: str, names: Mapping[str, object]) -> Any:
    """Returns the value of a global; None if it is undefined, or if its lazy import fails.

    An import that exists only for annotations may well fail.
    """
    try:
        return loaded(names.get(name))
    except Exception:  # noqa: BLE001 - a module may raise anything; `NameBinder` reports it if the name is needed
        return None


# --- The user's own modules, and libraries


def package_of(module: str) -> str:
    """Returns the first part of a module's dotted name."""
    package, _, _ = module.partition(".")
    return package


def is_in_every_worker(module: str) -> bool:
    """Whether every worker has this module, because it is part of Python or of dthreading."""
    package = package_of(module)
    return package in sys.stdlib_module_names or package == "dthreading"


def is_own(module: object, names: dict[str, object]) -> bool:
    """Whether a module is the user's code, which is bundled, rather than a library, which the worker imports.

    An installed module counts as the user's if it is in the same package as the module whose globals are `names`.
    """
    if not isinstance(module, ModuleType) or is_in_every_worker(module.__name__):
        return False
    file = file_of(vars(module))
    if file and "-packages" not in file:  # site-packages or dist-packages
        return True
    return package_of(module.__name__) == package_of(str(names.get("__name__")))
