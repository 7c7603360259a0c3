# SPDX-License-Identifier: Apache-2.0
"""Carries batches of calls from executors (*submitters*) to workers through the group, and reports back.

Batches wait in the queue `futures.NAME`. Each has an *address* for its reports: the pickle of a private queue that ends
with its submitter. A batch is delivered only once, so it moves to the queue's `failed` when its worker is lost.
Whichever submitter finds a batch there reports the loss to the batch's address.

Items are plain tuples, so that they name no module that another release might lack.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import logging
import threading
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, NamedTuple

from dthreading.asyncio import Queue as AsyncQueue
from dthreading.errors import GroupUnreachable, ItemUnreadable, LimitExceeded, LockLost, ObjectGone, OutcomeUnknown
from dthreading.futures._messages import RAISED, BatchReport, CallBatch, RunBatch, SendReport, encode_error
from dthreading.queue import Queue, ShutDown
from dthreading.wire.values import decode_item, encode_item

CHECK_S: Final = 0.5
"""How often a submitter with unfinished calls looks for lost batches. That takes two reads, and writes nothing."""

EMPTY_CHECKS_MAX: Final = 6
"""A batch that no worker has taken counts as purged once this many checks have found the queue empty."""

RETRY_S: Final = 0.5
"""The pause before a retry, so that an immediate error does not cause a busy loop."""

CLOSE_S: Final = 2.0
"""How long a shutdown waits for the group. During an outage, the rest happens in the background."""

PROXY_REUSE_S: Final = 0.5
"""How long a worker reuses the proxy of an address, which saves a round trip but keeps a dead submitter's queue."""

REPORTS_MAX: Final = 100
"""The reports that are fetched in one round trip."""

_OUTAGE: Final = (GroupUnreachable, LockLost, OutcomeUnknown)
_SUBMITTER_GONE: Final = (ObjectGone, ShutDown)
"""What a queue of reports raises after its submitter has ended."""


def open_queue(name: str) -> Queue[object]:
    """Returns the queue of a pool's batches, without a call to the group. Raises if the name is not valid."""
    if not isinstance(name, str):
        raise TypeError(f"name must be a str, not {type(name).__name__}")
    if not name:
        raise ValueError("name must not be empty")
    return Queue(name=f"futures.{name}", max_deliveries=1, redeliver=False)


