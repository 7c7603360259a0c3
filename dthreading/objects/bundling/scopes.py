# SPDX-License-Identifier: Apache-2.0
"""The names that a definition uses, and the scope in which they are looked up."""

import ast
import dis
import re
import sys
from collections.abc import Iterator
from types import CodeType
from typing import Any, NamedTuple

from dthreading.errors import ClassRefused
from dthreading.objects.bundling.globals_rewriter import ModuleAttribute
from dthreading.objects.bundling.own_modules import is_own

__all__ = ["NotByValue", "Scope", "Use", "attribute_paths", "global_uses", "names_in_annotations", "shadowed_uses"]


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
    """The attribute of a module, such as `helpers.total`, for each name that `GlobalsRewriter` has added to `names`."""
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
    """The global names that a statement uses and does not define, read from its bytecode. See `shadowed_uses`."""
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
    """By name, the attribute paths that the statement reads from it."""
    paths: dict[str, list[str]] = {}
    for node in ast.walk(statement):
        if isinstance(node, ast.Attribute):
            name, _, path = ast.unparse(node).partition(".")
            paths.setdefault(name, []).append(path)
    return paths


def names_in_annotations(statement: ast.stmt) -> list[str]:
    """The names in the annotations of attributes, including those in quotes."""
    annotations = [ast.unparse(node.annotation) for node in ast.walk(statement) if isinstance(node, ast.AnnAssign)]
    # Matches only the first part of a dotted name.
    return re.findall(r"(?<![\w.])\w+", " ".join(annotations))
