# SPDX-License-Identifier: Apache-2.0
"""Counts how often the items of a private queue have come back from `with task()` blocks."""

from __future__ import annotations

from typing import Any, NamedTuple

from dthreading.wire.kinds.deliveries import RETURNS_TO_TAIL

__all__ = ["Returns", "Taken"]


class Taken(NamedTuple):
    """An item that a block has."""

    entry: Any
    """The item as its queue stores it."""
    returns: int


class Returns:
    """The counts of the entries that are back in their queue, by identity: an item need not be hashable."""

    def __init__(self) -> None:
        self._counts: dict[int, Taken] = {}

    def take(self, entries: list[Any], *, are_last: bool) -> list[Taken]:
        """Returns the entries with their counts. `are_last`: any count that is left is of an item that `get` took."""
        taken = [self._counts.pop(id(entry), Taken(entry, 0)) for entry in entries]
        if are_last:
            self._counts.clear()
        return taken

    def give_back(self, taken: list[Taken]) -> tuple[list[Any], list[Any]]:
        """Counts one more return of each. Returns the entries for the head of the queue, and those for its tail."""
        head: list[Any] = []
        tail: list[Any] = []
        for entry, returns in taken:
            self._counts[id(entry)] = Taken(entry, returns + 1)
            (head if returns + 1 < RETURNS_TO_TAIL else tail).append(entry)
        return head, tail
