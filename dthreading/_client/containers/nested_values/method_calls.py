# SPDX-License-Identifier: Apache-2.0
"""The calls that change a dict, list or set, as objects that can be repeated after a conflict with another writer."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

__all__ = ["CHANGING_METHODS", "MethodCall"]

CHANGING_METHODS: Final[dict[type, tuple[str, ...]]] = {
    dict: ("__setitem__", "__delitem__", "__ior__", "clear", "pop", "popitem", "setdefault", "update"),
    list: (
        "__setitem__", "__delitem__", "__iadd__", "__imul__", "append", "clear", "extend", "insert", "pop", "remove",
        "reverse", "sort",
    ),
    set: (
        "__iand__", "__ior__", "__isub__", "__ixor__", "add", "clear", "difference_update", "discard",
        "intersection_update", "pop", "remove", "symmetric_difference_update", "update",
    ),
}  # fmt: skip
"""For each type, the methods that change an instance in place."""


class MethodCall(NamedTuple):
    """A call that changes a dict, list or set. It is made once for each attempt to write."""

    name: str
    arguments: tuple[object, ...]
    keywords: dict[str, object]

    @classmethod
    def repeatable(cls, name: str, arguments: tuple[object, ...], keywords: dict[str, object]) -> MethodCall:
        """The call with lists in the place of iterators, which a second attempt would find exhausted.

        That includes an iterator that the method only stores: `append(map(str, numbers))` appends a list.
        """
        repeatable: list[object] = []
        for argument in arguments:
            if isinstance(argument, Iterator):
                repeatable.append(list(argument))
            else:
                repeatable.append(argument)
        return cls(name, tuple(repeatable), keywords)

    def apply(self, target: object) -> object:
        """Calls that method of `target`."""
        return getattr(target, self.name)(*self.arguments, **self.keywords)

    @property
    def is_pop(self) -> bool:
        """Whether it removes what it returns."""
        return self.name in {"pop", "popitem"}

    @property
    def runs_program_code(self) -> bool:
        """Whether it has an iterator or a sort key. Those may have side effects, or look at the changing object."""
        if self.name == "sort":
            return self.keywords.get("key") is not None
        return any(isinstance(argument, Iterator) for argument in self.arguments)

    @property
    def depends_on_order(self) -> bool:
        """Whether this call of a list's method must be refused if another writer has changed the list."""
        if self.name in {"pop", "insert"}:
            # An omitted index, 0 and -1 refer to an end of the list, and not to an element that the program has seen.
            return self.arguments[:1] not in [(), (0,), (-1,)]
        return self.name in {"__setitem__", "__delitem__", "clear", "reverse", "sort"}
