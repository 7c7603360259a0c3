# SPDX-License-Identifier: Apache-2.0
"""Shows stored values and keys as text, without unpickling them.

Unpickling would run the code of whoever has stored the value, and would need that program's classes. So `outline`
follows the pickle's opcodes instead, and builds a `_Node` wherever the unpickler would build an object. Nothing that
the pickle names is imported or called.

A client may store any bytes, and a replica sends only the beginning of a large value. So all input may be damaged, and
the functions here show as much of it as they can.
"""

import datetime as dt
import math
import pickletools
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import cycle
from typing import Final, TypedDict

from dthreading._client.containers.encoding import decode_key
from dthreading.errors import ProtocolError
from dthreading.wire.kinds.containers import SPELLED, identity_of, spelled
from dthreading.wire.values import PICKLED, PLAIN, SERIALIZED, decode_item, without_number

# --- Describing a pickle

TEXT_MAX: Final = 4000
DEPTH_MAX: Final = 12
"""The limits of an outline's length and depth. A small pickle may contain itself, or repeat a value a billion times."""

_CHANGING: Final = frozenset({"ADDITEMS", "APPEND", "APPENDS", "BUILD", "SETITEM", "SETITEMS"})
"""The opcodes that add their other operands to the first."""

_CALLING: Final = frozenset({"NEWOBJ", "NEWOBJ_EX", "REDUCE"})
"""The opcodes that call their first operand with the arguments in the second."""

_FACTORIES: Final = ("builtins.getattr", "copyreg.", "dthreading.wire.")
"""Prefixes of the names of functions that rebuild an object. Their first argument, its class, is shown instead."""

_CONSTANTS: Final = {"NONE": None, "NEWTRUE": True, "NEWFALSE": False}
_BRACKETS: Final = {"dict": ("{", "}"), "set": ("{", "}"), "list": ("[", "]"), "tuple": ("(", ")")}
_TIMES: Final[dict[str, Callable[..., object]]] = {
    "datetime.date": dt.date,
    "datetime.time": dt.time,
    "datetime.datetime": dt.datetime,
}
_DAMAGED_PICKLE: Final = (TypeError, ValueError, IndexError, OverflowError)
"""The errors that a truncated or malformed pickle can cause. The outline then shows what was read before the error."""

_GLOBAL: Final = "type"
"""The kind of a node that stands for a class or function. Its value is the name."""

_NO_VALUE: Final = ...
"""The value of a node that consists of parts. None cannot serve, since a pickle may contain it."""


@dataclass
class _Node:
    """Stands for an object on the unpickler's stack."""

    kind: str
    """The name of the object's class; `_GLOBAL` if the object is itself a class or function."""
    parts: list[_Node] = field(default_factory=list)
    """The object's elements, or its constructor's arguments and its state. A dict's keys and values alternate."""
    value: object = _NO_VALUE
    """The number, string or constant itself, or the name of a class."""


def outline(pickle: bytes) -> tuple[str, str]:
    """Returns the class of the outermost object, and its readable contents."""
    root = _parse(pickle)
    if root.kind == _GLOBAL:
        return str(root.value), ""
    text = ""
    with suppress(*_DAMAGED_PICKLE):
        for piece in _pieces(root, DEPTH_MAX):
            text += piece
            if len(text) > TEXT_MAX:
                return root.kind, f"{text[:TEXT_MAX]}..."
    return root.kind, text


def _parse(pickle: bytes) -> _Node:
    """Runs the opcodes on a stack of nodes, and returns the outermost object."""
    stack: list[_Node] = []
    memo: list[_Node] = []
    marks: list[int] = []  # the size of the stack at each open MARK
    with suppress(*_DAMAGED_PICKLE):
        for opcode, argument, _ in pickletools.genops(pickle):
            if opcode.name == "STOP":
                return stack[0]
            if opcode.name == "MARK":
                marks.append(len(stack))
            elif opcode.name == "MEMOIZE":
                memo.append(stack[-1])
            elif opcode.name in {"BINGET", "LONG_BINGET"}:
                stack.append(memo[argument or 0])  # these opcodes always have an argument, though its type allows None
            else:
                _apply(opcode, argument, stack, marks)
    return _class_of_truncated(stack, marks)


def _apply(opcode: pickletools.OpcodeInfo, argument: object, stack: list[_Node], marks: list[int]) -> None:
    """Replaces the opcode's operands, which may include a mark, with its results, as `pickletools` describes them."""
    if pickletools.markobject in opcode.stack_before:
        operands_below_mark = opcode.stack_before.index(pickletools.markobject)
        start = marks.pop() - operands_below_mark
    else:
        start = len(stack) - len(opcode.stack_before)
    stack[start:] = [_result(opcode.name, after.name, argument, stack[start:]) for after in opcode.stack_after]


def _class_of_truncated(stack: list[_Node], marks: list[int]) -> _Node:
    """Returns a node for the class of the outermost object, for a pickle that ends early.

    The object or its class is normally at the bottom of the stack. If a mark is there, the object would only have been
    made after its elements, as a long tuple is, so its class is unknown.
    """
    is_mark_at_bottom = 0 in marks
    if not stack or is_mark_at_bottom:
        return _Node(_GLOBAL, value="object")
    if stack[0].kind == _GLOBAL:
        return stack[0]
    return _Node(_GLOBAL, value=stack[0].kind)


