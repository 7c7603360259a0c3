# SPDX-License-Identifier: Apache-2.0
"""Finds the syntax tree of a live class or function.

`inspect.getsource` takes the first definition of that name in the file as it is now. But the file may have been edited
since the program began, and a name may be defined twice. So the source is found by the code's line numbers, and
compiled again to check that it is the same code.
"""

import ast
import sys
from collections.abc import Iterator
from contextlib import suppress
from types import CodeType, FunctionType
from typing import Final

from dthreading._system.modules.module_names import file_of
from dthreading.errors import ClassRefused
from dthreading.objects.bundling.edits import is_edited
from dthreading.objects.bundling.source_files import cells_of, lines_of, parse

__all__ = ["closed_over", "definition_of", "functions_in", "methods_of"]

type Definition = ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef | ast.Assign


_GENERATED: Final = ("<string", "<attrs")
"""Prefixes of the made-up file names of methods that `dataclass` and the like generate."""


def definition_of(target: type | FunctionType) -> tuple[Definition, str]:
    """The statement that defines a class or function, and its file. The caller may modify the tree.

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
    """The function itself, or the functions of a class."""
    if isinstance(target, FunctionType):
        return [target]
    return list(methods_of(target))


def closed_over(target: type | FunctionType) -> dict[str, object]:
    """The closure variables of a function, or of a class's methods."""
    variables = {}
    for function in functions_in(target):
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=False):
            if name != "__class__":  # the compiler adds that cell for `super()`
                with suppress(ValueError):  # it is not assigned yet
                    variables[name] = cell.cell_contents
    return variables


def methods_of(cls: type) -> Iterator[FunctionType]:
    """The functions defined in the body of a class, unwrapped."""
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
    """The statements that may have defined `target`. `line` is one of its lines, if any is known."""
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
    """Of the candidates for a class without methods, those that give it this `__qualname__`; or else all of them."""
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
    """Whether it is an assignment such as `Point = namedtuple("Point", "x y")`."""
    return isinstance(node.value, ast.Call) and any(
        isinstance(target, ast.Name) and target.id == name for target in node.targets
    )


def _file_of_class(module: str, name: str) -> str:
    """The file or the notebook's cell of a class that has no functions, such as an enum."""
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
