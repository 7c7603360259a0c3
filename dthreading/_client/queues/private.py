# SPDX-License-Identifier: Apache-2.0
"""The implementations of the queues for threads while their items are still in this process.

A private queue needs no group, and hands out the very objects that were put. When another process needs the queue, it
*moves*: its state is closed, its items are copied to the group, and its handle gets an implementation from `shared.py`.
`handles/private.py` and `forking/lending.py` drive the move through the hooks at the end of each class.

A move may begin during any call. For example, one thread waits in `get` while another pickles the queue. The closed
state then raises `Moved` in the waiting thread. Its method calls `follow()`, which waits for the outcome of the move,
and repeats the call there with the time that is left. It does so outside the `except` clause, so that `Moved` is not
chained to the errors of the repeated call.

Invariant: each item is in exactly one place, whether a move succeeds or fails, and wherever Ctrl-C comes. That place is
the private state, the group, or the list `taken` of a getter, which puts the item back if it is interrupted.
"""

import _thread
import contextlib
import copy
import operator
from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import repeat
from queue import Empty
from typing import Any, Final

from dthreading._client.forking.lending import SharedOnDemand
from dthreading._client.handles.arguments import timeout_in_seconds
from dthreading._client.handles.private import ErrorFactory, Local, Monitor, Moved, sharing
from dthreading._client.handles.proxy_handle import ProxyHandle
from dthreading._client.naming.names import Name, Site
from dthreading._client.process.interpreter import InternalLock, Locked, exhaust, run_uninterrupted
from dthreading._client.queues import calls, gets
from dthreading._client.queues.arguments import RetryDelays
from dthreading._client.queues.calls import QueueCaller, Timer
from dthreading._client.queues.inspection import OUTSIDE_BLOCK
from dthreading._client.queues.private_backlog import LocalEntry, serials
from dthreading._client.queues.private_contents import LocalContents, OwnOrderEntry
from dthreading._client.queues.shared import SharedQueue, SharedSimpleQueue
from dthreading._client.queues.sharing import copy_to_group
from dthreading._client.queues.stdlib_attributes import MutexState
from dthreading._client.queues.tasks import Block
from dthreading._client.session.calls import ANY_SESSION, PUT_SIMPLE, Target
from dthreading._client.session.replies import QueueState
from dthreading._client.transport import runtime
from dthreading._client.transport.unused_objects import is_collecting
from dthreading._system.os_calls import monotonic
from dthreading._system.signal_masks import programs_signals
from dthreading.wire.kinds.queue_items import WireLabel
from dthreading.wire.kinds.queue_rules import QueueOptions
from dthreading.wire.priorities import HasOwnOrder, check_elements, priority_of
from dthreading.wire.values import Priority, Serializer, encode_item, encode_items

# --- Queue, LifoQueue and PriorityQueue


