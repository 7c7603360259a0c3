# SPDX-License-Identifier: Apache-2.0
"""Refuses a transaction that ends after a lock, permit or task under which its steps were recorded.

`with Transaction() as t, lock:` would commit after the release, and lose the updates of the next holder.
"""

from dthreading._client.proxies.holding import fencing
from dthreading._client.queues import tasks

__all__ = ["NestingCheck"]


class NestingCheck:
    """What the callers of one transaction held at its steps. Create it when the transaction is entered."""

    def __init__(self) -> None:
        self._holds: set[fencing.OwnHold] = set()
        self._grants_mark: object = None
        self._blocks: set[tasks.Block] = set()
        self._outer_blocks = tasks.entered_blocks()
        """These are exempt: an asyncio task inherits the blocks in which it was started, and may outlive them."""

    def note_step(self) -> None:
        """Notes what the caller holds now."""
        mark = fencing.grants_mark()
        self._holds.update(fencing.own_holds(known=self._grants_mark))
        self._grants_mark = mark
        self._blocks.update(tasks.entered_blocks())

    def check(self) -> None:
        """Raises RuntimeError if any of that has ended."""
        lasting = set(fencing.own_holds()) if self._holds else set()
        if released := [hold for hold in self._holds if not hold.is_among(lasting)]:
            first = min(released, key=lambda hold: hold.label)
            advice = "Write the transaction last: `with lock, Transaction() as t:`"
            if any(hold.record == first.record for hold in lasting):
                advice = "Condition.wait() releases its lock too: wait first, and then read and record the steps"
            raise RuntimeError(
                f"the transaction did not happen: {first.label} was held at one of its steps, and released before its"
                f" end. {advice}"
            )
        for block in self._blocks.difference(self._outer_blocks):
            if block.record is not None and not block.is_open:  # the blocks of a private queue have no record
                raise RuntimeError(
                    f"the transaction did not happen: a task of {block.record.label} has ended before it. Write the"
                    " transaction last: `with queue.task() as job, Transaction(finish=queue) as t:`"
                )
