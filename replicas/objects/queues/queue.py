# SPDX-License-Identifier: Apache-2.0
"""Queue, LifoQueue and PriorityQueue: the operations for options, tasks, delays, jobs, failed items and `peek`.

The base class `SimpleQueue` has the puts and gets, and creates the parts `contents`, `putters`, `getters` and
`redelivery`. Read `simple_queue.py` first.

A *block* is a client's `with queue.task():` statement, identified by a token. An item that has used up `max_deliveries`
has *failed*, and moves to a second queue (see `failed_items.py`). The argument `taken_in` is the session that got an
item, or 0 for the caller's own: a client may have opened a new session since.

The options of a queue can change while it exists. An option is identified by its *position* in `QueueOptions`.
`maxsize` and `redeliver` follow the rules of `Resizable`. The *retry options* are `max_deliveries`, the retry delays
and `keep_results`. They may change even while other processes use them, by the rules that `FormerOptions` explains.

`QueueDraft` is a queue's part of a transaction.
"""

# ruff: noqa: ARG002 - operations and hooks have fixed signatures

from collections.abc import Callable, Iterable
from functools import cached_property, partial
from itertools import chain, groupby
from typing import Any, Final, NamedTuple, Protocol, Self

from dthreading.wire import refusal_texts
from dthreading.wire.identifiers import EDITS, flags_of
from dthreading.wire.kinds import containers as verbs
from dthreading.wire.kinds.queue_items import (
    BATCH_ITEMS_MAX,
    ENDED_STATES,
    LABELLED_BATCH_MAX,
    WireLabel,
    WireStatus,
    is_item_ref,
)
from dthreading.wire.kinds.queue_rules import (
    FAILED_SUFFIX,
    KEEP_RESULTS,
    MAX_DELIVERIES,
    REASON_CHARS_MAX,
    REDELIVER,
    RETRY_OPTIONS,
    QueueOptions,
)
from dthreading.wire.limits import DELAY_US_MAX
from dthreading.wire.messages import Attach
from dthreading.wire.versions import COMPARED_IDS_SINCE, INTERRUPTED_TASKS_SINCE, JOBS_SINCE
from replicas.migration.versions import (
    BATCHES_SINCE,
    CLEAN_DROPS_SINCE,
    CLOCK_SINCE,
    LABELS_SINCE,
    NOTES_SINCE,
    RETRY_OPTIONS_SINCE,
    STRICT_DELIVERIES_SINCE,
)
from replicas.objects.base import (
    PARKED,
    Blockers,
    Caller,
    Difference,
    Parked,
    Refused,
    Replicated,
    Services,
    Waiter,
    WaitQueue,
    operation,
)
from replicas.objects.clock import SOON
from replicas.objects.given_arguments import GivenValues
from replicas.objects.queues import several_queues, simple_queue
from replicas.objects.queues.contents import ITEM_BYTES, RETURN_BYTES, PeekedItem
from replicas.objects.queues.deliveries import COUNT, KEEP
from replicas.objects.queues.entries import Entries, Priority, QueueEntry, make_entry
from replicas.objects.queues.failed_items import FailedItems, ReturnCause, check_name_is_usable, is_failed_name
from replicas.objects.queues.jobs import Jobs
from replicas.objects.queues.labels import Label
from replicas.objects.queues.putters import incomparable
from replicas.objects.queues.results import ResultWaiters
from replicas.objects.queues.simple_queue import SimpleQueue
from replicas.objects.queues.sorted_store import Sorted
from replicas.objects.queues.stores import Lifo
from replicas.objects.resizable import LIMIT, Changes, Resizable, is_unnamed
from replicas.objects.transactions import INVALID, Transactional, TransactionDraft

REPLACED_MAX: Final = 48
"""The most values that a queue remembers: those of 16 deploys that each change all three options."""


class _Replacement(NamedTuple):
    """When a value was replaced, and by which session."""

    session: int
    slot: int
    time_us: int | None
    """The group's time at the next `Time` entry; None until that entry is applied."""


class FormerOptions:
    """The replaced option values of one queue. An instance is true if it has any.

    Old and new processes run side by side in a rolling deploy, but a queue has one value of each retry option. A take
    puts the taker's values in force. So does a put, but only where no running process gives the present value. Opening
    and reading change nothing.

    Without more, an old and a new worker would switch an option back and forth. So a replaced value is ignored when it
    comes from a process that began before it was replaced. An old process then changes nothing, even if it reconnects,
    while a rollback, whose processes are new, does.
    """

    __slots__ = ("_replaced", "were_in_use")

    def __init__(self) -> None:
        self._replaced: dict[tuple[int, object], _Replacement] = {}
        """The replacements by the option's position and former value, the oldest first."""
        self.were_in_use = False
        """Set by the queue when it replaces a value that a running process had given. The queue is then kept even while
        it is unused, since that process may reconnect with the old value.
        """

    def __bool__(self) -> bool:
        return bool(self._replaced)

    def add(self, position: int, value: object, session: int, slot: int) -> None:
        """Records that `session` has replaced an option's `value`, by the log entry in `slot`."""
        self._replaced.pop((position, value), None)  # so that it is inserted as the newest
        self._replaced[position, value] = _Replacement(session, slot, time_us=None)
        if len(self._replaced) > REPLACED_MAX:
            oldest = next(iter(self._replaced))
            del self._replaced[oldest]

    def date(self, now_us: int) -> None:
        """Stamps the replacements that have no time yet with `now_us`."""
        for key, replacement in self._replaced.items():
            if replacement.time_us is None:
                self._replaced[key] = replacement._replace(time_us=now_us)

    def has_changed(self, position: int) -> bool:
        """Whether a value of that option was replaced."""
        return any(changed == position for changed, _ in self._replaced)

    def is_outdated(self, position: int, value: object, session: int, machine: Services) -> bool:
        """Whether `value` is to be ignored: another session has replaced it since the process of `session` began.

        Once the replacement has a time, a later session whose process has no recorded start counts as a new process.
        """
        replacement = self._replaced.get((position, value))
        if replacement is None or replacement.session == session:
            return False
        if session < replacement.slot:  # a session's id is the slot that opened it
            return True
        if replacement.time_us is None:  # the clock has not moved since the replacement
            return True
        began_us = machine.start_of(session)
        return began_us is not None and began_us < replacement.time_us

    def dump(self) -> tuple[object, ...]:
        """Returns its state as plain values."""
        replaced = [(key, tuple(replacement)) for key, replacement in self._replaced.items()]
        return self.were_in_use, *replaced

    def load(self, state: tuple[Any, ...]) -> None:
        """The inverse of `dump`."""
        self.were_in_use, *replaced = state
        self._replaced = {key: _Replacement(*fields) for key, fields in replaced}


