# SPDX-License-Identifier: Apache-2.0
"""The undocumented attributes and hooks of `queue.Queue` that programs and subclasses use.

Programs write `with q.mutex: q.queue.clear()`, or wait on `q.all_tasks_done` to give `join` a timeout. Such code keeps
working where that is safe, and gets an explanation where it is not. `mutex`, the three conditions and `queue` are
*views*: each refers only to its queue's handle, and so stays valid when the queue moves to the group.

The mutex of a private queue is the real one, and the queue cannot move while it is held. The mutex of a shared queue
excludes only the other holders of the same proxy's mutex, and stops no put or get. Suppose that its holder lists the
items, and then clears them. An item that another process has put in between would be lost. So the holder may make only
one kind of `MutexStep`, which is atomic by itself.

A subclass may override the hooks `_put` and `_get`. In the standard library these run after the wait. Here they make
the call that waits, so a `HookCall` brings them its timeout. A subclass with its own storage or locks is refused.

In this module, a parameter `queue` is the handle in constructors and in `is_overridden`. Elsewhere it is the handle's
implementation, a `LocalQueue` or a `SharedQueue`.
"""

import _thread
import enum
import operator
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, Final

from dthreading._client.handles.private import Moved, sharing
from dthreading._client.handles.reprs import ReprInOutage, repr_of_read
from dthreading._client.queues import inspection
from dthreading._client.queues.calls import QueueCaller, Timer, run_blocking
from dthreading._client.session.calls import JOIN
from dthreading._client.transport import runtime
from dthreading._system import unpatched
from dthreading._system.os_calls import getpid
from dthreading.wire.kinds.queue_items import BATCH_BYTES_MAX, BATCH_ITEMS_MAX, WireLabel
lazy from dthreading._client.queues.private_contents import LocalContents

# --- `Queue.mutex` and the three conditions

NOTIFY_POLL_S: Final = 1.0
"""How soon a thread that waits for the tasks of a shared queue notices a `notify` in its own process."""

_TIMED_JOIN: Final = JOIN._replace(patience=True)


class MutexStep(enum.Enum):
    """The things that the holder of a shared queue's mutex may do. The values are words for an error message."""

    READ_ITEMS = "read its items"
    READ_SIZE = "read its size"
    COUNT_TASKS = "count its tasks"
    CLEAR = "clear its items"


class MutexState:
    """The mutex of one proxy in one process. It is made when the program first uses it."""

    def __init__(self, lock: _thread.LockType, *, was_held_at_fork: bool) -> None:
        self.lock = lock
        self.was_held_at_fork = was_held_at_fork
        self.pid = getpid()
        self.holder: int | None = None
        """The ident of the thread that holds the mutex."""
        self.step: MutexStep | None = None
        """The kind of step that the holder has made since it acquired the mutex, if any."""
        self.items: list[Any] | None = None
        """The items of a shared queue as the holder has first read them."""
        self.notifications = 0
        """How often the program has notified `all_tasks_done`."""

    def is_owned(self) -> bool:
        """Returns whether the calling thread holds the mutex."""
        return self.holder == _thread.get_ident() and self.pid == getpid()


def local_contents(queue: Any) -> LocalContents | None:
    """Waits for any move to end, and returns the contents of that implementation; None if the queue is shared."""
    while queue.is_local:
        contents: LocalContents = queue.contents
        with suppress(Moved):
            contents.not_empty.raise_if_closed()
            return contents
        queue = queue.follow()
    return None


def refuse_under_mutex(queue: Any) -> None:
    """Raises AttributeError if the caller of a put or a get holds the queue's mutex."""
    if queue.mutex is not None and queue.mutex.is_owned():
        raise AttributeError("a distributed queue cannot put or get under its mutex: each is atomic by itself")


