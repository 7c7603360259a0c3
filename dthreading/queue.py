# SPDX-License-Identifier: Apache-2.0
"""Queue, LifoQueue, PriorityQueue and SimpleQueue, as in `queue` of CPython 3.13, for all processes that use the group.

An item leaves this process as bytes (`wire.values`) and is kept by the servers; what comes out is equal to what was
put, not identical with it. A subclass may refuse or wrap items in `_put` and `_get`; it cannot keep them itself. (A
private queue hands out the very object until it is shared: see `_client.proxies.local`.)
"""

from __future__ import annotations

import threading as _threading
from collections import deque
from queue import Empty, Full
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, TypeVar

from dthreading._client import loader as _loader  # noqa: F401 - makes forks know of queues
from dthreading._client.calls import runtime
from dthreading._client.local.monitor import Moved, moved_to
from dthreading._client.local.queues import LifoOrder, MonitoredQueue, SmallestFirst
from dthreading._client.local.simple_queue import LineQueue
from dthreading._client.primitives import queue_items as _items
from dthreading._client.primitives.arguments import as_maxsize, named_by_keyword, timeout_in_seconds
from dthreading._client.process.logger import logger
from dthreading._client.proxies.permits_and_tasks import Taking
from dthreading._client.proxies.proxy import Proxy
from dthreading._client.session.calls import CHANGE, GIVE_BACK, JOIN, PUT, PUT_NOWAIT, PUT_SIMPLE, READ
from dthreading._client.settings import config
from dthreading._system import standard_types
from dthreading.errors import ShutDown
from dthreading.wire.values import encode_item, priority_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.wire.values import Priority, Serializer

__all__ = ["Empty", "Full", "LifoQueue", "PriorityQueue", "Queue", "ShutDown", "SimpleQueue"]

T = TypeVar("T")


class _Absent:
    """An attribute of the stdlib's queue that a distributed one cannot have."""

    def __init__(self, instead: str) -> None:
        self._instead = instead

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def _refuse(self) -> AttributeError:
        return AttributeError(f"a distributed queue has no {self._name!r}: {self._instead}")

    def __get__(self, proxy: object, owner: type | None = None) -> Any:
        raise self._refuse()

    def __set__(self, proxy: object, value: object) -> None:
        raise self._refuse()


class _Call(NamedTuple):
    """A `put` or `get` in progress. It carries the timeout to `_put` and `_get`, which have no argument for it."""

    queue: object
    seconds: float | None
    """0: it does not block. None: it blocks for ever."""
    reached: list[bool]
    """Non-empty once the base class's `_get` was called."""


class _Current(_threading.local):
    """The calling thread's innermost `_Call`. A put inside another queue's `_put` has its own."""

    call: _Call | None = None


_current = _Current()

_KEPT_BY_SERVERS = (
    "the items are kept by the servers, so a subclass cannot keep them itself; it may refuse or wrap items in _put and"
    " _get, which call those of the base class"
)

_TO_EMPTY = " To empty the queue, call get_nowait(), and task_done() if somebody joins it, until that raises Empty"


