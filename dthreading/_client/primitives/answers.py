# SPDX-License-Identifier: Apache-2.0
"""Names the fields of the group's answers to reads. They arrive as plain sequences, so the order of fields is fixed."""

from typing import NamedTuple

__all__ = ["BarrierState", "HolderAnswer", "QueueState"]


class HolderAnswer(NamedTuple):
    """The answer to a lock's `holder` operation, if the lock is held."""

    session: int
    thread: int
    fence: int
    depth: int


class BarrierState(NamedTuple):
    """The answer to a barrier's `state` operation."""

    parties: int
    waiting: int
    broken: bool


class QueueState(NamedTuple):
    """The answer to a queue's `state` operation."""

    size: int
    maxsize: int
    unfinished: int
    is_shutdown: bool

    @property
    def is_full(self) -> bool:
        """As `queue.Queue.full`: a `maxsize` of 0 or less means no limit."""
        return 0 < self.maxsize <= self.size
