# SPDX-License-Identifier: Apache-2.0
"""Reads from CPython's bytecode where the result of a call goes, and whether the call is in a loop. So naming needs no
source.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from opcode import HAVE_ARGUMENT, hasjrel, opmap, opname, stack_effect
from types import CodeType
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

__all__ = [
    "StoreInstruction", "attribute_store_after", "called_name", "inside_loop", "instruction_at", "is_collected",
    "is_stored_under_key", "next_store", "operation_after", "operation_at", "store_after",
]  # fmt: skip

_SKIPPED: Final = frozenset({"COPY", "NOP"})
"""What may come between a call and the store of its result: `a = b = Lock()` copies it first."""

_JUMPS: Final = frozenset(opname[operation] for operation in hasjrel)

_TERMINATORS: Final = ("RETURN_", "RAISE_", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")
"""Prefixes of the instructions that never fall through to the next one. (Conditional jumps have other names.)"""

_NAME_STORES: Final = frozenset({"STORE_NAME", "STORE_GLOBAL"})
"""The instructions that bind a name in a module or class. A function's variables are new in each call."""

_PUSHES: Final = frozenset({"LOAD_NAME", "LOAD_GLOBAL", "LOAD_CONST", "LOAD_SMALL_INT", "PUSH_NULL"})
"""The instructions with which an expression begins in a module or class: they take nothing from the stack."""

_SEQUENCES: Final = frozenset({"BUILD_TUPLE", "BUILD_LIST"})

_DISPLAYS: Final = _SEQUENCES | {"BUILD_MAP", "BUILD_CONST_KEY_MAP"}
_COMPREHENDING: Final = frozenset({"LIST_APPEND", "MAP_ADD", "YIELD_VALUE"})


_Instruction: TypeAlias = tuple[int, str, int]
"""Offset, operation and argument."""


def _instructions(code: CodeType, start: int = 0) -> Iterator[_Instruction]:
    """Decodes the code from that offset on. (`dis` is slow to import, and always decodes all of it.)"""
    raw, argument = code.co_code, 0
    for offset in range(start, len(raw), 2):
        operation = opname[raw[offset]]
        if operation == "EXTENDED_ARG":
            argument = (argument | raw[offset + 1]) << 8
        elif operation != "CACHE":
            yield offset, operation, argument | raw[offset + 1]
            argument = 0


def _after(code: CodeType, offset: int, *, skipping: tuple[str, ...] = ()) -> _Instruction:
    """The next instruction that matters. `skipping`: prefixes of further operations that do not."""
    for instruction in _instructions(code, offset + 2):
        _, operation, _ = instruction
        if operation not in _SKIPPED and not operation.startswith(skipping):
            return instruction
    return len(code.co_code), "", 0


class StoreInstruction(NamedTuple):
    """The instruction that takes a call's result."""

    target: str
    is_global: bool
    """Whether the name is declared `global`."""


def store_after(code: CodeType, call: int) -> StoreInstruction | None:
    """What takes the result of the call at offset `call`, if one plain store does, also in `a, b = Lock(), Lock()`."""
    if not 0 <= call < len(code.co_code) or not operation_at(code, call).startswith(("CALL", "PRECALL")):
        return None  # no call made the object, but a `defaultdict` or an iterator
    _, operation, argument = _consumer(code, call)
    return StoreInstruction(code.co_names[argument], operation == "STORE_GLOBAL") if operation in _NAME_STORES else None


def is_collected(code: CodeType, call: int) -> bool:
    """Whether the call's result is an item of a comprehension, or of a display that is assigned and not passed on."""
    offset, operation, _ = _consumer(code, call)
    is_in_display = operation in _DISPLAYS
    while operation in _DISPLAYS:
        offset, operation, _ = _consumer(code, offset)
    return operation in _COMPREHENDING or (is_in_display and operation.startswith((*_NAME_STORES, "UNPACK_")))


def next_store(code: CodeType, start: int) -> StoreInstruction | None:
    """The store that ends the statement at that offset, if it binds a name. A `for` statement's variable is none."""
    for offset, operation, argument in _instructions(code, start):
        if operation in _NAME_STORES:
            return StoreInstruction(code.co_names[argument], operation == "STORE_GLOBAL")
        if operation in {"STORE_ATTR", "STORE_SUBSCR", "FOR_ITER"} and offset > start:
            break
        if operation.startswith("CALL") and operation_after(code, offset) == "POP_TOP":
            break
    return None


def _consumer(code: CodeType, call: int) -> _Instruction:
    """The instruction that takes the call's result from the stack, which is followed while other values lie on it.
    Its operation is "" if that depends on a condition.
    """
    above = 0
    offset, operation, argument = _after(code, call)
    while operation:
        if operation == "JUMP_FORWARD":  # the first branch of `a if c else b`
            offset += 2 * argument
        elif operation in _JUMPS or operation.startswith(_TERMINATORS):
            return offset, "" if above else operation, argument
        elif operation == "SWAP":
            above = {0: argument - 1, argument - 1: 0}.get(above, above)
        elif operation in _SEQUENCES and _after(code, offset)[1:] == ("UNPACK_SEQUENCE", argument):
            offset, _, _ = _after(code, offset)
            above = argument - 1 - above if above < argument else above  # together they reverse the values
        else:
            number = opmap[operation]
            effect = stack_effect(number, argument if number >= HAVE_ARGUMENT else None)
            only_pushes = operation in _PUSHES or (operation.startswith("BUILD_") and effect > 0)
            results = 0 if operation.startswith("STORE_") else 1
            if not only_pushes and (above == 0 or above + effect < results):
                break
            above += effect
        offset, operation, argument = _next(code, offset) if above else _after(code, offset)
    return offset, operation, argument


