# SPDX-License-Identifier: Apache-2.0
"""Moves the items that have used up `max_deliveries` to a second queue, and back.

This *failed queue* is an ordinary Queue whose name is the original's with FAILED_SUFFIX added. It is made when the
first item fails, and records why each item has failed.

An item leaves one queue only after the other has taken it. So if a bug breaks either queue meanwhile, the one that
survives loses nothing. The failed queue's code runs under `blaming`, which from BLAME_SINCE on puts that queue into
quarantine and goes on after the block. Its `fault` then tells that the step has failed.

Replicas of two releases apply the same log. So a change of the order of replies, serials or large items, which
snapshots list in order, needs a new machine version.

The functions at the end reserve the name of the failed queue, so that no other kind of object takes it.
"""

from collections.abc import Iterable
from itertools import groupby
from typing import Final, NamedTuple, Protocol, cast

from dthreading.wire import refusal_texts
from dthreading.wire.kinds.queue_rules import FAILED_ARGUMENTS, FAILED_SUFFIX
from dthreading.wire.messages import Attach
from dthreading.wire.versions import JOBS_SINCE
from replicas.migration.versions import FAILURES_SINCE
from replicas.objects.base import Caller, Parked, Refused, Replicated, Services, WaitQueue, blaming
from replicas.objects.clock import SOON, WORK_AT_ONCE
from replicas.objects.large_items import IN_QUEUE
from replicas.objects.queues.contents import QueueContents
from replicas.objects.queues.entries import UNKNOWN_PRIORITY, FailureRecord, Priority, QueueEntry
from replicas.objects.queues.getters import Getters
from replicas.objects.queues.labels import Label
from replicas.objects.queues.putters import Putters

_FAILED_KIND: Final = "Queue"
"""The kind of every failed queue, whatever the kind of the original."""


class ReturnCause(NamedTuple):
    """Why items return to their queue, and from which session. It is recorded if this was their last delivery."""

    reason: str
    session: int


class _FailedQueue(Protocol):
    """The parts of a `Queue` that are used here. That class imports this module, so it cannot be imported itself."""

    contents: QueueContents
    getters: Getters
    putters: Putters


