# SPDX-License-Identifier: Apache-2.0
"""What the objects of one namespace take of the replicas' memory. It follows from the state, and is in no snapshot."""

from __future__ import annotations

from typing import Final

__all__ = ["NOWHERE", "Usage", "add"]


def add(sums: dict[int, int], who: int, n: int) -> None:
    """So much more for `who`. Nothing is kept of those who have nothing."""
    n += sums.get(who, 0)
    if n:
        sums[who] = n
    else:
        sums.pop(who, None)


class Usage:
    """Counted where it changes, so that it costs nothing to look at.

    Args:
        putters: the bytes in all queues by the session that has put them, which all namespaces share. Whose it is that
            was there before this replica's snapshot is not known: it stands under 0.

    """

    __slots__ = ("bytes", "objects", "putters", "waiters")

    def __init__(self, putters: dict[int, int]) -> None:
        self.objects = 0
        self.waiters = 0
        """Calls that wait at one of them."""
        self.bytes = 0
        """Of the items in its queues, and of those that wait for room there."""
        self.putters = putters

    def weigh(self, putter: int, n: int) -> None:
        """A queue holds `n` bytes more of that session."""
        self.bytes += n
        add(self.putters, putter, n)


class _Uncounted(Usage):
    """Where nothing is counted."""

    __slots__ = ()

    def weigh(self, putter: int, n: int) -> None:
        """Nothing to do."""


NOWHERE: Final = _Uncounted({})
"""Where objects count that have no place in any namespace, not yet or no more. Nobody looks at it."""
