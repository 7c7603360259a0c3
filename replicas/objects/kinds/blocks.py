# SPDX-License-Identifier: Apache-2.0
"""A long sequence of numbers or tuples, kept in short blocks so that an insertion or removal moves only a few."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable
from itertools import accumulate
from operator import itemgetter
from typing import Any, Final

__all__ = ["Blocks"]

BLOCK: Final = 1024
"""A block has between a quarter and twice this length, unless it is the only one."""

_last: Final = itemgetter(-1)


class Blocks:
    """Indexes are not negative. `add`, `remove` and `count_below` need the numbers to ascend.

    Args:
        new: makes an empty block: a list or an array.

    """

    __slots__ = ("_blocks", "_ends", "size")

    def __init__(self, new: Callable[[], Any]) -> None:
        self._blocks = [new()]
        self._ends: list[int] | None = None
        """For each block, the index after its last number; None if that is out of date."""
        self.size = 0

    def at(self, index: int) -> Any:
        """The number at that index."""
        block, offset = self._locate(index)
        return self._blocks[block][offset]

    def slice(self, start: int, stop: int) -> Any:
        """A copy of these numbers, of the blocks' type."""
        first, offset = self._locate(start)
        found = self._blocks[first][offset : offset + stop - start]
        while len(found) < stop - start:
            first += 1
            found += self._blocks[first][: stop - start - len(found)]
        return found

    def replace(self, start: int, stop: int, numbers: Iterable[Any]) -> None:
        """Replaces the numbers from `start` up to `stop`."""
        (first, begin), (last, end) = self._locate(start), self._locate(stop)
        block = self._blocks[first]
        tail = self._blocks[last][end:]
        del block[begin:], self._blocks[first + 1 : last + 1]
        block.extend(numbers)
        self.size += len(block) - begin - (stop - start)
        block += tail
        self._balance(first)

    def append(self, number: Any) -> None:
        """Adds a number at the end."""
        (block := self._blocks[-1]).append(number)
        self.size += 1
        if len(block) > 2 * BLOCK:  # `_locate` does not use the last of `_ends`
            self._balance(len(self._blocks) - 1)

    def add(self, number: Any) -> None:
        """Inserts a number at its place in the order."""
        block, offset = self._search(number)
        self._blocks[block].insert(offset, number)
        self.size += 1
        self._balance(block)

    def remove(self, number: Any) -> None:
        """Removes a number that it has."""
        block, offset = self._search(number)
        del self._blocks[block][offset]
        self.size -= 1
        self._balance(block)

    def count_below(self, number: Any) -> int:
        """How many numbers are less than that one."""
        block, offset = self._search(number)
        return sum(map(len, self._blocks[:block])) + offset

    def _locate(self, index: int) -> tuple[int, int]:
        if index < len(self._blocks[0]):
            return 0, index
        if (offset := index - self.size + len(self._blocks[-1])) >= 0:
            return len(self._blocks) - 1, offset
        if self._ends is None:
            self._ends = list(accumulate(map(len, self._blocks)))
        block = bisect_right(self._ends, index)
        return block, index - self._ends[block - 1]

    def _search(self, number: Any) -> tuple[int, int]:
        block = bisect_left(self._blocks, number, hi=len(self._blocks) - 1, key=_last)
        return block, bisect_left(self._blocks[block], number)

    def _balance(self, at: int) -> None:
        blocks, self._ends = self._blocks, None
        if len(blocks[at]) < BLOCK // 4 and len(blocks) > 1:
            at = max(at - 1, 0)
            blocks[at] += blocks.pop(at + 1)
        if (size := len(blocks[at])) > 2 * BLOCK:
            parts = size // BLOCK
            blocks[at : at + 1] = [blocks[at][size * n // parts : size * (n + 1) // parts] for n in range(parts)]