class NamedPool:
    """A submitter's end of a pool. Its own threads call the group, so the submitter never waits for that.

    Args:
        name: the pool's name.
        on_report: is called with each report, in one of these threads.
        on_error: is called with the exception that has ended one of them.
        has_calls: returns whether the submitter has unfinished calls, and so has to keep looking for lost batches.

    """

    def __init__(
        self, name: str, on_report: SendReport, on_error: Callable[[BaseException], None], has_calls: Callable[[], bool]
    ) -> None:
        self._name = name
        self._on_report = on_report
        self._on_error = on_error
        self._has_calls = has_calls
        self._batches = open_queue(name)
        # A private queue with `redeliver` is kept by the group from the start, where workers can reach it.
        self._reports: Queue[tuple[Any, ...]] = Queue(private=True, redeliver=True)
        self._address = b""
        """The pickle of `_reports`. The sending thread sets it before the first batch."""
        self._outbox: SimpleQueue[CallBatch | None] = SimpleQueue()
        """The batches to send. None wakes the sending thread when the pool closes."""
        self._untaken = _UntakenBatches()
        self._is_closed = False
        self._threads = [
            threading.Thread(target=self._run_thread, args=(work,), name="dthreading-pool", daemon=True)
            for work in (self._send_batches, self._receive_reports)
        ]

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def send(self, batch: CallBatch) -> None:
        self._outbox.put(batch)

    def open_source(self) -> NamedSource:
        return NamedSource(self._name)

    def close(self) -> None:
        """Shuts down the queue of reports, so that workers skip the batches that are left."""
        self._is_closed = True
        self._outbox.put(None)
        deadline = time.monotonic() + CLOSE_S
        for thread in self._threads:
            if thread.is_alive():
                thread.join(max(0, deadline - time.monotonic()))

    def _run_thread(self, work: Callable[[], None]) -> None:
        try:
            # A thread may inherit its starter's context. A `task()` block in there must not fence the pool's calls.
            contextvars.Context().run(work)
        except Exception as error:  # noqa: BLE001 - it is passed on
            self._on_error(error)

    def _send_batches(self) -> None:
        # Pickling would create the queue in the group too, but would not retry during an outage.
        _retry_during_outage(self._reports.qsize)
        self._address = encode_item(self._reports)
        try:
            self._recover_batches()
            while not self._is_closed:
                self._send_until(time.monotonic() + CHECK_S)
                if self._has_calls():
                    self._recover_batches()
        finally:
            _retry_during_outage(lambda: self._reports.shutdown(immediate=True))

    def _send_until(self, deadline: float) -> None:
        with suppress(Empty):
            while (left_s := deadline - time.monotonic()) > 0:
                batch = self._outbox.get(timeout=left_s)
                if batch is None:
                    return
                self._untaken.add(batch)
                self._put(batch)

    def _put(self, batch: CallBatch) -> None:
        """Puts a batch into the pool's queue, or fails its calls if the group refuses it. Retries until `close`."""
        while not self._is_closed:
            try:
                self._batches.put_nowait((self._address, *batch))
                return
            except _OUTAGE:
                time.sleep(RETRY_S)
            except ObjectGone:  # an operator has deleted the queue
                self._batches = open_queue(self._name)
            except LimitExceeded as error:
                self._deliver(BatchReport.of_all(batch, RAISED, encode_error(error)))
                return

    def _recover_batches(self) -> None:
        """Sends this submitter's purged batches again, and reports the lost batches of all submitters."""
        try:
            with suppress(Empty, ItemUnreadable, LimitExceeded, *_OUTAGE):  # the next check tries again
                for purged in self._untaken.run_check(self._batches):
                    self._put(purged)
                for _ in range(self._batches.failed.qsize()):
                    with self._batches.failed.task(block=False) as item:
                        self._report_lost(item)
        except ObjectGone:
            self._batches = open_queue(self._name)

    def _report_lost(self, item: object) -> None:
        """Tells the submitter of the batch in `item` that its worker was lost.

        The group may refuse the report because the batch itself fills the quota. Only the batch's own submitter can
        resolve that: it fails the calls without going through the group.
        """
        addressed = _parse_item(item)
        if addressed is None:
            return
        address, batch = addressed
        try:
            with suppress(*_SUBMITTER_GONE):
                _put_report(decode_item(address), BatchReport(batch.number, is_lost=True))
        except LimitExceeded as error:
            if address != self._address:
                raise
            self._deliver(BatchReport.of_all(batch, RAISED, encode_error(error)))

    def _receive_reports(self) -> None:
        with suppress(ShutDown):
            while True:
                _retry_during_outage(self._receive_next)

    def _receive_next(self) -> None:
        with self._reports.tasks(REPORTS_MAX) as items:
            for item in items:
                self._deliver(BatchReport(*item))

    def _deliver(self, report: BatchReport) -> None:
        self._untaken.discard(report.number)
        self._on_report(report)


class _UntakenBatches:
    """The sent batches that no worker has reported yet.

    One is *purged* if it has left the queue without reaching a worker, as when an operator empties the queue. Any
    thread may call `discard`; the other methods are for the sending thread.
    """

    def __init__(self) -> None:
        self._by_number: dict[int, CallBatch] = {}
        self._empty_checks: Counter[int] = Counter()
        """For each batch, how many checks have found the queue empty."""

    def add(self, batch: CallBatch) -> None:
        self._by_number[batch.number] = batch

    def discard(self, number: int) -> None:
        self._by_number.pop(number, None)

    def run_check(self, queue: Queue[object]) -> list[CallBatch]:
        """Counts a check against each batch if `queue` is empty, and returns those that now count as purged."""
        batches = self._by_number.copy()  # the receiving thread removes entries
        if not batches or not queue.empty():
            return []
        # A new counter, so that the batches which were taken meanwhile drop out.
        self._empty_checks = Counter({number: self._empty_checks[number] + 1 for number in batches})
        # A batch that is sent again keeps its count, and may be purged again.
        return [batch for number, batch in batches.items() if self._empty_checks[number] % EMPTY_CHECKS_MAX == 0]