def note_step(queue: Any, step: MutexStep) -> MutexState | None:
    """If the caller holds the mutex of a shared queue, records the step and returns that mutex.

    Raises:
        AttributeError: it has made another kind of step since it acquired the mutex.

    """
    state: MutexState | None = queue.mutex
    if state is None or queue.is_local or not state.is_owned():
        return None
    if state.step is not None and state.step is not step:
        raise AttributeError(
            f"a shared queue cannot {state.step.value} and then {step.value} under its mutex, which does not stop puts"
            " and gets. get_many() takes items and returns them in one step; a dthreading.Lock joins several steps"
        )
    state.step = step
    return state


def _state_of(queue: Any) -> MutexState:
    """Returns the queue's mutex. A forked child gets a new one, since its parent's may be held for ever."""
    former: MutexState | None = queue.mutex
    if former is not None and former.pid == getpid():
        return former
    with sharing:
        queue = getattr(queue, "moved", None) or queue
        if queue.mutex is former:  # else another thread was faster
            lock = queue.contents.mutex if queue.is_local else _thread.allocate_lock()
            queue.mutex = MutexState(lock, was_held_at_fork=former is not None and former.holder is not None)
    return _state_of(queue)


class QueueView:
    """The base class of the views. It looks up the handle's implementation at each use, since a move replaces it."""

    def __init__(self, handle: Any) -> None:
        self._handle = handle

    @property
    def _queue(self) -> Any:
        return self._handle._dthreading_impl


class MutexView(QueueView):
    """`Queue.mutex`, which has the methods of a lock."""

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        while True:
            contents = local_contents(self._queue)
            state = _state_of(self._queue)
            taken = False
            try:
                for taken in map(state.lock.acquire, [blocking], [timeout]):  # noqa: B007, B912 - atomic with `map`
                    break
                if not taken:
                    return False
                if contents is None or not contents.not_empty.is_closed:
                    self._set_holder(state, _thread.get_ident())
                    if contents is not None:  # now, so that the items do not change under the holder
                        contents.queue_due_entries(len(contents.delayed))
                    return True
            except BaseException:
                if taken:
                    self._set_holder(state, None)
                    state.lock.release()
                raise
            state.lock.release()  # a move has begun meanwhile

    def release(self) -> None:
        state = _state_of(self._queue)
        if state.holder is not None:
            self._set_holder(state, None)
            state.lock.release()
        elif not state.was_held_at_fork:  # a child may run the end of its parent's `with`
            raise RuntimeError("release unlocked lock")

    def locked(self) -> bool:
        return _state_of(self._queue).lock.locked()

    __enter__ = acquire

    def __exit__(self, *_: object) -> None:
        try:
            self.release()
        except BaseException:
            if _state_of(self._queue).is_owned():  # an interrupt has come before the release
                self.release()
            raise

    def _set_holder(self, state: MutexState, holder: int | None) -> None:
        if (queue := self._queue).is_local:
            queue.contents.holder = holder
        state.holder = holder
        state.step = None
        state.items = None


class ConditionView(MutexView):
    """The condition `name` of a queue. The group wakes the waiters of a shared queue by itself."""

    def __init__(self, queue: Any, name: str) -> None:
        super().__init__(queue)
        self._name = name

    def notify(self, n: int = 1) -> None:
        if not self.locked():
            raise RuntimeError("cannot notify on un-acquired lock")
        if self._queue.is_local:
            getattr(self._queue.contents, self._name).notify(n)

    def notify_all(self) -> None:
        self.notify(sys.maxsize)

    def wait(self, timeout: float | None = None) -> bool:  # noqa: ARG002 - used by `TasksDoneView`
        raise AttributeError(f"a distributed queue has no {self._name}.wait: get() and put() wait")

    notifyAll = threading.Condition.notifyAll  # noqa: N815 - the standard library's name
    wait_for = threading.Condition.wait_for


