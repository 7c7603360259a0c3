# SPDX-License-Identifier: Apache-2.0
"""Stores the items of a private Queue, LifoQueue or PriorityQueue for threads, and lets threads wait for them.

As in `queue.Queue`, three conditions share one mutex. Here they are `Monitor`s, which raise `Moved` once the queue
moves to the group (see `private.py`). The mutex guards the entries and the counts. `finish`, the properties and the
private methods expect it to be held.

A KeyboardInterrupt may end a method after any call, and must lose neither an item nor a wake-up. Three rules see to it:

- Waiters are notified before the change that they wait for. They cannot run until the mutex is released, so that does
  no harm. In the usual order, Ctrl-C between the append and the notification would leave a getter asleep beside an
  item.
- A call that raises wakes the next waiter, since it may have used up a wake-up itself.
- A getter passes in a list, `taken`, which has each entry from the moment it leaves the queue. If Ctrl-C comes before
  the item is returned to the program, the getter finds the entry there and puts it back.
"""

import _thread
import math
import operator
from bisect import bisect
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext
from heapq import heappush
from itertools import chain, islice
from queue import Empty, Full
from typing import Any, Final

from dthreading._client.handles.arguments import as_maxsize
from dthreading._client.handles.private import Monitor
from dthreading._client.queues.arguments import RetryDelays
from dthreading._client.queues.calls import Progress, Timer
from dthreading._client.queues.private_backlog import LocalBacklog, LocalEntry, Unplaceable
from dthreading._client.queues.tasks import Block
from dthreading._client.session.replies import QueueState
from dthreading._client.transport import runtime
from dthreading.errors import ShutDown

# --- the storage of a PriorityQueue

RUN_LENGTH_MAX: Final = 1000
"""The most items in one sorted run, which bounds the cost of an insertion."""

type _Entry = tuple[object, int, object]
"""An entry is (priority, serial, item). Serials are unique, so a comparison of two entries never reaches the items."""


class OwnOrderEntry(tuple[None, int, object]):
    """The entry of an item that only its own `__lt__` can order. It is compared with any entry by their items."""

    __slots__ = ()

    def __lt__(self, other: Any) -> bool:
        return _comes_first(self, other)

    def __gt__(self, other: Any) -> bool:  # Python also calls this for `plain_entry < self`
        return _comes_first(other, self)


def _comes_first(entry: Any, other: Any) -> bool:
    """Compares the items with one `<`, as `heapq` does. In a tie, the earlier entry comes first."""
    _, serial, item = entry
    _, other_serial, other_item = other
    if serial < other_serial:
        return not other_item < item
    return bool(item < other_item)


