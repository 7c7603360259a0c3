# SPDX-License-Identifier: Apache-2.0
"""The leader's records of its workers, and of the objects of users' classes that have work to do.

An object's *own work* is code that no client has called: its constructor, and its `@at` and `@left` methods.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from replicas.classes.worker_messages import AT, MAKING, Key
from replicas.objects.kinds.user_object import UserObject

if TYPE_CHECKING:
    from replicas.replica.leases.leader_tasks import Reading

__all__ = ["CallRecord", "RunRecord", "SlowCall", "StateName", "WorkerRecord", "title_of"]

StateName: TypeAlias = tuple[int, ...]
"""Identifies a `Ran` entry and the state that it leaves: the leader's ballot, and a serial number."""


class CallRecord(NamedTuple):
    """A call that is meant for a worker and not applied yet."""

    body: bytes
    arguments: tuple[object, ...]
    reading: Reading | None
    """Set if it is a confirmed read."""


class SlowCall(NamedTuple):
    key: Key
    since_ms: int


class WorkerRecord:
    """One worker process, and the runs that are loaded in it, by their numbers."""

    def __init__(self, number: int, environment: tuple[str, ...]) -> None:
        self.number = number
        self.environment = environment
        self.runs: dict[int, RunRecord] = {}


class RunRecord:
    """The leader's record of one object."""

    def __init__(self, obj: UserObject) -> None:
        self.obj = obj
        self.worker: WorkerRecord | None = None
        self.number = 0
        """Identifies the run to its worker. Each load draws a new number, so that outdated results are ignored."""
        self.state: StateName = ()
        """The name of the last state that was proposed."""
        self.calls: dict[Key, CallRecord] = {}
        self.in_flight: dict[StateName, list[tuple[Key, object]]] = {}
        """The entries that are proposed but not applied, each with the answers of the reads that have seen its state.
        """
        self.refusals: dict[Key, tuple[str, str]] = {}
        """The (error code, message) of each call that has killed a worker or cannot be run. The leader refuses these.
        """
        self.due_ms = obj.due_ms
        """When an `@at` method is due."""
        self.recheck_ms: int | None = None
        """When the guards are to be evaluated again."""
        self.backoff_until_ms = 0
        """The object's own work is not run before this time."""
        self.used_ms = 0
        self.slow: SlowCall | None = None


def title_of(run: RunRecord, key: Key) -> str:
    """Returns a name for the code that runs under `key`, for error messages and reports."""
    cls = run.obj.short_class_name
    waiter = run.obj.waiting.find(*key)
    if waiter is not None:
        method, *_ = waiter.payload
        return f"{cls}.{method}()"
    if key in run.calls:
        method, *_ = run.calls[key].arguments
        return f"{cls}.{method}()"
    if key == MAKING:
        return f"{cls}()"
    if key == AT:
        return f"a method of {cls} with @at"
    return f"a method of {cls} with @left"
