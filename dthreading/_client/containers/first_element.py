# SPDX-License-Identifier: Apache-2.0
"""Lets `next(iter(d))` read one entry, although a loop reads them all at one moment.

An iterator cannot wait for its second step before it reads the rest: the moment of its first element is gone by then.
So the expression is recognised in the caller's bytecode, where it shows that nothing else gets the iterator.

A wrong guess is not silent. Code that is not recognised reads all entries, and an iterator that has read one entry
raises if it is asked for more.
"""

import sys
from collections.abc import Iterable, Iterator
from types import CodeType
from typing import Final

from dthreading._client.containers.steps import WHOLE
from dthreading._client.naming.bytecode import called_name, depth_change, instruction_at, instructions

__all__ = ["FIRST", "LAST", "checked", "slice_to_read"]


FIRST: Final = slice(1)
LAST: Final = slice(-1, None)

_MAKERS: Final = frozenset({"iter", "reversed", "aiter"})
_TAKERS: Final = frozenset({"next", "anext"})


def slice_to_read(end: slice) -> slice:
    """Returns `end` if the iterator goes straight into `next`, and otherwise WHOLE.

    Call it directly from `__iter__`, `__reversed__` or `__aiter__`.
    """
    frame = sys._getframe(1).f_back  # noqa: SLF001 - the only way to see who calls
    if frame is None or _TAKERS.isdisjoint(frame.f_code.co_names):
        return WHOLE
    maker, taker = _nested_calls(frame.f_code, instruction_at(frame.f_code, frame.f_lasti))
    if maker in _MAKERS and taker in _TAKERS and maker not in frame.f_globals and taker not in frame.f_globals:
        return end
    return WHOLE


def _nested_calls(code: CodeType, start: int) -> tuple[str | None, str | None]:
    """For the inner call of `g(f(x))` or `g(f(x), y)`, the names `f` and `g`. `y` must have no call or operator."""
    following = instructions(code, start)
    inner, operation, _ = next(following)
    if operation != "CALL":
        return None, None
    arguments = 1
    for offset, operation, argument in following:
        if operation == "CALL" and argument == arguments:
            return called_name(code, inner), called_name(code, offset)
        if not operation.startswith(("LOAD_", "BUILD_")):
            break
        arguments += depth_change(operation, argument)
    return None, None


def checked[T](elements: Iterable[T], where: slice) -> Iterator[T]:
    """An iterator over the elements that were read from the result of `slice_to_read`."""
    return iter(elements) if where is WHOLE else _only_first(elements)


def _only_first[T](elements: Iterable[T]) -> Iterator[T]:
    for element in elements:
        yield element
        raise RuntimeError(
            "this iterator has only one element, since it was passed straight to next(): assign it to a variable first"
        )