class SortedEntries:
    """The entries of a PriorityQueue, behind the part of a deque's interface that `LocalContents` uses.

    They are ordered as in the group: by priority alone, ties in arrival order. They are stored in short sorted lists,
    called *runs*. A heap might not notice incomparable priorities until a `get`; here the `put` raises, and adds
    nothing.
    """

    def __init__(self) -> None:
        # Invariant: no run is empty, and all together are in order.
        self._runs: list[list[_Entry]] = []
        self._length = 0

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[_Entry]:
        return chain.from_iterable(self._runs)

    def __getitem__(self, _first: int) -> _Entry:
        """Returns the first entry. Only index 0 is supported, here and in `__delitem__`."""
        return self._runs[0][0]

    def __delitem__(self, _first: int) -> None:
        del self._runs[0][0]
        self._length -= 1
        if not self._runs[0]:
            del self._runs[0]

    def append(self, entry: _Entry) -> None:
        """Inserts the entry at its sorted position."""
        runs = self._runs or [[]]
        # Find the last run that starts before the entry, or else the first run.
        index = bisect(runs, entry, lo=1, key=operator.itemgetter(0)) - 1
        run = runs[index]
        position = bisect(run, entry)
        is_long = len(run) >= RUN_LENGTH_MAX
        # From here on nothing is called, so no interrupt can leave the change half done.
        run[position:position] = [entry]
        if is_long:
            runs[index : index + 1] = [run[: RUN_LENGTH_MAX // 2], run[RUN_LENGTH_MAX // 2 :]]
        self._runs = runs
        self._length += 1

    def place(self, entry: _Entry) -> None:
        """Inserts a delayed or returned entry. Raises `Unplaceable` if its priority cannot be compared."""
        try:
            # This is `self.append(entry)`. CPython may run a signal handler after a call, but not between an iterator's
            # step and the loop's body. So Ctrl-C cannot make an insertion that has happened look failed.
            for _ in map(self.append, (entry,)):
                return
        except TypeError as error:
            raise Unplaceable from error
        except TimeoutError:  # from a signal handler
            raise
        except Exception as error:
            if OwnOrderEntry in map(type, chain((entry,), self)):  # an item's `__lt__` may raise anything
                raise Unplaceable from error
            raise


# --- the contents of any private queue


class LocalContents(LocalBacklog):
    """The entries and the task count of one queue. An *entry* is the item itself, or in a PriorityQueue a tuple."""

    def __init__(self, kind: str, maxsize: int, retry_delays: RetryDelays) -> None:
        super().__init__(retry_delays)
        self.is_sorted = kind == "PriorityQueue"
        self.queue: Any = SortedEntries() if self.is_sorted else deque()
        """The ready entries, with the next one on the left. `SortedEntries` has the methods of a deque that getters
        use.
        """
        self._is_stack = kind == "LifoQueue"
        self.maxsize = maxsize
        self.unfinished = 0
        """The tasks that `join` waits for: entries that were put, and neither marked as done nor discarded."""
        self.is_shutdown = False
        self.make_locks()

    def make_locks(self) -> None:
        """Makes the mutex and its monitors. A forked child does so again, since the parent's mutex may be held."""
        self.not_empty = Monitor()
        self.mutex = self.not_empty.lock
        self.not_full = Monitor(self.mutex)
        self.all_tasks_done = Monitor(self.mutex)
        self.holder: int | None = None
        """The ident of the thread that holds the mutex in the program's own code: see `stdlib_attributes.py`."""

    def locked(self) -> AbstractContextManager[object]:
        """Returns a context manager that holds the mutex, unless the calling thread is its `holder` already."""
        return nullcontext() if self.holder == _thread.get_ident() else self.not_empty

    @property
    def size(self) -> int:
        """How many entries can be taken, without the delayed ones. The caller holds the mutex."""
        return len(self.queue) + len(self.unplaceable)

    @property
    def occupied(self) -> int:
        """How many entries count against `maxsize`: the delayed ones too."""
        return len(self.queue) + len(self.unplaceable) + len(self.delayed)

    def qsize(self) -> int:
        """Queues all delayed entries that are due, and returns the number of `queued` entries."""
        if self.holder and self.holder == _thread.get_ident():
            return self.size + self.backoffs
        with self.not_empty:
            if self.delayed:
                self.queue_due_entries(len(self.delayed))
            return self.size + self.backoffs

    def queued(self) -> Iterator[LocalEntry]:
        """Returns the ready entries in the order of their delivery, and then those that are in their backoff."""
        return chain(self.queue, self.unplaceable, self.in_backoff())

    def state(self) -> QueueState:
        with self.locked() if self.holder else self.all_tasks_done:  # saves `full` a call
            return QueueState(self.occupied, self.maxsize, self.unfinished, self.is_shutdown)

    # --- putting and getting

    def put(self, entry: LocalEntry, waits: bool, timeout: float | None, delay_us: int) -> None:
        """Adds an entry, as `queue.Queue.put` does. With a `delay_us` other than 0, it is queued only so much later."""
        monitor = self.not_full
        for _ in monitor.acquirer:  # `with monitor`, inlined: its two calls would add a sixth to the cost
            try:
                if monitor.is_closed:
                    monitor.raise_if_closed()
                if self.is_shutdown:
                    raise ShutDown  # noqa: TRY301 - before the timeout is checked
                # A negative timeout takes the slow path too, where `Timer.of` refuses it.
                if self.maxsize > 0 and (self.occupied >= self.maxsize or (timeout is not None and timeout < 0)):
                    self._wait_for_room(Timer.of(waits, timeout))
                self._add(entry, delay_us)
                return
            except BaseException:
                self._pass_on_wakeup()
                raise
            finally:
                monitor.lock.release()

    def put_many(self, entries: list[LocalEntry], timer: Timer, progress: Progress, delay_us: int) -> None:
        """Puts the entries from the index `progress.put` on."""
        with self.not_full:
            try:
                for entry in islice(entries, progress.put, None):
                    self._wait_for_room(timer, takes_turns=True)
                    self._add(entry, delay_us)
                    progress.put += 1
            except BaseException:
                self._pass_on_wakeup()
                raise

    def get(self, taken: list[LocalEntry], waits: bool, timeout: float | None) -> Any:
        """Moves the next entry into `taken`, and returns its item."""
        monitor = self.not_empty
        for _ in monitor.acquirer:  # as in `put`
            try:
                if monitor.is_closed:
                    monitor.raise_if_closed()
                # The slow path queues the delayed entries that are due, waits, and refuses a negative timeout.
                if self.delayed or not self.queue or (timeout is not None and timeout < 0):
                    if self._is_drained():
                        raise ShutDown  # noqa: TRY301 - before the timeout is checked
                    self._wait_for_item(Timer.of(waits, timeout))
                if self.not_full._waiters:  # noqa: SLF001 - saves a call
                    self.not_full.notify()
                source = self.queue or self.unplaceable
                entry = source[0]  # not popleft(): an interrupt after that call would lose the entry
                del source[0]
                taken.append(entry)
                if self.returned_by_id:
                    self.note_taken(taken, None)
                break
            except BaseException:
                self._pass_on_wakeup()
                raise
            finally:
                monitor.lock.release()
        if self.is_sorted:
            _, _, item = entry
            return item
        return entry

    def get_many(self, taken: list[LocalEntry], max_items: int, timer: Timer, block: Block | None) -> list[Any]:
        """Takes up to `max_items` entries, as `get` takes one. Getters that have waited together get equal shares.

        The entries for a `with task()` block go into its own list instead of `taken`, since its end puts them back.
        """
        destination = taken
        with self.not_empty:
            try:
                getters = self._wait_for_item(timer, block)
                source = self.queue or self.unplaceable
                count = min(max_items, len(source), math.ceil(self.size / getters))
                self.not_full.notify(count)
                if block is not None:
                    destination = self.blocks.setdefault(block, [])  # a subclass may get twice for a block
                for _ in range(count):
                    entry = source[0]  # as in `get`
                    del source[0]
                    destination.append(entry)
            except BaseException:
                self._pass_on_wakeup()
                raise
            if self.returned_by_id:
                self.note_taken(destination[-count:], block)
            return self.items_of(destination[-count:])

    def items_of(self, entries: list[LocalEntry]) -> list[Any]:
        """Returns the items of these entries, in a new list."""
        if self.is_sorted:
            return [item for _, _, item in entries]
        return entries.copy()

    def _add(self, entry: LocalEntry, delay_us: int) -> None:
        """Queues or delays a new entry, and counts its task."""
        # Ctrl-C could follow a plain call, leaving the item uncounted. No signal handler runs between map() and the
        # body of its loop, and the `return` avoids the jump back, at which one could.
        if delay_us:
            row = self.prepare_row(entry, delay_us)
            for _ in map(heappush, [self.delayed], [row]):  # noqa: B912
                self.unfinished += 1
                return
        if self.delayed:
            self.queue_due_entries()  # entries that are already due arrive before this one
        if self.not_empty._waiters:  # noqa: SLF001 - saves a call
            self.not_empty.notify()
        if not (self._is_stack or self.is_sorted):  # the same without a call, which is faster
            self.queue += (entry,)
            self.unfinished += 1
            return
        add = self.queue.appendleft if self._is_stack else self.queue.append
        for _ in map(add, (entry,)):
            self.unfinished += 1
            return

    # --- hooks of `LocalBacklog`, which documents them

    def _insertion_points(self, *, is_new: bool) -> tuple[Callable[[LocalEntry], object], deque[LocalEntry]]:
        if self.is_sorted:
            return self.queue.place, self.unplaceable
        if self._is_stack:
            return self.queue.appendleft, self.unplaceable
        if is_new:
            return self.queue.append, self.queue
        return self.queue.appendleft, self.queue

    def _wake_getters(self, n: int) -> None:
        self.not_empty.notify(n)

    def _reschedule(self) -> None:
        self.not_empty.notify_all()

    # --- waiting

    def _wait_for_room(self, timer: Timer, *, takes_turns: bool = False) -> None:
        """Waits until an entry fits, or raises Full or ShutDown.

        With `takes_turns`, a place is left for each putter that was woken and has yet to run. Otherwise a `put_many`,
        which keeps the mutex between its items, would starve the other putters.
        """
        while not self.is_shutdown:
            if self.maxsize <= 0:
                return
            reserved = 0
            if takes_turns and not timer.is_over:
                reserved = self.not_full.woken
            if self.occupied + reserved < self.maxsize:
                return
            if timer.is_over and not reserved:  # if the time has only just run out, try the reserved places first
                raise Full
            self.not_full.wait(timer.next_timeout())
        raise ShutDown

    def _wait_for_item(self, timer: Timer, block: Block | None = None) -> int:
        """Waits for an entry, or raises Empty or ShutDown. Returns how many getters have waited, with the caller."""
        getters = 1
        while True:
            if self.delayed:
                self.queue_due_entries()
            if self.size:
                return getters
            if self._is_drained():
                raise ShutDown
            if timer.is_over:
                # A subclass's `get` fills a batch item by item, and must not add one that keeps failing.
                continues_batch = block is not None and self.blocks.get(block)
                if continues_batch or not self.end_backoff():
                    raise Empty
                return 1
            self.not_empty.wait(self.until_due(timer.next_timeout()))
            getters = 1 + self.not_empty.waiting

    def _is_drained(self) -> bool:
        """Returns whether the queue is shut down and empty, and no entry is still to come."""
        return self.is_shutdown and not self.size and not self.expects_items()

    def _pass_on_wakeup(self) -> None:
        """Wakes the next waiters when a call raises, since that call may have used up a wake-up."""
        if self.size or self.is_shutdown:
            self.not_empty.notify()
        if self.size < self.maxsize:
            self.not_full.notify()

    # --- tasks

    def task_done(self, n: int) -> None:
        # A subclass may call it under `mutex`, as it can in a shared queue.
        with self.all_tasks_done if self.holder is None else self.locked():
            if self.blocks or n > self.unfinished:
                self.check_task_done(n, self.unfinished, self.size, runtime.thread_token())
            self.finish(n)

    def put_back(self, taken: list[LocalEntry]) -> None:
        """Puts the entries of an interrupted get back, and empties `taken`."""
        with self.all_tasks_done:
            self.take_back(taken)

    def end_block(self, block: Block, *, is_done: bool) -> None:
        with self.all_tasks_done:
            if self.is_shutdown:
                self.not_empty.notify()  # if no item is to come, each getter wakes the next as it raises
            super().end_block(block, is_done=is_done)

    def finish(self, n: int) -> None:
        left = max(0, self.unfinished - n)
        if not left:
            self.all_tasks_done.notify_all()
        self.unfinished = left

    def set_unfinished(self, count: int) -> None:
        with self.locked():
            self.unfinished = count

    def join(self) -> None:
        with self.all_tasks_done:
            while self.unfinished:
                self.all_tasks_done.wait()

    # --- size, inspection and shutdown

    def resize(self, maxsize: float) -> None:
        with self.locked():
            self.not_full.notify_all()
            self.maxsize = as_maxsize(maxsize)

    def peek(self, max_items: int) -> list[Any]:
        with self.locked():
            self.queue_due_entries(len(self.delayed))
            return self.items_of(list(islice(self.queued(), max_items)))

    def clear(self, *, shuts_down: bool = False, keeps_tasks: bool = False) -> int:
        """Discards the waiting and the delayed entries, and returns how many.

        With `shuts_down`, the queue is shut down under the same hold of the mutex, so that no put comes in between.
        With `keeps_tasks`, only the tasks of delayed entries end, which the program cannot have counted.
        """
        with self.locked():
            self.not_empty.notify_all()
            self.not_full.notify_all()
            count = self.occupied
            # Made first, so that no call, and so no interrupt, comes between ending the tasks and dropping the items.
            queue = type(self.queue)()
            unplaceable = deque[LocalEntry]()
            self.finish(len(self.delayed) - self.backoffs if keeps_tasks else count)
            self.queue, self.unplaceable, self.delayed, self.returned_by_id = queue, unplaceable, [], {}
            self.backoffs = 0
            if shuts_down:
                self.is_shutdown = self.discards_returns = True
            return count

    def shutdown(self, immediate: bool) -> None:
        if immediate:
            self.clear(shuts_down=True)
        with self.all_tasks_done:
            self.not_empty.notify_all()
            self.not_full.notify_all()
            self.is_shutdown = True