class TasksDoneView(ConditionView):
    """`Queue.all_tasks_done`, with which programs give `join` a timeout."""

    def __init__(self, queue: Any) -> None:
        super().__init__(queue, "all_tasks_done")

    def notify(self, n: int = 1) -> None:
        super().notify(n)
        _state_of(self._queue).notifications += 1

    def wait(self, timeout: float | None = None) -> bool:
        """Waits until the last task ends or the program notifies. Returns False after `timeout`.

        The mutex of a shared queue does not keep tasks from ending, so there it returns at once if none is left.
        """
        state = _state_of(self._queue)
        if not state.is_owned():
            raise RuntimeError("cannot wait on un-acquired lock")
        try:
            return self._wait(state, timeout)
        except BaseException:
            if not state.is_owned():
                self.acquire()
            raise

    def _wait(self, state: MutexState, timeout: float | None) -> bool:
        """Does the work of `wait`. If it raises, the mutex may not be held."""
        notifications = state.notifications
        while self._queue.is_local:
            self._set_holder(state, None)
            try:
                return bool(self._queue.contents.all_tasks_done.wait(timeout))
            except Moved as moved:
                timeout = moved.left(timeout)
            finally:
                state.lock.release()
                self.acquire()  # waits for any move to end
            has_move_failed = self._queue.is_local
            if has_move_failed and (not self._queue.contents.unfinished or state.notifications != notifications):
                return True
        self.release()
        has_ended = self._wait_in_group(state, notifications, timeout)
        self.acquire()
        return has_ended

    def _wait_in_group(self, state: MutexState, notifications: int, timeout: float | None) -> bool:
        """Calls `join` until it succeeds, the time is up, or there have been more than `notifications`."""
        timer = Timer(None if timeout is None else max(0.0, timeout))
        policy = JOIN if timeout is None else _TIMED_JOIN
        while state.notifications == notifications:
            if timer.is_over:
                return False
            seconds = min(timer.next_timeout() or NOTIFY_POLL_S, NOTIFY_POLL_S)
            if self._queue.call("join", (runtime.thread_token(),), policy, seconds).value:
                break
        return True


# --- the hooks for subclasses

NO_OWN_STORAGE: Final = (
    "the items are kept by the servers, so a subclass cannot keep them itself; it may refuse or wrap items in _put and"
    " _get, which call those of the base class. If it needs its own storage, derive it from the standard queue.Queue"
)


class ViewAttribute:
    """An undocumented attribute of `queue.Queue`. Reading it calls `view` with the queue; it cannot be assigned."""

    def __init__(self, view: Callable[[Any], object]) -> None:
        self._view = view

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, proxy: object, owner: type | None = None) -> Any:
        if proxy is None:
            raise AttributeError(f"only an instance of a queue has {self._name!r}")
        return self._view(proxy)

    def __set__(self, proxy: object, value: object) -> None:
        raise AttributeError(f"a distributed queue cannot replace its {self._name!r}: {NO_OWN_STORAGE}")


class HookCall:
    """A `put` or `get` in progress. It carries its arguments to `_put` and `_get`, which lack those parameters."""

    def __init__(
        self,
        queue: object,
        block: bool = True,
        timeout: float | None = None,
        delay_us: int = 0,
        label: WireLabel | None = None,
    ) -> None:
        self.queue, self.block, self.timeout, self.delay_us, self.label = queue, block, timeout, delay_us, label
        self.is_put: bool | None = None if label is None else False
        """The result of the `put`: whether an item with an id or a lane was put, and None for any other item."""
        self.has_reached_base = False
        """Whether the base class's `_get` has been called. If an override skips it, `get` raises TypeError."""


class _HookCalls(unpatched.local):
    """The calling thread's innermost `HookCall`. A put inside another queue's `_put` has its own."""

    innermost: HookCall | None = None


hook_calls: Final = _HookCalls()

BASE_METHODS: Final[dict[str, object]] = {}
"""The methods as `Queue` defines them, by name. `public.py` fills this in, since it imports this module."""


