# SPDX-License-Identifier: Apache-2.0
"""Queue, LifoQueue and PriorityQueue while local: a call goes to `LocalContents`, or after a move to the group."""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import _thread
import copy
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from dthreading._client.connection.unused_objects import is_collecting
from dthreading._client.local import queue_move
from dthreading._client.local.monitor import Monitor, Moved, moved_to
from dthreading._client.local.on_demand import SharedOnDemand
from dthreading._client.local.queue_backlog import serials
from dthreading._client.local.queue_contents import LocalContents
from dthreading._client.primitives import queue_batches, queue_gets
from dthreading._client.primitives.answers import QueueState
from dthreading._client.primitives.queue_delays import as_delay_us
from dthreading._client.primitives.queue_items import Calls, Timer
from dthreading._client.primitives.queue_tasks import Block
from dthreading._client.primitives.queues import LifoQueue, PriorityQueue, Queue
from dthreading.wire.values import encode_items

__all__ = ["MonitoredQueue"]

T = TypeVar("T")


class MonitoredQueue(SharedOnDemand):
    """The methods that private queues have in place of calls to the group."""

    _local: LocalContents
    _serializer: Any
    _proxy_taken: Any
    _proxy_priority: Any

    def _local_begin(self, maxsize: int, _: bool, *options: Any) -> None:
        self._local_open(LocalContents(self._proxy_kind, maxsize, options[1:]))

    def put(self, item: Any, block: bool = True, timeout: float | None = None, *, delay: float | None = None) -> None:
        local, delay_us = self._local, 0 if delay is None else as_delay_us(delay)
        try:
            local.put(_sorted_entry(self, item) if local.is_sorted else item, block, timeout, delay_us)
            return
        except Moved as moved:
            timeout = moved.left(timeout)
        moved_to(self).put(item, block, timeout, delay=delay)

    def get(self, block: bool = True, timeout: float | None = None) -> Any:
        taken: list[Any] = []
        try:
            return self._local.get(taken, block, timeout)
        except Moved as moved:
            timeout = moved.left(timeout)
        except BaseException:
            _put_back(self, taken)
            raise
        return moved_to(self).get(block, timeout)

    def _proxy_put_many(self, items: list[Any], timer: Timer, progress: queue_batches.Progress, delay_us: int) -> None:
        entries = [_sorted_entry(self, item) for item in items] if self._local.is_sorted else items
        try:
            self._local.put_many(entries, timer, progress, delay_us)
            return
        except Moved:
            pass
        moved_to(self)._proxy_put_many(items, timer, progress, delay_us)

    def _proxy_get_many(self, most: int, timer: Timer, block: Block | None) -> Any:
        taken: list[Any] = []
        try:
            return self._local.get_many(taken, most, timer, block)
        except Moved:
            pass
        except BaseException:
            _put_back(self, taken)
            raise
        return moved_to(self)._proxy_get_many(most, timer, block)

    def _proxy_end_block(self, block: Block, *, is_done: bool, waits: bool) -> None:
        if block.is_inherited:
            return
        end = partial(MonitoredQueue._local_end_block, self, block, is_done, waits)  # the class may change meanwhile
        if not (is_done or waits) and self._local.mutex.locked() and is_collecting():
            # The collector is closing a generator, perhaps inside a call in which this very thread holds the mutex.
            _thread.start_new_thread(end, ())
        else:
            end()

    def _local_end_block(self, block: Block, is_done: bool, waits: bool) -> None:
        try:
            self._local.end_block(block, is_done=is_done)
            block.forget()  # a move may have failed after it had taken the block's items
            return
        except Moved:
            pass
        moved_to(self)._proxy_end_block(block, is_done=is_done, waits=waits)

    def task_done(self, n: int = 1) -> None:
        try:
            if n == 1 or (n := queue_batches.as_item_count(n, "n", 0)):
                self._local.task_done(n)
            return
        except Moved:
            pass
        moved_to(self).task_done(n)

    def join(self) -> None:
        _call(self, "join", self._local.join)

    def shutdown(self, immediate: bool = False) -> None:
        _call(self, "shutdown", self._local.shutdown, immediate)

    def _proxy_first_items(self, most: int) -> Any:
        return _call(self, "_proxy_first_items", self._local.peek, most)

    def _proxy_clear(self) -> Any:
        return _call(self, "_proxy_clear", self._local.clear)

    def _proxy_status(self) -> QueueState:
        return _call(self, "_proxy_status", self._local.state)

    def _qsize(self) -> int:
        try:
            return self._local.qsize()
        except Moved:
            pass
        return int(moved_to(self)._qsize())

    def _proxy_peek(self, operation: str) -> Any:
        if SharedOnDemand._local_is_elsewhere(self):  # the class may have changed just now
            return None
        return self._qsize() if operation == "qsize" else super()._proxy_peek(operation)

    @property
    def maxsize(self) -> int:
        return self._proxy_status().maxsize

    @maxsize.setter
    def maxsize(self, value: float) -> None:
        try:
            self._local.resize(value)
            return
        except Moved:
            pass
        moved_to(self).maxsize = value

    # --- the move

    def _local_monitors(self) -> tuple[Monitor, ...]:
        return self._local.all_tasks_done, self._local.not_empty, self._local.not_full

    def _local_arguments(self) -> tuple[Any, ...]:
        delays = self._local.retry_delays
        return self._local.maxsize, False, *((None, *delays) if delays else ())

    def _local_is_new(self) -> bool:
        return not (self._local.occupied or self._local.unfinished or self._local.is_shutdown)

    def _local_fill(self) -> None:
        local = self._local
        state = QueueState(local.occupied, local.maxsize, local.unfinished, local.is_shutdown)
        session, tasks = queue_move.fill(Calls(self), state, [*local.queue], local, partial(_encode, self))
        if tasks:
            self._proxy_taken.note(session, tasks)
            self._proxy_taken.disown()

    def _local_replace(self, closed: Any) -> None:
        self._local = copy.copy(self._local)  # a call that the fork has interrupted keeps its locks
        self._local.make_locks()
        for monitor in self._local_monitors():
            with monitor.lock:
                monitor.close(closed)

    def _local_resume(self) -> None:
        self._local_reopen()
        for block in reversed(list(self._local.blocks)):  # they were the parent's
            self._local.end_block(block, is_done=False)