class NamedSource:
    """A worker's end of a pool. It waits in an event loop of its own, since a thread's `task()` cannot be cancelled."""

    def __init__(self, name: str) -> None:
        self._open_queue = functools.partial(AsyncQueue, name=open_queue(name).name, max_deliveries=1, redeliver=False)
        self._batches: AsyncQueue[object] = self._open_queue()
        self._report_queues: dict[bytes, Queue[object]] = {}
        """The proxies of submitters' queues, by address. Each is dropped after PROXY_REUSE_S."""
        self._loop = asyncio.SelectorEventLoop()  # Windows' default loop would take over the wake-up of signals

    def take(self, run: RunBatch) -> None:
        """Waits for one batch and runs it. Returns early after `interrupt`, or after an error that may pass."""
        try:
            with suppress(asyncio.CancelledError):
                # The context is empty for the same reason as in `NamedPool._run_thread`.
                self._loop.run_until_complete(self._loop.create_task(self._take(run), context=contextvars.Context()))
        except ObjectGone:  # an operator has deleted the queue
            self._batches = self._open_queue()
        except (ItemUnreadable, LimitExceeded, *_OUTAGE) as error:
            logging.getLogger("dthreading").warning("a worker has given up a batch: %s", error)
            time.sleep(RETRY_S)

    def interrupt(self) -> None:
        """Ends the wait of `take`. Any thread may call this."""
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._cancel)

    def close(self) -> None:
        self._loop.close()
        self._report_queues.clear()

    async def _take(self, run: RunBatch) -> None:
        async with self._batches.task() as item:
            addressed = _parse_item(item)
            if addressed is None:
                return
            with suppress(*_SUBMITTER_GONE):
                send = functools.partial(_put_report, self._report_queue_at(addressed.address))
                run(addressed.batch, send)  # this blocks the loop, so only the wait can be cancelled

    def _report_queue_at(self, address: bytes) -> Queue[object]:
        if address not in self._report_queues:
            self._report_queues[address] = decode_item(address)
            self._loop.call_later(PROXY_REUSE_S, self._report_queues.pop, address)
        return self._report_queues[address]

    def _cancel(self) -> None:
        for task in asyncio.all_tasks(self._loop):
            task.cancel()


def _retry_during_outage(call: Callable[[], object]) -> None:
    """Repeats a call until the group has answered it. It may then have happened twice."""
    while True:
        with suppress(*_OUTAGE):
            call()
            return
        time.sleep(RETRY_S)


class _AddressedBatch(NamedTuple):
    address: bytes
    batch: CallBatch


def _parse_item(item: object) -> _AddressedBatch | None:
    """Returns the batch in an item of a pool's queue. For any other item, logs a warning and returns None."""
    match item:
        case (bytes(address), int(number), list(calls), int() | float() | None as time_limit, str(folder)):
            return _AddressedBatch(address, CallBatch(number, calls, time_limit, folder))
        case _:
            logging.getLogger("dthreading").warning("dropped an item of a pool's queue that no Executor has put there")
            return None


def _put_report(reports: Queue[object], report: BatchReport) -> None:
    """Sends a report. If it is too large its outcomes go singly, and one that is too large itself becomes an error."""
    try:
        reports.put(tuple(report))
    except LimitExceeded as error:
        match report.outcomes:
            case []:
                raise
            case [(index, _, _)]:
                reports.put(tuple(report._replace(outcomes=[(index, RAISED, encode_error(error))])))
            case outcomes:
                for outcome in outcomes:
                    _put_report(reports, report._replace(outcomes=[outcome]))