# --- Transactions


class _AddLabelled(Protocol):
    def __call__(self, label: WireLabel, priority: Priority, item: bytes, putter: int, delay_us: int) -> None: ...


class _Put(NamedTuple):
    priority: Priority
    item: bytes
    delay_us: int
    label: WireLabel | None


class QueueDraft(TransactionDraft):
    """The items that a session puts, and the block that it finishes.

    `finish` marks a block's items as done with an outcome, and `add_labelled` is that method of the queue.

    If the queue has any room, all items go in. A transaction with more items than `maxsize` could never happen
    otherwise.
    """

    def __init__(
        self, queue: SimpleQueue, session: int, finish: Callable[[int, bytes | str], None], add_labelled: _AddLabelled
    ) -> None:
        self._queue = queue
        self._session = session
        self._finish = finish
        self._add_labelled = add_labelled
        self._puts: list[_Put] = []
        self._needs_room = False
        self._ids: dict[bytes, None] = {}
        """The ids of `_puts`."""
        self._block: int | None = None
        self._outcome: bytes | str = b""

    def add(self, step: tuple[Any, ...]) -> None:
        queue = self._queue
        match step:
            case verbs.PUT, bytes(item), priority, int(delay_us):
                self._put(item, priority, delay_us, None)
                self._needs_room = True
            case verbs.PUT, bytes(item), priority, int(delay_us), sent if (
                queue.machine.limits.machine_version >= LABELS_SINCE
            ):
                label = queue.contents.check_label(sent)
                self._put(item, priority, delay_us, label)
                self._check_id(label)
            case verbs.FINISH, int(block) if self._block is None:
                if not queue.contents.deliveries.is_open(self._session, block):
                    reason = f"its items of {queue.kind} {queue.name!r} are done already, or went back"
                    raise Refused("lock_lost", f"the transaction did not happen: {reason}")
                self._block = block
            case verbs.FINISH, block, bytes() | str() as outcome if queue.machine.limits.machine_version >= JOBS_SINCE:
                self.add((verbs.FINISH, block))
                self._outcome = outcome
            case _:
                raise INVALID.fresh()

    def _put(self, item: bytes, priority: Priority, delay_us: int, label: WireLabel | None) -> None:
        queue = self._queue
        contents = queue.contents
        if is_item_ref(item) or not 0 <= delay_us <= DELAY_US_MAX:
            raise INVALID.fresh()
        if contents.is_shutdown:
            raise Refused("shutdown", f"the transaction did not happen: {queue.kind} {queue.name!r} was shut down")
        self._puts.append(_Put(contents.check_priority(priority), item, delay_us, label))

    def _check_id(self, label: WireLabel) -> None:
        """Refuses a duplicate. The id of an item that this transaction finishes is free."""
        item_id, _, _, replaces = label
        queue = self._queue
        labels = queue.contents.labels
        is_pending = item_id in self._ids or (labels is not None and bool(labels.pending(item_id)))
        running = None if labels is None else labels.running(item_id)
        is_running = running is not None and running not in self._finished
        if not replaces and (is_pending or is_running or queue.contents.done_status(item_id)):
            what = f"{queue.kind} {queue.name!r} has an item with the id {item_id.decode(errors='replace')!r}"
            raise Refused("conflict", f"the transaction did not happen: {what}. To replace it, pass replace=True")
        self._needs_room |= not is_pending
        if item_id:
            self._ids[item_id] = None

    @cached_property
    def _finished(self) -> frozenset[int]:
        """The serials of the items that the transaction finishes. The step that finishes them is always the first."""
        entries = self._queue.contents.deliveries.entries_of(self._session, self._block or 0)
        return frozenset(entry.serial for entry in entries)

    def check(self) -> None:
        if self._needs_room and self._queue.contents.is_full(self._session):
            self.wait_queue = self._queue.putters

    def apply(self) -> None:
        if self._puts:
            self._queue.apply_retry_options(self._session, takes=False)
        for label, puts in groupby(self._puts, lambda put: put.label):
            if label is None:
                self._apply_plain(puts)
                continue
            for put in puts:
                self._add_labelled(label, put.priority, put.item, self._session, put.delay_us)
        self._queue.getters.serve()
        if self._block is not None:  # last, or `join` would return before the items that the task has put are done
            self._finish(self._block, self._outcome)
        self._queue.settle()

    def _apply_plain(self, puts: Iterable[_Put]) -> None:
        contents = self._queue.contents
        by_delay: dict[int, list[_Put]] = {}
        for put in puts:
            by_delay.setdefault(put.delay_us, []).append(put)
        for delay_us, equally_delayed in by_delay.items():
            numbered = enumerate(equally_delayed, contents.serial + 1)
            entries = [make_entry((put.priority, serial, put.item, self._session)) for serial, put in numbered]
            contents.count_bytes(entries)
            if delay_us:
                contents.delay(entries, delay_us)
            else:
                contents.ready.add_due(entries)  # cannot fail: what cannot be compared goes to the tail
            contents.count_puts(len(entries))


