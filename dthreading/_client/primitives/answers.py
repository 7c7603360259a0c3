# SPDX-License-Identifier: Apache-2.0
"""The group's answers to reads that have several fields."""

from typing import NamedTuple

__all__ = ["BarrierState", "HolderAnswer", "QueueState"]


class HolderAnswer(NamedTuple):
    """The answer to `holder` of a lock that is held."""

    session: int
    thread: int
    fence: int
    depth: int


class BarrierState(NamedTuple):
    """The answer to `state` of a barrier."""

    parties: int
    waiting: int
    broken: bool


class QueueState(NamedTuple):
    """The answer to `state` of a queue."""

    size: int
    maxsize: int
    unfinished: int
    is_shutdown: bool

    @property
    def is_full(self) -> bool:
        return 0 < self.maxsize <= self.size
