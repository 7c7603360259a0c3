# SPDX-License-Identifier: Apache-2.0
"""Finds out from CPython's bytecode whether an instruction is in a loop, by following jumps and exception handlers."""

from bisect import bisect_left
from collections.abc import Iterator
from types import CodeType
from typing import Final, NamedTuple

from dthreading._client.naming.bytecode import JUMPS, TERMINATORS, UNIT, cache_last_code, instructions, jump_target

__all__ = ["inside_loop"]

# The exception table has four numbers for each entry, and each number takes one or more bytes.
_HANDLER_FIELDS: Final = 4
_VARINT_BITS: Final = 6
_VARINT_MASK: Final = 0x3F
_VARINT_CONTINUES: Final = 0x40


class _Jump(NamedTuple):
    """An instruction after which control may not reach the next one: a jump, a return or a raise."""

    position: int
    target: int | None
    """The offset that it jumps to; None for a return or a raise."""
    is_terminator: bool
    """Whether it never falls through to the next instruction."""


class _Handler(NamedTuple):
    """An entry of the exception table: an exception at an offset from `start` up to `stop` leads to `target`."""

    start: int
    stop: int
    target: int


def inside_loop(code: CodeType, offset: int) -> bool:
    """Whether some path leads from the instruction at `offset` back to it.

    A backward jump over it does not prove that: the compiler moves cold code, such as the clean-up of a
    `with` and the handlers of a `try`, to the end, from where it jumps back.
    """
    jumps = _jumps(code)
    # Every loop has a backward jump over its body, so most code needs no search.
    if not any(jump.target <= offset < jump.position for jump in jumps if jump.target is not None):
        return False
    handlers = _handlers(code)
    positions = [jump.position for jump in jumps]
    visited: set[int] = set()
    to_visit = [offset + UNIT]
    while to_visit:
        begin = to_visit.pop()
        if begin in visited:
            continue
        visited.add(begin)
        # From here control falls through up to the first terminator.
        end = len(code.co_code)
        for jump in jumps[bisect_left(positions, begin) :]:
            if jump.target is not None:
                to_visit.append(jump.target)
            if jump.is_terminator:
                end = jump.position + UNIT
                break
        if begin <= offset < end:
            return True
        to_visit.extend(handler.target for handler in handlers if handler.start < end and begin < handler.stop)
    return False


@cache_last_code
def _jumps(code: CodeType) -> Iterator[_Jump]:
    for offset, operation, argument in instructions(code):
        is_terminator = operation.startswith(TERMINATORS)
        if operation in JUMPS:
            yield _Jump(offset, jump_target(code, offset, operation, argument), is_terminator)
        elif is_terminator:
            yield _Jump(offset, target=None, is_terminator=True)


@cache_last_code
def _handlers(code: CodeType) -> Iterator[_Handler]:
    numbers = list(_varints(code.co_exceptiontable))
    for index in range(0, len(numbers), _HANDLER_FIELDS):
        start, length, target, _depth = numbers[index : index + _HANDLER_FIELDS]
        yield _Handler(UNIT * start, UNIT * (start + length), UNIT * target)


def _varints(table: bytes) -> Iterator[int]:
    """Decodes big-endian numbers of variable length."""
    number = 0
    for byte in table:
        number = (number << _VARINT_BITS) | (byte & _VARINT_MASK)
        if not byte & _VARINT_CONTINUES:
            yield number
            number = 0
