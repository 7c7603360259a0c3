# SPDX-License-Identifier: Apache-2.0
"""Condition while local: a line of waiters beside a private lock. The lock and all its conditions move together.

A notification is never spent on a thread that has stopped waiting. An interrupt is raised once the lock is held again.

Before the lock moves, each waiter is queued in the group, in order and under its own token: the counterpart lock is
acquired for it, and a `wait` there releases it again. Nobody else knows the counterpart yet, so this never blocks. The
waiting threads then take over these calls, with the time that they have left. Meanwhile no local wait begins or ends
and nobody notifies, since all of that takes the mutex of the lock's `LockGroup`.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import _thread
import functools
import operator
import weakref
from collections import deque
from itertools import repeat, takewhile
from typing import TYPE_CHECKING, Any, Final

from dthreading._client.calls import runtime
from dthreading._client.local.locks import LocalLock, LocalOwnable, LocalRLock, is_local
from dthreading._client.local.monitor import BUSY_S, attach
from dthreading._client.primitives.arguments import timeout_in_seconds
from dthreading._client.primitives.conditions import Condition
from dthreading._client.primitives.locks import Lock, RLock
from dthreading._client.primitives.with_statement import INTERRUPTS_MAX
from dthreading._client.process.interpreter import Forwarded, exhaust, run_uninterrupted
from dthreading._client.process.thread_ids import token_of
from dthreading._client.proxies.holding.holds import Hold
from dthreading._client.proxies.local import Local, has_warning, share, sharing
from dthreading._client.session.calls import READ, RESTORE, TRY_ACQUIRE, WAIT_CONDITION
from dthreading._system.os_calls import monotonic
from dthreading.errors import DThreadingError
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from dthreading._client.session.calls import Answer

__all__ = ["LocalCondition"]


class LocalCondition(Condition, Local, shared=Condition):
    """A private Condition."""

    _local: deque[ConditionWaiter]
    """The threads that wait to be notified."""

    def _local_begin(self) -> None:
        self._local = deque()

    def _local_bind_lock(self, lock: Any) -> None:
        """The last step of the constructor: binds the condition to `lock`, or to a new RLock."""
        if lock is None:
            self._lock = lock = _own_lock(self)
            self._local_join(lock)
            return
        self._lock = lock
        with sharing:
            if isinstance(lock, LocalOwnable) and is_local(lock):
                self._local_join(lock)
            else:
                follow_lock(self)

    def _local_join(self, lock: Any) -> None:
        if not isinstance(getattr(lock, "_local", None), LockGroup):
            lock._local = LockGroup(lock)
            lock.__class__ = GROUPED[lock._local_shared]
        members = lock._local.members
        members.add(weakref.ref(self, members.discard))

    if not TYPE_CHECKING:
        # The lock's own methods, with no Python frame in between.
        __enter__ = Forwarded(operator.attrgetter("_lock.__enter__"))

    def _at_fork_reinit(self) -> None:
        Condition._at_fork_reinit(self)
        self._local.clear()

    def _proxy_peek(self, operation: str) -> Any:
        is_here = operation == "waiters" and is_local(self._lock)
        return len(self._local) if is_here else Condition._proxy_peek(self, operation)

    # --- waiting and waking

    def wait(self, timeout: float | None = None) -> bool:
        waiter = ConditionWaiter(timeout_in_seconds(timeout))
        if has_warning(self):
            self._proxy_warn()
        for _ in range(INTERRUPTS_MAX):
            try:
                return _wait(self, waiter)
            except DThreadingError:
                raise
            except BaseException as error:  # noqa: BLE001 - it is raised once the lock is held again
                waiter.interrupts += (error,)
                if waiter.has_reacquired or not waiter.begun:
                    break
        if waiter.notified and waiter.has_reacquired:
            self.notify()  # it goes to somebody else
        raise waiter.interrupts[0]

    def _notify_waiters(self, n: int) -> None:
        if has_warning(self):
            self._proxy_warn()
        lock, line = self._lock, self._local
        lock_group = lock._local
        # The order matters: if the lock is still local after the line was seen empty, nobody waits in the group.
        if not line and is_local(lock) and lock_group.is_held():
            return
        with lock_group.mutex:
            if is_local(lock):
                if not lock_group.is_held():
                    raise RuntimeError("cannot notify on un-acquired lock")
                woken = len(line) if n == -1 else min(n, len(line))
                wake_all(map(operator.call, repeat(line.popleft, woken)))
                return
        follow_lock(self)._notify_waiters(n)

    # --- it moves with its lock

    def _proxy_resolve(self) -> None:
        Local._proxy_resolve(self)

    def _local_move(self) -> None:
        share(self._lock)
        follow_lock(self)

    def _local_before_fork(self, reference: weakref.ref[Any], seed: str) -> bool:  # noqa: ARG002 - used by locks
        return True


# --- Calls that may be under way during a move. Functions, since the object's class may have changed by then.


def _wait(condition: LocalCondition, waiter: ConditionWaiter) -> bool:
    """Performs the wait, or resumes it after an interrupt."""
    lock, line = condition._lock, condition._local
    lock_group = lock._local
    mutex = lock_group.mutex
    if not waiter.begun:
        with mutex:
            if is_local(lock):
                if not lock_group.is_held():
                    raise RuntimeError("cannot wait on un-acquired lock")
                run_uninterrupted((functools.partial(line.append, waiter), lock_group.let_go), waiter.begun)
        if not waiter.begun:
            return bool(follow_lock(condition).wait(waiter.left()))
    moved = waiter.answer is not None
    while waiter.notified is None and not moved:
        if not waiter.interrupts:
            waiter.sleep()
        with mutex:
            moved = waiter.call is not None and not is_local(lock)
            if not moved and waiter in line and waiter.left() == 0:
                gone: list[None] = []
                waiter.gone = gone
                run_uninterrupted((functools.partial(line.remove, waiter),), gone)
            if not moved and waiter not in line:
                waiter.notified = not waiter.gone
    if moved:
        _follow(condition, waiter)
    else:
        waiter.taken.extend(map(lock.acquire, repeat(True, waiter.depth - len(waiter.taken))))
    if waiter.interrupts:
        raise waiter.interrupts[0]
    return bool(waiter.notified)


def _follow(condition: LocalCondition, waiter: ConditionWaiter) -> None:
    """Finishes a wait in the group, where the move has begun it under this thread's token."""
    assert waiter.call is not None
    client, call = waiter.call
    if waiter.answer is None:
        client.end(call, waiter.left(), functools.partial(setattr, waiter, "answer"))
    assert waiter.answer is not None
    (notified, fence), session = waiter.answer
    condition._lock._proxy_holds.note(runtime.thread_token(), Hold(fence, session, waiter.depth))
    waiter.notified = notified
    waiter.taken = [True] * waiter.depth


