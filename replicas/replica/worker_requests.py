# SPDX-License-Identifier: Apache-2.0
"""What a leader asks its shell to do with a worker, the process that runs the methods of users' classes."""

from dataclasses import dataclass

__all__ = ["StartWorker", "StopWorker", "WorkerRequest"]


@dataclass(frozen=True, slots=True)
class StartWorker:
    """Start the worker in the Python environment that its classes were defined with."""

    environment: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class StopWorker:
    """Kill the worker, if it still runs."""


type WorkerRequest = StartWorker | StopWorker | tuple[int, int, int, tuple[object, ...]]
"""A tuple is a message to be sent to the worker: `(tag, run, now_ms, fields)`, as in `classes/worker_messages.py`."""
