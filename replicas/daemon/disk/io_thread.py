# SPDX-License-Identifier: Apache-2.0
"""A thread for blocking work on a disk or a database, which reports its first error to the loop."""

import asyncio
import queue
import threading
from collections.abc import Callable
from typing import Final

CLOSE_S: Final = 2.0
"""How long `close` waits for the running job: a disk that hangs must not keep the process alive."""


class JobThread:
    """Runs jobs one after the other, on a thread that starts with the first job.

    Args:
        name: the thread's name.
        loop: the event loop that submits the jobs.
        failed: called in the loop with the exception of a job. No job runs after that.

    """

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop, failed: Callable[[Exception], None]) -> None:
        self._loop = loop
        self._failed = failed
        self._jobs: queue.SimpleQueue[Callable[[], object] | None] = queue.SimpleQueue()
        """The waiting jobs. None ends the thread."""
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self.stopped = False
        """Whether a job has failed or `close` was called. A long job checks this between its steps."""

    def submit(self, job: Callable[[], object]) -> None:
        """Queues a job, which is dropped if `stopped` is set before its turn. Only the loop and jobs may call this."""
        if self._thread.ident is None:  # not started yet
            self._thread.start()
        self._jobs.put(job)

    def run_then[T](self, work: Callable[[], T], then: Callable[[T], None]) -> None:
        """Queues `work`, and passes its result to `then` in the loop."""
        self.submit(lambda: self._loop.call_soon_threadsafe(then, work()))

    def close(self) -> None:
        """Ends the thread after the running job, and drops the others."""
        self.stopped = True
        if self._thread.is_alive():
            self._jobs.put(None)
            self._thread.join(CLOSE_S)

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            if self.stopped:
                continue
            try:
                job()
            except Exception as error:  # noqa: BLE001 - if the thread died silently, its owner would wait for ever
                self.stopped = True
                self._loop.call_soon_threadsafe(self._failed, error)
            del job  # it may hold a whole snapshot, and the next job may be days away
