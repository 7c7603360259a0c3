# SPDX-License-Identifier: Apache-2.0
"""Finds the syntax tree of a live class or function.

`inspect.getsource` takes the first definition of that name in the file as it is now. But the file may have been edited
since the program began, and a name may be defined twice. So the source is found by the code's line numbers, and
compiled again to check that it is the same code.
"""

from __future__ import annotations

import ast
import linecache
import re
import sys
from collections.abc import Iterator
from functools import lru_cache
from itertools import chain
from types import CodeType, FunctionType
from typing import Any, Final, TypeAlias

from dthreading._system.modules.module_names import file_of
from dthreading.wire.classes.syntax_trees import Refusal, inner_codes

__all__ = [
    "MUTATORS",
    "assigned_attributes",
    "assigned_names",
    "binding_of",
    "cell_binding",
    "changed_by",
    "closed_over",
    "definition_of",
    "functions_of",
    "is_changed",
    "parse",
    "rebound_in",
    "registered_with",
    "set_up_of",
]

Definition: TypeAlias = ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef | ast.Assign

MUTATORS: Final = frozenset({
    "add", "append", "appendleft", "clear", "difference_update", "discard", "extend", "extendleft", "insert",
    "intersection_update", "move_to_end", "pop", "popitem", "popleft", "remove", "reverse", "rotate", "setdefault",
    "sort", "subtract", "symmetric_difference_update", "update",
})  # fmt: skip
"""Methods of Python's own containers that change them."""

_KERNEL_CELL: Final = re.compile(r"ipykernel_\d+[/\\]\d+\.py$")

_GENERATED: Final = ("<string", "<attrs")
"""Prefixes of the made-up file names of methods that `dataclass` and the like generate."""


def functions_of(cls: type) -> Iterator[FunctionType]:
    """The functions defined in the body of a class, unwrapped."""
    for value in vars(cls).values():
        inner = getattr(value, "__func__", getattr(value, "fget", getattr(value, "func", value)))
        while hasattr(inner, "__wrapped__"):
            inner = inner.__wrapped__
        if not isinstance(inner, FunctionType) or inner.__code__.co_filename.startswith(_GENERATED):
            continue
        if inner.__name__ == "__annotate__":  # Python's own, from 3.14 on
            continue
        # A library may rename a function that it adds to the class, but its code still says where it was written.
        names = inner.__qualname__, inner.__code__.co_qualname
        if inner.__module__ == cls.__module__ and all(name.startswith(f"{cls.__qualname__}.") for name in names):
            yield inner


def closed_over(thing: Any) -> dict[str, Any]:
    """The closure variables of a function, or of a class's methods."""
    found = {}
    for function in [thing] if isinstance(thing, FunctionType) else functions_of(thing):
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=False):
            if name != "__class__":
                try:
                    found[name] = cell.cell_contents
                except ValueError:  # not assigned yet
                    continue
    return found


def definition_of(thing: Any) -> tuple[Definition, str]:
    """The statement that defines a class or function, and its file. The caller may modify the tree.

    Raises:
        Refusal: the source is unavailable, or has changed.

    """
    codes = [function.__code__ for function in ([thing] if isinstance(thing, FunctionType) else functions_of(thing))]
    file, line = (codes[0].co_filename, codes[0].co_firstlineno) if codes else _place_of(thing)
    lines = _lines(file)
    name = thing.__qualname__
    if not lines:
        raise Refusal(f"the text of {name} is not known ({file}): save it in a file, and import or run that")
    wanted: Any = ast.ClassDef if isinstance(thing, type) else ast.FunctionDef | ast.AsyncFunctionDef
    nodes = list(ast.walk(ast.parse("".join(lines))))
    found = [node for node in nodes if isinstance(node, wanted) and _defines(node, thing, line)]
    if thing.__name__ == "<lambda>":
        own = _lambda_of(codes[0], nodes)
        found = [node for node in nodes if isinstance(node, ast.Assign) and node.value is own]
    if not found and wanted is ast.ClassDef:
        found = [node for node in nodes if isinstance(node, ast.Assign) and _makes_class(node, thing.__name__)]
    shape = _shape if _is_compiled_by_python(thing) else _outline
    changed = not _is_cell(file) and any(
        code.co_filename == file and shape(code) not in _codes_in(file, lines) for code in codes
    )
    if not found and not changed and thing.__name__ == "<lambda>":
        raise Refusal(f"the lambda at {file}:{line} cannot be separated from the rest of its line: write it with def")
    if changed or not found:
        raise Refusal(f"{file} has changed since {name} was made: start the program again")
    return found[-1], file


