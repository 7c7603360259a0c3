# SPDX-License-Identifier: Apache-2.0
"""Tells whether the function of `change()` has returned None on purpose, or because it edits its argument in place."""

import dis
from itertools import pairwise
from typing import Any, Final

from dthreading._client.containers import parts
from dthreading.wire.classes.instance_parts import is_immutable

__all__ = ["is_none_by_mistake"]

_EDITING_METHODS: Final = frozenset({
    "add", "append", "appendleft", "clear", "difference_update", "discard", "extend", "extendleft", "heapify", "insert",
    "intersection_update", "remove", "reverse", "rotate", "sort", "symmetric_difference_update", "update",
})  # fmt: skip
_EDITING_INSTRUCTIONS: Final = frozenset({"DELETE_ATTR", "DELETE_SUBSCR", "STORE_ATTR", "STORE_SLICE", "STORE_SUBSCR"})


def is_none_by_mistake(function: Any, value: object, original: object) -> bool:
    """`value` is the function's argument after the call, and `original` is what it was before."""
    if is_immutable(value):
        return False
    is_empty = isinstance(value, dict | list | set) and not value
    return _only_edits(function) or not (is_empty or parts.is_equal(value, original))


def _only_edits(function: Any) -> bool:
    """Whether it edits something and never chooses between None and a value. An edit may make no difference."""
    function = getattr(function, "func", function)  # of a partial
    if (code := getattr(function, "__code__", None)) is None:
        return getattr(function, "__name__", "") in _EDITING_METHODS  # such as `list.sort`
    instructions = list(dis.get_instructions(code))
    loads = [
        one if one.opname == "RETURN_CONST" else before
        for before, one in pairwise(instructions)
        if one.opname in {"RETURN_CONST", "RETURN_VALUE"}
    ]
    chooses = len({"CONST" in load.opname and load.argval is None for load in loads}) > 1
    edits = any(one.opname in _EDITING_INSTRUCTIONS for one in instructions)
    return not chooses and (edits or not _EDITING_METHODS.isdisjoint(code.co_names))
