# SPDX-License-Identifier: Apache-2.0
"""Reads from CPython's bytecode where the result of a call goes, and whether the call is in a loop. So naming needs no
source.
"""

from __future__ import annotations

from bisect import bisect_left
from opcode import hasjrel, opmap, opname
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import CodeType

__all__ = [
    "Store", "attribute_store_after", "called_name", "inside_loop", "instruction_at", "is_stored_under_key",
    "operation_after", "operation_at", "store_after",
]  # fmt: skip

_SKIPPED: Final = frozenset({opmap["CACHE"], opmap["COPY"], opmap["NOP"]})
"""What may stand between a call and the store of its result: `a = b = Lock()` copies it first."""

_CACHE: Final = opmap["CACHE"]
_EXTENDED_ARG: Final = opmap["EXTENDED_ARG"]
_JUMP_FORWARD: Final = opmap["JUMP_FORWARD"]
_CALLS: Final = frozenset(code for code, name in enumerate(opname) if name.startswith(("CALL", "PRECALL")))
_JUMPS: Final = frozenset(hasjrel)
_BACKWARD_JUMPS: Final = frozenset(code for code, name in enumerate(opname) if "JUMP_BACKWARD" in name)
_LAST: Final = frozenset(
    code
    for code, name in enumerate(opname)
    if name.startswith(("RETURN_", "RAISE_", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD"))
)
"""The instructions that never fall through to the next one. (Conditional jumps are named otherwise.)"""
_NAME_STORES: Final = frozenset({opmap["STORE_NAME"], opmap["STORE_GLOBAL"]})
"""What makes a name of a module or class. Names of functions are made anew in each call."""


class Store(NamedTuple):
    """The instruction that takes a call's result."""

    target: str
    is_global: bool
    """Whether the body says `global` of it."""


def store_after(code: CodeType, call: int) -> Store | None:
    """What takes the result of the call at offset `call`, if one plain store does."""
    instructions = code.co_code
    if not 0 <= call < len(instructions) or instructions[call] not in _CALLS:
        return None  # something else than a call made the object: a `defaultdict`, an iterator
    position, extended = call + 2, 0
    while position < len(instructions):
        operation, argument = instructions[position], instructions[position + 1] | extended
        position += 2
        if operation == _EXTENDED_ARG:
            extended = argument << 8
            continue
        extended = 0
        if operation == _JUMP_FORWARD:  # the first branch of `a if c else b`
            position += 2 * argument
        elif operation in _NAME_STORES:
            return Store(code.co_names[argument], operation == opmap["STORE_GLOBAL"])
        elif operation not in _SKIPPED:
            return None
    return None


def attribute_store_after(code: CodeType, call: int) -> str | None:
    """The `lock` of `self.worker.lock = Lock()`: between the call and the store the attribute's owner is loaded."""
    instructions = code.co_code
    argument = 0
    for position in range(call + 2, len(instructions), 2):
        operation = instructions[position]
        argument = (argument << 8) | instructions[position + 1]
        if operation == opmap["STORE_ATTR"]:
            return code.co_names[argument]
        if operation != _EXTENDED_ARG:
            argument = 0
            if operation not in _SKIPPED and not opname[operation].startswith("LOAD"):
                return None
    return None


def is_stored_under_key(code: CodeType, call: int) -> bool:
    """Whether the result goes into a table: `locks[key] = Lock()`, or `lock = locks[key] = Lock()`."""
    for operation in code.co_code[call + 2 :: 2]:
        if not (operation in _SKIPPED or opname[operation].startswith(("LOAD", "STORE_FAST", "EXTENDED"))):
            return opname[operation] == "STORE_SUBSCR"
    return False


def instruction_at(code: CodeType, offset: int) -> int:
    """The offset at which that instruction begins: a frame that has called a Python function may point into the call's
    caches.
    """
    while offset > 0 and code.co_code[offset] == _CACHE:
        offset -= 2
    return offset


def operation_at(code: CodeType, offset: int) -> str:
    """The name of the instruction at that offset."""
    return opname[code.co_code[offset]]


def operation_after(code: CodeType, call: int) -> str:
    """The name of the instruction that takes the call's result."""
    position = call + 2
    while position < len(code.co_code) and code.co_code[position] in _SKIPPED | {_EXTENDED_ARG}:
        position += 2
    return opname[code.co_code[position]] if position < len(code.co_code) else ""


T = TypeVar("T")


def _of_last_code(read: Callable[[CodeType], Iterator[T]]) -> Callable[[CodeType], list[T]]:
    """Caches the result for the last code object. (`functools.cache` would hash the whole code at each call.)"""
    last: list[tuple[Any, list[T]]] = [(None, [])]

    def remembered(code: CodeType) -> list[T]:
        known = last[0]
        if known[0] is not code:
            known = last[0] = code, list(read(code))
        return known[1]

    return remembered


_positions: Final = _of_last_code(lambda code: iter(code.co_positions()))


def called_name(code: CodeType, call: int) -> str | None:
    """The name under which the callable of the call at offset `call` was looked up, where it is a plain name."""
    positions = _positions(code)
    unit = call // 2
    start = (positions[unit][0], positions[unit][2]) if 0 <= unit < len(positions) else (None, None)
    if start[1] is None:
        return None  # compiled without columns: -X no_debug_ranges
    # What was called is what was loaded last from the very place where the call's own text begins.
    for earlier in range(unit - 1, -1, -1):
        operation = opname[code.co_code[2 * earlier]]
        if (positions[earlier][0], positions[earlier][2]) == start and operation.startswith(("LOAD", "CALL")):
            return _loaded_name(code, earlier) if operation in {"LOAD_NAME", "LOAD_GLOBAL"} else None
    return None


def _loaded_name(code: CodeType, unit: int) -> str:
    instructions = code.co_code
    operation, argument, shift = instructions[2 * unit], instructions[2 * unit + 1], 8
    while unit > 0 and instructions[2 * unit - 2] == _EXTENDED_ARG:
        unit -= 1
        argument |= instructions[2 * unit + 1] << shift
        shift += 8
    # LOAD_GLOBAL's lowest bit says whether it pushes a null first; LOAD_NAME has no such bit.
    return code.co_names[argument >> 1 if operation == opmap["LOAD_GLOBAL"] else argument]


# --- loops ---------------------------------------------------------------------------------------------------------


class _Jump(NamedTuple):
    """An instruction that may go on elsewhere than at the next one."""

    position: int
    target: int
    """-1: none within this code."""
    is_last: bool
    """Whether it never falls through to the next instruction."""


def inside_loop(code: CodeType, offset: int) -> bool:
    """Whether some path leads from the instruction at `offset` back to it.

    A backward jump over it does not prove that: from 3.12 on the compiler moves cold code, such as the clean-up of a
    `with` and the handlers of a `try`, to the end, from where it jumps back.
    """
    turns = _turns(code)
    if not any(turn.target <= offset < turn.position for turn in turns if turn.target >= 0):
        return False
    handlers = _handlers(code)
    positions = [turn.position for turn in turns]
    begun: set[int] = set()
    waiting = [offset + 2]
    while waiting:
        begin = waiting.pop()
        if begin in begun:
            continue
        begun.add(begin)
        # From here the instructions follow one another up to the first that is a last one.
        end = len(code.co_code)
        for turn in turns[bisect_left(positions, begin) :]:
            if turn.target >= 0:
                waiting.append(turn.target)
            if turn.is_last:
                end = turn.position + 2
                break
        if begin <= offset < end:
            return True
        waiting.extend(target for first, behind, target in handlers if first < end and begin < behind)
    return False


@_of_last_code
def _turns(code: CodeType) -> Iterator[_Jump]:
    instructions = code.co_code
    extended = 0
    for position in range(0, len(instructions), 2):
        operation, argument = instructions[position], instructions[position + 1] | extended
        extended = argument << 8 if operation == _EXTENDED_ARG else 0
        if operation in _JUMPS:
            following = position + 2
            while following < len(instructions) and instructions[following] == _CACHE:
                following += 2
            target = following + (-2 if operation in _BACKWARD_JUMPS else 2) * argument
            yield _Jump(position, target, operation in _LAST)
        elif operation in _LAST:
            yield _Jump(position, -1, is_last=True)


@_of_last_code
def _handlers(code: CodeType) -> Iterator[tuple[int, int, int]]:
    """From where to where an exception leads to which handler: CPython's table of four numbers an entry, six bits a
    byte, the highest first, and a bit that says whether there are more.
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