class FailedItems:
    """A queue's link to the queue of its failed items."""

    __slots__ = ("_contents", "_getters", "retriers", "retrying")

    def __init__(self, contents: QueueContents, getters: Getters) -> None:
        self._contents = contents
        self._getters = getters
        self.retrying = 0
        """How many failed items have yet to move back."""
        self.retriers = WaitQueue(contents.owner)
        """The callers of `retry_failed` that wait until `retrying` is 0. Each payload is the caller's count of items.
        """

    def find(self) -> _FailedQueue | None:
        """Returns the queue of the failed items; None if it does not exist, or its name belongs to something else."""
        queue = self._contents.owner
        failed = queue.machine.find(queue.namespace, queue.name + FAILED_SUFFIX)
        if failed is None or failed.kind != _FAILED_KIND or failed.fault is not None:
            return None
        return cast("_FailedQueue", failed)

    def _make_if_missing(self) -> None:
        queue = self._contents.owner
        name = queue.name + FAILED_SUFFIX
        if queue.machine.find(queue.namespace, name) is not None:
            return
        try:
            failed = queue.machine.make(queue.namespace, name, _FAILED_KIND, FAILED_ARGUMENTS, queue.lifetime)
        except Refused:
            return  # the name is too long
        failed.is_temporary = queue.is_temporary

    def set_aside(self, entries: list[QueueEntry], cause: ReturnCause, *, is_final: bool = False) -> list[QueueEntry]:
        """Moves the entries that have used up their deliveries to the failed queue, and returns the others.

        With `is_final`, all have. Those that the failed queue cannot take are returned too, so that none is lost.
        """
        contents = self._contents
        max_deliveries = 1 if is_final else contents.options.max_deliveries
        if not max_deliveries:
            return entries
        exhausted = [entry for entry in entries if contents.history.returns_of(entry) >= max_deliveries]
        if not exhausted:
            return entries
        self._make_if_missing()
        failed = self.find()
        if failed is None:
            return entries
        moved = self._move_out(exhausted, failed, cause)
        serials = frozenset(entry.serial for entry in moved)
        return [entry for entry in entries if entry.serial not in serials]

    def require(self) -> _FailedQueue:
        """Returns the failed queue, and makes it if necessary. Raises Refused if that queue cannot be used."""
        self._make_if_missing()
        if (failed := self.find()) is None:
            raise Refused("value", f"the queue of the failed items of {self._contents.owner.name!r} cannot be used")
        return failed

    def fail_pending(self, item_id: bytes, cause: ReturnCause) -> None:
        """Moves the waiting or delayed item with that id, which must exist, to the failed queue."""
        contents = self._contents
        failed = self.require()
        entry = contents.use_labels().take_out(item_id)
        assert entry is not None
        contents.count_failures(1)
        if not self._move_out([entry], failed, cause):
            raise RuntimeError("the queue of the failed items broke")  # a quarantine is better than a lost item

    def _move_out(self, exhausted: list[QueueEntry], failed: _FailedQueue, cause: ReturnCause) -> list[QueueEntry]:
        """Puts the entries into the failed queue, and ends their tasks in this one.

        Returns the entries that have moved, which are all unless the failed queue breaks.
        """
        contents = self._contents
        failed_queue = failed.contents.owner
        contents.machine.touch(failed_queue)
        if contents.machine.limits.machine_version >= FAILURES_SINCE:
            with blaming(failed_queue):
                self._record_failures(exhausted, failed, cause)
            if failed_queue.fault is not None:
                return []
        moved = []
        for entry in exhausted:
            with blaming(failed_queue):
                contents.large_items.share(entry.item, failed.contents.large_items)
                # `enqueue` accepts the item even if the failed queue is full or shut down.
                if label := _label_of(contents, entry):
                    _add_failed(failed, label, entry)
                else:
                    failed.putters.enqueue(priority=None, item=entry.item, putter=entry.putter)
            if failed_queue.fault is not None:
                break
            contents.large_items.drop(entry.item)
            moved.append(entry)
            if label and contents.result_waiters:  # a getter of the failed queue may have taken it already
                attempts = contents.history.returns_of(entry)
                contents.result_waiters.answer(label.id, ("failed", b"", cause.reason, attempts, label.lane))
        contents.machine.queue_counts.puts[failed_queue.number] -= len(moved)  # they count as failures instead
        contents.history.forget(moved)
        if contents.labels is not None:
            contents.labels.forget(moved)
        contents.finish_tasks(len(moved))
        return moved

    def _record_failures(self, exhausted: list[QueueEntry], failed: _FailedQueue, cause: ReturnCause) -> None:
        """Records the failures under the serials that the entries are about to get in `failed`.

        The clock is current only in `on_time`, so an alarm is set to fill in their times.
        """
        contents = self._contents
        worker = contents.machine.label_of(cause.session)
        for serial, entry in enumerate(exhausted, failed.contents.serial + 1):
            failure = FailureRecord(cause.reason, time_us=0, worker=worker, priority=entry.priority)
            failed.contents.history.record_failure(serial, failure)
            label = _label_of(contents, entry)
            if label and label.id and contents.machine.limits.machine_version >= JOBS_SINCE:
                failed.contents.history.record_error(serial, contents.history.returns_of(entry), cause.reason)
        failed.contents.origin = (contents.owner.kind, contents.owner.arguments)
        contents.machine.clock.set_alarm(failed.contents.owner.number, SOON)

    def has(self, item_id: bytes) -> bool:
        """Whether an item with that id has failed."""
        failed = self.find()
        labels = None if failed is None else failed.contents.labels
        return labels is not None and labels.pending(item_id) is not None

    def remove(self, item_id: bytes, *, retries: bool = False) -> bool:
        """Removes the failed item with this id, and returns whether there was one.

        With `retries`, the item moves back into the original queue.
        """
        if not self.has(item_id):
            return False
        failed = self.find()
        assert failed is not None
        machine = self._contents.machine
        machine.touch(failed.contents.owner)
        machine.pin(failed.contents.owner)
        taken: list[QueueEntry] = []
        with blaming(failed.contents.owner):
            taken += filter(None, [failed.contents.use_labels().take_out(item_id)])
        if retries:
            self._put_again(taken, failed)
        with blaming(failed.contents.owner):
            failed.contents.forget(taken)
            failed.putters.items_removed(1)
        machine.unpin(failed.contents.owner)
        return True

    # --- moving failed items back

    def retry(self, call: Caller, most: int) -> int | Parked:
        """Starts moving up to `most` failed items back, or all if `most` is negative.

        Returns their number if they could be moved at once, and otherwise parks the caller.
        """
        count = 0
        if failed := self.find():
            count = max(0, failed.contents.size - self.retrying)
        if most >= 0:
            count = min(count, most)
        self.retrying += count
        self.retry_some(WORK_AT_ONCE)
        if not self.retrying:
            return count
        self._contents.machine.clock.set_alarm(self._contents.owner.number, SOON)
        return call.park(self.retriers, count)

    def retry_some(self, work: int) -> None:
        """Moves items back for `work` units of `WORK_AT_ONCE`, and answers the `retriers` after the last item."""
        failed = self.find()
        if failed is not None and not self._contents.is_shutdown:
            most = self._contents.ready.items_for(work, are_labelled=failed.contents.labels is not None)
            count = min(self.retrying, failed.contents.size, most)
            self.retrying -= self._move_back(failed, count)
            if self.retrying and failed.contents.size:
                return  # the queue's next `on_time` continues
        self._finish_retry()

    def _finish_retry(self) -> None:
        """Answers each waiting caller with the number of its items that have moved back.

        Items are missing if getters of the failed queue took them first, if that queue broke, or if this one was shut
        down. The shortfall is subtracted from the answers in order.
        """
        missing = self.retrying
        self.retrying = 0
        for waiter in self.retriers.unpark_all():
            requested = waiter.payload
            waiter.answer(max(0, requested - missing))
            missing = max(0, missing - requested)

    def _move_back(self, failed: _FailedQueue, count: int) -> int:
        """Puts the first `count` failed items into this queue as new tasks, regardless of `maxsize`.

        Returns how many have moved, which is `count` unless the failed queue breaks.
        """
        failed_queue = failed.contents.owner
        taken: list[QueueEntry] = []
        with blaming(failed_queue):
            taken = failed.contents.ready.peek(count)  # all are in its `store`, since a FIFO queue postpones none
        self._put_again(taken, failed)
        self._getters.serve()
        # Unpinning lets the registry drop the failed queue if it has become empty and unused.
        self._contents.machine.pin(failed_queue)
        with blaming(failed_queue):
            for _ in taken:
                failed.contents.ready.store.pop()
            failed.contents.uncount_bytes(taken)
            failed.contents.forget(taken)
            failed.putters.items_removed(len(taken))
        self._contents.machine.unpin(failed_queue)
        return len(taken)

    def _put_again(self, taken: list[QueueEntry], failed: _FailedQueue) -> None:
        """Stores entries of the failed queue in this one, with new serials and their former priorities."""
        contents = self._contents
        for item in dict.fromkeys(entry.item for entry in taken):  # a repeated reference must not reorder the rows
            failed.contents.large_items.share(item, contents.large_items)
        for is_plain, entries in groupby(taken, lambda entry: _label_of(failed.contents, entry) is None):
            (self._put_plain if is_plain else self._put_labelled)(entries, failed)

    def _put_labelled(self, taken: Iterable[QueueEntry], failed: _FailedQueue) -> None:
        """Puts failed items back with their ids and former lanes. An item is dropped if its id is in use again."""
        labels = self._contents.use_labels()
        for entry in taken:
            label = _label_of(failed.contents, entry)
            assert label is not None
            # It may have been put again while a getter of the failed queue had it.
            if labels.state(label.id) or self._contents.done_status(label.id):
                self._contents.large_items.drop(entry.item)
            else:
                lane, limit = label.former or (b"", 1)
                priority = self._former_priority(failed, entry)
                if priority == UNKNOWN_PRIORITY:  # a snapshot can hold that only in the tail of unlabelled items
                    priority = self._contents.check_priority(None)
                labels.add(Label(label.id, lane, limit), priority, entry.item, entry.putter)

    def _put_plain(self, taken: Iterable[QueueEntry], failed: _FailedQueue) -> None:
        """Puts failed items back that have neither an id nor a lane."""
        contents = self._contents
        entries = []
        for entry in taken:
            contents.count_puts(1)  # advances `contents.serial`
            entries.append(QueueEntry(self._former_priority(failed, entry), contents.serial, entry.item, entry.putter))
            contents.set_holder(entry.item, IN_QUEUE)
        contents.count_bytes(entries)
        if contents.ready.has_priorities:  # unlike `extend`, `put_back` accepts priorities that cannot be compared
            contents.ready.put_back(entries, contents.machine.limits.machine_version)
        else:
            contents.ready.store.extend(entries)

    def _former_priority(self, failed: _FailedQueue, entry: QueueEntry) -> Priority:
        """Returns the priority that a failed item had in this queue, or UNKNOWN_PRIORITY if none was recorded."""
        if not self._contents.ready.has_priorities:
            return None
        failure = failed.contents.history.failure_of(entry)
        if failure is None or failure.priority is None:
            return UNKNOWN_PRIORITY
        return failure.priority


