# SPDX-License-Identifier: Apache-2.0
"""Finds the source and syntax tree of a live class or function.

`inspect.getsource` takes the first definition of a name in the file as it is now. But the file may have been edited
since the program began, and a name may be defined twice. The group would then run other code than the program has. So
this module finds the source by the line numbers of the live code, and compiles the file again to check that it gives
the same code.

A *file* may also be a *cell* of a notebook, whose text IPython keeps in `linecache` under a made-up name.
"""

import ast
import linecache
import re
import sys
from collections.abc import Hashable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from types import CodeType, FunctionType
from typing import Any, Final

from dthreading._system.modules.module_names import file_of
from dthreading.errors import ClassRefused
from dthreading.wire.classes.syntax_trees import inner_codes

# --- The present text of source files

FILES_CACHED: Final = 8
"""The size of each cache of what was found in a file. The key is the text, so an edited file is analysed again."""

_CELLS_CACHED: Final = 1024
"""Much larger than `FILES_CACHED`, since each call of `cells_of` checks every cell."""

_KERNEL_CELL: Final = re.compile(r"ipykernel_\d+[/\\]\d+\.py$")
"""Matches the name that Jupyter gives a cell, such as "/tmp/ipykernel_4711/1234567890.py"."""


def lines_of(file: str) -> tuple[str, ...]:
    """Returns the lines that the file has now, or an empty tuple if it cannot be read."""
    linecache.checkcache(file)
    return tuple(linecache.getlines(file))


def parse(file: str) -> ast.Module:
    """Returns a new syntax tree of the file, which the caller may modify."""
    return ast.parse("".join(lines_of(file)))


def is_cell(file: str) -> bool:
    """Whether `file` is a name under which IPython keeps the text of a cell. That text never changes."""
    return file.startswith("<ipython-input-") or _KERNEL_CELL.search(file) is not None


def cells_of(names: Mapping[str, Any]) -> list[str]:
    """Returns the cells of the notebook with these globals, beginning with the cell that ran last."""
    # Jupyter names a cell after its text, so only the input history `_ih` shows that an earlier text has run again.
    history = {text.strip(): number for number, text in enumerate(names.get("_ih", ()))}

    def last_run(cell: str) -> int:
        text = "".join(lines_of(cell)).strip()
        return history.get(text, sys.maxsize)  # a cell that is not in the history counts as the latest

    cells = [file for file in reversed([*linecache.cache]) if is_cell(file) and _is_python(lines_of(file))]
    return sorted(cells, key=last_run, reverse=True)


@lru_cache(_CELLS_CACHED)
def _is_python(lines: tuple[str, ...]) -> bool:
    try:
        ast.parse("".join(lines))
    except SyntaxError:
        return False
    return True


# --- Detecting that a file was edited


def is_edited(module: str, codes: list[CodeType], file: str, lines: tuple[str, ...]) -> bool:
    """Whether `lines`, the present text of the module's file, no longer compile to these code objects.

    The text is compiled again, and each live code object is looked for among the results by its fingerprint.
    """
    if is_cell(file):  # the text of a cell never changes
        return False
    fingerprint = _fingerprint if _is_compiled_by_python(module) else _weak_fingerprint
    return any(fingerprint(code) not in _fingerprints_in(file, lines) for code in codes if code.co_filename == file)


def _is_compiled_by_python(module: str) -> bool:
    """Whether the standard loaders compiled the module. pytest, for one, rewrites the asserts of test modules."""
    loader = getattr(sys.modules.get(module), "__loader__", None)
    return loader is None or type(loader).__module__.startswith(("importlib", "_frozen_importlib", "zipimport"))


@lru_cache(FILES_CACHED)
def _fingerprints_in(file: str, lines: tuple[str, ...]) -> frozenset[Hashable]:
    """Returns the exact and the weak fingerprints of all code objects that these lines compile to."""
    codes = list(inner_codes(compile("".join(lines), file, "exec", dont_inherit=True)))
    return frozenset([*map(_fingerprint, codes), *map(_weak_fingerprint, codes)])


