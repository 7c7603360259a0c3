# SPDX-License-Identifier: Apache-2.0
"""Generates a proxy's source: a class's methods, with their signatures and docstrings, as calls to a group."""

import ast
import builtins
import inspect
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

from concoord.classes import COMMAND, methods_of

KINDS: Final = ("clientproxy", "blockingclientproxy", "batchclientproxy", "asyncclientproxy")
"""The module of each kind of proxy, by its number."""

_HEAD: Final = '''\
"""A proxy of {module}.{name}, written by `concoord object`."""

from __future__ import annotations

{imports}

TOKEN = {token!r}


class {name}:
{docstring}    def __init__(
        self, bootstrap: str, timeout: float = 60, debug: bool = False, token: str | None = TOKEN
    ) -> None:
        self.proxy = ClientProxy(bootstrap, timeout, debug, token)
'''


def path_of(cls: type) -> Path:
    """Returns the path of a class's proxy: next to the class, or in the current folder for an installed package."""
    file = Path(inspect.getfile(cls))
    is_installed = cls.__module__.startswith("concoord.") or any(part.endswith("-packages") for part in file.parts)
    return (Path.cwd() if is_installed else file.parent) / f"{cls.__module__.rpartition('.')[2]}proxy.py"


def token_of(cls: type) -> str | None:
    """Returns the token in the class's proxy, if one was generated."""
    path = path_of(cls)
    for statement in ast.parse(path.read_bytes(), path).body if path.exists() else ():
        match statement:
            case ast.Assign(targets=[ast.Name(id="TOKEN")], value=ast.Constant(value=str(token))):
                return token
    return None


def proxy_of(cls: type, kind: int = 0, token: str | None = None) -> str:
    """Returns the source of a proxy module, which needs neither the class nor its imports."""
    methods = {"__concoordinit__": vars(_Plain)["__init__"], **methods_of(cls)}
    if inspect.isfunction(init := inspect.getattr_static(cls, "__init__")):
        methods["__concoordinit__"] = init
    types: set[str] = set()
    texts = [_method(name, method, types, is_batched=kind > 1) for name, method in methods.items()]
    imports = ["from concurrent.futures import Future"] * (kind > 1)
    imports += ["import typing", "", f"from concoord.{KINDS[kind]} import ClientProxy"]
    if types:
        imports += ["", "if typing.TYPE_CHECKING:", *(f"    {line}" for line in sorted(types))]
    head = _HEAD.format(
        module=cls.__module__,
        name=cls.__name__,
        imports="\n".join(imports),
        token=token,
        docstring=_docstring(cls, "\n\n"),
    )
    return "\n".join([head, *(textwrap.indent(text, "    ") for text in texts)])


class _Plain:
    def __init__(self) -> None:
        pass


def _method(name: str, method: Callable[..., Any], types: set[str], *, is_batched: bool) -> str:
    """Returns the source of a proxy method, and adds the imports for its annotations to `types`."""
    signature = inspect.signature(method)
    me, *parameters = [one for one in signature.parameters.values() if one.name != COMMAND]
    annotations = dict(_annotations(method, types))
    has_rest = any(one.kind is one.VAR_POSITIONAL for one in parameters)
    passed = [f'"{name}"']
    for one in parameters:
        is_optional = one.default is not one.empty and one.kind is one.POSITIONAL_OR_KEYWORD and not has_rest
        stars = "*" if one.kind is one.VAR_POSITIONAL else "**" if one.kind is one.VAR_KEYWORD else ""
        passed.append(f"{one.name}={one.name}" if is_optional or one.kind is one.KEYWORD_ONLY else stars + one.name)
    shown = [
        one.replace(annotation=_Text(annotations.get(one.name, "typing.Any")), default=_default(one))
        for one in parameters
    ]
    result = "None" if name == "__concoordinit__" else annotations.get("return", "typing.Any")
    call = f"self.proxy.invoke_command({', '.join(passed)})"
    if is_batched and not name.startswith("__"):  # `str()` and `len()` cannot take a future
        result, body = f"Future[{result}]", f"return {call.replace('(', '_async(', 1)}"
    elif result == "None":
        body = call
    else:
        body = f"return {call}" if result == "typing.Any" else f"return typing.cast({result!r}, {call})"
    written = inspect.Signature([inspect.Parameter("self", me.kind), *shown], return_annotation=_Text(result))
    remark = "  # type: ignore[assignment, unused-ignore]" * any(type(one.default) is _Text for one in shown)
    return f"def {name}{written}:{remark}\n{_docstring(method, chr(10))}    {body}\n"


class _Text(str):
    """Text that appears in a signature without quotes."""

    __slots__ = ()
    __repr__ = str.__str__


def _default(parameter: inspect.Parameter) -> Any:
    """Returns the default if it can be written as a literal, or else `...`, which selects the class's own."""
    try:
        is_literal = (
            parameter.default is parameter.empty or ast.literal_eval(repr(parameter.default)) == parameter.default
        )
    except ValueError, SyntaxError:
        is_literal = False
    return parameter.default if is_literal else _Text("...")


def _annotations(method: Callable[..., Any], types: set[str]) -> Iterator[tuple[str, str]]:
    """Yields each parameter's annotation as it is written in the source."""
    module = sys.modules[method.__module__]
    tree = ast.parse(inspect.getsource(module))
    code = inspect.unwrap(method).__code__
    for node in ast.walk(tree):
        if isinstance(node, ast.FunctionDef) and node.name == code.co_name and _first_line(node) == code.co_firstlineno:
            found = {one.arg: one.annotation for one in ast.walk(node.args) if isinstance(one, ast.arg)}
            for name, annotation in {**found, "return": node.returns}.items():
                if annotation is not None and name != COMMAND:
                    quoted = annotation.value if isinstance(annotation, ast.Constant) else None
                    text = quoted if isinstance(quoted, str) else ast.unparse(annotation)
                    names = {one.id for one in ast.walk(ast.parse(text)) if isinstance(one, ast.Name)}
                    types |= {_import_of(one, tree, module.__name__) for one in names if not hasattr(builtins, one)}
                    yield name, text


def _first_line(node: ast.FunctionDef) -> int:
    return node.decorator_list[0].lineno if node.decorator_list else node.lineno


def _import_of(name: str, tree: ast.Module, module: str) -> str:
    """Returns the import statement that gives a name the meaning it has in that module."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            for alias in node.names:
                if (alias.asname or alias.name.partition(".")[0]) == name:
                    alone = (
                        ast.Import([alias])
                        if isinstance(node, ast.Import)
                        else ast.ImportFrom(node.module, [alias], node.level)
                    )
                    return ast.unparse(alone)
    return f"from {module} import {name}"


def _docstring(thing: Any, end: str) -> str:
    if not thing.__doc__:
        return ""
    module = ast.Module([ast.Expr(ast.Constant(inspect.cleandoc(thing.__doc__)))], [])
    return textwrap.indent(ast.unparse(module), "    ") + end


def cut_short(source: bytes) -> Iterator[int]:
    """Yields the lines of calls that may block and are followed by code that would then not run."""
    for node in ast.walk(ast.parse(source)):
        for block in (getattr(node, field, None) for field in ("body", "orelse")):
            for statement in (
                block[:-1] if isinstance(block, list) and not isinstance(node, ast.Module | ast.ClassDef) else ()
            ):
                for call in ast.walk(statement):
                    match call:
                        case ast.Call(func=ast.Attribute(attr="acquire" | "wait"), args=[ast.Name(id=name)]) if (
                            name == COMMAND
                        ):
                            yield call.lineno
