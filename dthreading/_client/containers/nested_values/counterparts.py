# SPDX-License-Identifier: Apache-2.0
"""Matches the parts of a new copy of a value with their counterparts in the copy that this process holds.

After `log = jobs["a"]["log"]`, `log` should still refer to that list once a newer version of `jobs["a"]` is read.
Decoding creates new objects, so the list has to be found again by its position.

A *part* is a dict, list or set in a value. A *node* is what the program gets for a part: it writes its changes
through. A *loose* part is a plain one that the program has inserted itself. The module `sources` has the details.
"""

from collections.abc import Callable, Container
from typing import Any, NamedTuple

from dthreading._client.containers.nested_values import parts
from dthreading._client.containers.nested_values.parts import BASE_OF, PLAIN, Contents, Part

__all__ = ["Matching", "Pairs", "rebuilt"]


class PartPair(NamedTuple):
    """A part of the new copy, and its counterpart."""

    new: Part
    """Kept here so that its id is not reused."""
    old: Part


type Pairs = dict[int, PartPair]
"""The matched pairs, by the id of their new part."""


class _Candidate(NamedTuple):
    """The objects that the new and the old copy have at the same position."""

    new: Any
    old: Any
    is_equal: bool
    """Whether they are known to be equal, because something that contains them is."""


class Matching:
    """Finds the corresponding parts of two copies of a value.

    The values of dicts correspond by key. The elements of lists and tuples correspond by index, but only if the two
    sequences are equal, since a change may have moved them.

    Args:
        resolve: returns what a node stands for.
        written: the last written contents of the loose parts, which are compared instead of their present contents.
        unwritten: the ids of the loose parts that have changed since they were written. Such a part is paired only
            with a new part that equals its written content.

    """

    def __init__(self, resolve: Callable[[object], Part], written: Contents, unwritten: Container[int]) -> None:
        self._resolve = resolve
        self._written = written
        self._unwritten = unwritten
        self._paired_old_ids: set[int] = set()
        self.pairs: Pairs = {}
        self.changed_lists: list[Part] = []
        """The old lists whose counterparts have other elements."""

    def run(self, new: object, old: object) -> None:
        """Fills `pairs` and `changed_lists` for two copies of a value."""
        pending = [_Candidate(new, old, is_equal=False)]
        for candidate in pending:  # breadth first: the loop appends to this list
            pending += self._match(candidate)

    def _match(self, candidate: _Candidate) -> list[_Candidate]:
        """Pairs the candidate's two objects if they correspond, and returns the candidates among their children."""
        new, old, is_equal = candidate
        part = self._resolve(old)
        kind = BASE_OF.get(type(part), type(part))
        if type(new) is not kind or kind not in {*PLAIN, tuple}:
            return []
        # A value may contain a part twice, or be cyclic. Each part is paired only once.
        if id(new) in self.pairs or id(part) in self._paired_old_ids:
            return []
        is_unwritten = id(part) in self._unwritten
        # Comparing is costly, and a dict's values are matched by key whether or not the dict has changed.
        needs_comparison = kind is not dict or is_unwritten
        if needs_comparison and not is_equal:
            is_equal = self._equals_written(new, part)
        if is_unwritten and not is_equal:
            return []

        if kind is not tuple:  # a tuple is not a part, but may contain parts
            self.pairs[id(new)] = PartPair(new, old)
            self._paired_old_ids.add(id(part))
        content = self._written.get(id(part), part)
        if kind is dict:
            return [_Candidate(new[key], content[key], is_equal) for key in new if key in content]
        if is_equal and kind is not set:
            return [_Candidate(one, other, is_equal) for one, other in zip(new, content, strict=False)]
        if kind is list:
            self.changed_lists.append(part)
        return []

    def _equals_written(self, new: Part, part: Part) -> bool:
        """Whether `new` equals the old `part` as it was last written."""
        surveyed = parts.survey(part, self._resolve, self._written)
        return parts.is_equal(new, parts.deep_copy(part, surveyed, self._resolve))


def rebuilt(value: Part, root: Part, pairs: Pairs) -> list[Part]:
    """Returns the old parts that the function of a `change()` has replaced by extended copies, as in `log + [line]`.

    `root` is the old value, and `value` is the function's result. `pairs` matches the function's argument with `root`,
    so a part of `value` that is not in `pairs` was created by the function.
    """
    replaced = []
    seen = set()
    pending = [(value, root)]
    for new, old in pending:  # breadth first: the loop appends to this list
        kind = type(new)
        are_same_kind_of_part = kind in PLAIN and kind is type(old)
        if not are_same_kind_of_part or id(new) in seen:
            continue
        seen.add(id(new))
        if id(new) not in pairs:
            if not _extends(new, old):
                continue
            replaced.append(old)
        if kind is dict:
            pending += [(new[key], old[key]) for key in new if key in old]
    return replaced


def _extends(new: Part, old: Part) -> bool:
    """Whether `new` is not empty, and has all keys or elements of `old`. A list must begin with them."""
    if not new:
        return False
    if type(new) is list:
        return parts.is_equal(new[: len(old)], old)
    return all(key in new for key in old)