class LocalQueue(SharedOnDemand[SharedQueue]):
    """A private Queue, LifoQueue or PriorityQueue. It has the methods of `SharedQueue`, and a `LocalContents`.

    A PriorityQueue stores each item with its priority, so that it orders items as the group does.
    """

    # `SharedQueue` has the same attributes, and documents them.
    serializer: Serializer | None = None
    key: Callable[[Any], object] | None = None
    mutex: MutexState | None = None
    was_listed = False
    failed: tuple[Target | None, Any] | None = None

    def __init__(self, handle: ProxyHandle, chosen: Name | Site, options: QueueOptions) -> None:
        Local.__init__(self, handle, chosen)
        delays = RetryDelays(options.retry_delay, options.retry_delay_max)
        self.contents = LocalContents(handle._dthreading_kind, options.maxsize, delays)
        self.register()

    def if_shared(self) -> SharedQueue | None:
        """Returns the queue's proxy if the queue has moved to the group, and otherwise None."""
        self.status()  # in a forked child, this finds out that the parent has shared the queue
        return self.moved

    def put(
        self, item: object, waits: bool, timeout: float | None, delay_us: int = 0, label: WireLabel | None = None
    ) -> bool | None:
        if label is not None:  # only the group knows ids and lanes
            return self.share().put(item, waits, timeout, delay_us, label)
        contents = self.contents
        try:
            contents.put(self._sorted_entry(item) if contents.is_sorted else item, waits, timeout, delay_us)
            return None
        except Moved as moved:
            timeout = moved.left(timeout)
        return self.follow().put(item, waits, timeout, delay_us)

    def get(self, waits: bool, timeout: float | None, block: Block | None = None) -> Any:
        if block is not None:
            return self.get_many(1, Timer.of(waits, timeout), block)[0]
        taken: list[LocalEntry] = []  # has the entry even if the call is interrupted, so that it can go back
        try:
            return self.contents.get(taken, waits, timeout)
        except Moved as moved:
            timeout = moved.left(timeout)
        except BaseException:
            self._put_back(taken)
            raise
        return self.follow().get(waits, timeout)

    def attempt(self) -> int:
        number = self.contents.attempt()
        if number is not None:
            return number
        if self.moved is not None:
            return self.moved.attempt()
        raise RuntimeError(OUTSIDE_BLOCK)

    def put_many(
        self,
        items: list[object],
        timer: Timer,
        progress: calls.Progress,
        delay_us: int,
        label: WireLabel | None,
    ) -> None:
        if label is not None:
            self.share().put_many(items, timer, progress, delay_us, label)
            return
        entries = items
        if self.contents.is_sorted:
            entries = [self._sorted_entry(item) for item in items]
        try:
            self.contents.put_many(entries, timer, progress, delay_us)
            return
        except Moved:
            pass
        self.follow().put_many(items, timer, progress, delay_us, None)

    def get_many(self, max_items: int, timer: Timer, block: Block | None) -> list[Any]:
        taken: list[LocalEntry] = []
        try:
            return self.contents.get_many(taken, max_items, timer, block)
        except Moved:
            pass
        except BaseException:
            self._put_back(taken)
            raise
        return self.follow().get_many(max_items, timer, block)

    def end_block(self, block: Block, *, is_done: bool, needs_answer: bool) -> None:
        if block.is_inherited:
            return
        end = partial(self._end_block, block, is_done=is_done, needs_answer=needs_answer)
        is_interrupted = not (is_done or needs_answer)  # by an exception such as GeneratorExit
        if is_interrupted and self.contents.mutex.locked() and is_collecting():
            # The garbage collector is closing a generator that is inside the block. This very thread may hold the
            # mutex, and would deadlock, so another thread ends the block.
            _thread.start_new_thread(end, ())
        else:
            end()

    def _end_block(self, block: Block, *, is_done: bool, needs_answer: bool) -> None:
        try:
            self.contents.end_block(block, is_done=is_done)
            block.forget()  # a move may have failed after it had taken the block's items
            return
        except Moved:
            pass
        self.follow().end_block(block, is_done=is_done, needs_answer=needs_answer)

    def task_done(self, n: int) -> None:
        try:
            self.contents.task_done(n)
            return
        except Moved:
            pass
        self.follow().task_done(n)

    def set_unfinished(self, count: int) -> None:
        self._call_or_follow("set_unfinished", self.contents.set_unfinished, count)

    def join(self) -> None:
        self._call_or_follow("join", self.contents.join)

    def shutdown(self, immediate: bool) -> None:
        self._call_or_follow("shutdown", self.contents.shutdown, immediate)

    def first_items(self, max_items: int) -> list[Any]:
        return self._call_or_follow("first_items", self.contents.peek, max_items)

    def clear(self) -> int:
        return self._call_or_follow("clear", self.contents.clear)

    def status(self) -> QueueState:
        return self._call_or_follow("status", self.contents.state)

    def set_maxsize(self, maxsize: int) -> None:
        self._call_or_follow("set_maxsize", self.contents.resize, maxsize)

    resize = set_maxsize

    def qsize(self) -> int:
        try:
            return self.contents.qsize()
        except Moved:
            pass
        return int(self.follow().qsize())

    def size_for_repr(self) -> int | None:
        return None if self.is_elsewhere() else self.qsize()  # a child's `repr` must not make the parent share it

    def _call_or_follow[T](self, name: str, method: Callable[..., T], *arguments: object) -> T:
        """Calls `method` of the contents or, after a move, the method `name`. Hot paths do this inline."""
        try:
            return method(*arguments)
        except Moved:
            pass
        result: T = getattr(self.follow(), name)(*arguments)
        return result

    def _sorted_entry(self, item: object) -> tuple[Priority | None, int, object]:
        """Returns the entry that a PriorityQueue stores for the item. Its serial number keeps ties in order."""
        compared = item if self.key is None else self.key(item)
        try:
            return priority_of(compared, is_sent=False), next(serials), item
        except HasOwnOrder as error:
            if self.key is not None:  # the key would have to run for each comparison, under the mutex
                raise TypeError(*error.args) from None
            return OwnOrderEntry((None, next(serials), item))

    def _encode(self, entries: list[LocalEntry]) -> calls.EncodedItems:
        """Returns the bytes and priorities with which these entries are put into the group."""
        priorities = None
        if self.contents.is_sorted:
            # For an `OwnOrderEntry`, `priority_of` raises the TypeError that says why the queue cannot move.
            priorities = [priority_of(item) if priority is None else priority for priority, _, item in entries]
            for priority in priorities:
                check_elements(priority)
        with programs_signals():  # the thread that answers forked children runs the user's pickling
            return calls.EncodedItems(encode_items(self.contents.items_of(entries), self.serializer), priorities)

    def _put_back(self, taken: list[LocalEntry]) -> None:
        """Puts the entries of an interrupted get back, locally or in the group. A local `put_back` empties `taken`."""
        while taken:
            try:
                self.contents.put_back(taken)
            except Moved:
                if isinstance(proxy := self.follow(), SharedQueue):  # else the move has failed
                    bodies, priorities = self._encode(taken)
                    gets.put_back(QueueCaller(proxy), bodies, list(priorities or [None] * len(bodies)), ANY_SESSION)
                    return

    # --- the hooks through which `SharedOnDemand` moves the queue, or passes it to a forked child

    def monitors(self) -> tuple[Monitor, ...]:
        return self.contents.all_tasks_done, self.contents.not_empty, self.contents.not_full

    def arguments(self) -> tuple[object, ...]:
        first_s, longest_s = self.contents.retry_delays
        return QueueOptions(self.contents.maxsize, retry_delay=first_s, retry_delay_max=longest_s).arguments()

    def is_new(self) -> bool:
        return not (self.contents.occupied or self.contents.unfinished or self.contents.is_shutdown)

    def fill(self, counterpart: SharedQueue) -> None:
        """Copies the items to the new queue in the group, and records the unfinished tasks for `task_done`."""
        local = self.contents
        state = QueueState(local.occupied, local.maxsize, local.unfinished, local.is_shutdown)
        session, tasks = copy_to_group(QueueCaller(counterpart), state, [*local.queue], local, self._encode)
        if tasks:
            counterpart.taken.note(session, tasks)
            counterpart.taken.note_unknown_takers()

    def finish_move(self, counterpart: SharedQueue) -> None:
        counterpart.mutex, counterpart.was_listed = self.mutex, self.was_listed
        super().finish_move(counterpart)

    def replace(self, closed: ErrorFactory) -> None:
        """Gives a forked child its own contents, with new locks. Calls raise `closed()` from now on."""
        self.contents = copy.copy(self.contents)  # a call that the fork has interrupted keeps its locks
        self.contents.make_locks()
        for monitor in self.monitors():
            with Locked(monitor.lock):
                monitor.close(closed)

    def resume(self) -> None:
        """Reopens the contents in a forked child whose parent has ended, and takes back the parent's items."""
        self.reopen()
        for block in reversed(list(self.contents.blocks)):  # they were the parent's
            self.contents.end_block(block, is_done=False)


