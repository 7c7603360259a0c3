# SPDX-License-Identifier: Apache-2.0
"""Interrupts each use while another thread holds a permit or a task of the same object, and then ends the session.

A process counts its permits and tasks, so that it knows which of them a lost session has taken back. A wrong count
changes nothing in the group while the session lasts, and one too few cannot even occur without a second holder. So the
situation `interrupt` notices neither.
"""

import concurrent.futures
import dataclasses
from collections.abc import Callable, Iterable
from typing import Any

import dthreading
from dthreading import queue
from dthreading.wire.limits import PART_BYTES
from tests.internals import status_of
from tests.system.situations import interrupts
from tests.system.situations.table import Row, Stopped, Subject, Use
from tests.system.situations.trials import Trial


class Permits:
    """A semaphore that has one more permit than its row says, so that the uses find as many free ones as ever."""

    def __init__(self, row: Row) -> None:
        self._row = row
        self._value = 1 + (row.arguments[0] if row.arguments else 1)
        self.arguments = [self._value]

    def state(self, semaphore: Any) -> Any:
        return self._row.state(semaphore)

    def count_taken(self, semaphore: Any) -> int:
        return self._value - semaphore._value

    def take(self, semaphore: Any) -> None:
        assert semaphore.acquire(blocking=False)

    def give_back(self, semaphore: Any) -> None:
        semaphore.release()


class Tasks:
    """A queue, whose state leaves out the other thread's unfinished task."""

    def __init__(self, row: Row) -> None:
        self._row = row
        self.arguments = row.arguments

    def state(self, jobs: Any) -> Any:
        size, unfinished, *rest = self._row.state(jobs)
        return size, unfinished - 1, *rest

    def count_taken(self, jobs: Any) -> int:
        status = status_of(jobs)
        return status.unfinished - status.size

    def take(self, jobs: Any) -> None:
        jobs.clear()  # it may be full
        jobs.put_nowait(0)
        jobs.get_nowait()

    def give_back(self, jobs: Any) -> None:
        jobs.task_done()


def why_no_other_holder(subject: Subject) -> str:
    row = subject.row
    if row.is_async:
        return "Ctrl-C reaches a task as a cancellation"
    if subject.is_private or not issubclass(row.cls, dthreading.Semaphore | queue.Queue):
        return "only the permits and tasks of shared objects are counted"
    return ""


def with_large_item(subject: Subject) -> Subject:
    """Add the get of an item that is fetched in parts to the uses of the row `Queue`."""
    row = subject.row
    if row.label != "Queue":
        return subject
    large = bytes(PART_BYTES + 1)
    use = Use(lambda x: x.get(), given=lambda x: x.put(large), returns=large, leaves=(0, 1), stopped=Stopped.UNDONE)
    return Subject(dataclasses.replace(row, uses=[*row.uses, use]), is_private=False)


def _is_lost(give_back: Callable[[], object]) -> bool:
    try:
        give_back()
    except dthreading.LockLost:
        return True
    return False


def check_interrupted(subject: Subject, end_session: Callable[[], object], skipped: Iterable[str] = ()) -> list[str]:
    """As `interrupts.check_interrupted`. After the session's end, exactly what the process has taken is lost."""
    row = subject.row
    kind = Permits(row) if issubclass(row.cls, dthreading.Semaphore) else Tasks(row)

    def make(*arguments: Any, **keywords: Any) -> Any:
        made = row.make(*arguments, **keywords)
        holder.submit(kind.take, made).result()
        return made

    async def check_outcome(trial: Trial, interrupt: interrupts.Interrupt) -> None:
        await interrupts.check_outcome(trial, interrupt)
        used = trial.used
        await trial.state()  # which waits until the interrupted call is undone
        own_count = kind.count_taken(used) - 1
        end_session()
        own_losses = [_is_lost(lambda: kind.give_back(used)) for _ in range(own_count)]
        assert all(own_losses), "the interrupted thread is not told of its loss"
        assert _is_lost(lambda: holder.submit(kind.give_back, used).result()), (
            "the other thread is not told of its loss"
        )
        kind.take(used)
        # A thread that has taken nothing gives back the earliest on record, which is a lost one if any is left.
        assert not _is_lost(lambda: bystander.submit(kind.give_back, used).result()), "too many were on record"
        assert kind.count_taken(used) == 0

    uses = [use for use in row.uses if not use.is_alone]
    with_holder = dataclasses.replace(row, make=make, state=kind.state, arguments=kind.arguments, uses=uses)
    # Looked up only here, since one situation imports this module after the main thread has ended, when that fails.
    pool = concurrent.futures.ThreadPoolExecutor
    with pool(1) as holder, pool(1) as bystander:
        return interrupts.check_interrupted(Subject(with_holder, is_private=False), skipped, check_outcome)