def _label_of(contents: QueueContents, entry: QueueEntry) -> Label | None:
    return None if contents.labels is None else contents.labels.get(entry.serial)


def _add_failed(failed: _FailedQueue, label: Label, entry: QueueEntry) -> None:
    """Puts a labelled item into the failed queue, where it has its id and no lane."""
    labels = failed.contents.use_labels()
    is_replaced = labels.remove(label.id)
    labels.add(Label(label.id, b"", 0, former=(label.lane, label.limit)), None, entry.item, entry.putter)
    if is_replaced:
        failed.contents.finish_tasks(1)
    failed.getters.serve()


# --- Reserving the name of the failed queue


def is_failed_name(machine: Services, namespace: str, name: str) -> bool:
    """Whether the failed items of an existing queue go to that name."""
    if not name.endswith(FAILED_SUFFIX):
        return False
    origin = machine.find(namespace, name.removesuffix(FAILED_SUFFIX))
    return origin is not None and has_max_deliveries(origin.kind, origin.arguments)


def check_failed_name(machine: Services, wanted: Attach, existing: Replicated | None) -> None:
    """Refuses an `Attach` after which the name of a queue's failed items would be too long, or taken.

    `existing` is the object that has the wanted name, or None if there is none yet. Only a new conflict is refused, so
    two objects that conflict already remain usable.
    """
    if machine.limits.machine_version < FAILURES_SINCE:
        return
    namespace = wanted.namespace
    if existing is None and is_failed_name(machine, namespace, wanted.name):
        _check_kind(namespace, wanted.name, wanted.kind)
    if not has_max_deliveries(wanted.kind, wanted.arguments):
        return
    name = wanted.name + FAILED_SUFFIX
    _check_length(machine, name, "a queue with max_deliveries")
    other = machine.find(namespace, name)
    if other is not None and not is_failed_name(machine, namespace, name):
        _check_kind(namespace, name, other.kind)


