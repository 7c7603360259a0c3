# SPDX-License-Identifier: Apache-2.0
"""Recognises a chain such as `job["log"].append(line)` in its caller's bytecode.

After `job["log"] = lines`, `job["log"] is lines` must be true. But `lines` is a plain list, which cannot report its
changes, so they are found and written only later. In a chain, however, the program never sees the result of
`job["log"]`. So the subscript can return a stand-in that writes the change at once.

Bytecode differs between versions of Python. Code that is not recognised is still correct: it gets the plain list.
"""

from types import CodeType, FrameType
from typing import Final

from dthreading._client.naming.bytecode import UNIT, depth_change, instruction_at, instructions

__all__ = ["next_method"]

_NB_SUBSCR: Final = 26
"""The argument of BINARY_OP for a subscript: NB_SUBSCR in CPython's opcode.h."""

_METHODS: Final = {
    (1, "BINARY_OP", _NB_SUBSCR): "__getitem__",
    (1, "STORE_SUBSCR", 0): "__setitem__",
    (2, "STORE_SLICE", 0): "__setitem__",
    (1, "COPY", 2): "__setitem__",  # x[key] += 1
    (2, "COPY", 3): "__setitem__",  # x[start:stop] += [1]
    (1, "DELETE_SUBSCR", 0): "__delitem__",
}
"""The method of `x` that an instruction calls, by the number of values above `x`, the operation and its argument."""

_WITH_RESULT: Final = (
    "BINARY_", "BUILD_", "CALL", "COMPARE_OP", "CONTAINS_OP", "CONVERT_VALUE", "FORMAT_", "IS_OP", "LOAD_",
    "PUSH_NULL", "TO_BOOL", "UNARY_",
)  # fmt: skip
"""Prefixes of the instructions that may occur in the computation of a key, and push a value."""

_WITHOUT_RESULT: Final = ("JUMP_FORWARD", "NOP", "NOT_TAKEN", "POP_JUMP_", "POP_TOP")
"""Prefixes of the instructions that may occur in the computation of a key, and push nothing."""


def next_method(frame: FrameType | None) -> str | None:
    """Returns the name of the method that `frame` will call on the result of its current subscript, if that is known.

    For `x[a].append(b)` this is "append", and for `x[a][b + 1] = c` it is "__setitem__". The scan skips the
    instructions that compute the next key, and tracks the stack's depth to find the one that consumes the result.

    The result is None if there is no frame, if it is not running a subscript, or if the code is not recognised.
    """
    if frame is None:
        return None
    code = frame.f_code
    following = instructions(code, instruction_at(code, frame.f_lasti))
    _, operation, argument = next(following)
    if (operation, argument) != ("BINARY_OP", _NB_SUBSCR):
        return None
    above = 0  # the number of values on the stack above the result
    jump_target = 0
    for offset, operation, argument in following:
        if offset < jump_target:
            continue
        if above == 0 and operation == "LOAD_ATTR":
            return _attribute_name(code, argument)
        if method := _METHODS.get((above, operation, argument)):
            return method
        above += depth_change(operation, argument)
        if not _leaves_result_alone(operation, argument, above):
            break
        if operation == "JUMP_FORWARD":  # both branches of `a if c else b` leave one value, so follow the first
            jump_target = offset + UNIT * (argument + 1)  # a jump counts from the next instruction
    return None


def _leaves_result_alone(operation: str, argument: int, above: int) -> bool:
    """Whether an instruction is known not to use the subscript's result, above which it leaves `above` values."""
    if operation == "COPY":
        return argument < above  # it has copied the value at depth `argument`, when the result was at depth `above`
    if operation.startswith(_WITH_RESULT):
        return above >= 1
    return operation.startswith(_WITHOUT_RESULT) and above >= 0


def _attribute_name(code: CodeType, argument: int) -> str:
    """The name that a LOAD_ATTR with this argument looks up."""
    return code.co_names[argument >> 1]  # the lowest bit says whether it is called