def _result(opcode_name: str, kind: str, argument: object, operands: list[_Node]) -> _Node:
    """The node that an opcode leaves on the stack. `kind` is its type according to `pickletools`."""
    if opcode_name in _CHANGING:
        changed, *added = operands
        changed.parts += added
        return changed
    if opcode_name == "STACK_GLOBAL":
        module, name = operands
        return _Node(_GLOBAL, value=f"{module.value}.{name.value}"[:TEXT_MAX])
    if opcode_name in _CALLING:
        called, arguments, *_ = operands
        return _call_result(called, arguments)
    if argument is not None:
        return _Node(type(argument).__name__, value=argument)
    return _Node(kind, operands, _CONSTANTS.get(opcode_name, _NO_VALUE))


def _call_result(called: _Node, arguments: _Node) -> _Node:
    """The node of the object that a class or factory would make from the tuple `arguments`."""
    parts = arguments.parts[:TEXT_MAX]  # more could not be shown, since each takes a character at least
    if called.value is _NO_VALUE:  # a method that `getattr` has looked up, as for ZoneInfo; its kind is its class
        return _Node(called.kind, parts)
    is_factory = str(called.value).startswith(_FACTORIES)
    starts_with_name = bool(parts) and isinstance(parts[0].value, str)
    if is_factory and starts_with_name:
        return _Node(str(parts[0].value), parts[1:])
    return _Node(str(called.value), parts)


def _pieces(node: _Node, depth: int) -> Iterator[str]:
    """Yields the node's text lazily, so that the caller can stop when it has enough."""
    if node.value is not _NO_VALUE:
        yield repr(node.value)
        return
    if not depth:
        yield "..."
        return
    if node.kind == "set" and not node.parts:
        yield "set()"
        return
    _, _, class_name = node.kind.rpartition(".")
    opening, closing = _BRACKETS.get(node.kind, (f"{class_name}(", ")"))
    separators = cycle([", "])
    if node.kind == "dict":
        separators = cycle([": ", ", "])
    yield opening
    for index, part in enumerate(_readable_parts(node)):
        if index:
            yield next(separators)
        yield from _pieces(part, depth - 1)
    if node.kind == "tuple" and len(node.parts) == 1:
        yield ","
    yield closing


def _readable_parts(node: _Node) -> list[_Node]:
    """Replaces the packed state of a UUID, date or time with its usual text."""
    # A UUID's state is the dict {"int": number}. A date or time is made from bytes, and perhaps a time zone.
    match node.parts:
        case [_Node(parts=[_Node(value="int"), _Node(value=int(number)), *_])] if node.kind == "uuid.UUID":
            return [_Node("str", value=str(uuid.UUID(int=number)))]
        case [_Node(value=bytes(state)), *zone] if node.kind in _TIMES:
            return [_Node("str", value=str(_TIMES[node.kind](state))), *zone]
    return node.parts


# --- Describing values and keys

_DAMAGED: Final = (ProtocolError, TypeError, ValueError, IndexError, RecursionError)
"""The errors that decoding can raise: a client may store any bytes, and a replica truncates long values."""

_RAW_BYTES_MAX: Final = 60
"""How many bytes are shown of a value that cannot be decoded."""

ValuePreview = TypedDict("ValuePreview", {"text": str, "size": int, "value": object, "class": str}, total=False)
"""A value as text. It also has the "value" itself if JSON can express it, or the "class" of a pickle.

It is declared by a call because "class" is a keyword.
"""


class _RefusingSerializer:
    """Keeps `decode_key` from unpickling, which it does only if it is given no serializer."""

    def dumps(self, item: object, /) -> bytes:
        raise TypeError(item)

    loads = dumps  # `key_text` catches the error, and shows the key's bytes


def preview(body: bytes, size: int) -> ValuePreview:
    """Describes a value of `size` bytes that begins with `body`."""
    body, size = without_number(body, size)
    tag, payload = body[:1], body[1:]
    is_whole = len(body) == size
    if tag == PICKLED:
        name, contents = outline(payload)
        return {"text": f"<pickled {name}, {size} bytes> {contents}".rstrip(), "class": name, "size": size}
    if tag == PLAIN and is_whole:
        with suppress(*_DAMAGED):
            value = decode_item(body)
            if _is_json(value):
                return {"text": repr(value), "value": value, "size": size}
            return {"text": repr(value), "size": size}
    if tag == SERIALIZED and is_whole:
        with suppress(UnicodeDecodeError):
            return {"text": payload.decode(), "size": size}
    return {"text": f"<{size} bytes that begin with {payload[:_RAW_BYTES_MAX]!r}>", "size": size}


def _is_json(value: object) -> bool:
    """Whether JSON can express the value."""
    if isinstance(value, dict):
        return all(type(key) is str and _is_json(item) for key, item in value.items())
    if type(value) is list or type(value) is tuple:
        return all(map(_is_json, value))
    if type(value) is float:
        return math.isfinite(value)
    return value is None or type(value) in {str, int, bool}


def key_text(key: bytes) -> str:
    """The stored key of a container's entry, as text."""
    if key[:1] == SPELLED:
        # Such a key has two parts: the bytes by which it is compared, and the encoded value that the program gave.
        # Encoding it again with an empty second part shows where that part begins.
        prefix = spelled(identity_of(key), b"")
        original = key[len(prefix) :]
        return preview(original, len(original))["text"]
    with suppress(*_DAMAGED):
        return repr(decode_key(key, _RefusingSerializer()))
    return repr(key)