class Queue(Taking, standard_types.Queue[T]):
    """First in, first out.

    Args:
        maxsize: at most so many items; 0 for no limit. May be assigned later.
        name: as for `dthreading.Lock`.
        private: as for `dthreading.Lock`.
        redeliver: an item whose getter's process ends before it called task_done() goes back to the head. The default
            is DTHREADING_REDELIVER, or else False.
        serializer: turns items into bytes and back (`dumps`, `loads`), in place of msgpack and pickle.

    """

    _proxy_kind: ClassVar = "Queue"
    _proxy_probe = ("qsize", ())

    mutex = _Absent("each operation is atomic by itself; a dthreading.Lock joins several of them." + _TO_EMPTY)
    not_empty = _Absent("get() waits")
    not_full = _Absent("put() waits")
    all_tasks_done = _Absent("join() waits")
    queue = _Absent(_KEPT_BY_SERVERS + "." + _TO_EMPTY)

    @named_by_keyword
    def __init__(
        self,
        maxsize: float = 0,
        *,
        name: str | None = None,
        private: bool = False,
        redeliver: bool | None = None,
        serializer: Serializer | None = None,
    ) -> None:
        if type(self)._qsize is not Queue._qsize:  # noqa: SLF001 - a hook for subclasses
            raise TypeError(f"{type(self).__qualname__} has a _qsize of its own: {_KEPT_BY_SERVERS}")
        maxsize = as_maxsize(maxsize)
        if redeliver is None:
            redeliver = config.redelivers()
        self._serializer = serializer
        self._proxy_init(name, maxsize, bool(redeliver), stays=not redeliver, private=private)
        self._init(maxsize)

    # --- in and out

    def put(self, item: T, block: bool = True, timeout: float | None = None) -> None:
        """Put an item in. If the queue is full and `block` is true, wait for room, for `timeout` seconds at most.

        Raises:
            Full: there was no room, or not in time.
            ShutDown: the queue was shut down.
            TypeError: the item cannot be sent. Nothing was put.
            OutcomeUnknown: the session ended during the call; the item was put once or not at all.

        """
        if block and timeout is not None and timeout < 0:
            _, maxsize, _, is_shutdown = self._proxy_status()
            if is_shutdown:
                raise ShutDown
            if maxsize > 0:
                raise ValueError("'timeout' must be a non-negative number")
            timeout = 0
        call = _Call(self, timeout_in_seconds(timeout) if block else 0, [])
        outer, _current.call = _current.call, call
        try:
            self._put(item)
        finally:
            _current.call = outer

    def get(self, block: bool = True, timeout: float | None = None) -> T:
        """Take the next item out. If there is none and `block` is true, wait, for `timeout` seconds at most.

        Raises:
            Empty: there was none, or not in time.
            ShutDown: the queue was shut down and is empty.
            ItemUnreadable: the item was taken and cannot be decoded here; the error has its bytes.

        """
        if block and timeout is not None and timeout < 0:
            size, _, _, is_shutdown = self._proxy_status()
            if is_shutdown and not size:
                raise ShutDown
            raise ValueError("'timeout' must be a non-negative number")
        call = _Call(self, timeout_in_seconds(timeout) if block else 0, [])
        outer, _current.call = _current.call, call
        try:
            item: T = self._get()
        finally:
            _current.call = outer
        if not call.reached:
            raise TypeError(f"{type(self).__qualname__}._get did not ask the base class: {_KEPT_BY_SERVERS}")
        return item

    def put_nowait(self, item: T) -> None:
        """`put(item, block=False)`."""
        self.put(item, block=False)

    def get_nowait(self) -> T:
        """`get(block=False)`."""
        return self.get(block=False)

    # --- tasks

    def task_done(self) -> None:
        """Mark one fetched item as processed. If this process fetched it, the call does not wait for an answer.

        Raises:
            ValueError: it was called more often than items were put.
            LockLost: the session that fetched the item has ended, and the item was redelivered or counted as lost.

        """
        with self._proxy_giving(1) as parts:
            taken_in, _ = parts[0]
            token = runtime.thread_token()
            arguments = (token, taken_in) if taken_in else (token,)
            # For an item that was taken here the call cannot be one too many, so there is no need to wait.
            if not taken_in or not runtime.client().tell(self._proxy_target, "task_done", arguments, CHANGE, taken_in):
                self._proxy_call("task_done", arguments, GIVE_BACK)
            parts.popleft()

    def join(self) -> None:
        """Wait until `task_done` was called for every item that was put.

        Raises:
            TasksLost: a process ended with items that it had fetched and not marked as done.

        """
        self._proxy_call("join", (runtime.thread_token(),), JOIN)

    @property
    def unfinished_tasks(self) -> int:  # type: ignore[override]
        """How many items were put and not marked as done."""
        return int(self._proxy_status()[2])

    # --- size

    @property
    def maxsize(self) -> int:
        """The most items it holds; 0 or less for no limit. Raising it wakes waiting putters."""
        return int(self._proxy_status()[1])

    @maxsize.setter
    def maxsize(self, value: float) -> None:
        self._proxy_call("set_maxsize", (as_maxsize(value),), CHANGE)

    def qsize(self) -> int:
        """The number of items at this moment."""
        return self._qsize()

    def empty(self) -> bool:
        """Whether it has no items at this moment."""
        return not self._qsize()

    def full(self) -> bool:
        """Whether it has `maxsize` items or more at this moment."""
        size, maxsize, _, _ = self._proxy_status()
        return bool(0 < maxsize <= size)

    # --- the end

    def shutdown(self, immediate: bool = False) -> None:
        """Refuse further puts from all processes, and gets once it is empty. `immediate` also drops the items."""
        self._proxy_call("shutdown", (bool(immediate),), CHANGE)

    @property
    def is_shutdown(self) -> bool:
        """Whether it was shut down."""
        return bool(self._proxy_status()[3])

    # --- what subclasses may override

    def _init(self, maxsize: int) -> None:
        """Called once, as in the standard library; the storage is on the servers."""

    def _qsize(self) -> int:
        return int(self._proxy_call("qsize", (), READ).value)

    def _put(self, item: T) -> None:
        seconds = self._current_call().seconds
        body, priority = encode_item(item, self._serializer), self._proxy_priority(item)
        _items.put(self, body, priority, PUT_NOWAIT if seconds == 0 else PUT, seconds or None)

    def _get(self) -> T:
        call = self._current_call()
        call.reached.append(True)
        answer = _items.get(self, call.seconds)
        self._proxy_taken.note(answer.session)
        item: T = _items.decode(self, answer.value, self._serializer)
        return item

    # --- inside

    def _current_call(self) -> _Call:
        call = _current.call
        return call if call is not None and call.queue is self else _Call(self, seconds=None, reached=[])

    def _proxy_priority(self, item: T) -> Priority | None:  # noqa: ARG002 - used by PriorityQueue
        return None

    def _proxy_status(self) -> tuple[int, int, int, bool]:
        state: tuple[int, int, int, bool] = self._proxy_call("state", (), READ).value
        return state

    def __repr__(self) -> str:
        size = self._proxy_peek("qsize")
        shown = "unknown" if size is None else f"size={size}"
        return self._proxy_repr(shown)


