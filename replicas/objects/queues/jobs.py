# SPDX-License-Identifier: Apache-2.0
"""Finds, finishes and stops a queue's *jobs*, which are its items with an id.

A worker runs a job inside a *block*, which is a `with queue.task():` statement that a token identifies. A running job
can be stopped while its worker is paused or hangs. That worker may go on later, when another one is already repeating
the job. For example, it may then write a balance that it computed before the pause. Ending its session would prevent
that, but would also take away its locks and its other jobs.

So the worker's session remembers the *stopped block* until the worker ends that block. Each change that is made inside
a block names it (`Call.blocks`), and the machine refuses a change that names a stopped one. The machine checks this
when the call arrives. A call that was already waiting when its block was stopped, such as a put into a full queue, can
still take effect.
"""

from typing import Final

from dthreading.wire.kinds.queue_items import RESULT_BYTES_MAX, RESULT_NOT_KEPT, WireStatus
from dthreading.wire.kinds.queue_rules import REASON_CHARS_MAX
from replicas.objects.base import Refused
from replicas.objects.queues.contents import QueueContents
from replicas.objects.queues.entries import Entries, QueueEntry
from replicas.objects.queues.failed_items import FailedItems, ReturnCause, check_name_is_usable
from replicas.objects.queues.labels import Label
from replicas.objects.queues.results import FinishedJob
from replicas.objects.queues.simple_queue import Redelivery

STOPPED_BLOCKS_MAX: Final = 10_000
"""The most stopped blocks that one session has not ended. No quota counts their memory, so it needs this bound."""

_NO_LABEL: Final = Label(b"", b"", 0)