# --- The queues


class Queue(SimpleQueue, Resizable, Transactional):
    """`queue.Queue`. Its arguments are `QueueOptions`."""

    kind = "Queue"
    parameters = (int, bool)
    parameter_names = QueueOptions._fields
    parameters_text = "its maxsize and whether it redelivers"
    item_bytes = ITEM_BYTES + RETURN_BYTES

    def __init__(self, machine: Services, *arguments: object) -> None:
        # The base class checks the types of the required arguments, and refuses any others. So retry options are
        # withheld from it if they are valid.
        base_arguments = arguments
        if _has_retry_options(arguments, machine.limits.machine_version):
            base_arguments = arguments[: len(self.parameters)]
        super().__init__(machine, *base_arguments)
        self.arguments = arguments  # including the retry options
        self._use_arguments()
        self.contents.maxsize = self.contents.options.maxsize
        self.former_options = FormerOptions()

        # Snapshots refer to wait queues by the order of their creation, and `FailedItems` creates one too.
        self.joiners = WaitQueue(self)
        self.failed = FailedItems(self.contents, self.getters)
        # `awaiting_owner` is younger than those two, which have their places in stored snapshots.
        self.queues = (*[waiters for waiters in self.queues if waiters is not self.awaiting_owner], self.awaiting_owner)
        self.jobs = Jobs(self.contents, self.redelivery, self.failed)
        self.result_waiters = ResultWaiters(self, self.jobs.status)
        # `SimpleQueue` has made `contents` and `redelivery` without these links, which it does not need itself.
        self.contents.joiners = self.joiners
        self.contents.result_waiters = self.result_waiters
        self.redelivery.failed = self.failed

    # --- options

    @classmethod
    def from_stored_arguments(cls, machine: Services, arguments: tuple[Any, ...]) -> Self:
        """Makes a queue without validating its options, which may be merged from several attachments."""
        queue = cls(machine, *QueueOptions().arguments())
        queue.arguments = arguments
        queue._use_arguments()
        return queue

    @operation
    def set_maxsize(self, call: Caller, n: int) -> None:
        """Assigns `maxsize` of a queue in use."""
        self.contents.maxsize = n
        self.has_own_limits = False
        self.putters.admit()

    def apply_retry_options(self, session: int, *, takes: bool) -> None:
        """Puts the session's retry options in force, as far as the rules in `FormerOptions` allow."""
        if not self.has_other_retry_options or self.given is None:
            return
        changes: Changes = {}
        for position in RETRY_OPTIONS:
            present = self.contents.options[position]
            own = self.given.of_session(session, position, present)
            if own == present or (not takes and self.given.has(position, present)):
                continue
            if not self.former_options.is_outdated(position, own, session, self.machine):
                changes[position] = Difference(present, own)
        if changes:
            self._replace_retry_options(changes, session)

    def _compare_retry_options(self) -> None:
        """Updates `has_other_retry_options`, after the attachments or the options have changed."""
        given, options = self.given, self.contents.options
        self.has_other_retry_options = given is not None and any(
            value != options[position] for position in RETRY_OPTIONS for value in given.values(position)
        )

    def count_handle(self, handle: int, change: int) -> None:
        super().count_handle(handle, change)
        self._compare_retry_options()

    def arguments_to_record(self, handle: int, arguments: tuple[Any, ...] | None) -> GivenValues:
        return tuple(filter((KEEP_RESULTS, None).__ne__, super().arguments_to_record(handle, arguments)))

    def _changes_in(self, wanted: Attach) -> Changes:
        changes = super()._changes_in(wanted)
        if KEEP_RESULTS in changes and changes[KEEP_RESULTS].given is None:
            del changes[KEEP_RESULTS]
        return changes

    def _highest(self, limits: list[int]) -> int:
        lowest = min(limits)
        return lowest if lowest <= 0 else max(limits)  # such a queue has no limit

    def _change_or_refuse(self, wanted: Attach, changes: Changes) -> None:
        """As in `Resizable`, but retry options may change while they are in use, as a rolling deployment needs.

        From OWN_OPTIONS_SINCE on, only `apply_retry_options` changes them. Before, an attachment does, unless it is
        an older process with a replaced value.
        """
        if self.fault is not None or self.machine.limits.machine_version < RETRY_OPTIONS_SINCE:
            super()._change_or_refuse(wanted, changes)
            return
        is_deliberate = self._has_deliberate_arguments(wanted)
        retry_changes: Changes = {}
        other_changes: Changes = {}
        for position, change in changes.items():
            if self.former_options.is_outdated(position, change.given, wanted.session, self.machine):
                continue
            if position in RETRY_OPTIONS and is_deliberate:
                retry_changes[position] = change
            else:
                other_changes[position] = change
        super()._change_or_refuse(wanted, other_changes)
        if retry_changes and not self._has_own_options:
            self._replace_retry_options(retry_changes, wanted.session)

    def _check_changes(self, wanted: Attach, changes: Changes) -> None:
        """Also refuses to change `redeliver` while there are deliveries, whose bytes were counted by that option.

        For a named queue, `_is_in_use` has the same effect. The client sets no flags for an unnamed queue, so
        `Resizable` refuses another `redeliver` for as long as that queue exists, with or without deliveries. The test
        here covers an attachment that sets EDITS for an unnamed queue all the same.
        """
        super()._check_changes(wanted, changes)
        if self._has_strict_deliveries and REDELIVER in changes and self.contents.deliveries.takers:
            advice = ": the new value takes effect when no task is unfinished"
            raise self.mismatch(wanted, {REDELIVER: changes[REDELIVER]}, advice)

    def _apply_changes(self, changes: Changes) -> None:
        """`maxsize` changes after `redeliver`, since a putter that it admits may hand its item to a waiting getter."""
        if self._has_strict_deliveries and {LIMIT, REDELIVER} <= changes.keys():
            super()._apply_changes({position: change for position, change in changes.items() if position != LIMIT})
            super()._apply_changes({LIMIT: changes[LIMIT]})
        else:
            super()._apply_changes(changes)

    @property
    def _has_strict_deliveries(self) -> bool:
        return self.machine.limits.machine_version >= STRICT_DELIVERIES_SINCE

    def _has_deliberate_arguments(self, wanted: Attach) -> bool:
        """Whether the program has chosen its arguments. A client of release 0.3.0 sends defaults as if it had."""
        if flags_of(wanted.handle) & EDITS:
            return True
        # No release sets flags for an unnamed queue, so there the session has to show that the client is newer.
        return is_unnamed(wanted) and not self.machine.is_legacy(wanted.session)

    def _replace_retry_options(self, changes: Changes, session: int) -> None:
        """Applies and logs the changes, and remembers the replaced values in `former_options`."""
        self._apply_changes(changes)
        texts = []
        for position, (former, new) in changes.items():
            self.former_options.add(position, former, session, self.machine.applied)
            is_given = self._is_in_use(position) if self.given is None else self.given.has(position, former)
            self.former_options.were_in_use |= is_given
            texts.append(f"{self.parameter_names[position]}={new} (was {former})")
        self.machine.clock.set_alarm(self.number, SOON)  # `Queue.on_time` records when the options were replaced
        what = f"{self.kind} {self.name!r} of {self.namespace!r}"
        self.machine.log(f"{what} now has {' and '.join(texts)}, as given by {self.machine.label_of(session)!r}")

    def _is_in_use(self, position: int) -> bool:
        if position == REDELIVER and self.contents.deliveries.takers:
            return True  # the mode of `Deliveries` cannot change while it has unfinished tasks
        return super()._is_in_use(position)

    def _use_arguments(self) -> None:
        """Applies the options, but leaves `contents.maxsize`, which `resize` or `set_maxsize` may have changed."""
        contents = self.contents
        contents.options = QueueOptions(*self.arguments)
        contents.deliveries.mode = KEEP if contents.options.redeliver else COUNT
        contents.schedule_promotion()
        self._compare_retry_options()

    def _set_limit(self, limit: int) -> None:
        self.contents.maxsize = limit

    def _serve_waiters(self) -> None:
        self.putters.admit()

    # --- tasks

    @operation
    def task_done(self, call: Caller, thread: int = 0, taken_in: int = 0) -> None:
        """Ends the oldest task that this thread took."""
        self.tasks_done(call, thread, taken_in, 1)

    @operation
    def tasks_done(self, call: Caller, thread: int, taken_in: int, n: int) -> None:
        """`task_done` for `n` tasks: all of them, or none."""
        contents = self.contents
        taker = self._taker(call, taken_in)
        if not 0 < n <= contents.unfinished - contents.deliveries.in_blocks:
            raise Refused("value", "task_done() called too many times")
        if taker in contents.deliveries.takers:
            retained = contents.deliveries.mark_done(taker, thread, n)
            if retained:
                if contents.labels is not None:
                    self.jobs.keep_results(retained, b"")
                contents.uncount_bytes(retained)
                contents.forget(retained)
            contents.release_if_done(taker)
        if contents.labels is not None:
            self.settle()  # first, so that joiners see no moment without tasks
        contents.count_finishes(n)
        contents.finish_tasks(n)

    @operation
    def end_block(self, call: Caller, block: int, taken_in: int, is_done: bool) -> None:
        """Ends the tasks of a `with task()` block, or requeues its items. A block without items changes nothing."""
        self._close_block(call, block, taken_in, is_done=is_done, reason="its block did not end normally")

    @operation
    def fail_block(self, call: Caller, block: int, taken_in: int, reason: str) -> None:
        """Requeues the items of a block. `reason` is recorded for the items whose last delivery this was.

        If the queue redelivers, `block` may also be the token of plain gets, whose taker an interrupt has ended.
        """
        if self.contents.options.redeliver and self.machine.limits.machine_version >= INTERRUPTED_TASKS_SINCE:
            self.contents.deliveries.turn_into_block(self._taker(call, taken_in), block)
        self._close_block(call, block, taken_in, is_done=False, reason=reason[:REASON_CHARS_MAX])

    @operation(stores=True)
    def finish_block(self, call: Caller, block: int, taken_in: int, outcome: bytes | str) -> None:
        """Ends the tasks of a block with a result, or with a text that says why there is none."""
        if (why := self._close_block(call, block, taken_in, is_done=True, outcome=outcome)) is not None:
            raise Refused("lock_lost", f"the result was not stored, since the caller's job was stopped ({why})")

    def _close_block(
        self, call: Caller, block: int, taken_in: int, *, is_done: bool, reason: str = "", outcome: bytes | str = b""
    ) -> str | None:
        """Ends a block. Unless its tasks are done, its items are retried, and `reason` says why.

        If the block was stopped, it returns the reason for that.
        """
        contents = self.contents
        taker = self._taker(call, taken_in)
        why_stopped = self.jobs.end_stopped(taker, block) if self.machine.stopped_blocks(taker) else None
        entries = contents.deliveries.end_block(taker, block)
        contents.uncount_bytes(entries)
        if is_done:
            if contents.labels is not None:
                self.jobs.keep_results(entries, outcome)
            contents.forget(entries)
            contents.count_finishes(len(entries))
            contents.finish_tasks(len(entries))
        else:
            self.redelivery.retry(entries, ReturnCause(reason, taker))
        contents.release_if_done(taker)
        if contents.labels is not None:
            self.settle()
        self.getters.refuse_drained()
        return why_stopped

    @operation
    def postpone_block(self, call: Caller, block: int, taken_in: int, delay_us: int) -> None:
        """Ends a block, and delays its items without counting a delivery."""
        _check_delay(delay_us)
        self._take_back(self._taker(call, taken_in), block, partial(self.redelivery.postpone, delay_us=delay_us))

    @operation
    def reject_block(self, call: Caller, block: int, taken_in: int, reason: str) -> None:
        """Ends a block, and moves its items to the failed ones."""
        taker = self._taker(call, taken_in)
        check_name_is_usable(self)
        cause = ReturnCause(reason[:REASON_CHARS_MAX], taker)
        self._take_back(taker, block, partial(self.redelivery.reject, cause=cause))

    def _take_back(self, taker: int, block: int, requeue: Callable[[Entries], None]) -> None:
        """Ends a block without finishing its tasks, and passes its items to `requeue`."""
        self.jobs.end_stopped(taker, block)
        entries = self.contents.deliveries.end_block(taker, block)
        self.contents.uncount_bytes(entries)
        requeue(entries)
        self.contents.release_if_done(taker)
        self.settle()
        self.getters.refuse_drained()

    @operation(reads=True)
    def attempt(self, call: Caller, block: int) -> int:
        """Answers the highest number of a delivery among the block's items, counted from 1, or 0 if it has none."""
        entries = self.contents.deliveries.entries_of(call.session, block)
        return max((self.contents.history.returns_of(entry) + 1 for entry in entries), default=0)

    @operation(undo=True)
    def get_in_block(self, call: Caller, blocking: bool, thread: int, most: int, block: int) -> object:
        """`get_many` for a caller who is inside a block of this queue.

        After a shutdown it does not wait for blocks to end, since its own cannot.
        """
        if self.getters.is_drained(call.session, in_block=True):
            raise Refused("shutdown")
        return self.get_many(call, blocking, thread, most, block)

    @operation(undo=True)
    def get_first(
        self, call: Caller, handles: bytes, blocking: bool, thread: int, block: int, in_block: bool
    ) -> object:
        """Takes one item for a block from the first of several queues that has one. See `several_queues.py`."""
        return several_queues.get_from_any(self.machine, call, handles, blocking, thread, block, in_block)

    def _taker(self, call: Caller, taken_in: int) -> int:
        """Returns the session whose tasks the call ends.

        Raises Refused for an earlier session that has none left: its tasks were requeued or lost when it ended.
        """
        taker = taken_in or call.session
        if taker != call.session and taker not in self.contents.deliveries.takers:
            outcome = "not done went back, or was lost, when that was over"
            raise Refused("lock_lost", refusal_texts.TAKEN_BY_SESSION.format(session=taker, outcome=outcome))
        return taker

    @operation(takes=True)
    def join(self, call: Caller, thread: int = 0) -> bool | Parked:
        """Answers True when no task is unfinished. Reports the tasks that were lost while nobody was waiting."""
        if self.lost_tasks:
            lost = self.lost_tasks
            self.lost_tasks = 0
            raise self._tasks_lost_error(lost)
        if self.contents.unfinished:
            return call.park(self.joiners, thread=thread)
        return True

    def _lose_tasks(self, n: int) -> None:
        """Ends `n` tasks whose taker has died, and reports the loss to the joiners, or else to the next `join`."""
        if not self.joiners and self.machine.limits.machine_version >= NOTES_SINCE:
            self.lost_tasks += n
        for waiter in self.joiners.unpark_all():
            waiter.refuse(self._tasks_lost_error(n))
        self.contents.count_failures(n)
        self.contents.finish_tasks(n)

    def _tasks_lost_error(self, n: int) -> Refused:
        what = f"{n} of the tasks of {self.kind} {self.name!r}"
        return Refused("tasks_lost", f"{what} were taken by a client that ended before they were done", n)

    @operation
    def shutdown(self, call: Caller, immediate: bool) -> None:
        """Refuses further puts. Gets work until the queue is empty, or with `immediate` not at all."""
        contents = self.contents
        contents.is_shutdown = True
        if immediate:
            contents.discards = True
            contents.finish_tasks(self._discard_items())
            if self.machine.limits.machine_version < LABELS_SINCE:  # `attempt` needs the counts of running items
                contents.history.returns.clear()
        self.getters.refuse_drained()
        for waiter in list(self.putters):
            self.putters.refuse(waiter, "shutdown")

    # --- delays

    @operation(stores=True)
    def put_later(
        self, call: Caller, blocking: bool, item: bytes, priority: Priority, thread: int, delay_us: int
    ) -> object:
        """As `put`, with a delay. If the caller has to wait for room, the delay starts after that wait."""
        _check_delay(delay_us)
        self.apply_retry_options(call.session, takes=False)
        return self.putters.put(call, blocking, item, priority, thread, delay_us)

    @operation(undo=True, stores=True)
    def offer_later(self, call: Caller, item: bytes, priority: Priority, thread: int, delay_us: int) -> object:
        """`offer` with a delay."""
        answer = self.put_later(call, blocking=True, item=item, priority=priority, thread=thread, delay_us=delay_us)
        if answer is PARKED:
            return PARKED
        return self.contents.check_priority(priority), self.contents.serial

    @operation(stores=True)
    def put_many_later(
        self, call: Caller, blocking: bool, sizes: bytes, bodies: bytes, priorities: Any, thread: int, delay_us: int
    ) -> object:
        """`put_many` with a delay."""
        _check_delay(delay_us)
        batch = self.putters.make_batch(sizes, bodies, priorities)
        self.apply_retry_options(call.session, takes=False)
        return self.putters.put_batch(call, blocking, batch._replace(delay_us=delay_us), thread)

    def _release_due(self, work: int) -> None:
        """Makes the delayed items that are due available to getters, for `work` units of `WORK_AT_ONCE`.

        A new item is placed as if it were put now, and a retry as if it had just returned from its getter.
        """
        contents = self.contents
        retries: list[QueueEntry] = []
        most = contents.ready.items_for(work, are_labelled=contents.labels is not None)
        now_us = self.machine.clock.now_us
        for entries in contents.delayed.pop_due(now_us, most) + contents.backoffs.pop_due(now_us, most):
            if contents.labels is not None and contents.labels.take_due(entries):
                continue
            # Retries are delayed one by one, so a longer batch need not be unpacked.
            if len(entries) == 1 and any(map(contents.history.returns_of, entries)):
                retries += entries
            else:
                contents.ready.add_due(entries)
        self.redelivery.restore(retries)
        self.putters.admit()

    # --- ids and lanes

    @operation(stores=True)
    def put_labelled(
        self, call: Caller, blocking: bool, item: bytes, priority: Priority, thread: int, delay_us: int, label: Any
    ) -> bool | Parked:
        """Answers False for a duplicate. Neither that nor the replacement of a pending item waits for room."""
        contents = self.contents
        if contents.is_shutdown:
            raise Refused("shutdown")
        label = contents.check_label(label)
        item_id, _, _, replaces = label
        if delay_us:
            _check_delay(delay_us)
        self.putters.check_size(len(item))
        self.putters.check_parts(item)
        sort_key = contents.check_priority(priority)
        # A duplicate is declined even if the queue is full, so this check comes before the wait for room.
        labels = contents.labels
        if not replaces and labels is not None and (labels.state(item_id) or contents.done_status(item_id)):
            contents.large_items.drop(item)
            contents.release_if_done(call.session)
            return False
        replaced = None if labels is None else labels.pending(item_id)
        if contents.is_full(call.session) and not replaced:
            if not blocking:
                raise Refused("full")
            return call.park(self.putters, (blocking, item, priority, thread, delay_us, label), thread)
        # The priority is compared before anything changes, so that a refused put does not remove the item it replaces.
        store = contents.ready.store
        is_compared = not delay_us and self.machine.limits.machine_version >= COMPARED_IDS_SINCE
        entry = QueueEntry(sort_key, contents.serial + 1, item)
        if is_compared and isinstance(store, Sorted) and not store.can_compare(entry, leaving=replaced):
            raise incomparable(sort_key)
        self.apply_retry_options(call.session, takes=False)
        self._add_labelled(label, sort_key, item, call.session, delay_us)
        self.settle()
        return True

    def _add_labelled(self, label: WireLabel, priority: Priority, item: bytes, putter: int, delay_us: int) -> None:
        """Puts an item in place of the pending or failed one with its id, if there is one."""
        item_id, lane, limit, _ = label
        new = Label(item_id, lane, limit)
        labels = self.contents.use_labels()
        if labels.state(item_id):
            self.contents.note_taker(putter)  # it discards an item, as `clear` does
        if item_id:
            self.failed.remove(item_id)
        if delay_us or not labels.swap(new, priority, item, putter):
            self.result_waiters.replacing = item_id
            is_replaced = labels.remove(item_id)
            self.result_waiters.replacing = b""
            labels.add(new, priority, item, putter, delay_us)
            if is_replaced:
                self.contents.finish_tasks(1)

    @operation(stores=True)
    def put_many_labelled(
        self, call: Caller, blocking: bool, sizes: bytes, bodies: bytes, thread: int, delay_us: int, label: Any
    ) -> object:
        """`put_many` into a lane, with a delay unless that is 0. The label has no id."""
        item_id, lane, limit, _ = self.contents.check_label(label)
        if delay_us:
            _check_delay(delay_us)
        batch = self.putters.make_batch(sizes, bodies, None)
        if item_id:
            raise Refused("value", "the items of a batch have no id")
        if batch.left > LABELLED_BATCH_MAX:
            raise Refused("limit", f"a batch for a lane has at most {LABELLED_BATCH_MAX} items (LABELLED_BATCH_MAX)")
        self.apply_retry_options(call.session, takes=False)
        return self.putters.put_batch(call, blocking, batch._replace(delay_us=delay_us, lane=(lane, limit)), thread)

    @operation
    def cancel_item(self, call: Caller, item_id: bytes) -> bool:
        """Removes the waiting, delayed or failed item with that id. Answers whether there was one."""
        if self.contents.labels is None or not self.contents.labels.remove(item_id):
            return self.failed.remove(item_id)
        self.contents.note_taker(call.session)
        self.settle()  # first, so that joiners see no moment without tasks
        self.contents.finish_tasks(1)
        return True

    @operation(reads=True)
    def item_state(self, call: Caller, item_id: bytes) -> str | None:
        """Answers "running", "waiting", "delayed", "done", "failed" or None."""
        state = None if self.contents.labels is None else self.contents.labels.state(item_id)
        if state is None and self.contents.done_status(item_id):
            return "done"
        return state or ("failed" if self.failed.has(item_id) else None)

    # --- jobs

    @operation(reads=True)
    def job_status(self, call: Caller, item_id: bytes) -> WireStatus | None:
        """Answers the status of the job with that id, or None."""
        return self.jobs.status(item_id)

    @operation(takes=True)
    def job_result(self, call: Caller, item_id: bytes, blocking: bool, thread: int) -> object:
        """As `job_status`, but waits while the job is unfinished. Answers False if it may not wait any longer."""
        status = self.jobs.status(item_id)
        if status is None or status[0] in ENDED_STATES:
            return status
        # A program's `keep_results` comes into force only with its first put or take, which may be still to come.
        given = () if self.given is None else self.given.values(KEEP_RESULTS)
        if not self.contents.options.keep_results and not any(given):
            raise Refused("value", f"{self.kind} {self.name!r} keeps no results: pass keep_results to it")
        return call.park(self.result_waiters, item_id, thread) if blocking else False

    @operation(reads=True)
    def block_job(self, call: Caller, block: int) -> tuple[bytes, bytes, int, int]:
        """Answers the id, lane, attempt and fence of the job in the caller's block."""
        return self.jobs.describe(call.session, block)

    @operation
    def fail_item(self, call: Caller, item_id: bytes, reason: str) -> bool:
        """Moves the waiting, delayed or running job to the failed items. Answers whether there was one."""
        has_failed = self.jobs.fail(item_id, ReturnCause(reason[:REASON_CHARS_MAX], call.session))
        if has_failed:
            self.contents.note_taker(call.session)
            self.settle()
        return has_failed

    @operation
    def stop_block(self, call: Caller, session: int, block: int, reason: str) -> str | None:
        """Stops the block of a worker that is about to be killed, and retries its items. Answers `why_stopped`."""
        self.jobs.stop_block(block, ReturnCause(reason[:REASON_CHARS_MAX], session))
        self.settle()
        return self.why_stopped(call, session, block)

    @operation(reads=True)
    def why_stopped(self, call: Caller, session: int, block: int) -> str | None:
        """Answers why this block of this session may not go on, or None if it may."""
        stopped = self.machine.stopped_blocks(session)
        return "the worker's session ended" if stopped is None else stopped.get(block)

    # --- failed items

    @operation
    def retry_failed(self, call: Caller, most: int) -> int | Parked:
        """Puts the first `most` failed items again, or all if that is negative, and answers how many.

        Many items move in parts, one for each `Time` entry, so that other calls come in between. An item is always in
        exactly one of the queues, and the move goes on if the caller dies.
        """
        self._prepare_retry(call)
        return self.failed.retry(call, most)

    @operation
    def retry_item(self, call: Caller, item_id: bytes) -> bool:
        """Puts the failed item with that id again. Answers whether there was one."""
        self._prepare_retry(call)
        has_moved = self.failed.remove(item_id, retries=True)
        self.settle()
        return has_moved

    def _prepare_retry(self, call: Caller) -> None:
        """Refuses a retry after a shutdown. Otherwise puts the options in force that the items will need."""
        if self.contents.is_shutdown:
            raise Refused("shutdown")
        self.apply_retry_options(call.session, takes=False)
        if self.machine.limits.machine_version >= RETRY_OPTIONS_SINCE:
            self._apply_changes(self.forgotten_options())

    def forgotten_options(self) -> Changes:
        """Returns the changes that restore the options under which the failed items were delivered.

        An empty queue is dropped while it is unused, and has default options if it is then opened by its name alone.
        Without the former options, a bad item that moves back would be retried for ever.
        """
        failed = self.failed.find()
        if failed is None or not failed.contents.origin:
            return {}
        if self.contents.options.max_deliveries:
            return {}  # the queue has a limit, so nothing was forgotten
        if self._is_in_use(MAX_DELIVERIES) or self.former_options.has_changed(MAX_DELIVERIES):
            return {}  # the limit was removed on purpose
        _, arguments = failed.contents.origin
        changes: Changes = {}
        for position, difference in self.differences(arguments).items():
            if position not in {REDELIVER, *RETRY_OPTIONS}:
                continue
            is_unset = not difference.own
            if is_unset and not self._is_in_use(position):
                changes[position] = difference
        return changes

    # --- peeking

    @operation(reads=True)
    def peek(self, call: Caller, start: int, most: int) -> tuple[PeekedItem, ...]:
        """Answers up to `most` queued items from position `start` on, without removing them.

        Only the first BATCH_ITEMS_MAX items can be seen, and only as many as fit into one answer.
        """
        return self.contents.peek(max(0, start), max(0, min(start + most, BATCH_ITEMS_MAX)))

    @operation(reads=True)
    def peek_from(self, call: Caller, start: int, most: int) -> tuple[PeekedItem, ...]:
        """As `peek`, from any position."""
        start = max(0, min(start, self.contents.qsize))
        return self.contents.peek(start, start + max(0, min(most, BATCH_ITEMS_MAX)))

    @operation(reads=True)
    def peek_all(self, call: Caller) -> tuple[PeekedItem, ...] | None:
        """Answers all queued items, or None if they do not fit into one answer."""
        page = self.contents.peek(0, BATCH_ITEMS_MAX)
        return page if len(page) == self.contents.qsize else None

    @operation(reads=True)
    def peek_part(self, call: Caller, item_ref: bytes, index: int) -> bytes | None:
        """Answers one part of a large item, or None after the last part or if the item has gone."""
        large = self.contents.large_items.find(item_ref)
        if large is None or not 0 <= index < len(large.parts):
            return None
        return large.parts[index]

    # --- hooks of `Replicated`

    def draft(self, call: Caller) -> QueueDraft:
        def finish(block: int, outcome: bytes | str) -> None:
            self._close_block(call, block, call.session, is_done=True, outcome=outcome)

        return QueueDraft(self, call.session, finish, self._add_labelled)

    def withdrawn(self, waiter: Waiter) -> None:
        queue = waiter.queue
        if not (waiter.twins and several_queues.serve_from_any_backoff(waiter)):
            super().withdrawn(waiter)
        self.abandoned(waiter, queue)

    def abandoned(self, waiter: Waiter, queue: WaitQueue | None) -> None:
        if self.has_own_limits and queue is self.putters:
            self.putters.admit()  # those behind it may have a higher limit

    def title(self, waiter: Waiter) -> str:
        return several_queues.title_of(self, waiter) or super().title(waiter)

    def on_time(self, most: int) -> int | None:
        self.contents.history.date_failures(self.machine.clock.wall_us)
        self.former_options.date(self.machine.clock.now_us)
        if self.failed.retrying:
            self.failed.retry_some(most)
        has_promoted = self.redelivery.promote(most)
        self._release_due(most)
        results = self.contents.results
        expiry_us = None if results is None else results.expire(self.contents.options.keep_results or 0, most)
        if self.failed.retrying or has_promoted:  # further items may have to move
            return SOON
        alarms = self.contents.delayed.times.alarm_us, self.contents.backoffs.times.alarm_us, expiry_us
        return min((alarm_us for alarm_us in alarms if alarm_us is not None), default=None)

    def session_ended(self, session: int) -> None:
        lost = self.redelivery.end_session(session)
        self.settle()
        if lost:
            self._lose_tasks(lost)
        if self.ownership is not None:
            self.ownership.end_session(session)

    def blockers(self, waiter: Waiter) -> Blockers:
        contents = self.contents
        if waiter.queue is not self.joiners:
            return Blockers()
        takers = {session: taker.tasks for session, taker in contents.deliveries.takers.items()}
        if sum(takers.values()) + contents.occupied > contents.unfinished:
            return Blockers()  # other sessions call task_done too, so the join may end without the takers
        return Blockers(takers=takers)

    def is_initial(self) -> bool:
        # `lost_tasks` does not count here: the registry keeps such a queue only while it has `keepers`.
        if self.failed.retrying or self.former_options.were_in_use:
            return False
        return super().is_initial() and self.contents.maxsize == self.contents.options.maxsize

    def is_needed(self) -> bool:
        """Whether this queue holds the failed items of an existing queue, and so must last as long as that queue."""
        if self.contents.origin and self.machine.limits.machine_version >= LABELS_SINCE:  # `Fail` needs no limit
            return self.machine.find(self.namespace, self.name.removesuffix(FAILED_SUFFIX)) is not None
        return is_failed_name(self.machine, self.namespace, self.name)

    def dropped(self) -> None:
        super().dropped()
        failed: Replicated | None = None
        if self.machine.limits.machine_version >= CLEAN_DROPS_SINCE:
            # This queue may have had `max_deliveries` earlier, and the other may be broken.
            failed = self.machine.find(self.namespace, self.name + FAILED_SUFFIX)
        elif self.contents.options.max_deliveries and (usable := self.failed.find()):
            failed = usable.contents.owner
        if failed is not None:
            # Unpinning makes the registry check the queue of failed items, and drop it too if nothing else needs it.
            self.machine.pin(failed)
            self.machine.unpin(failed)

    def summary(self) -> dict[str, Any]:
        summary = super().summary()
        max_deliveries = self.contents.options.max_deliveries
        if max_deliveries:
            summary.update(max_deliveries=max_deliveries, failed=0)
        failed = self.failed.find()
        if failed and (max_deliveries or failed.contents.origin):  # it may have had a limit before
            summary["failed"] = failed.contents.size
        return summary

    def dump(self) -> tuple[object, ...]:
        # Later machine versions added these fields, so each is left out until it is needed.
        if self.lost_tasks:
            return (*super().dump(), self._dump_limits(), self.lost_tasks)
        if self.resized:
            return (*super().dump(), self._dump_limits())
        return super().dump()

    def load(self, state: tuple[Any, ...]) -> None:
        match state:  # the limits are recognised by their type: none of the common fields is a tuple
            case (*common, tuple(limits), lost_tasks):
                self._load_limits(limits)
                self.lost_tasks = lost_tasks
            case (*common, tuple(limits)):
                self._load_limits(limits)
            case _:
                common = list(state)
        super().load(tuple(common))

    def dump_rows(self) -> Iterable[simple_queue.Row]:
        own: list[simple_queue.Row] = []
        if self.contents.origin or self.failed.retrying:
            own.append((simple_queue.FAILED_ITEMS, (self.contents.origin, self.failed.retrying)))
        if self.former_options:
            own.append((simple_queue.FORMER_OPTIONS, self.former_options.dump()))
        return chain(super().dump_rows(), own)

    def load_row(self, row: simple_queue.Row) -> None:
        tag, value = row
        if tag == simple_queue.FAILED_ITEMS:
            self.contents.origin, self.failed.retrying = value
        elif tag == simple_queue.FORMER_OPTIONS:
            self.former_options.load(value)
        else:
            super().load_row(row)