class LifoQueue(Queue[T], standard_types.LifoQueue[T]):
    """Last in, first out."""

    _proxy_kind: ClassVar = "LifoQueue"


class _LocalQueue(MonitoredQueue, Queue[Any], shared=Queue):
    """A private Queue."""


class _LocalLifoQueue(MonitoredQueue, LifoQueue[Any], shared=LifoQueue):
    """A private LifoQueue."""

    _local_kind = LifoOrder


class PriorityQueue(Queue[T], standard_types.PriorityQueue[T]):  # type: ignore[type-var]
    """The smallest first; ties keep their arrival order.

    An item is ordered as Python orders it, up to the first part that has no order: `(3, anything)` works. The servers
    compare, and run no code of yours: an item with its own `__lt__` raises TypeError at `put`, and needs `key=`.

    Args:
        maxsize: as for `Queue`.
        name: as for `Queue`.
        private: as for `Queue`.
        redeliver: as for `Queue`.
        serializer: as for `Queue`.
        key: returns the value by which an item is ordered.

    """

    _proxy_kind: ClassVar = "PriorityQueue"

    @named_by_keyword
    def __init__(
        self,
        maxsize: float = 0,
        *,
        name: str | None = None,
        private: bool = False,
        redeliver: bool | None = None,
        serializer: Serializer | None = None,
        key: Callable[[T], Any] | None = None,
    ) -> None:
        super().__init__(maxsize, name=name, private=private, redeliver=redeliver, serializer=serializer)
        self._key = key

    def _proxy_priority(self, item: T) -> Priority | None:
        return priority_of(item if self._key is None else self._key(item))