def binding_of(name: str, file: str) -> ast.stmt | None:
    """The last top-level statement of that file that binds the name. The caller may modify the tree."""
    found: ast.stmt | None = None
    for statement in _top_level(parse(file).body):
        match statement:
            case ast.FunctionDef(name=made) if made == name:
                found = statement
            case ast.Assign(targets=targets) if name in [one.id for one in assigned_names(*targets)]:
                for other in assigned_names(*targets):  # which may mean something else by now
                    other.id = name if other.id == name else "$"
                found = statement
            case ast.AnnAssign(target=ast.Name(id=made), value=ast.expr() as value) if made == name:
                found = ast.copy_location(ast.Assign([statement.target], value), statement)
            case ast.ImportFrom(names=aliases):
                for alias in [one for one in aliases if (one.asname or one.name) == name]:
                    found = ast.copy_location(ast.ImportFrom(statement.module, [alias], statement.level), statement)
    return found


def assigned_names(*trees: ast.AST) -> list[ast.Name]:
    """The names that these trees assign to."""
    nodes = [node for tree in trees for node in ast.walk(tree)]
    return [node for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)]


def assigned_attributes(*trees: ast.AST) -> set[str]:
    """The attributes that these trees assign to, of whatever object."""
    nodes = [node for tree in trees for node in ast.walk(tree)]
    return {node.attr for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)}


def registered_with(name: str, file: str) -> list[ast.stmt]:
    """The functions at the top of that file that are decorated with `@name.register`."""
    return [
        statement
        for statement in _top_level(parse(file).body)
        if any(ast.unparse(one).startswith(f"{name}.register") for one in getattr(statement, "decorator_list", ()))
    ]


def set_up_of(name: str, file: str) -> list[ast.stmt]:
    """The top-level statements of that file that modify what has this name: `name.add(1)`, `name.tax = 7`, and
    functions under `@name.route`. The caller may modify the trees.
    """
    return [statement for statement in parse(file).body if _sets_up(statement, name)]


def _sets_up(statement: ast.stmt, name: str) -> bool:
    match statement:
        case ast.For(body=body, orelse=rest) | ast.If(body=body, orelse=rest):
            return "__name__" not in ast.unparse(statement) and any(_sets_up(one, name) for one in body + rest)
        case (
            ast.Expr(value=ast.Call(func=first))
            | ast.Assign(targets=[first])
            | ast.AugAssign(target=first)
            | ast.FunctionDef(decorator_list=[first, *_])
        ):
            return ast.unparse(first).startswith((f"{name}.", f"{name}["))
    return False


def _top_level(body: list[ast.stmt]) -> Iterator[ast.stmt]:
    for statement in body:
        yield statement
        if isinstance(statement, ast.If | ast.Try | ast.With):
            yield from _top_level([*getattr(statement, "orelse", ()), *statement.body])


def _defines(node: Any, thing: Any, line: int) -> bool:
    first = min([node.lineno, *[decorator.lineno for decorator in node.decorator_list]])
    return node.name == thing.__name__ and (not line or first <= line <= node.end_lineno)


def _lambda_of(code: CodeType, nodes: list[ast.AST]) -> ast.Lambda | None:
    """Where a line has several lambdas, the innermost one in whose body an instruction of the code begins."""
    found = [node for node in nodes if isinstance(node, ast.Lambda) and node.lineno == code.co_firstlineno]
    if len(found) > 1:
        starts = [(line, column) for line, _, column, _ in code.co_positions() if line and column is not None]
        found = [node for node in found if any(_contains(node.body, start) for start in starts)]
    return max(found, key=lambda node: node.col_offset, default=None)


def _contains(node: Any, position: tuple[int, int]) -> bool:
    return bool((node.lineno, node.col_offset) <= position < (node.end_lineno, node.end_col_offset))


def _makes_class(node: ast.Assign, name: str) -> bool:
    """`Point = namedtuple("Point", "x y")`."""
    return isinstance(node.value, ast.Call) and any(
        isinstance(target, ast.Name) and target.id == name for target in node.targets
    )


def _is_compiled_by_python(thing: Any) -> bool:
    """Whether the standard loaders compiled it. pytest, for one, rewrites the asserts of test modules."""
    loader = getattr(sys.modules.get(thing.__module__), "__loader__", None)
    return loader is None or type(loader).__module__.startswith(("importlib", "_frozen_importlib", "zipimport"))


