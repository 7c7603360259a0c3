# SPDX-License-Identifier: Apache-2.0
"""Syntax trees <-> plain values: how the text of a class travels.

Source text would not do, since one version of Python accepts what another cannot parse (an f-string with its own quotes
inside, say), while the tree is the same for all. It leaves out annotations, comments and layout, so they do not affect
a class's identity. Only the first line number of each statement is kept, for error messages.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from types import CodeType
from typing import Any, Final

from dthreading.errors import ProtocolError

__all__ = ["DEPTH_MAX", "Refusal", "inner_codes", "plain", "tree", "without_line_numbers"]

DEPTH_MAX: Final = 90
"""How deep a tree may be: everything that walks through it recurses, and each version of Python has its own limit."""

_GRAMMAR: Final = {
    "Module": "body*",
    "FunctionDef": "name args body* decorator_list*",
    "ClassDef": "name bases* keywords* body* decorator_list*",
    "Return": "value",
    "Delete": "targets*",
    "Assign": "targets* value",
    "AugAssign": "target op value",
    "AnnAssign": "target annotation value simple",
    "For": "target iter body* orelse*",
    "While": "test body* orelse*",
    "If": "test body* orelse*",
    "With": "items* body*",
    "Match": "subject cases*",
    "Raise": "exc cause",
    "Try": "body* handlers* orelse* finalbody*",
    "Assert": "test msg",
    "Import": "names*",
    "ImportFrom": "module names* level",
    "Nonlocal": "names*",
    "Expr": "value",
    "AsyncFunctionDef": "name args body* decorator_list*",
    "AsyncFor": "target iter body* orelse*",
    "AsyncWith": "items* body*",
    "Await": "value",
    "Global": "names*",
    "TryStar": "body* handlers* orelse* finalbody*",
    "TemplateStr": "values*",
    "Interpolation": "value str conversion format_spec",
    "BoolOp": "op values*",
    "NamedExpr": "target value",
    "BinOp": "left op right",
    "UnaryOp": "op operand",
    "Lambda": "args body",
    "IfExp": "test body orelse",
    "Dict": "keys* values*",
    "Set": "elts*",
    "ListComp": "elt generators*",
    "SetComp": "elt generators*",
    "DictComp": "key value generators*",
    "GeneratorExp": "elt generators*",
    "Yield": "value",
    "YieldFrom": "value",
    "Compare": "left ops* comparators*",
    "Call": "func args* keywords*",
    "FormattedValue": "value conversion format_spec",
    "JoinedStr": "values*",
    "Constant": "value",
    "Attribute": "value attr ctx",
    "Subscript": "value slice ctx",
    "Starred": "value ctx",
    "Name": "id ctx",
    "List": "elts* ctx",
    "Tuple": "elts* ctx",
    "Slice": "lower upper step",
    "comprehension": "target iter ifs* is_async",
    "ExceptHandler": "type name body*",
    "arguments": "posonlyargs* args* vararg kwonlyargs* kw_defaults* kwarg defaults*",
    "arg": "arg",
    "keyword": "arg value",
    "alias": "name asname",
    "withitem": "context_expr optional_vars",
    "match_case": "pattern guard body*",
    "MatchValue": "value",
    "MatchSingleton": "value",
    "MatchSequence": "patterns*",
    "MatchMapping": "keys* patterns* rest",
    "MatchClass": "cls patterns* kwd_attrs* kwd_patterns*",
    "MatchStar": "name",
    "MatchAs": "pattern name",
    "MatchOr": "patterns*",
    **dict.fromkeys(("Pass", "Break", "Continue", "Load", "Store", "Del", "And", "Or", "Not", "Invert"), ""),
    **dict.fromkeys(("UAdd", "USub", "Add", "Sub", "Mult", "MatMult", "Div", "Mod", "Pow", "LShift"), ""),
    **dict.fromkeys(("RShift", "FloorDiv", "BitOr", "BitXor", "BitAnd", "Eq", "NotEq", "Lt", "LtE", "Gt"), ""),
    **dict.fromkeys(("GtE", "In", "NotIn", "Is", "IsNot"), ""),
}
"""The fields of each node; a star marks a list. What only type checkers read (`type_params`) is left out."""

FIELDS: Final = {
    name: tuple([(field.rstrip("*"), field.endswith("*")) for field in fields.split()])
    for name, fields in _GRAMMAR.items()
}
"""By the name of each kind of node, its fields, and whether each of them holds several."""

_ELLIPSIS: Final = "..."


class Refusal(TypeError):
    """A class cannot be replicated; the text is one sentence."""

    def __init__(self, why: str, line: int = 0, file: str = "") -> None:
        place = f"{file}:{line}: " if file else f"line {line}: " if line else ""
        super().__init__(f"{place}{why}")
        self.why = why
        self.line = line
        self.file = file


def plain(node: Any, depth: int = DEPTH_MAX) -> Any:
    """The tree as nested tuples: (name, line, fields...) for a node. Raises Refusal where it cannot travel."""
    if isinstance(node, list):
        return tuple([plain(one, depth) for one in node])
    if not isinstance(node, ast.AST):
        return node
    name = type(node).__name__
    line = node.lineno if isinstance(node, ast.stmt) else 0
    if name not in FIELDS or not depth:
        why = f"{name} belongs outside of the class" if depth else f"this nests deeper than DEPTH_MAX = {DEPTH_MAX}"
        raise Refusal(why, getattr(node, "lineno", 0))
    if isinstance(node, ast.Constant):
        value = (node.value.imag,) if type(node.value) is complex else node.value
        return (name, line, (_ELLIPSIS,) if value is ... else value)
    return (name, line, *[plain(getattr(node, field), depth - 1) for field, _ in FIELDS[name]])


def without_line_numbers(value: Any) -> Any:
    """The result of `plain` without line numbers, so that equal code compares equal."""
    if type(value) is not tuple:
        return value
    if len(value) >= 2 and type(value[0]) is str and type(value[1]) is int and value[0] in FIELDS:
        return (value[0], *map(without_line_numbers, value[2:]))
    return tuple(map(without_line_numbers, value))


def tree(value: Any) -> Any:
    """The inverse of `plain`; each expression has the line of its statement.

    Raises:
        ProtocolError: it is no tree.

    """
    return _tree(value, 1, DEPTH_MAX)


def _tree(value: Any, line: int, depth: int) -> Any:
    if type(value) is not tuple or len(value) < 2 or type(value[0]) is not str or type(value[1]) is not int:
        raise ProtocolError("no syntax tree")
    name, own, *values = value
    fields = FIELDS.get(name)
    if fields is None or len(fields) != len(values):
        raise ProtocolError(f"a syntax tree with {len(values)} fields in {name[:64]!r}")
    if depth == 0:
        raise ProtocolError(f"a syntax tree of more than DEPTH_MAX = {DEPTH_MAX} levels")
    line = own or line
    if name == "Constant":
        value = values[0]
        made: Any = ast.Constant(... if value == (_ELLIPSIS,) else 1j * value[0] if type(value) is tuple else value)
    else:
        made = getattr(ast, name)(
            **{
                field: _parts(part, line, depth - 1) if many else _part(part, line, depth - 1)
                for (field, many), part in zip(fields, values, strict=True)
            }
        )
    if name in {"FunctionDef", "AsyncFunctionDef", "ClassDef"}:
        made.type_params = []  # from 3.12 on it must be there
    elif name == "Module":
        made.type_ignores = []
    made.lineno = made.end_lineno = line
    made.col_offset = made.end_col_offset = 0
    return made


def _parts(value: Any, line: int, depth: int) -> list[Any]:
    if type(value) is not tuple:
        raise ProtocolError("a syntax tree with one part where several belong")
    return [_part(element, line, depth) for element in value]


def _part(value: Any, line: int, depth: int) -> Any:
    return _tree(value, line, depth) if type(value) is tuple else value


def inner_codes(code: CodeType) -> Iterator[CodeType]:
    """The code of all functions and classes in a compiled tree, at any depth."""
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from inner_codes(constant)
