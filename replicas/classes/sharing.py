# SPDX-License-Identifier: Apache-2.0
"""Finds out, by CPython's reference counts, whether a dict's value shares a mutable object with anything else.

The *parts* of a value are the mutable objects that can be reached from it, including itself. The references among the
parts are subtracted from their reference counts. If only one remains, the dict's own, the value is unshared.

Counting makes references too, and their number depends on the interpreter. So a *probe*, a new list to which nothing
else refers, is counted in the same way as the parts.
"""

import gc
import sys

from dthreading.wire.classes.instance_parts import ATOMS, is_immutable

__all__ = ["SharingCheck"]


class SharingCheck:
    """Checks values in one object's state. It caches results, so it is valid only until that state changes.

    Args:
        owner: the object. A value that leads back to it is shared.
        shared_types: a value that leads to an instance of one of these counts as shared, too.

    """

    def __init__(self, owner: object, shared_types: tuple[type, ...]) -> None:
        self._shared_types = shared_types
        self._shared_ids = {id(owner)}
        """The owner, and the known parts of shared values, so that linked entries are walked only once."""

    def is_unshared(self, entries: dict[object, object], key: object) -> bool:
        """Whether nothing but `entries` refers to the value at `key`, or to any part of that value."""
        # The `__getitem__` of a subclass is bypassed, since it may record the access.
        if is_immutable(dict.__getitem__(entries, key)):
            return True
        # Neither the probe nor the value may be in a local variable, which would be one more reference.
        parts: list[object] = [[], dict.__getitem__(entries, key)]
        inner_references = dict.fromkeys(map(id, parts), 0)
        is_complete = self._collect_parts(parts, inner_references)
        if is_complete:
            probe_count, *counts = [sys.getrefcount(part) - inner_references[id(part)] for part in parts]
            outside_references = sum(counts) - probe_count * len(counts)
            if outside_references == 1:
                return True
        self._shared_ids.update(map(id, parts[1:]))  # without the probe, whose id will be reused
        return False

    def _collect_parts(self, parts: list[object], inner_references: dict[int, int]) -> bool:
        """Extends `parts` with the mutable objects that they lead to, and counts the references among them by id.

        Returns whether all were found. The search ends early at an object that is known to be shared.
        """
        for part in parts:  # the list grows meanwhile
            if id(part) in self._shared_ids or isinstance(part, self._shared_types):
                return False
            for inner in gc.get_referents(part):
                if type(inner) in ATOMS:
                    continue
                if id(inner) in inner_references:
                    inner_references[id(inner)] += 1
                elif not is_immutable(inner):
                    inner_references[id(inner)] = 1
                    parts.append(inner)
        return True
