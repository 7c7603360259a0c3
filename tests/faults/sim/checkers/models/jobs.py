# SPDX-License-Identifier: Apache-2.0
"""The model of a queue's results, and of stopping its jobs, as docs/reference-queues.md states their rules."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from unittest.mock import ANY

from tests.faults.sim.checkers.models.base import Caller, Raises
from tests.faults.sim.checkers.models.labels import Label

if TYPE_CHECKING:
    from tests.faults.sim.checkers.models.queues import SimpleQueue

SECOND_US = 1_000_000


@dataclass(slots=True)
class Done:
    """A finished job. Its time is a later reading of the clock, of which the queue uses one in a second."""

    status: tuple[Any, ...]
    at_us: int | None = None


class Jobs:
    """The jobs of one queue. The queue passes the operations that begin with `do_` on to this class."""

    def __init__(self, queue: SimpleQueue) -> None:
        self._queue = queue
        self.done: dict[bytes, Done] = {}
        self.errors: dict[int, tuple[int, str]] = {}
        """The last failed attempt of an item and its reason, by the number of the put."""
        self.replacing = b""
        self.waiters = queue.line()
        self._dated_us: int | None = None
        self._has_news = False
        """Whether a job has ended since `_dated_us`, even if its result has been replaced."""

    def _saw(self, what: str) -> None:
        self._queue.reference.seen.append(f"jobs: {what}")

    @property
    def _keep_us(self) -> int:
        return int(sum(self._queue.arguments[5:]) * SECOND_US)

    @property
    def is_checked(self) -> bool:
        """Whether each status is compared after every entry. That is slow, so only queues with results do it."""
        return bool(self._keep_us)

    def do_job_status(self, caller: Caller | None, job_id: bytes) -> Any:
        queue = self._queue
        if state := queue.labels.state(job_id):
            number = queue.labels.running(job_id) or queue.labels.pending(job_id)[1]
            attempts, error = self.errors.get(number, (0, None))
            if former := queue.former_labels.get(number):
                return "failed", b"", error, attempts, former.lane
            return state, b"", error, queue.returns.get(number, 0) + (state == "running"), queue.labels.of[number].lane
        if job_id in self.done:
            return self.done[job_id].status
        failed = queue._failed_with(job_id)
        return failed and failed.jobs.do_job_status(None, job_id)

    def do_job_result(self, caller: Caller, job_id: bytes, blocking: bool, thread: int) -> Any:
        if not self._queue.labels.state(job_id):
            return self.do_job_status(caller, job_id)
        if not self._keep_us:
            raise Raises("value")
        return blocking and self._queue.park(caller, self.waiters, thread, job_id)

    def do_block_job(self, caller: Caller, block: int) -> Any:
        queue = self._queue
        for handed in queue.handed:
            if (handed.session, handed.block) == (caller.session, block):
                label = queue.labels.of.get(handed.item[1], Label())
                return label.id, label.lane, queue.returns.get(handed.item[1], 0) + 1, ANY  # `shows` checks the fence
        raise Raises("lock_lost")

    def wake(self) -> None:
        """Answer the callers whose jobs have ended."""
        for waiting in list(self.waiters):
            if waiting.data != self.replacing and not self._queue.labels.state(waiting.data):
                status = self.do_job_status(None, waiting.data)
                self._saw(f"a waiter has learnt that its job is {status[0] if status else 'gone'}")
                waiting.leave()
                self._queue.told(waiting, status)

    def keep(self, items: list[Any], outcome: bytes | str = b"") -> None:
        """Keep the ids of running items that are done."""
        queue = self._queue
        for _, number, _ in items:
            label = queue.labels.of.get(number, Label())
            if self._keep_us and label.id and not queue.labels.pending(label.id):
                result, error = (outcome, None) if isinstance(outcome, bytes) else (b"", outcome)
                self.done[label.id] = Done(("done", result, error, queue.returns.get(number, 0) + 1, label.lane))
                self._has_news = True

    def time_passed(self) -> None:
        reference = self._queue.reference
        is_due = self._dated_us is None or reference.now_us >= self._dated_us + SECOND_US
        if is_due and self._has_news and self.done:
            self._dated_us, self._has_news = reference.now_us, False
        for job_id, done in list(self.done.items()):
            if done.at_us is None and is_due:
                done.at_us = reference.now_us
            if done.at_us is not None and done.at_us + self._keep_us <= reference.now_us:
                self._saw("a result has expired")
                reference.touched.add(self._queue.key)
                del self.done[job_id]

    def do_fail_item(self, caller: Caller, job_id: bytes, reason: str) -> bool:
        queue = self._queue
        state = queue.labels.state(job_id)
        if not state:
            return False
        self._saw(f"a {state} job was failed")
        holder = next((one for one in queue.handed if one.item[1] == queue.labels.running(job_id)), None)
        if holder is None:
            queue._fail([queue.labels.take_out(job_id)], reason)
        elif not holder.block:
            raise Raises("value")
        else:
            batch = [one for one in queue.handed if (one.session, one.block) == (holder.session, holder.block)]
            queue.handed = [one for one in queue.handed if one not in batch]
            queue.reference.sessions[holder.session].stopped.add(holder.block)
            if queue.labels.pending(job_id):
                queue.labels.ended([holder.item])
                queue._fewer(1)
                queue._fail([queue.labels.take_out(job_id)], reason)
            else:
                queue._count_returns([holder], reason)
                queue._back([holder.item], [holder], is_final=True)
            queue._back([one.item for one in batch if one is not holder])
            queue._perhaps_nothing(holder.session)
        queue._settle()
        return True

    def do_finish_block(self, caller: Caller, block: int, taken_in: int, outcome: bytes | str) -> None:
        was_stopped = block in self._queue.reference.sessions[self._queue._taker(caller, taken_in)].stopped
        self._queue.do_end_block(caller, block, taken_in, True, outcome=outcome)
        if was_stopped:
            self._saw("the result of a stopped job was refused")
            raise Raises("lock_lost")

    def do_retry_item(self, caller: Caller, job_id: bytes) -> bool:
        queue = self._queue
        queue.do_retry_failed(caller, 0)
        failed = queue._failed_with(job_id)
        if failed is not None:
            self._saw("one job was retried")
            _, number, body = failed.labels.pending(job_id)
            queue._remove_failed(job_id)
            queue._store(failed.priorities.get(number), body, label=failed.former_labels.get(number))
        queue._settle()
        return failed is not None