def check_name_is_usable(queue: Replicated) -> None:
    """Refuses a `Fail` whose items have nowhere to go. A queue without `max_deliveries` has not reserved the name."""
    name = queue.name + FAILED_SUFFIX
    _check_length(queue.machine, name, "a queue whose items fail")
    other = queue.machine.find(queue.namespace, name)
    if other is not None and other.kind != "Queue":
        raise Refused("value", f"failed items go to a Queue named {name!r}, but that is a {other.kind}: rename one")


def _check_length(machine: Services, name: str, whose: str) -> None:
    limit = machine.limits.name_bytes_max
    if len(name.encode()) > limit:
        what = f"the name of {whose}, with {FAILED_SUFFIX!r} added,"
        raise Refused("limit", f"{what} has more than {limit} bytes (name_bytes_max)")


def has_max_deliveries(kind: str, arguments: tuple[object, ...]) -> bool:
    """Returns whether a kind and its arguments describe a queue whose items can fail. They need not be valid."""
    match arguments:
        case (_, _, max_deliveries, *_) if kind.endswith("Queue"):
            return bool(max_deliveries)
    return False


def _check_kind(namespace: str, name: str, kind: str) -> None:
    """Raises Refused unless an object of this kind can hold failed items, which only a plain `Queue` can."""
    if kind != "Queue":
        subject, queue = f"{name!r} in namespace {namespace!r}", repr(name.removesuffix(FAILED_SUFFIX))
        conflict = refusal_texts.FAILED_ITEMS_NAME.format(subject=subject, kind=kind, queue=queue)
        raise Refused("mismatch", f"{conflict}, which has max_deliveries")
