# SPDX-License-Identifier: Apache-2.0
"""Decides on which clock the numbers of an `@at` method are, if the decorator does not say.

Both clocks count from 1970, so a number does not show its clock. It is on the clock that the method reads. If that
reads both or neither, the whole program decides in the same way, and otherwise it is a time of day.
"""

import ast
from collections.abc import Iterable, Sequence
from typing import Final

from dthreading.wire.classes.program import READY, Part
from dthreading.wire.classes.syntax_trees import decode_tree

__all__ = ["TimerClocks"]

_STEADY: Final = frozenset({"monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns"})
_TIME_OF_DAY: Final = frozenset({"time", "time_ns", "now", "utcnow", "today", "timestamp"})


class TimerClocks:
    """The clocks that a program's own statements read."""

    def __init__(self, parts: Sequence[Part]) -> None:
        trees = [decode_tree(part.tree) for part in parts if part.module != READY]
        nodes = [node for tree in trees for node in ast.walk(tree)]
        self._by_default = _reads_steady(nodes) or False
        self._by_name: dict[str, bool | None] = {}
        if not _STEADY.isdisjoint(map(_name_in, nodes)):
            functions: dict[str, list[ast.AST]] = {}
            for node in nodes:
                if isinstance(node, ast.FunctionDef):
                    functions.setdefault(node.name, []).extend(ast.walk(node))
            self._by_name = {name: _reads_steady(inner) for name, inner in functions.items()}

    def is_steady(self, method: str) -> bool:
        """Whether the numbers of the `@at` method of that name are times of `time.monotonic()`."""
        own = self._by_name.get(method)
        return self._by_default if own is None else own


def _reads_steady(nodes: Iterable[ast.AST]) -> bool | None:
    """Whether the one clock that this code reads is the steady one; None if it reads both or neither."""
    names = set(map(_name_in, nodes))
    reads_steady, reads_time_of_day = bool(names & _STEADY), bool(names & _TIME_OF_DAY)
    return None if reads_steady == reads_time_of_day else reads_steady


def _name_in(node: ast.AST) -> str:
    """The name by which the node may refer to a clock's function; otherwise ""."""
    match node:
        case ast.Attribute(value=ast.Name(id="self")):
            return ""
        case ast.Attribute(attr=name) | ast.Call(func=ast.Name(id="time" | "monotonic" | "perf_counter" as name)):
            return name
        case ast.ImportFrom(module="time", names=[ast.alias(name=name), *_]):
            return name
    return ""
