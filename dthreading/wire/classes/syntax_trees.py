# SPDX-License-Identifier: Apache-2.0
"""Converts syntax trees to plain values and back. This is how the text of a class travels.

Source text would not do, since one version of Python accepts what another cannot parse (an f-string with its own quotes
inside, say), while the tree is the same for all. Annotations, comments and layout are left out, so they do not affect
a class's identity. Only the first line number of each statement is kept, for error messages.
"""

import ast
from collections.abc import Iterator
from types import CodeType
from typing import Any, Final, NamedTuple

from dthreading.errors import ClassRefused, ProtocolError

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
"""The fields of each node, where a star marks a list. Fields for type checkers (`type_params`) are left out."""


class _Field(NamedTuple):
    name: str
    is_list: bool


def _parse_fields(fields: str) -> list[_Field]:
    return [_Field(word.rstrip("*"), is_list=word.endswith("*")) for word in fields.split()]


_FIELDS: Final = {name: _parse_fields(fields) for name, fields in _GRAMMAR.items()}

_ELLIPSIS: Final = "..."

_QUOTED_NAME_MAX: Final = 64
"""How many characters of an invalid node's name an error message quotes."""


def encode_tree(node: object, depth: int = DEPTH_MAX) -> object:
    """Converts a tree to nested tuples. A node becomes (name, line, *fields), with line 0 unless it is a statement.

    Raises ClassRefused if the tree has more than `depth` levels, or a kind of node that is not in `_GRAMMAR`.
    """
    if isinstance(node, list):
        return tuple([encode_tree(child, depth) for child in node])
    if not isinstance(node, ast.AST):
        return node
    name = type(node).__name__
    line = node.lineno if isinstance(node, ast.stmt) else 0
    if depth == 0:
        raise ClassRefused(f"this nests deeper than DEPTH_MAX = {DEPTH_MAX}", getattr(node, "lineno", 0))
    if name not in _FIELDS:
        construct = "a `type` statement" if isinstance(node, ast.TypeAlias) else name
        raise ClassRefused(f"{construct} belongs outside of the class", getattr(node, "lineno", 0))
    if isinstance(node, ast.Constant):
        return (name, line, _encode_constant(node.value))
    children = [encode_tree(getattr(node, field.name), depth - 1) for field in _FIELDS[name]]
    return (name, line, *children)


def _encode_constant(value: object) -> object:
    """Wraps the two literals that msgpack lacks, `...` and imaginary numbers, in a tuple."""
    if value is ...:
        return (_ELLIPSIS,)
    if type(value) is complex:
        return (value.imag,)  # a literal has no real part: `1 + 2j` is a sum
    return value


def _decode_constant(value: Any) -> Any:
    if type(value) is not tuple:
        return value
    if value == (_ELLIPSIS,):
        return ...
    match value:
        case (float() | int() as imaginary_part, *_):
            return 1j * imaginary_part
    raise ProtocolError("a syntax tree with an invalid constant")


def _is_node(value: object) -> bool:
    """Whether `value` has the form of an encoded node: a tuple that begins with a name and a line."""
    if type(value) is not tuple or len(value) < 2:
        return False
    name, line = value[:2]
    return type(name) is str and type(line) is int


def check_depth(value: object) -> None:
    """Raises ProtocolError if `value` is nested deeper than any result of `encode_tree`. It does not recurse."""
    level = [value]
    for _ in range(2 * DEPTH_MAX + 1):  # a node, and a list of its children, take one tuple each
        children: list[object] = []
        for item in level:
            if isinstance(item, tuple):
                children += item
            elif isinstance(item, dict):
                children += [*item, *item.values()]
        if not children:
            return
        level = children
    raise ProtocolError(f"a syntax tree of more than DEPTH_MAX = {DEPTH_MAX} levels")


def without_line_numbers(value: object) -> object:
    """Returns a result of `encode_tree` without its line numbers, so that equal code compares equal."""
    if type(value) is not tuple:
        return value
    if _is_node(value):
        name, _line, *fields = value
        if name in _FIELDS:
            return (name, *map(without_line_numbers, fields))
    return tuple(map(without_line_numbers, value))


def decode_tree(value: object) -> Any:
    """The inverse of `encode_tree`; each expression has the line of its statement.

    Raises:
        ProtocolError: `value` is not a valid encoded tree.

    """
    return _decode_node(value, line=1, depth=DEPTH_MAX)


def _decode_node(value: Any, line: int, depth: int) -> object:
    """Builds one node. `line` is that of the enclosing statement, and `depth` the number of levels still allowed."""
    if not _is_node(value):
        raise ProtocolError("no syntax tree")
    name, own_line, *values = value
    fields = _FIELDS.get(name)
    if fields is None or len(fields) != len(values):
        raise ProtocolError(f"a syntax tree with {len(values)} fields in {name[:_QUOTED_NAME_MAX]!r}")
    if depth == 0:
        raise ProtocolError(f"a syntax tree of more than DEPTH_MAX = {DEPTH_MAX} levels")
    line = own_line or line
    if name == "Constant":
        node: Any = ast.Constant(_decode_constant(*values))
    else:
        children: dict[str, object] = {}
        for field, part in zip(fields, values, strict=True):
            decode = _decode_list if field.is_list else _decode_field
            children[field.name] = decode(part, line, depth - 1)
        node = getattr(ast, name)(**children)
    _add_omitted_attributes(node, line)
    return node


def _add_omitted_attributes(node: Any, line: int) -> None:
    """Sets the attributes that `compile` requires and that are not sent."""
    node.lineno = line
    node.end_lineno = line
    node.col_offset = 0
    node.end_col_offset = 0


def _decode_list(value: object, line: int, depth: int) -> list[object]:
    if type(value) is not tuple:
        raise ProtocolError("a syntax tree with one part where several belong")
    return [_decode_field(element, line, depth) for element in value]


def _decode_field(value: object, line: int, depth: int) -> object:
    if type(value) is tuple:
        return _decode_node(value, line, depth)
    return value


def inner_codes(code: CodeType) -> Iterator[CodeType]:
    """Yields the code of all functions and classes inside a code object, at any depth."""
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from inner_codes(constant)
