# SPDX-License-Identifier: Apache-2.0
"""Tracks workers that all run the same tests (`--dist=each`): which test each is in, and which have left it."""

from __future__ import annotations

import sys
import threading
from collections import defaultdict
from typing import Final, NamedTuple

__all__ = ["Gone", "Parties"]

END: Final = sys.maxsize
"""The position of a worker that has run all its tests."""


class Gone(NamedTuple):
    """A worker that has finished a test, or has failed in it."""

    worker: str
    how: str
    failed: bool
    met: int | None
    """How often it has waited at the workers' barrier; None while it may still do so."""


class Parties:
    """Lives in the starting process. A test is identified by its position in the run and the number of the attempt."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._at: dict[str, tuple[int, int]] = {}
        self._gone: dict[tuple[int, int], dict[str, Gone]] = defaultdict(dict)

    def come(self, worker: str, test: int = -1, attempt: int = 0) -> None:
        """Records that the worker begins that test; without one, that it has started."""
        with self._changed:
            self._at[worker] = test, attempt
            self._changed.notify_all()

    def leave(self, worker: str, how: str, failed: bool, met: int | None) -> None:
        """Records how the worker has ended its present test."""
        with self._changed:
            self._gone[self._at[worker]][worker] = Gone(worker, how, failed, met)

    def end(self, worker: str, *, died: bool) -> None:
        """Records that the worker runs no more tests."""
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
        """The other workers that have left the test that this one is in."""
        with self._changed:
            here = self._at[worker]
            ahead = {other: Gone(other, "is past it", False, 0) for other, at in self._at.items() if at > here}
            return [gone for other, gone in {**ahead, **self._gone[here]}.items() if other != worker]