def is_changed(name: str, file: str) -> bool:
    """Whether any code in that file mutates the container with this name."""
    return name in _changed_in(_lines(file))


def rebound_in(file: str) -> frozenset[str]:
    """The names that the file declares `global`."""
    return _rebound_in(_lines(file))


@lru_cache(8)
def _rebound_in(lines: tuple[str, ...]) -> frozenset[str]:
    found = (node.names for node in ast.walk(ast.parse("".join(lines))) if isinstance(node, ast.Global))
    return frozenset(chain.from_iterable(found))


@lru_cache(8)
def _changed_in(lines: tuple[str, ...]) -> frozenset[str]:
    return changed_by(ast.parse("".join(lines)))


def changed_by(tree: ast.AST) -> frozenset[str]:
    """The names of the containers that this code mutates."""
    found: set[str] = set()
    for node in ast.walk(tree):
        match node:
            case (
                ast.Subscript(value=owner, ctx=ast.Store() | ast.Del())
                | ast.AugAssign(target=owner)
                | ast.Call(func=ast.Attribute(value=owner, attr=("__setitem__" | "__delitem__")))
            ):
                found.add(_last_name(owner))
            case ast.Call(func=ast.Attribute(value=owner, attr=name)) if name in MUTATORS:
                found.add(_last_name(owner))
    return frozenset(found)


def _last_name(node: ast.expr) -> str:
    while isinstance(node, ast.Subscript):
        node = node.value
    return node.id if isinstance(node, ast.Name) else node.attr if isinstance(node, ast.Attribute) else ""


def parse(file: str) -> ast.Module:
    """The file's tree, which the caller may modify."""
    return ast.parse("".join(_lines(file)))


def _lines(file: str) -> tuple[str, ...]:
    linecache.checkcache(file)
    return tuple(linecache.getlines(file))


def _place_of(cls: type) -> tuple[str, int]:
    """The file of a class that has no functions, such as an enum."""
    names = getattr(sys.modules.get(cls.__module__), "__dict__", {})
    for cell in _cells(names) if "get_ipython" in names else ():
        nodes = list(ast.walk(parse(cell)))
        if any(isinstance(node, ast.ClassDef) and node.name == cls.__name__ for node in nodes):
            return cell, 0
        if any(isinstance(node, ast.Assign) and _makes_class(node, cls.__name__) for node in nodes):
            return cell, 0
    return file_of(names) or f"<{cls.__module__}>", 0


def cell_binding(name: str, file: str, names: dict[str, Any]) -> str:
    """If the file is a notebook's cell, the latest cell that binds the name; else the file."""
    cells = _cells(names) if _is_cell(file) else ()
    return next((cell for cell in cells if binding_of(name, cell) is not None), file)


def _is_cell(file: str) -> bool:
    """Whether it is a name under which IPython keeps the text of a cell. That text never changes."""
    return file.startswith("<ipython-input-") or _KERNEL_CELL.search(file) is not None


def _cells(names: dict[str, Any]) -> list[str]:
    """The cells of the notebook with these globals, the one that ran last first. Jupyter names a cell after its text,
    so only the history shows that an earlier text has run again.
    """
    history = {text.strip(): number for number, text in enumerate(names.get("_ih", ()))}
    cells = [file for file in reversed([*linecache.cache]) if _is_cell(file) and _is_python(_lines(file))]
    return sorted(cells, key=lambda cell: -history.get("".join(_lines(cell)).strip(), sys.maxsize))


@lru_cache(1024)
def _is_python(lines: tuple[str, ...]) -> bool:
    try:
        ast.parse("".join(lines))
    except SyntaxError:
        return False
    return True


@lru_cache(8)
def _codes_in(file: str, lines: tuple[str, ...]) -> frozenset[Any]:
    codes = list(inner_codes(compile("".join(lines), file, "exec", dont_inherit=True)))
    return frozenset([*map(_shape, codes), *map(_outline, codes)])


def _outline(code: CodeType) -> Any:
    return code.co_name, code.co_firstlineno


def _shape(code: CodeType) -> Any:
    """A code object's contents and line, without the file name and flags, which differ between compilations."""
    constants = [_shape(one) if isinstance(one, CodeType) else repr(one) for one in code.co_consts]
    return code.co_name, code.co_firstlineno, code.co_code, code.co_names, code.co_varnames, tuple(constants)