def is_overridden(queue: object, *methods: str) -> bool:
    """Returns whether a subclass, or a patch of the class or of the queue, replaces one of these methods."""
    return any(getattr(getattr(queue, name), "__func__", None) is not BASE_METHODS[name] for name in methods)


# --- `Queue.queue`

_CHANGES: Final = {"append", "appendleft", "insert", "pop", "popleft", "remove", "reverse", "rotate", "sort"}
"""The methods of deques and lists that are simply passed on."""


class ItemsView(QueueView, Sequence[Any]):
    """`Queue.queue`: the items that `get` could return now, like the deque or list in which the standard library has
    them.

    A LifoQueue's next item is last, and a PriorityQueue's items are sorted, which makes them a heap. The items of a
    shared queue are copies. Reading a private queue does not wait for its mutex.

    Every refusal is an AttributeError, so that a program which tries the attribute can still fall back to the
    documented methods.
    """

    __hash__ = None  # type: ignore[assignment]

    def __init__(self, queue: Any) -> None:
        call = hook_calls.innermost
        if call is not None and call.queue is queue and is_overridden(queue, "_put", "_get"):
            # The standard library runs these hooks under the mutex. Here they would race with other callers.
            raise AttributeError(f"a distributed queue has no 'queue' in _put and _get: {NO_OWN_STORAGE}")
        super().__init__(queue)
        self._is_stack = queue._dthreading_kind == "LifoQueue"
        self._container = deque if queue._dthreading_kind == "Queue" else list

    # --- reading

    def _contents(self) -> LocalContents | None:
        """Returns the contents of a private queue, or None. Unless the mutex is held, due entries are queued first."""
        contents = local_contents(self._queue)
        if contents is not None and contents.delayed and not contents.mutex.locked():
            with suppress(Moved):
                contents.qsize()
        return contents

    def _shared_items(self) -> list[Any] | None:
        """Reads all items, or returns None if there are too many. The mutex's holder always gets one answer."""
        mutex = note_step(self._queue, MutexStep.READ_ITEMS)
        if mutex is not None and mutex.items is not None:
            return mutex.items
        items = run_blocking(inspection.all_items, QueueCaller(self._queue))
        if mutex is not None:
            mutex.items = items
        return items

    def _read(self) -> Any:
        """Returns the items in a new deque or list."""
        contents = self._contents()
        if contents is None:
            items = self._shared_items()
        else:
            items = contents.items_of(list(contents.queued()))
        if items is None:
            raise AttributeError(
                f"a shared queue has no 'queue' of more than {BATCH_ITEMS_MAX:,} items or {BATCH_BYTES_MAX // 1024}"
                " KiB: use peek() and qsize()"
            )
        return self._container(reversed(items) if self._is_stack else items)

    def _held_items(self) -> list[Any] | None:
        """Returns `_shared_items()` if the caller holds the mutex, and otherwise None."""
        return self._shared_items() if note_step(self._queue, MutexStep.READ_ITEMS) else None

    def copy(self) -> Sequence[Any]:
        items: Sequence[Any] = self._read()
        self._queue.was_listed = True
        return items

    def __len__(self) -> int:
        if (contents := self._contents()) is not None:
            return contents.size + contents.backoffs
        if (items := self._held_items()) is not None:
            return len(items)
        return int(self._queue.query("qsize", ()))

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return self.copy()[index]
        position = _from_other_end(index) if self._is_stack else operator.index(index)
        if (contents := self._contents()) is not None:
            return _item_at(contents, position)
        if (items := self._held_items()) is not None:
            return items[position]
        if position == 0:  # this works however long the queue is
            return self._queue.first_items(1)[0]
        return self._read()[index]

    def __contains__(self, item: object) -> bool:
        return item in self._read()

    def count(self, value: Any) -> int:
        return int(self._read().count(value))

    def index(self, *arguments: Any) -> int:
        return int(self._read().index(*arguments))

    def __iter__(self) -> Iterator[Any]:
        return iter(self.copy())

    def __reversed__(self) -> Iterator[Any]:
        items: Sequence[object] = self.copy()
        return reversed(items)

    def __eq__(self, other: object) -> bool:
        return bool(self._read() == other)

    def __repr__(self) -> str:
        return repr_of_read(self._read)

    __sentry_repr__ = ReprInOutage()

    def __reduce__(self) -> tuple[object, ...]:
        return self._container, (list(self.copy()),)

    # --- changing

    def clear(self) -> None:
        """Discards the items. A local queue keeps their tasks, as in the standard library; the group ends them."""
        while (contents := self._contents()) is not None:
            with suppress(Moved):
                contents.clear(keeps_tasks=True)
                return
        if self._queue.was_listed:
            raise AttributeError(
                "a shared queue has no queue.clear once its `queue` attribute has been read, since that would lose"
                " the items that were put after the read. get_many() takes items and returns them in one step;"
                " clear() drops them"
            )
        self._queue.clear()

    def extend(self, items: Iterable[Any], /) -> None:
        self._change("extend", list(items))  # an iterator may use the queue, so it must not run under the mutex

    def extendleft(self, items: Iterable[Any], /) -> None:
        self._change("extendleft", list(items))

    def __setitem__(self, index: Any, item: Any) -> None:
        self._change("__setitem__", index, item)

    def __delitem__(self, index: Any) -> None:
        if self._container is list and index == slice(None):
            self.clear()
        else:
            self._change("__delitem__", index)

    def __getattr__(self, name: str) -> Any:
        if name in _CHANGES and hasattr(self._container, name):
            return partial(self._change, name)
        raise AttributeError(f"the 'queue' of a distributed queue has no {name!r}")

    def _change(self, method: str, *arguments: Any, **keywords: Any) -> Any:
        """Calls that method of the deque or list. As in the standard library, it counts no task and wakes nobody."""
        while (contents := self._changeable_contents()) is not None:
            with suppress(Moved), contents.locked():
                while contents.end_backoff():  # the program has seen these items, and may want to remove one
                    pass
                if self._is_stack:
                    result = _change_stack(contents, method, *arguments, **keywords)
                else:
                    result = getattr(contents.queue, method)(*arguments, **keywords)
                if not contents.size:
                    contents.returned_by_id.clear()  # it would keep the removed items alive
                return result
        raise AttributeError(f"a shared queue or a PriorityQueue has no queue.{method}: use put() and get()")

    def _changeable_contents(self) -> LocalContents | None:
        queue = self._queue
        # A forked child must not make its parent share the queue, only to be refused then.
        if not queue.is_local or queue.is_elsewhere() or queue.contents.is_sorted:
            return None
        return self._contents()


def _from_other_end(index: Any) -> int:
    """Returns the index of the same item in the reversed sequence."""
    return -1 - operator.index(index)


def _item_at(contents: LocalContents, position: int) -> Any:
    """Returns the item at that index in the order of delivery."""
    if not (contents.is_sorted or contents.unplaceable or contents.backoffs):
        return contents.queue[position]
    needed = position + 1 if position >= 0 else None
    entries = list(islice(contents.queued(), needed))
    return contents.items_of([entries[position]])[0]


def _change_stack(contents: LocalContents, method: str, *arguments: Any, **keywords: Any) -> Any:
    """Applies a list's method to a LifoQueue, which stores its items in reverse. Changes at its ends copy nothing."""
    stack = contents.queue
    match method, arguments:
        case "append", [item]:
            return stack.appendleft(item)
        case "extend", [items]:
            return stack.extendleft(items)
        case "pop", [] | [-1]:
            return stack.popleft()
        case "pop", [0]:
            return stack.pop()
    items = list(reversed(stack))
    result = getattr(items, method)(*arguments, **keywords)
    contents.queue = deque(reversed(items))
    return result