class _LocalQueue(MonitoredQueue, Queue[Any], shared=Queue):
    """A private Queue."""


class _LocalLifoQueue(MonitoredQueue, LifoQueue[Any], shared=LifoQueue):
    """A private LifoQueue."""


class _LocalPriorityQueue(MonitoredQueue, PriorityQueue[Any], shared=PriorityQueue):
    """A private PriorityQueue. It stores each item's priority, so that it orders items as the group does."""


# --- Calls that may be under way during a move. Functions, since the queue's class may have changed by then.


def _call(queue: MonitoredQueue, name: str, method: Callable[..., T], *arguments: Any) -> T:
    """Calls that method of its contents, or after a move the queue's method of that name. Hot paths do this inline."""
    try:
        return method(*arguments)
    except Moved:
        pass
    result: T = getattr(moved_to(queue), name)(*arguments)
    return result


def _sorted_entry(queue: MonitoredQueue, item: Any) -> tuple[Any, int, Any]:
    return queue._proxy_priority(item), next(serials), item


def _encode(queue: MonitoredQueue, entries: list[Any]) -> queue_move.Encoded:
    priorities = [priority for priority, _, _ in entries] if queue._local.is_sorted else None
    return encode_items(queue._local.items_of(entries), queue._serializer), priorities


def _put_back(queue: MonitoredQueue, taken: list[Any]) -> None:
    """Returns the entries of a get that was interrupted."""
    while taken:
        try:
            queue._local.put_back(taken)
        except Moved:
            if not isinstance(moved_to(queue), MonitoredQueue):  # else the move has failed
                bodies, priorities = _encode(queue, taken)
                queue_gets.put_back(Calls(queue), bodies, priorities or [None] * len(bodies), 0)
                return