def _own_lock(condition: LocalCondition) -> Any:
    """Makes the condition's own RLock, named after the place where the condition was made."""
    lock: Any = RLock.__new__(RLock)
    lock.__class__ = GROUPED[RLock]
    lock._proxy_resolved = False
    lock._local_site = condition._local_site
    if condition._local_site is None:
        lock._proxy_named = condition._proxy_named.of_lock()
    lock._local_begin()
    lock._local = LockGroup(lock)
    return lock


# --- Waiters, and the lock that moves with them


class ConditionWaiter:
    """A thread that waits locally.

    An interrupt may come between any two lines of a wait, and the lock must be held again when it is raised. So each
    step is recorded atomically with its effect, and the wait resumes from there.
    """

    # Defaults are class attributes, so most waits never allocate them.
    notified: bool | None = None
    gone: Sequence[None] = ()
    """Non-empty once it has left the line without being notified."""
    call: tuple[Any, Any] | None = None
    """The client and the call with which the wait continues if the lock moves."""
    answer: Answer | None = None
    """The answer to that call."""
    interrupts: tuple[BaseException, ...] = ()

    def __init__(self, seconds: float | None) -> None:
        self.asleep: Any = _thread.allocate_lock()
        """Releasing this wakes the thread. (`queue.SimpleQueue` would be simpler, but before 3.13 its `get` may block
        for ever when the timeout expires at the wrong moment.)
        """
        self.asleep.acquire()
        self.until = None if seconds is None else monotonic() + seconds
        self.ident = _thread.get_ident()
        self.begun: list[Any] = []
        """Non-empty once it is in line and has released the lock. For an RLock the last element has the depth."""
        self.taken: list[bool] = []
        """One element for each level of the lock that it has reacquired."""

    @property
    def depth(self) -> int:
        """How many levels of the lock it held."""
        state = self.begun[-1]
        return 1 if state is None else int(state[0])

    @property
    def has_reacquired(self) -> bool:
        """Whether it has reacquired all of them."""
        return bool(self.begun) and len(self.taken) >= self.depth

    def left(self) -> float | None:
        """What is left of its timeout."""
        if self.interrupts:
            return 0.0
        return None if self.until is None else max(0.0, self.until - monotonic())

    def sleep(self) -> None:
        """Sleeps until it may have been notified, or its time is up."""
        left = self.left()
        self.asleep.acquire(True, -1 if left is None else left)


_asleep: Final = operator.attrgetter("asleep")
_is_locked: Final = operator.methodcaller("locked")
_release: Final = operator.methodcaller("release")


def wake_all(waiters: Iterable[ConditionWaiter]) -> None:
    """Wakes them atomically, skipping those that were woken and have not run yet."""
    exhaust(map(_release, filter(_is_locked, map(_asleep, waiters))))


