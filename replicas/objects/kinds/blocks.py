# SPDX-License-Identifier: Apache-2.0
"""A long sequence of numbers or tuples, kept in short blocks so that an insertion or removal moves only a few."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, MutableSequence, Sequence
from itertools import accumulate, pairwise
from operator import itemgetter
from typing import Final

__all__ = ["Blocks"]


BLOCK: Final = 1024
"""A block has between a quarter and twice this length, unless it is the only one."""

_last: Final = itemgetter(-1)


class Blocks[T: int | tuple[object, ...]]:
    """A list of blocks that acts as one sequence.

    Indexes must be in range and not negative. The methods that search for an element require a sorted sequence.

    Args:
        new: makes an empty block: a list or an array.

    """

    __slots__ = ("_blocks", "_ends", "size")

    def __init__(self, new: Callable[[], MutableSequence[T]]) -> None:
        self._blocks = [new()]
        self._ends: list[int] | None = None
        """For each block, the index after its last element; None if that is out of date."""
        self.size = 0

    def at(self, index: int) -> T:
        """The element at that index."""
        number, offset = self._locate(index)
        return self._blocks[number][offset]

    def slice(self, start: int, stop: int) -> MutableSequence[T]:
        """Returns a copy of the elements from `start` up to `stop`, in a sequence of the same type as the blocks."""
        length = stop - start
        number, offset = self._locate(start)
        copy = self._blocks[number][offset : offset + length]
        while len(copy) < length:
            number += 1
            copy += self._blocks[number][: length - len(copy)]
        return copy

    def replace(self, start: int, stop: int, elements: Iterable[T]) -> None:
        """Replaces the elements from `start` up to `stop`."""
        first, begin = self._locate(start)
        last, end = self._locate(stop)
        block = self._blocks[first]
        tail = self._blocks[last][end:]
        # The first block takes the new elements and the tail of the last; `_balance` then corrects its length.
        del block[begin:]
        del self._blocks[first + 1 : last + 1]
        block.extend(elements)
        added = len(block) - begin
        self.size += added - (stop - start)
        block += tail
        self._balance(first)

    def append(self, element: T) -> None:
        """Adds an element at the end."""
        block = self._blocks[-1]
        block.append(element)
        self.size += 1
        # `_ends` can stay as it is, since `_locate` finds the last block without it.
        if len(block) > 2 * BLOCK:
            self._balance(len(self._blocks) - 1)

    def extend(self, elements: Sequence[T]) -> None:
        """`append` of each element."""
        block = self._blocks[-1]
        block.extend(elements)
        self.size += len(elements)
        if len(block) > 2 * BLOCK:
            self._balance(len(self._blocks) - 1)

    def add(self, element: T) -> None:
        """Inserts an element at its place in the order."""
        number, offset = self._search(element)
        self._blocks[number].insert(offset, element)
        self.size += 1
        self._balance(number)

    def remove(self, element: T) -> None:
        """Removes `element`, which must be present."""
        number, offset = self._search(element)
        del self._blocks[number][offset]
        self.size -= 1
        self._balance(number)

    def remove_many(self, elements: list[T]) -> None:
        """`remove` of each of these ascending elements, one block at a time."""
        done = 0
        while done < len(elements):
            number, offset = self._search(elements[done])
            block = self._blocks[number]
            inside = elements[done : bisect_right(elements, block[-1], done)]
            last = offset + len(inside) - 1
            if block[last] == inside[-1]:  # no other element is between them
                del block[offset : last + 1]
            else:
                for element in inside:
                    del block[bisect_left(block, element)]
            done += len(inside)
            self.size -= len(inside)
            self._balance(number)

    def count_below(self, element: T) -> int:
        """Returns how many elements are less than `element`."""
        number, offset = self._search(element)
        return sum(map(len, self._blocks[:number])) + offset

    def _locate(self, index: int) -> tuple[int, int]:
        """Returns the number of the block that contains `index`, and the offset in that block.

        Most accesses are to the first or the last block, so these are found without recomputing `_ends`.
        """
        if index < len(self._blocks[0]):
            return 0, index
        offset = index - self.size + len(self._blocks[-1])
        if offset >= 0:
            return len(self._blocks) - 1, offset
        if self._ends is None:
            self._ends = list(accumulate(map(len, self._blocks)))
        number = bisect_right(self._ends, index)
        return number, index - self._ends[number - 1]

    def _search(self, element: T) -> tuple[int, int]:
        """Returns the number of the block, and the offset in it, where `element` is or belongs."""
        number = bisect_left(self._blocks, element, hi=len(self._blocks) - 1, key=_last)
        return number, bisect_left(self._blocks[number], element)

    def _balance(self, number: int) -> None:
        """Merges a block that has become too short with a neighbour, and splits one that is too long."""
        blocks = self._blocks
        self._ends = None
        if len(blocks[number]) < BLOCK // 4 and len(blocks) > 1:
            number = max(number - 1, 0)
            blocks[number] += blocks.pop(number + 1)
        size = len(blocks[number])
        if size > 2 * BLOCK:
            parts = size // BLOCK
            bounds = [size * n // parts for n in range(parts + 1)]
            blocks[number : number + 1] = [blocks[number][start:stop] for start, stop in pairwise(bounds)]