def _next(code: CodeType, offset: int) -> _Instruction:
    return next(_instructions(code, offset + 2), (len(code.co_code), "", 0))


def attribute_store_after(code: CodeType, call: int) -> str | None:
    """The `lock` of `self.worker.lock = Lock()`: between the call and the store the attribute's owner is loaded."""
    _, operation, argument = _after(code, call, skipping=("LOAD",))
    return code.co_names[argument] if operation == "STORE_ATTR" else None


def is_stored_under_key(code: CodeType, call: int) -> bool:
    """Whether the result goes into a table: `locks[key] = Lock()`, or `lock = locks[key] = Lock()`."""
    _, operation, _ = _after(code, call, skipping=("LOAD", "STORE_FAST"))
    return operation == "STORE_SUBSCR"


def instruction_at(code: CodeType, offset: int) -> int:
    """The offset at which that instruction begins: a frame that has called a Python function may point into the call's
    caches.
    """
    while offset > 0 and operation_at(code, offset) == "CACHE":
        offset -= 2
    return offset


def operation_at(code: CodeType, offset: int) -> str:
    """The name of the instruction at that offset."""
    return opname[code.co_code[offset]]


def operation_after(code: CodeType, call: int) -> str:
    """The name of the instruction that takes the call's result."""
    _, operation, _ = _after(code, call)
    return operation


T = TypeVar("T")


def _of_last_code(read: Callable[[CodeType], Iterator[T]]) -> Callable[[CodeType], list[T]]:
    """Caches the result for the last code object. (`functools.cache` would hash the whole code at each call.)"""
    last: list[tuple[Any, list[T]]] = [(None, [])]

    def remembered(code: CodeType) -> list[T]:
        last_code, result = last[0]
        if last_code is not code:
            _, result = last[0] = code, list(read(code))
        return result

    return remembered


_starts: Final = _of_last_code(lambda code: ((line, column) for line, _, column, _ in code.co_positions()))


def called_name(code: CodeType, call: int) -> str | None:
    """The name under which the callable of the call at offset `call` was looked up, where it is a plain name."""
    starts = _starts(code)
    unit = call // 2
    line, column = starts[unit] if 0 <= unit < len(starts) else (None, None)
    if column is None:
        return None  # compiled without columns: -X no_debug_ranges
    # The callable is the last thing loaded at the line and column where the call's source text begins.
    for earlier in range(unit - 1, -1, -1):
        operation = operation_at(code, 2 * earlier)
        if starts[earlier] == (line, column) and operation.startswith(("LOAD", "CALL")):
            return _loaded_name(code, 2 * earlier) if operation in {"LOAD_NAME", "LOAD_GLOBAL"} else None
    return None


def _loaded_name(code: CodeType, offset: int) -> str:
    while offset > 0 and operation_at(code, offset - 2) == "EXTENDED_ARG":
        offset -= 2
    _, operation, argument = next(_instructions(code, offset))
    # LOAD_GLOBAL's lowest bit says whether it pushes a null first; LOAD_NAME has no such bit.
    return code.co_names[argument >> 1 if operation == "LOAD_GLOBAL" else argument]


# --- loops ---------------------------------------------------------------------------------------------------------


class _Jump(NamedTuple):
    """An instruction after which control may not reach the next one: a jump, a return or a raise."""

    position: int
    target: int
    """-1: none within this code."""
    is_terminator: bool
    """Whether it never falls through to the next instruction."""


def inside_loop(code: CodeType, offset: int) -> bool:
    """Whether some path leads from the instruction at `offset` back to it.

    A backward jump over it does not prove that: from 3.12 on the compiler moves cold code, such as the clean-up of a
    `with` and the handlers of a `try`, to the end, from where it jumps back.
    """
    jumps = _jumps(code)
    if not any(jump.target <= offset < jump.position for jump in jumps if jump.target >= 0):
        return False
    handlers = _handlers(code)
    positions = [jump.position for jump in jumps]
    visited: set[int] = set()
    waiting = [offset + 2]
    while waiting:
        begin = waiting.pop()
        if begin in visited:
            continue
        visited.add(begin)
        # From here control falls through up to the first terminator.
        end = len(code.co_code)
        for jump in jumps[bisect_left(positions, begin) :]:
            if jump.target >= 0:
                waiting.append(jump.target)
            if jump.is_terminator:
                end = jump.position + 2
                break
        if begin <= offset < end:
            return True
        waiting.extend(target for first, behind, target in handlers if first < end and begin < behind)
    return False


@_of_last_code
def _jumps(code: CodeType) -> Iterator[_Jump]:
    for offset, operation, argument in _instructions(code):
        is_terminator = operation.startswith(_TERMINATORS)
        if operation in _JUMPS:
            following = offset + 2
            while following < len(code.co_code) and operation_at(code, following) == "CACHE":
                following += 2
            target = following + (-2 if "JUMP_BACKWARD" in operation else 2) * argument
            yield _Jump(offset, target, is_terminator)
        elif is_terminator:
            yield _Jump(offset, -1, is_terminator)


@_of_last_code
def _handlers(code: CodeType) -> Iterator[tuple[int, int, int]]:
    """The exception table, as (start, end, handler). CPython stores four numbers an entry, each as a big-endian varint
    of six bits a byte.
    """
    numbers: list[int] = []
    number = 0
    for byte in code.co_exceptiontable:
        number = number << 6 | byte & 63
        if not byte & 64:
            numbers.append(number)
            number = 0
    for start, length, target in zip(numbers[::4], numbers[1::4], numbers[2::4], strict=True):
        yield 2 * start, 2 * (start + length), 2 * target
