# SPDX-License-Identifier: Apache-2.0
"""The results that an outage has stopped workers from sending, with which they answer the repeats of those calls.

A result is never sent unasked. Its future would be done while the repeat is still queued, and that could rewrite files
which the program is reading.
"""

import threading
from collections import OrderedDict
from typing import Final

from dthreading.futures._messages import RETURNED, BatchReport, CallAttempt, CallBatch

KEPT_BYTES_MAX: Final = 64 * 1024 * 1024
"""A repeat may go to another machine, so a result may never be asked for. Above this size the oldest are dropped."""

ENTRY_BYTES: Final = 512
"""About the memory that a result takes besides its body."""


class KeptResults:
    """Shared by the worker threads of one command or executor."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._bodies: OrderedDict[tuple[bytes, CallAttempt], bytes] = OrderedDict()
        """By the submitter's address and the attempt, oldest first."""
        self._bytes = 0

    def keep(self, address: bytes, report: BatchReport) -> None:
        """Keeps the report's results. A call that has raised runs again, since the outage may have been the cause."""
        with self._lock:
            for index, kind, body in report.outcomes:
                key = address, CallAttempt(report.number, index)
                if kind == RETURNED and _size_of(body) <= KEPT_BYTES_MAX and key not in self._bodies:
                    self._bodies[key] = body
                    self._bytes += _size_of(body)
            while self._bytes > KEPT_BYTES_MAX:
                _, oldest = self._bodies.popitem(last=False)
                self._bytes -= _size_of(oldest)

    def pop_answer(self, address: bytes, batch: CallBatch) -> BatchReport | None:
        """Returns the batch's report if it repeats a call whose result is kept, and forgets that result."""
        with self._lock:
            for attempt in batch.lost_attempts:
                if body := self._bodies.pop((address, attempt), None):
                    self._bytes -= _size_of(body)
                    return BatchReport.of_all(batch, RETURNED, body)
        return None


def _size_of(body: bytes) -> int:
    return len(body) + ENTRY_BYTES
