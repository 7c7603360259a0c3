# SPDX-License-Identifier: Apache-2.0
"""`mutex` and the three conditions of `queue.Queue`, which programs use although they are undocumented.

Each is a *view*: it keeps only its queue, and so stays valid when that moves. The mutex of a local queue is the real
one, and the queue cannot move while it is held. That of a shared queue excludes only the other holders of the same
proxy's mutex. It stops no put or get, so its holder may make only one kind of *step*, which is atomic by itself.
"""

import _thread
import enum
import sys
import threading
from contextlib import suppress
from typing import Any, Final

from dthreading._client.calls import runtime
from dthreading._client.local.monitor import Moved
from dthreading._client.proxies.local import sharing
from dthreading._client.queues.items import Timer
from dthreading._client.session.calls import JOIN
from dthreading._system.os_calls import getpid
lazy from dthreading._client.queues.local_contents import LocalContents

__all__ = [
    "ConditionView",
    "MutexState",
    "MutexStep",
    "MutexView",
    "QueueView",
    "TasksDoneView",
    "local_contents",
    "note_step",
    "refuse_under_mutex",
]

NOTIFY_POLL_S: Final = 1.0
"""How soon a thread that waits for the tasks of a shared queue notices a `notify` in its own process."""

_TIMED_JOIN: Final = JOIN._replace(patience=True)


class MutexStep(enum.Enum):
    """What the holder of a shared queue's mutex may do, in the words of the error message."""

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
        """The ident of the thread that holds it."""
        self.step: MutexStep | None = None
        self.items: list[Any] | None = None
        """The items of a shared queue as the holder has first read them."""
        self.notifications = 0
        """How often the program has notified `all_tasks_done`."""

    def is_owned(self) -> bool:
        """Whether the calling thread holds it."""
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
    """The queue's mutex. A forked child gets a new one, since it may lack the thread that holds its parent's."""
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
    """A view of a queue's handle."""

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
                for taken in map(state.lock.acquire, [blocking], [timeout]):  # noqa: B007, B912 - see `interpreter`
                    break
                if not taken:
                    return False
                if contents is None or not contents.not_empty.is_closed:
                    self._set_holder(state, _thread.get_ident())
                    if contents is not None:  # now, so that the items do not change under the holder
                        contents.release(len(contents.delayed))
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
        """As `wait`, but may raise without the mutex."""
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