class LifoQueue(Queue):
    """`queue.LifoQueue`."""

    kind = "LifoQueue"
    store_class = Lifo


class PriorityQueue(Queue):
    """`queue.PriorityQueue`: ordered by the `priority` given with each item, ties first come, first served."""

    kind = "PriorityQueue"
    store_class = Sorted

    def upgraded(self) -> None:
        self.contents.schedule_promotion()


def _has_retry_options(arguments: tuple[object, ...], machine_version: int) -> bool:
    """Whether `arguments` include retry options, and a group of `machine_version` accepts their values.

    `max_deliveries` was introduced together with batches, and the two delays together with the group's clock.
    A bool passes as `max_deliveries` only if no delays follow. That must stay so, since stored logs are replayed
    by this rule.
    """
    match arguments:
        case (_maxsize, _redeliver, int(max_deliveries)):
            return max_deliveries > 0 and machine_version >= BATCHES_SINCE
        case (_maxsize, _redeliver, max_deliveries, *delays) if len(delays) in {1, 2}:
            are_valid = _is_optional_count(max_deliveries) and all(map(_is_optional_delay, delays))
            return are_valid and machine_version >= CLOCK_SINCE
        case (_, _, _, _, _, float(keep_results)) if machine_version >= JOBS_SINCE:
            return _has_retry_options(arguments[:KEEP_RESULTS], machine_version) and _is_optional_delay(keep_results)
    return False


def _is_optional_count(count: object) -> bool:
    return count is None or (type(count) is int and count > 0)


def _is_optional_delay(seconds: object) -> bool:
    return seconds is None or (type(seconds) is float and 0 <= seconds * 1e6 <= DELAY_US_MAX)


def _check_delay(delay_us: int) -> None:
    if not 0 < delay_us <= DELAY_US_MAX:
        raise Refused("value", f"a delay is 1 to {DELAY_US_MAX} microseconds (DELAY_US_MAX)")
