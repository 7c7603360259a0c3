# SPDX-License-Identifier: Apache-2.0
"""Workers that all run the same tests (`--dist=each`): how far each has come, and for whom nobody need wait."""

from __future__ import annotations

import sys
import threading
from collections import defaultdict
from typing import Final, NamedTuple

__all__ = ["Gone", "Parties"]

END: Final = sys.maxsize
"""Where a worker is that has run all its tests."""


class Gone(NamedTuple):
    """A worker that is through with a test, or has failed in it."""

    worker: str
    how: str
    failed: bool
    met: int | None
    """How often it has come to the workers' barrier; None while it may come again."""


class Parties:
    """Kept beside the group. A test is known by its place in the run, and by which attempt at it this is."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._at: dict[str, tuple[int, int]] = {}
        self._gone: dict[tuple[int, int], dict[str, Gone]] = defaultdict(dict)

    def come(self, worker: str, test: int = -1, attempt: int = 0) -> None:
        """It begins that test; without one, its run."""
        with self._changed:
            self._at[worker] = test, attempt
            self._changed.notify_all()

    def leave(self, worker: str, how: str, failed: bool, met: int | None) -> None:
        """Records how the worker has ended its present test."""
        with self._changed:
            self._gone[self._at[worker]][worker] = Gone(worker, how, failed, met)

    def end(self, worker: str, *, died: bool) -> None:
        """It runs no more tests."""
        with self._changed:
            if not died:
                self.come(worker, END)
            elif worker in self._at:
                self._gone[self._at.pop(worker)].setdefault(worker, Gone(worker, "has died in it", True, 0))
                self._changed.notify_all()

    def gather(self, test: int) -> None:
        """Waits until no worker is in an earlier test, where it might need the group too."""
        with self._changed:
            self._changed.wait_for(lambda: all(at >= test for at, _ in self._at.values()))

    def gone(self, worker: str) -> list[Gone]:
        """The others that are through with the test that this one is in."""
        with self._changed:
            here = self._at[worker]
            ahead = {other: Gone(other, "is past it", False, 0) for other, at in self._at.items() if at > here}
            return [gone for other, gone in {**ahead, **self._gone[here]}.items() if other != worker]
