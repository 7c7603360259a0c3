# SPDX-License-Identifier: Apache-2.0
"""Stored values and keys as text. Nothing is unpickled, since that would run the code of whoever has stored them."""

from __future__ import annotations

import pickletools
from contextlib import suppress
from typing import Any, Final

from dthreading._client.containers.keys import decode_key
from dthreading.errors import ProtocolError
from dthreading.wire.kinds.containers import SPELLED, identity_of, spelled
from dthreading.wire.values import PICKLED, PLAIN, decode_item

__all__ = ["key_text", "preview"]

_DAMAGED: Final = (ProtocolError, TypeError, ValueError, IndexError, RecursionError)

_CHANGING: Final = frozenset({"ADDITEMS", "APPEND", "APPENDS", "BUILD", "SETITEM", "SETITEMS"})
"""The opcodes that leave their first operand on the stack."""

_CALLING: Final = frozenset({"NEWOBJ", "NEWOBJ_EX", "REDUCE"})

_FACTORIES: Final = ("builtins.getattr", "copyreg.", "dthreading.wire.")
"""These functions have the class as their first argument."""


class _Refusing:
    """With a serializer, `decode_item` loads no pickle."""

    def dumps(self, item: Any, /) -> bytes:
        raise TypeError(item)

    loads = dumps


def preview(body: bytes, size: int) -> dict[str, Any]:
    """Describes a value of `size` bytes that begins with `body`: as "text", and by its "value" or "class" if known."""
    if body[:1] == PICKLED:
        name = _class_in(body[1:])
        return {"text": f"<pickled {name}, {size} bytes>", "class": name, "size": size}
    if body[:1] == PLAIN and len(body) == size:
        with suppress(*_DAMAGED):
            value = decode_item(body)
            return {"text": repr(value), **({"value": value} if _is_json(value) else {}), "size": size}
    return {"text": f"<{size} bytes that begin with {body[1:61]!r}>", "size": size}


def _is_json(value: Any) -> bool:
    if isinstance(value, dict):
        return all(type(key) is str and _is_json(each) for key, each in value.items())
    if type(value) in {list, tuple}:
        return all(map(_is_json, value))
    return value is None or type(value) in {str, int, bool} or (type(value) is float and value - value == 0)


def key_text(key: bytes) -> str:
    """The key of a container's entry."""
    if key[:1] == SPELLED:
        original = key[len(spelled(identity_of(key), b"")) :]
        return str(preview(original, len(original))["text"])
    with suppress(*_DAMAGED):
        return repr(decode_key(key, _Refusing()))
    return repr(key)


def _class_in(pickle: bytes) -> str:
    """The class of a pickle's outermost object, by following its opcodes with names in the place of objects."""
    stack: list[tuple[str, str]] = []  # a type, and what a string says, a class is called, or a tuple begins with
    memo: list[tuple[str, str]] = []
    with suppress(*_DAMAGED):  # a large pickle is cut short, and its first object is still at the bottom
        for code, argument, _ in pickletools.genops(pickle):
            if code.name == "MEMOIZE":
                memo.append(stack[-1])
            elif code.name in {"BINGET", "LONG_BINGET"}:
                stack.append(memo[argument or 0])
            elif code.name != "STOP":
                count = len(code.stack_before)
                if pickletools.markobject in code.stack_before:
                    count = code.stack_before.index(pickletools.markobject)
                    while stack.pop()[0] != "mark":
                        pass
                taken = [stack.pop() for _ in range(count)][::-1]
                stack += [_result(code.name, after.name, argument, taken) for after in code.stack_after]
    kind, name = stack[0] if stack else ("mark", "")
    return {"mark": "object", "type": name, "int_or_bool": "int"}.get(kind, kind)


def _result(code: str, kind: str, argument: Any, taken: list[tuple[str, str]]) -> tuple[str, str]:
    if code in _CHANGING:
        return taken[0]
    if code == "STACK_GLOBAL":
        return "type", f"{taken[0][1]}.{taken[1][1]}"
    if code in _CALLING:
        (_, called), (_, first) = taken[:2]
        return first if first and called.startswith(_FACTORIES) else called, ""
    return kind, taken[0][1] if taken else argument if type(argument) is str else ""
