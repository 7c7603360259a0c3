# SPDX-License-Identifier: Apache-2.0
"""A *batch*: the calls of one object whose results go into one entry of the log."""

from typing import Final

from replicas.classes.library import Clock
from replicas.classes.worker_messages import CallOutcome, Key, Step

__all__ = ["OpenBatch"]

BATCH_BYTES: Final = 512 * 1024
BATCH_STEPS: Final = 500
BATCH_S: Final = 0.02
"""The limits of one batch. The remaining calls go into the next entry."""


class OpenBatch:
    """The results that are not reported yet. `clock` limits the time of a batch."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.steps: list[Step] = []
        """What has become of each call, for the log."""
        self._read_answers: list[tuple[Key, object]] = []
        """The answers to reads that have changed nothing. They are not logged."""
        self._size = 0
        self._deadline_s = 0.0

    def begin(self) -> None:
        """Starts counting towards the limits of size and time."""
        self._size = 0
        self._deadline_s = self._clock.monotonic() + BATCH_S

    @property
    def is_full(self) -> bool:
        """Whether the batch has reached a limit. An empty one never has, so that every batch makes progress."""
        count = len(self.steps) + len(self._read_answers)
        if count == 0:
            return False
        return self._size >= BATCH_BYTES or count >= BATCH_STEPS or self._clock.monotonic() > self._deadline_s

    def add_bytes(self, count: int) -> None:
        """Counts arguments, an answer or a change of the state towards the batch's size."""
        self._size += count

    def record(self, outcome: CallOutcome, key: Key, value: object = None) -> None:
        """Adds a step. `CallOutcome` describes the values."""
        self.steps.append((outcome, key, value))

    def unlog_last_answer(self) -> None:
        """Keeps the last step out of the log, if it is an answer.

        Call it right after recording the step of a read that has changed nothing.
        """
        outcome, key, answer = self.steps[-1]
        if outcome == CallOutcome.ANSWERED:
            self.steps.pop()
            self._read_answers.append((key, answer))

    def take(self) -> tuple[list[Step], list[tuple[Key, object]]]:
        """Removes and returns the steps, and the (key, answer) pairs of the reads that are not logged."""
        results = self.steps, self._read_answers
        self.steps = []
        self._read_answers = []
        return results
