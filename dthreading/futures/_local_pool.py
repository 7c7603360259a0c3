# SPDX-License-Identifier: Apache-2.0
"""Carries the batches of an executor without a name. Its workers are threads of this process, so it needs no group."""

from queue import SimpleQueue
from typing import Self

from dthreading.futures._messages import CallBatch, RunBatch, SendReport


class LocalPool:
    """A queue of batches between an executor and its worker threads.

    The executor uses `start`, `send`, `open_source` and `close`, as with a `NamedPool`. All workers share this object
    as their `BatchSource`, and use `take`, `interrupt` and `close`.
    """

    def __init__(self, on_report: SendReport) -> None:
        self._on_report = on_report
        self._batches: SimpleQueue[CallBatch | None] = SimpleQueue()
        """None tells the workers to stop waiting."""

    def start(self) -> None:
        """Does nothing: this pool has no threads of its own."""

    def send(self, batch: CallBatch) -> None:
        self._batches.put(batch)

    def open_source(self) -> Self:
        """Returns the source for a new worker, which is the same for all."""
        return self

    def take(self, run: RunBatch) -> None:
        """Waits for a batch and runs it, or returns without one after `interrupt`."""
        batch = self._batches.get()
        if batch is None:
            self.interrupt()  # the workers stop together, so pass the None on to the next
        else:
            run(batch, self._on_report)

    def interrupt(self) -> None:
        """Ends the waits of all workers, once the batches that were sent before are taken."""
        self._batches.put(None)

    def close(self) -> None:
        """Does nothing: this pool has nothing to release."""
