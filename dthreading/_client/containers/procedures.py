# SPDX-License-Identifier: Apache-2.0
"""Tells whether the function of `change()` has returned None on purpose, or because it edits its argument in place.

`d.change(key, lambda jobs: jobs.append(job))` would store None and lose the list, so `change()` refuses it.
"""

import dis
from itertools import pairwise
from typing import Final

from dthreading._client.containers.nested_values import parts
from dthreading.wire.classes.instance_parts import is_immutable

__all__ = ["is_none_by_mistake"]

_EDITING_METHODS: Final = frozenset({
    "add", "append", "appendleft", "clear", "difference_update", "discard", "extend", "extendleft", "heapify", "insert",
    "intersection_update", "remove", "reverse", "rotate", "sort", "symmetric_difference_update", "update",
})  # fmt: skip
_EDITING_INSTRUCTIONS: Final = frozenset({"DELETE_ATTR", "DELETE_SUBSCR", "STORE_ATTR", "STORE_SLICE", "STORE_SUBSCR"})


def is_none_by_mistake(function: object, value: object, original: object) -> bool:
    """Whether a function that has returned None was meant to edit its argument.

    `value` is the function's argument after the call, and `original` is what it was before.
    """
    if is_immutable(value):
        return False
    if _looks_like_edit_in_place(function):
        return True
    if isinstance(value, dict | list | set) and not value:
        return False  # the function may have taken the last element, and then chosen None
    return not parts.is_equal(value, original)


def _looks_like_edit_in_place(function: object) -> bool:
    """Whether the function's code edits something, and never chooses between returning None and a value.

    Comparing the argument before and after the call is not enough: sorting a sorted list changes nothing. The test
    goes by method names and instructions, so an edit of another object than the argument counts too.
    """
    function = getattr(function, "func", function)  # of a partial
    if (code := getattr(function, "__code__", None)) is None:
        return getattr(function, "__name__", "") in _EDITING_METHODS  # such as `list.sort`
    instructions = list(dis.get_instructions(code))
    if _has_mixed_returns(instructions):
        return False
    assigns = any(instruction.opname in _EDITING_INSTRUCTIONS for instruction in instructions)
    return assigns or not _EDITING_METHODS.isdisjoint(code.co_names)


def _has_mixed_returns(instructions: list[dis.Instruction]) -> bool:
    """Whether the code returns None in one place and something else in another, so that None is a choice."""
    returns_none = set()  # for each return statement, whether it returns the constant None
    for previous, instruction in pairwise(instructions):
        if instruction.opname == "RETURN_VALUE":
            returns_none.add("CONST" in previous.opname and previous.argval is None)
    return returns_none == {True, False}