class Jobs:
    """The part of a `Queue` that acts on single jobs. After each change, the caller must call `Queue.settle`."""

    __slots__ = ("_contents", "_failed", "_redelivery")

    def __init__(self, contents: QueueContents, redelivery: Redelivery, failed: FailedItems) -> None:
        self._contents = contents
        self._redelivery = redelivery
        self._failed = failed

    def status(self, job_id: bytes) -> WireStatus | None:
        """Returns the status of the job with this id, or None if there is none."""
        contents = self._contents
        labels = contents.labels
        if labels is not None and (state := labels.state(job_id)):
            serial = labels.running(job_id) or labels.pending(job_id) or 0
            if _label_of(contents, serial).former:  # this queue holds the failed items of another
                return _failed_status(contents, serial)
            attempts = contents.history.returns.get(serial, 0) + (state == "running")
            return state, b"", contents.history.last_error(serial)[1], attempts, _label_of(contents, serial).lane
        if status := contents.done_status(job_id):
            return status
        failed = self._failed.find()
        if failed is None or not self._failed.has(job_id):
            return None
        return _failed_status(failed.contents, failed.contents.use_labels().pending(job_id) or 0)

    def describe(self, session: int, block: int) -> tuple[bytes, bytes, int, int]:
        """Returns the id, lane, attempt and fence of the first item of a block."""
        for delivery in self._contents.deliveries.of_block(session, block):
            entry = next(iter(delivery.entries))
            label = _label_of(self._contents, entry.serial)
            return label.id, label.lane, self._contents.history.returns_of(entry) + 1, delivery.fence
        raise Refused("lock_lost", "the caller's job was stopped, or is done already")

    def keep_results(self, entries: Entries, outcome: bytes | str) -> None:
        """Records that these running items are done. `outcome` is their result, or a text that says why it is missing.

        A job that a newer item is about to replace leaves no result, since its id is still in use.
        """
        contents = self._contents
        if contents.labels is None or not (keep_s := contents.options.keep_results):
            return
        if outcome and isinstance(outcome, bytes) and (len(outcome) > RESULT_BYTES_MAX or len(entries) > 1):
            outcome = f"{RESULT_NOT_KEPT}it exceeds RESULT_BYTES_MAX, or was given for a batch"
        value, error = (outcome, None) if isinstance(outcome, bytes) else (b"", outcome[:REASON_CHARS_MAX])
        for entry in entries:
            label = _label_of(contents, entry.serial)
            if label.id and not contents.labels.pending(label.id):
                job = FinishedJob(label.id, label.lane, contents.history.returns_of(entry) + 1, error)
                contents.use_results().add(job, value, keep_s)

    # --- stopping

    def fail(self, job_id: bytes, cause: ReturnCause) -> bool:
        """Moves the waiting, delayed or running job to the failed items. Returns whether there was one.

        A running job is stopped together with its whole block. The block's other items go back to the queue, and use up
        no delivery.

        A running job may have a *replacement*, a newer item with the same id that waits for it to end. The running item
        is then discarded, and the replacement moves to the failed items instead.
        """
        contents = self._contents
        labels = contents.labels
        if labels is None or not labels.state(job_id):
            return False
        check_name_is_usable(contents.owner)
        if serial := labels.running(job_id):
            session, delivery = contents.deliveries.find(serial)
            if not delivery.is_block:
                raise Refused("value", "a job that was taken with get() cannot be stopped: take it with task()")
            self._failed.require()  # first, so that a refusal changes nothing
            entries = self._take_from_block(session, delivery.thread, cause.reason)
            stopped = [entry for entry in entries if entry.serial == serial]
            if labels.pending(job_id):  # it has a replacement
                contents.forget(stopped)
                contents.finish_tasks(1)
                self._failed.fail_pending(job_id, cause)
            else:
                self._redelivery.reject(stopped, cause._replace(session=session))
            self._redelivery.postpone([entry for entry in entries if entry.serial != serial], delay_us=0)
            contents.release_if_done(session)
        else:
            self._failed.fail_pending(job_id, cause)
        return True

    def stop_block(self, block: int, cause: ReturnCause) -> None:
        """Stops a block of the session in `cause`, if it is open. Its items are retried, as after an error."""
        if self._contents.deliveries.is_open(cause.session, block):
            self._redelivery.retry(self._take_from_block(cause.session, block, cause.reason), cause)
            self._contents.release_if_done(cause.session)

    def _take_from_block(self, session: int, block: int, reason: str) -> list[QueueEntry]:
        """Marks an open block as stopped, and returns its items."""
        contents = self._contents
        stopped = contents.machine.stopped_blocks(session)
        assert stopped is not None, "only a live session has deliveries"
        if len(stopped) >= STOPPED_BLOCKS_MAX:
            raise Refused("limit", f"the job's worker has {len(stopped)} stopped jobs (STOPPED_BLOCKS_MAX): end it")
        # A worker that is still fetching a large item has not entered its block. It will take the next item with the
        # same token, so that token must not be marked as stopped.
        has_begun = not all(delivery.is_being_fetched for delivery in contents.deliveries.of_block(session, block))
        entries = list(contents.deliveries.end_block(session, block))
        contents.uncount_bytes(entries)
        if has_begun:
            job_id = _label_of(contents, entries[0].serial).id if len(entries) == 1 else b""
            contents.machine.touch_session(session)
            stopped[block] = f"job {job_id.decode(errors='replace')!r}: {reason}" if job_id else reason
        return entries

    def end_stopped(self, session: int, block: int) -> str | None:
        """Forgets a stopped block that its worker has ended. Returns why it was stopped, or None if it was not."""
        contents = self._contents
        stopped = contents.machine.stopped_blocks(session)
        if not stopped or block not in stopped:
            return None
        contents.machine.touch_session(session)
        # The worker may have taken more items with this token since the stop. They go back to the queue.
        if entries := contents.deliveries.end_block(session, block):
            contents.uncount_bytes(entries)
            self._redelivery.postpone(entries, delay_us=0)
        return stopped.pop(block)


def _failed_status(failed: QueueContents, serial: int) -> WireStatus:
    """Returns the status of the job with this serial in a queue of failed items."""
    attempts, error = failed.history.last_error(serial)
    if error is None and serial in failed.history.failures:  # the job failed before the group recorded errors
        error, *_ = failed.history.failures[serial]
    lane, _ = _label_of(failed, serial).former or (b"", 0)
    return "failed", b"", error, attempts, lane


def _label_of(contents: QueueContents, serial: int) -> Label:
    return (None if contents.labels is None else contents.labels.get(serial)) or _NO_LABEL
