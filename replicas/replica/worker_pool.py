# SPDX-License-Identifier: Apache-2.0
"""Starts and stops a leader's workers, the processes that run the methods of users' classes.

Each Python environment has at most one *open* worker, into which its objects are loaded. Any other worker of that
environment is *reserved* for one object, which has had a slow call.
"""

from collections.abc import Callable, Iterator
from typing import Final

from replicas.replica.executor_records import RunRecord, WorkerRecord
from replicas.replica.worker_requests import StartWorker, StopWorker, WorkerRequest

__all__ = ["WorkerPool"]

WORKERS_MAX: Final = 8
"""While there are fewer workers than this, an object with a slow call gets its worker to itself. Each worker takes 15
MB, and whatever its classes import.
"""


class WorkerPool:
    """The running workers.

    Args:
        send_to_worker: takes a worker's id and a request.
        ids: yields the ids of new workers.

    """

    def __init__(self, send_to_worker: Callable[[int, WorkerRequest], None], ids: Iterator[int]) -> None:
        self._send_to_worker = send_to_worker
        self._ids = ids
        self.by_id: dict[int, WorkerRecord] = {}
        self._open: dict[tuple[str, ...], WorkerRecord] = {}  # by environment; each is also in `by_id`

    def loaded_runs(self) -> list[RunRecord]:
        """The records of the objects in all workers."""
        return [run for worker in self.by_id.values() for run in worker.runs.values()]

    def get_or_start(self, environment: tuple[str, ...]) -> WorkerRecord:
        """Returns the open worker of this environment, starting one if necessary."""
        worker = self._open.get(environment)
        if worker is None:
            worker = WorkerRecord(next(self._ids), environment)
            self._open[environment] = worker
            self.by_id[worker.worker_id] = worker
            self._send_to_worker(worker.worker_id, StartWorker(environment))
        return worker

    def is_open(self, worker: WorkerRecord) -> bool:
        """Whether the worker takes more objects."""
        return self._open.get(worker.environment) is worker

    def try_to_reserve(self, worker: WorkerRecord) -> bool:
        """Closes an open worker to further objects, if there is room for another worker. Returns whether it did."""
        if len(self.by_id) >= WORKERS_MAX or not self.is_open(worker):
            return False
        del self._open[worker.environment]
        return True

    def stop(self, worker: WorkerRecord) -> None:
        """Stops the worker. The caller updates the records of its objects."""
        del self.by_id[worker.worker_id]
        if self.is_open(worker):
            del self._open[worker.environment]
        self._send_to_worker(worker.worker_id, StopWorker())

    def stop_all(self) -> None:
        """Stops all workers."""
        for worker in list(self.by_id.values()):
            self.stop(worker)