# --- SimpleQueue

_NO_TIMEOUT: Final[float] = -1.0
"""The timeout with which a lock's `acquire` waits for ever."""

_release: Final = operator.methodcaller("release")


def _move_all(items: deque[object], into: list[object] | deque[object]) -> None:
    """Moves all items atomically, so that an interrupt loses none."""
    with contextlib.suppress(IndexError):  # `popleft` is repeated until it raises this
        run_uninterrupted(repeat(items.popleft), into)


def _seconds_left(seconds: float, started_at: float) -> float:
    return max(0.0, seconds - (monotonic() - started_at))


class SimpleQueueState:
    """The items and the waiting getters of a private SimpleQueue.

    Closing is final: after a failed move, the queue gets a new state.
    """

    __slots__ = ("acquirer", "closed", "items", "leaving", "mutex", "waiting")

    def __init__(self) -> None:
        self.items: deque[object] = deque()
        self.leaving: list[object] = []
        """Items that were taken out to be sent to the group."""
        self.waiting: deque[_thread.LockType] = deque()
        """A lock for each sleeping getter. Releasing the lock wakes the getter."""
        self.mutex = InternalLock()
        """Held to take an item, and to close."""
        self.acquirer = map(self.mutex.acquire, repeat(True))
        """Each step of this iterator acquires the mutex. After a plain call, Ctrl-C could come before the `try`."""
        self.closed: ErrorFactory | None = None
        """None while the state is open. Afterwards, a function that makes the exception for callers."""

    def wake(self) -> None:
        """Wakes the first waiter."""
        with contextlib.suppress(IndexError):
            # `self.waiting.popleft().release()`, without a place between the two calls where an interrupt could come.
            exhaust(map(_release, map(operator.call, (self.waiting.popleft,))))

    def close(self, make_error: ErrorFactory) -> None:
        """Closes the state and wakes all waiters. A `put` that is under way still appends its item."""
        with self.mutex:
            self.closed = make_error
        while self.waiting:
            self.wake()

    def get(
        self, taken: list[object], waiters: list[_thread.LockType], seconds: float | None, *, waits: bool
    ) -> object:
        """Returns the first item. If `waits`, waits for one, for `seconds` at most.

        The lists are for `undo_get`, which has to follow if this raises. `taken` gets the item as it leaves the queue,
        and `waiters` has the getter's lock while that may be in `waiting`.
        """
        started_at = monotonic() if seconds else 0.0
        while True:
            with self.mutex:
                if self.closed is None and self.items:
                    try:  # noqa: SIM105 - `suppress` would add a fifth to the cost
                        run_uninterrupted((self.items.popleft,), taken)
                    except IndexError:  # a signal handler has taken the item
                        pass
            if taken:
                if self.waiting and self.items:
                    self.wake()  # the getter woken for the next item may have timed out, or not slept yet
                return taken[0]
            if self.closed is not None:
                error = self.closed()
                if seconds and isinstance(error, Moved):
                    error.remaining = _seconds_left(seconds, started_at)
                raise error
            if not waits:
                raise Empty
            left = _NO_TIMEOUT if seconds is None else _seconds_left(seconds, started_at)
            waits = left != 0  # when the time is up, look once more and then raise Empty
            waiters.append(_thread.allocate_lock())
            self._sleep(waiters[-1], left)
            waiters.pop()

    def undo_get(self, taken: list[object], waiters: Iterable[_thread.LockType]) -> None:
        """Puts back an item that has not reached its getter, and passes on a wake-up that the getter has used."""
        for waiter in waiters:
            self._leave(waiter)
        self.items.extendleft(taken)
        if self.items:
            self.wake()

    def _sleep(self, waiter: _thread.LockType, timeout: float) -> None:
        """Sleeps until an item may have come."""
        waiter.acquire()
        self.waiting.append(waiter)
        if not self.items and self.closed is None:  # checked after registering, so no wake-up is missed
            waiter.acquire(True, timeout)
        self._leave(waiter)

    def _leave(self, waiter: _thread.LockType) -> None:
        with contextlib.suppress(ValueError):
            self.waiting.remove(waiter)


