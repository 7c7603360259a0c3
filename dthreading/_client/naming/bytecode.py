# SPDX-License-Identifier: Apache-2.0
"""Reads from CPython's bytecode what a call calls, and where its result goes.

This lets `lock = Lock()` be named after its variable even where no source is available. A parameter `call` is the
offset of the call's instruction, as in a frame's `f_lasti`. An *operation* is the name of an opcode.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from opcode import HAVE_ARGUMENT, hasjrel, opmap, opname, stack_effect
from types import CodeType
from typing import Final, NamedTuple

__all__ = [
    "JUMPS", "TERMINATORS", "UNIT", "StoreInstruction", "attribute_store_after", "cache_last_code", "called_name",
    "depth_after_swap", "depth_change", "instruction_at", "instructions", "is_stored_under_key", "operation_after",
    "operation_at", "store_after",
]  # fmt: skip


UNIT: Final = 2
"""The bytes of an instruction, or of a cache entry behind one. Offsets count bytes, and jumps count these units."""

_NO_OPERATION: Final = ""
"""The operation of an instruction that was not found."""

_SKIPPED: Final = frozenset({"COPY", "NOP"})
"""What may come between a call and the store of its result: `a = b = Lock()` copies it first."""

JUMPS: Final = frozenset(opname[operation] for operation in hasjrel)

TERMINATORS: Final = ("RETURN_", "RAISE_", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")
"""Prefixes of the instructions that never fall through to the next one. (Conditional jumps have other names.)"""

_NAME_STORES: Final = frozenset({"STORE_NAME", "STORE_GLOBAL"})
"""The instructions that bind a name in a module or class. A function's variables are new in each call."""

_PUSHES: Final = frozenset({"LOAD_NAME", "LOAD_GLOBAL", "LOAD_CONST", "LOAD_SMALL_INT", "PUSH_NULL"})
"""The instructions with which an expression begins in a module or class: they take nothing from the stack."""

_SEQUENCES: Final = frozenset({"BUILD_TUPLE", "BUILD_LIST"})


type _Instruction = tuple[int, str, int]
"""Offset, operation and argument. A plain tuple, since a large module has very many."""


def instructions(code: CodeType, start: int = 0) -> Iterator[_Instruction]:
    """Decodes the code from that offset on. (`dis` is slow to import, and always decodes all of it.)"""
    raw = code.co_code
    argument = 0
    for offset in range(start, len(raw), UNIT):
        operation = opname[raw[offset]]
        if operation == "EXTENDED_ARG":
            argument = (argument | raw[offset + 1]) << 8
        elif operation != "CACHE":
            yield offset, operation, argument | raw[offset + 1]
            argument = 0


def _next_significant(code: CodeType, offset: int, *, skipping: tuple[str, ...] = ()) -> _Instruction:
    """The first instruction after `offset` that is not in `_SKIPPED`, and has none of the prefixes in `skipping`."""
    for instruction in instructions(code, offset + UNIT):
        _, operation, _ = instruction
        if operation not in _SKIPPED and not operation.startswith(skipping):
            return instruction
    return _end_of(code)


def _end_of(code: CodeType) -> _Instruction:
    """Stands for the instruction after the last one."""
    return len(code.co_code), _NO_OPERATION, 0


class StoreInstruction(NamedTuple):
    """The instruction that takes a call's result."""

    target: str
    is_global: bool
    """Whether the name is declared `global`."""


def _store(code: CodeType, operation: str, argument: int) -> StoreInstruction:
    return StoreInstruction(code.co_names[argument], is_global=operation == "STORE_GLOBAL")


def store_after(code: CodeType, call: int) -> StoreInstruction | None:
    """The instruction that assigns the call's result to a variable of a module or class; None if none does.

    It need not follow the call directly, as in `a, b = Lock(), Lock()`.
    """
    if not 0 <= call < len(code.co_code):
        return None
    if not operation_at(code, call).startswith("CALL"):
        return None  # C code has called the constructor, as a `defaultdict` or an iterator does
    _, operation, argument = _consumer(code, call)
    if operation not in _NAME_STORES:
        return None
    return _store(code, operation, argument)


def _consumer(code: CodeType, call: int) -> _Instruction:
    """The instruction that takes the call's result from the stack.

    Steps through the instructions after the call, and tracks how deep in the stack the result lies. Branches are not
    followed: if one comes while the result is below the top, the operation returned is `_NO_OPERATION`.
    """
    depth = 0  # how many values lie on the result
    offset, operation, argument = _next_significant(code, call)
    while operation != _NO_OPERATION:
        if operation == "JUMP_FORWARD":  # the first branch of `a if c else b`
            offset += UNIT * argument
        elif operation in JUMPS or operation.startswith(TERMINATORS):
            if depth:
                return offset, _NO_OPERATION, argument
            break
        elif operation == "SWAP":
            depth = depth_after_swap(depth, argument - 1)  # SWAP counts the top of the stack as 1
        elif operation in _SEQUENCES and _is_unpacked(code, offset, argument):
            offset, _, _ = _next_significant(code, offset)  # skips the UNPACK_SEQUENCE
            if depth < argument:  # packing and unpacking reverse the values
                depth = argument - 1 - depth
        else:
            effect = depth_change(operation, argument)
            if _takes_value_at(depth, operation, effect):
                break
            depth += effect
        if depth:  # a COPY of another value adds to the depth, and must not be skipped
            offset, operation, argument = _next_instruction(code, offset)
        else:
            offset, operation, argument = _next_significant(code, offset)
    return offset, operation, argument