class _LocalPriorityQueue(MonitoredQueue, PriorityQueue[Any], shared=PriorityQueue):
    """A private PriorityQueue. It stores each item's priority, so that it orders items as the group does."""

    _local_kind = SmallestFirst

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        priority = self._proxy_priority(item)
        try:
            self._local.put((priority, item), block, timeout)
            return
        except Moved as moved:
            timeout = moved.left(timeout)
        moved_to(self).put(item, block, timeout)


class _Outbox(_threading.local):
    """What this thread is about to put into one SimpleQueue, in order. (Made per thread on first use.)"""

    def __init__(self) -> None:
        self.items: deque[Any] = deque()
        self.sending = False


class SimpleQueue(Proxy, standard_types.SimpleQueue[T]):  # type: ignore[misc]
    """First in, first out, without limit and without tasks.

    put() may be called in the middle of itself, by a finalizer or a signal handler: then it leaves the item to the put
    that it interrupted, which sends it after its own.

    Args:
        name: as for `dthreading.Lock`.
        private: as for `dthreading.Lock`.
        serializer: as for `Queue`.

    """

    __slots__ = ("__dict__", "_proxy_outbox")  # not in `__dict__`, which is pickled
    _proxy_kind: ClassVar = "SimpleQueue"
    _proxy_probe = ("qsize", ())

    @named_by_keyword
    def __init__(self, *, name: str | None = None, private: bool = False, serializer: Serializer | None = None) -> None:
        self._proxy_init(name, private=private)
        self._serializer = serializer
        self._proxy_outbox = _Outbox()

    def put(self, item: T, block: bool = True, timeout: float | None = None) -> None:  # noqa: ARG002
        """Put an item in. It never blocks; `block` and `timeout` exist for compatibility with Queue."""
        # The first statement makes no object that the garbage collector counts, so no finalizer comes before it.
        self._proxy_outbox.items.append(item)
        if not self._proxy_outbox.sending:
            self._send_all()

    def _send_all(self) -> None:
        outbox = self._proxy_outbox
        first = True
        outbox.sending = True
        failure: BaseException | None = None
        try:
            while outbox.items:
                try:
                    _items.put(self, encode_item(outbox.items.popleft(), self._serializer), None, PUT_SIMPLE)
                except Exception as error:
                    if first:
                        failure = error  # of the item that this call was given
                    else:
                        logger.exception("an item that a finalizer or signal handler put into %r", self._proxy_target)
                first = False
        finally:
            outbox.sending = False
        if failure is not None:
            raise failure

    def get(self, block: bool = True, timeout: float | None = None) -> T:
        """Take the next item out, as `Queue.get` does."""
        if block and timeout is not None and timeout < 0:
            raise ValueError("'timeout' must be a non-negative number")
        answer = _items.get(self, timeout_in_seconds(timeout) if block else 0)
        item: T = _items.decode(self, answer.value, self._serializer)
        return item

    def put_nowait(self, item: T) -> None:
        """`put(item)`."""
        self.put(item)

    def get_nowait(self) -> T:
        """`get(block=False)`."""
        return self.get(block=False)

    def qsize(self) -> int:
        """The number of items at this moment."""
        return int(self._proxy_call("qsize", (), READ).value)

    def empty(self) -> bool:
        """Whether it has no items at this moment."""
        return not self.qsize()

    def _proxy_revived(self, state: dict[str, Any]) -> None:
        super()._proxy_revived(state)
        self._proxy_outbox = _Outbox()

    def __repr__(self) -> str:
        size = self._proxy_peek("qsize")
        shown = "unknown" if size is None else f"size={size}"
        return self._proxy_repr(shown)


class _LocalSimpleQueue(LineQueue, SimpleQueue[Any], shared=SimpleQueue):
    """A private SimpleQueue."""