class LocalSimpleQueue(SharedOnDemand[SharedSimpleQueue]):
    """A private SimpleQueue.

    A finalizer or a signal handler may put an item during any call or move, so `put` takes no lock. It appends its
    item, and checks afterwards whether the state is closed. If so, the item is *late*, and `_follow_move` passes it on.
    In the other order, a move could begin and end between the check and the append, and the item would be lost.

    `get` does take a lock, or it could return a late item ahead of those that are on their way to the group.
    """

    serializer: Serializer | None = None

    def __init__(self, handle: ProxyHandle, chosen: Name | Site) -> None:
        super().__init__(handle, chosen)
        self.state = SimpleQueueState()
        self.register()

    def put(self, item: object) -> None:
        # Nothing is allocated before the append, so no garbage collection lets a finalizer put its item first.
        state = self.state
        try:
            state.items.append(item)
            if state.waiting:
                state.wake()
        except BaseException:
            state.wake()  # an interrupt may have come between the append and the wake-up
            raise
        if state.closed is not None:
            self._follow_move(state, item)

    def get(self, block: bool, timeout: float | None) -> Any:
        state = self.state
        seconds = None
        taken: list[object] = []
        waiters: Any = ()  # the fast path needs no list
        try:
            if block and timeout is not None:
                if timeout < 0:
                    raise ValueError("'timeout' must be a non-negative number")  # noqa: TRY301 - nothing to undo
                seconds = timeout_in_seconds(timeout)
            elif state.items and not state.waiting:  # the fast path: no waiting, and nobody to wake
                for _ in state.acquirer:  # `with state.mutex`, without its Python call
                    try:
                        if state.closed is None and state.items:
                            # `run_uninterrupted`, inlined: an interrupt finds the item in one place or the other.
                            taken.extend(map(operator.call, (state.items.popleft,)))
                            return taken[0]
                        break
                    finally:
                        state.mutex.release()
            waiters = []
            return state.get(taken, waiters, seconds, waits=bool(block) and seconds != 0)
        except Moved as moved:
            timeout = moved.left(timeout)
        except BaseException:
            state.undo_get(taken, waiters)
            if taken and state.closed is not None:
                self._follow_move(state, taken[0])
            raise
        return self.follow().get(block, timeout)

    def qsize(self) -> int:
        state = self.state
        size = len(state.items)
        if state.closed is None:
            return size
        return int(self._retry_target(state).qsize())

    def size_for_repr(self) -> int | None:
        return None if self.is_elsewhere() else self.qsize()  # a child's `repr` must not make the parent share it

    def _retry_target(self, state: SimpleQueueState) -> Any:
        """Returns the implementation on which to repeat a call that has found the state closed."""
        assert state.closed is not None
        error = state.closed()
        if not isinstance(error, Moved):
            raise error
        return self.follow()

    def _follow_move(self, state: SimpleQueueState, item: object) -> None:
        """Passes on an item that was just put into a closed state."""
        if self._remove_late_item(state, item):
            self._retry_target(state).put(item)

    def _remove_late_item(self, state: SimpleQueueState, item: object) -> bool:
        """Removes an item that was just put into a closed state. Returns False if the move has sent it, or will."""
        with sharing:
            if self.counterpart is not None and self.moved is None:
                return False  # this very thread is moving the queue, and checks for late items last
            # Other threads may still append, so the items are searched outside the deque, and by identity.
            rest: deque[object] = deque()
            _move_all(state.items, rest)
            position = next((index for index, other in enumerate(rest) if other is item), None)
            if position is not None:
                del rest[position]
            state.items.extendleft(reversed(rest))
            return position is not None

    # --- the hooks through which `SharedOnDemand` moves the queue, or passes it to a forked child

    def close(self, *, if_new: bool = False) -> bool:
        """Closes the state for a move, and returns True. With `if_new`, a queue that has items stays open instead."""
        state = self.state
        state.close(Moved)  # before the items are checked, since `put` takes no lock
        if if_new and state.items:
            self.reopen()
            return False
        return True

    def reopen(self) -> None:
        """Replaces the closed state. Calls that still find the old one are redirected to the new one."""
        former = self.state
        state = SimpleQueueState()
        if former.closed is not None:
            state.items.extend(former.leaving)
            _move_all(former.items, state.items)
            self.state = state
            _move_all(former.items, state.items)  # what was put in between

    def fill(self, counterpart: SharedSimpleQueue) -> None:
        """Sends the items to the group. They also stay in `leaving`, in case the move fails."""
        state = self.state
        token = runtime.thread_token()
        sent = 0
        # Finalizers may put more items meanwhile. None can do so between the last test and the end of the move, since
        # nothing is called there.
        while state.items:
            _move_all(state.items, state.leaving)
            bodies = [encode_item(item, self.serializer) for item in state.leaving[sent:]]
            sent += len(bodies)
            # The arguments of a put are (waits, item, priority, putter).
            put_arguments = [(False, calls.send(counterpart, body), None, token) for body in bodies]
            runtime.client().call_each(counterpart.target, "put", put_arguments, PUT_SIMPLE)

    def replace(self, closed: ErrorFactory) -> None:
        """Gives a forked child a closed state. The items wait in `leaving`, from where a reopening restores them."""
        former = self.state
        self.state = SimpleQueueState()
        self.state.leaving.extend(former.items)
        self.state.close(closed)
