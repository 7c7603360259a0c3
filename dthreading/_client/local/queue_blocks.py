# SPDX-License-Identifier: Apache-2.0
"""The open `with task()` blocks of a private queue, for threads or tasks, and how their items go back.

An *entry* is an item as its queue stores it. It is always either in the queue or in the list of whoever has taken it:
no interrupt can come between a call that `map` makes and the body of its `for` loop (see `interpreter`).
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any

from dthreading._client.primitives.queue_tasks import entered_blocks, refuse_task_done
from dthreading.wire.kinds.deliveries import RETURNS_TO_TAIL

if TYPE_CHECKING:
    from collections import deque
    from collections.abc import Callable

    from dthreading._client.primitives.queue_tasks import Block

__all__ = ["LocalBlocks"]


class LocalBlocks:
    """The entries of each open block, and how often entries have come back. `caller` returns a block's owner."""

    def __init__(self, caller: Callable[[], int]) -> None:
        self._caller = caller
        self.open: dict[Block, list[Any]] = {}
        self.returns: dict[int, tuple[Any, int]] = {}
        """Each entry and its count, by identity: an item need not be hashable."""

    def check_task_done(self, n: int, unfinished: int, size: int) -> None:
        """Raises if `task_done(n)` is one too many, or would count an item of a block."""
        others = unfinished - sum(map(len, self.open.values()))
        if others <= size:
            refuse_task_done(self.open, self._caller())
        if n > others:
            raise ValueError("task_done() called too many times")

    def may_return(self) -> bool:
        """Whether a block has items that may come back, and the caller can wait for that: it is in none of them."""
        return any(self.open.values()) and not any(block in self.open for block in entered_blocks())

    def count_returns(self, entries: list[Any]) -> None:
        """Counts one more return of each."""
        self.returns.update({id(entry): (entry, self.returns_of(entry) + 1) for entry in entries})

    def forget(self, entries: list[Any]) -> None:
        """These entries have left the queue for good."""
        for entry in entries if self.returns else ():
            self.returns.pop(id(entry), None)

    def keep_returns_of_blocks(self) -> None:
        """All other entries have left the queue for good."""
        kept = {id(entry) for entries in self.open.values() for entry in entries}
        self.returns = {key: counted for key, counted in self.returns.items() if key in kept}

    def put_back(self, entries: list[Any], to_head: Callable[[Any], object], tail: deque[Any]) -> None:
        """Moves the entries from the list to the head of their queue. Those that keep coming back go to the tail, and
        so do those for which `to_head` raises TypeError because it cannot compare them.
        """
        for index in reversed(range(len(entries))):
            if self.returns_of(entries[index]) < RETURNS_TO_TAIL:
                with suppress(TypeError):
                    for _ in map(to_head, (entries[index],)):
                        del entries[index]
        tail += entries
        entries.clear()

    def returns_of(self, entry: Any) -> int:
        """How often it has come back."""
        _, count = self.returns.get(id(entry), (entry, 0))
        return count