def depth_after_swap(depth: int, swapped: int) -> int:
    """Where the value at `depth` is once the top of the stack has changed places with the value at `swapped`."""
    if depth == 0:
        return swapped
    if depth == swapped:
        return 0
    return depth


def _is_unpacked(code: CodeType, offset: int, length: int) -> bool:
    """Whether the sequence that is built at `offset` is unpacked at once."""
    _, operation, argument = _next_significant(code, offset)
    return operation == "UNPACK_SEQUENCE" and argument == length


def depth_change(operation: str, argument: int, *, jump: bool = False) -> int:
    """How many values an instruction adds to the stack, if it jumps or if it does not."""
    number = opmap[operation]
    if number < HAVE_ARGUMENT:
        return stack_effect(number)
    return stack_effect(number, argument, jump=jump)


def _takes_value_at(depth: int, operation: str, effect: int) -> bool:
    """Whether an instruction with that net effect on the stack pops the value at `depth`."""
    builds_empty = operation.startswith("BUILD_") and effect > 0
    if operation in _PUSHES or builds_empty:
        return False
    # Only the net effect is known, so assume that each instruction other than a store pushes one result.
    results = 0 if operation.startswith("STORE_") else 1
    operands = results - effect
    return depth == 0 or depth < operands


def _next_instruction(code: CodeType, offset: int) -> _Instruction:
    return next(instructions(code, offset + UNIT), _end_of(code))


def attribute_store_after(code: CodeType, call: int) -> str | None:
    """The attribute to which the call's result is assigned, such as "lock" for `self.worker.lock = Lock()`."""
    _, operation, argument = _next_significant(code, call, skipping=("LOAD",))
    if operation != "STORE_ATTR":
        return None
    return code.co_names[argument]


def is_stored_under_key(code: CodeType, call: int) -> bool:
    """Whether the result goes into a table: `locks[key] = Lock()`, or `lock = locks[key] = Lock()`."""
    _, operation, _ = _next_significant(code, call, skipping=("LOAD", "STORE_FAST"))
    return operation == "STORE_SUBSCR"


def instruction_at(code: CodeType, offset: int) -> int:
    """The offset at which an instruction begins, given an `f_lasti`, which may point into the caches behind it."""
    while offset > 0 and operation_at(code, offset) == "CACHE":
        offset -= UNIT
    return offset


def operation_at(code: CodeType, offset: int) -> str:
    """The name of the instruction at that offset."""
    return opname[code.co_code[offset]]


def operation_after(code: CodeType, call: int) -> str:
    """The operation that follows the call, apart from those in `_SKIPPED`."""
    _, operation, _ = _next_significant(code, call)
    return operation


def cache_last_code[T](read: Callable[[CodeType], Iterator[T]]) -> Callable[[CodeType], list[T]]:
    """Makes a generator function return a list, which is cached for the last code object.

    `functools.cache` would hash the whole code at each call.
    """
    last: tuple[CodeType | None, list[T]] = None, []  # one tuple, so that threads replace both at once

    def cached(code: CodeType) -> list[T]:
        nonlocal last
        last_code, result = last
        if last_code is not code:
            result = list(read(code))
            last = code, result
        return result

    return cached


@cache_last_code
def _starts(code: CodeType) -> Iterator[tuple[int | None, int | None]]:
    """For each unit, the line and column at which its source text begins."""
    for line, _, column, _ in code.co_positions():
        yield line, column


def called_name(code: CodeType, call: int) -> str | None:
    """The name under which the callable of the call at offset `call` was looked up, where it is a plain name."""
    starts = _starts(code)
    unit = call // UNIT
    if not 0 <= unit < len(starts):
        return None
    line, column = starts[unit]
    if column is None:
        return None  # compiled without columns: -X no_debug_ranges
    # The callable is the last thing loaded at the line and column where the call's source text begins.
    for earlier in range(unit - 1, -1, -1):
        operation = operation_at(code, UNIT * earlier)
        if starts[earlier] == (line, column) and operation.startswith(("LOAD", "CALL")):
            return _loaded_name(code, UNIT * earlier)
    return None


def _loaded_name(code: CodeType, offset: int) -> str | None:
    """The variable that the instruction at `offset` loads; None unless it belongs to a module or class."""
    while offset > 0 and operation_at(code, offset - UNIT) == "EXTENDED_ARG":  # these hold the argument's high bytes
        offset -= UNIT
    _, operation, argument = next(instructions(code, offset))
    if operation == "LOAD_NAME":
        return code.co_names[argument]
    if operation == "LOAD_GLOBAL":  # its lowest bit says whether it pushes a null first
        return code.co_names[argument >> 1]
    return None