def _weak_fingerprint(code: CodeType) -> Hashable:
    """Returns only the name and line of a code object, for code whose loader may have rewritten its contents."""
    return code.co_name, code.co_firstlineno


def _fingerprint(code: CodeType) -> Hashable:
    """Returns a code object's contents and line, without its file name and flags, which differ between compilations."""
    constants = []
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            constants.append(_fingerprint(constant))
        elif isinstance(constant, frozenset):  # as in `x in {9, 1}`; loading it from a .pyc file may change its order
            constants.append(frozenset(map(repr, constant)))
        else:
            constants.append(repr(constant))  # as values, 1, 1.0 and True would be equal
    return code.co_name, code.co_firstlineno, code.co_code, code.co_names, code.co_varnames, tuple(constants)


# --- Finding a definition

type Definition = ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef | ast.Assign


_GENERATED: Final = ("<string", "<attrs")
"""Prefixes of the made-up file names of methods that `dataclass` and the like generate."""


def definition_of(target: type | FunctionType) -> tuple[Definition, str]:
    """Returns the statement that defines a class or function, and its file. The caller may modify the tree.

    Raises:
        ClassRefused: the source is unavailable, or has changed.

    """
    codes = [function.__code__ for function in functions_in(target)]
    if codes:
        file = codes[0].co_filename
        line = codes[0].co_firstlineno
    else:
        file = _file_of_class(target.__module__, target.__name__)
        line = None
    lines = lines_of(file)
    name = target.__qualname__
    if not lines:
        raise ClassRefused(f"the text of {name} is not known ({file}): save it in a file, and import or run that")
    try:
        statements = _definitions(target, line, ast.parse("".join(lines)))
        has_changed = is_edited(target.__module__, codes, file, lines)
    except SyntaxError:
        statements = []
        has_changed = True
    if statements and not has_changed:
        return statements[-1], file
    if target.__name__ == "<lambda>" and not has_changed:
        raise ClassRefused(
            f"the lambda at {file}:{line} cannot be separated from the rest of its line: write it with def"
        )
    raise ClassRefused(f"{file} has changed since {name} was made: start the program again")


def functions_in(target: type | FunctionType) -> list[FunctionType]:
    """Returns the functions of a class, or a list of only the target if that is a function."""
    if isinstance(target, FunctionType):
        return [target]
    return list(methods_of(target))


def closed_over(target: type | FunctionType) -> dict[str, object]:
    """Returns the values of the closure variables of a function, or of a class's methods, by name."""
    variables = {}
    for function in functions_in(target):
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=False):
            if name != "__class__":  # the compiler adds that cell for `super()`
                with suppress(ValueError):  # it is not assigned yet
                    variables[name] = cell.cell_contents
    return variables


def methods_of(cls: type) -> Iterator[FunctionType]:
    """Yields the functions that are defined in the body of a class, without their decorators."""
    for value in vars(cls).values():
        inner = _unwrapped(value)
        if not isinstance(inner, FunctionType) or inner.__code__.co_filename.startswith(_GENERATED):
            continue
        if inner.__name__ == "__annotate__":  # Python's own
            continue
        # A library may rename a function that it adds to the class, but its code still says where it was written.
        names = inner.__qualname__, inner.__code__.co_qualname
        is_in_body = all(name.startswith(f"{cls.__qualname__}.") for name in names)
        if inner.__module__ == cls.__module__ and is_in_body:
            yield inner


def _unwrapped(member: object) -> object:
    for attribute in "__func__", "fget", "func":  # of a static or class method, a property, a cached property
        if hasattr(member, attribute):
            member = getattr(member, attribute)
            break
    while hasattr(member, "__wrapped__"):
        member = member.__wrapped__
    return member