class LockGroup:
    """All conditions over one private lock."""

    __slots__ = ("calls", "counterpart", "is_held", "let_go", "members", "mutex")

    def __init__(self, lock: Any) -> None:
        local = lock._local_lock
        is_reentrant = isinstance(lock, RLock)
        self.is_held: Callable[[], bool] = local._is_owned if is_reentrant else local.locked
        """Whether it is held: an RLock by the calling thread, a Lock by anybody, as in the standard library."""
        self.let_go: Callable[[], Any] = local._release_save if is_reentrant else local.release
        """Releases the lock completely, whatever its depth."""
        self.mutex: Any = _thread.RLock()  # a signal handler may notify in the middle of a notify
        self.members: set[weakref.ref[Any]] = set()
        self.counterpart: Any = None
        """The lock's counterpart, during a move with waiters."""
        self.calls: list[Any] = []
        """The calls that were begun for the waiters."""

    def local_conditions(self) -> list[Any]:
        """The conditions that are still local."""
        conditions = [reference() for reference in list(self.members)]
        return [condition for condition in conditions if condition is not None and isinstance(condition, Local)]

    def check(self) -> None:
        """Raises if a signal handler tries to share what its own thread is using: it would wait for itself."""
        steps = functools.partial(self.mutex.acquire, True, BUSY_S), self.mutex.release
        if self.mutex._is_owned() or not list(takewhile(bool, map(operator.call, steps))):
            raise RuntimeError("it cannot be shared in the middle of one of its own calls")

    def enqueue_waiters(self, lock: Any) -> None:
        """Queues every local waiter in the group as well."""
        waiting = [(condition, waiter) for condition in self.local_conditions() for waiter in condition._local]
        if not waiting:
            return
        if lock._local_name().lifetime != Lifetime.PRIVATE:  # others may hold it, and the move would wait for them
            raise RuntimeError("somebody waits for a private condition over this lock, so it cannot get a name now")
        counterpart = lock._local_counterpart()
        attach(counterpart)
        self.counterpart = counterpart
        lock._local_become(counterpart)
        client, target = runtime.client(), counterpart._proxy_target
        for condition in dict.fromkeys(condition for condition, _ in waiting):
            other = condition._local_counterpart()
            other._proxy_call(*other._proxy_probe, READ)  # attaches
            condition._local_become(other)
        for condition, waiter in waiting:
            token = token_of(waiter.ident)
            if isinstance(lock, RLock):
                take = functools.partial(client.begin, target, "acquire_restore", (token, waiter.depth), RESTORE)
            else:
                take = functools.partial(client.begin, target, "acquire", (False, token), TRY_ACQUIRE)
            wait = functools.partial(
                client.begin, condition._proxy_target, "wait", (target, token, None), WAIT_CONDITION, (target,)
            )
            run_uninterrupted((take, wait), self.calls)
        for (_, waiter), taking, call in zip(waiting, self.calls[::2], self.calls[1::2], strict=True):
            client.end(taking)
            if not client.is_parked(call):
                client.end(call)  # raises why
            waiter.call = client, call
        # Wake them now, so that nothing is left to do after the move. Until then they block on the mutex.
        wake_all([waiter for _, waiter in waiting])

    def moved(self, lock: Any) -> None:
        """Ends a move: the conditions follow their lock or, if it failed to move, the waiters stay local."""
        conditions, calls = self.local_conditions(), self.calls
        self.calls, self.counterpart = [], None
        if not is_local(lock):
            for condition in conditions:
                follow_lock(condition)
            return
        for condition in conditions:
            for waiter in condition._local:
                waiter.call = None
            condition._local_abort_move()
        lock._local_abort_move()
        for call in calls:
            runtime.client().leave(call)


class GroupedOwnable(LocalOwnable):
    """A private lock with conditions over it."""

    __slots__ = ()

    _local: LockGroup

    def _local_counterpart(self) -> Any:
        return self._local.counterpart or super()._local_counterpart()

    def _local_move(self) -> None:
        lock_group = self._local
        lock_group.check()
        with lock_group.mutex:
            try:
                lock_group.enqueue_waiters(self)
                super()._local_move()
            finally:
                lock_group.moved(self)

    def _local_before_fork(self, reference: weakref.ref[Any], seed: str) -> bool:
        """The conditions are left to their first user too, unless a thread waits: then there is state to share."""
        lock_group = self._local
        lock_group.check()
        with lock_group.mutex:
            conditions = lock_group.local_conditions()
            for condition in conditions:
                condition._local_seed(seed)
            return not any(condition._local for condition in conditions) and super()._local_before_fork(reference, seed)

    def _local_inherited(self, why: object) -> None:  # noqa: ARG002 - used by queues
        lock_group = self._local
        lock_group.mutex._at_fork_reinit()
        for condition in lock_group.local_conditions():
            own = [waiter for waiter in condition._local if waiter.ident == _thread.get_ident()]
            condition._local.clear()
            condition._local.extend(own)


class GroupedLock(GroupedOwnable, LocalLock, shared=None):  # type: ignore[misc]
    """A private Lock with conditions over it."""

    __slots__ = ()


class GroupedRLock(GroupedOwnable, LocalRLock, shared=None):  # type: ignore[misc]
    """A private RLock with conditions over it."""

    __slots__ = ()


GROUPED: Final[dict[type, Any]] = {Lock: GroupedLock, RLock: GroupedRLock}


def follow_lock(condition: Any) -> Any:
    """Gives the shared class to a condition whose lock has moved to the group."""
    if isinstance(condition, Local):
        with sharing:
            if isinstance(condition, Local):
                condition._local_make_target()
                condition.__class__ = condition._local_shared
    return condition