def _definitions(target: type | FunctionType, line: int | None, module: ast.Module) -> list[Definition]:
    """Returns the statements that may have defined `target`. `line` is one of its lines, if any is known."""
    name = target.__name__
    nodes = list(ast.walk(module))
    assignments = [node for node in nodes if isinstance(node, ast.Assign)]
    if isinstance(target, type):
        classes = [node for node in nodes if isinstance(node, ast.ClassDef) and _defines(node, name, line)]
        calls = [node for node in assignments if _makes_class(node, name)]
        if line is None:
            return _with_qualified_name(target.__qualname__, [*classes], calls, module)
        return [*(classes or calls)]
    if name == "<lambda>":
        expression = _lambda_of(target.__code__, nodes)
        return [node for node in assignments if node.value is expression]
    functions = [node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    return [node for node in functions if _defines(node, name, line)]


def _with_qualified_name(
    name: str, classes: list[Definition], calls: list[ast.Assign], module: ast.Module
) -> list[Definition]:
    """Selects the candidates for a class without methods that give it this `__qualname__`.

    If none does, returns all.
    """
    qualified = dict(_qualified_names(module))
    exact = [node for node in classes if qualified[node] == name]
    if exact:
        return exact
    for node in reversed(calls):
        match node.value:
            case ast.Call(args=[ast.Constant(value=given), *_]) if given == name and classes:
                return [node]
    return classes or [*calls]


def _qualified_names(node: ast.AST, prefix: str = "") -> Iterator[tuple[ast.AST, str]]:
    """Yields each class statement with its qualified name."""
    if isinstance(node, ast.ClassDef):
        yield node, prefix + node.name
        prefix += f"{node.name}."
    elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
        prefix += f"{node.name}.<locals>."
    for child in ast.iter_child_nodes(node):
        if not isinstance(child, ast.expr):
            yield from _qualified_names(child, prefix)


def _defines(node: ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef, name: str, line: int | None) -> bool:
    """Whether the definition has that name and, with its decorators, contains `line`. None matches any line."""
    if node.name != name:
        return False
    if line is None:
        return True
    first = min([node.lineno, *[decorator.lineno for decorator in node.decorator_list]])
    assert node.end_lineno is not None
    return first <= line <= node.end_lineno


def _lambda_of(code: CodeType, nodes: list[ast.AST]) -> ast.Lambda | None:
    """Finds the lambda of `code`. Among several on a line, it is the innermost that contains an instruction."""
    lambdas = [node for node in nodes if isinstance(node, ast.Lambda) and node.lineno == code.co_firstlineno]
    if len(lambdas) > 1:
        starts = [(line, column) for line, _, column, _ in code.co_positions() if line and column is not None]
        lambdas = [node for node in lambdas if any(_contains(node.body, start) for start in starts)]
    return max(lambdas, key=lambda node: node.col_offset, default=None)


def _contains(node: ast.expr, position: tuple[int, int]) -> bool:
    assert node.end_lineno is not None
    assert node.end_col_offset is not None
    return (node.lineno, node.col_offset) <= position < (node.end_lineno, node.end_col_offset)


def _makes_class(node: ast.Assign, name: str) -> bool:
    """Whether the assignment makes the class `name` by a call, as in `Point = namedtuple("Point", "x y")`."""
    return isinstance(node.value, ast.Call) and any(
        isinstance(target, ast.Name) and target.id == name for target in node.targets
    )


def _file_of_class(module: str, name: str) -> str:
    """Returns the file or the notebook's cell of a class that has no functions, such as an enum."""
    names = getattr(sys.modules.get(module), "__dict__", {})
    if "get_ipython" in names:  # the namespace of a notebook
        for cell in cells_of(names):
            if any(_binds_class(node, name) for node in ast.walk(parse(cell))):
                return cell
    return file_of(names) or f"<{module}>"


def _binds_class(node: ast.AST, name: str) -> bool:
    if isinstance(node, ast.ClassDef):
        return node.name == name
    return isinstance(node, ast.Assign) and _makes_class(node, name)
