# SPDX-License-Identifier: Apache-2.0
"""A private lock and the conditions over it, which move together.

Before the lock moves, whoever waits is put in line in the group, in his turn and in his own name: the twin of the lock
is taken for him, and a `wait` there lets it go again. Nobody else knows the twin yet, so that waits for nobody. The
waiting threads go on with these calls, for the time that they have left. Nobody begins or ends a wait locally
meanwhile, nor notifies: all that takes the mutex of the lock's `LockGroup`.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import _thread
import functools
import operator
import weakref
from collections import deque
from itertools import takewhile
from typing import TYPE_CHECKING, Any, Final

from dthreading.connection import runtime
from dthreading.connection.os_calls import monotonic
from dthreading.connection.thread_ids import token_of
from dthreading.primitives.interpreter import in_one_step
from dthreading.primitives.local import Local, sharing
from dthreading.primitives.local_locks import LocalLock, LocalOwnable, LocalRLock, is_local
from dthreading.primitives.local_monitor import BUSY_S, attach
from dthreading.primitives.locks import Lock, RLock
from dthreading.session.calls import READ, RESTORE, TRY_ACQUIRE, WAIT_CONDITION
from dthreading.wire.messages import Lifetime

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from dthreading.session.calls import Answer

__all__ = ["GROUPED", "LockGroup", "Waiter", "joined", "wake_all"]


class Waiter:
    """A thread that waits locally.

    An interrupt may come between any two lines of a wait, and the lock must be held again when it is raised. So what
    has been done is noted in the very step that does it, and the thread goes on from there.
    """

    # What most never need stands in the class: it need not be made for each wait.
    notified: bool | None = None
    gone: Sequence[None] = ()
    """Has an element once it has left the line, and was not notified."""
    call: tuple[Any, Any] | None = None
    """The client and its call, with which it goes on if the lock moves."""
    answer: Answer | None = None
    """What that call has given."""
    troubles: tuple[BaseException, ...] = ()

    def __init__(self, seconds: float | None) -> None:
        self.asleep: Any = _thread.allocate_lock()
        """To release it wakes the thread. (`queue.SimpleQueue` would be simpler to wake, but before 3.13 its `get` may
        wait for ever when the time runs out in the middle of it.)
        """
        self.asleep.acquire()
        self.until = None if seconds is None else monotonic() + seconds
        self.ident = _thread.get_ident()
        self.begun: list[Any] = []
        """It stands in line, and has let go of the lock; last, of an RLock, how deep it was."""
        self.taken: list[bool] = []
        """How often it has the lock again."""

    @property
    def depth(self) -> int:
        """How often it had the lock."""
        state = self.begun[-1]
        return 1 if state is None else int(state[0])

    @property
    def is_back(self) -> bool:
        """Whether it has the lock as before."""
        return bool(self.begun) and len(self.taken) >= self.depth

    def left(self) -> float | None:
        """Of its time."""
        if self.troubles:
            return 0.0
        return None if self.until is None else max(0.0, self.until - monotonic())

    def sleep(self) -> None:
        """Until it may have been notified, or its time is up."""
        left = self.left()
        self.asleep.acquire(True, -1 if left is None else left)


_asleep: Final = operator.attrgetter("asleep")
_is_locked: Final = operator.methodcaller("locked")
_release: Final = operator.methodcaller("release")
_do: Final = deque[Any](maxlen=0).extend


def wake_all(waiters: Iterable[Waiter]) -> None:
    """In one step. Who was woken before, and has not come to look yet, need not be woken again."""
    _do(map(_release, filter(_is_locked, map(_asleep, waiters))))


class LockGroup:
    """All conditions over one private lock."""

    __slots__ = ("calls", "is_held", "let_go", "members", "mutex", "twin")

    def __init__(self, lock: Any) -> None:
        local = lock._local_lock
        is_reentrant = isinstance(lock, RLock)
        self.is_held: Callable[[], bool] = local._is_owned if is_reentrant else local.locked
        """An RLock by the calling thread, a Lock by anybody, as in the standard library."""
        self.let_go: Callable[[], Any] = local._release_save if is_reentrant else local.release
        """The step that frees it, whatever its depth."""
        self.mutex: Any = _thread.RLock()  # a signal handler may notify in the middle of a notify
        self.members: set[weakref.ref[Any]] = set()
        self.twin: Any = None
        """Of the lock, while it moves and somebody waits."""
        self.calls: list[Any] = []
        """Begun in the names of those who wait."""

    def local_conditions(self) -> list[Any]:
        """Those that still are."""
        conditions = [reference() for reference in list(self.members)]
        return [condition for condition in conditions if condition is not None and isinstance(condition, Local)]

    def check(self) -> None:
        """A signal handler cannot share what its own thread is in the middle of using: it would wait for itself."""
        steps = functools.partial(self.mutex.acquire, True, BUSY_S), self.mutex.release
        if self.mutex._is_owned() or not list(takewhile(bool, map(operator.call, steps))):
            raise RuntimeError("it cannot be shared in the middle of one of its own calls")

    def line_up(self, lock: Any) -> None:
        """Whoever waits locally waits in the group as well, from here on."""
        waiting = [(condition, waiter) for condition in self.local_conditions() for waiter in condition._local]
        if not waiting:
            return
        if lock._local_name().lifetime != Lifetime.PRIVATE:  # others may have it, and who waits would wait for them
            raise RuntimeError("somebody waits for a private condition over this lock, so it cannot get a name now")
        twin = lock._local_twin()
        attach(twin)
        self.twin = twin
        lock._local_become(twin)
        client, target = runtime.client(), twin._proxy_target
        for condition in dict.fromkeys(condition for condition, _ in waiting):
            other = condition._local_twin()
            other._ask(*other._proxy_probe, READ)  # attaches
            condition._local_become(other)
        for condition, waiter in waiting:
            token = token_of(waiter.ident)
            take = functools.partial(client.begin, target, *lock._local_taking(token, waiter.depth))
            wait = functools.partial(
                client.begin, condition._proxy_target, "wait", (target, token, None), WAIT_CONDITION, (target,)
            )
            in_one_step((take, wait), self.calls)
        for (_, waiter), taking, call in zip(waiting, self.calls[::2], self.calls[1::2], strict=True):
            client.end(taking)
            if not client.is_parked(call):
                client.end(call)  # raises why
            waiter.call = client, call
        # Now, so that there is nothing left to do for them once the lock has moved: they wait for the mutex.
        wake_all([waiter for _, waiter in waiting])

    def moved(self, lock: Any) -> None:
        """Or it was not to be, and all go on waiting locally."""
        conditions, calls = self.local_conditions(), self.calls
        self.calls, self.twin = [], None
        if not is_local(lock):
            for condition in conditions:
                joined(condition)
            return
        for condition in conditions:
            for waiter in condition._local:
                waiter.call = None
            condition._local_stay()
        lock._local_stay()
        for call in calls:
            runtime.client().leave(call)


class GroupedOwnable(LocalOwnable):
    """A private lock with conditions over it."""

    __slots__ = ()

    _local: LockGroup

    def _local_taking(self, token: int, depth: int) -> tuple[Any, ...]:
        """The operation by which a thread gets it, with its arguments and policy."""
        raise NotImplementedError

    def _local_twin(self) -> Any:
        return self._local.twin or super()._local_twin()

    def _local_move(self) -> None:
        lock_group = self._local
        lock_group.check()
        with lock_group.mutex:
            try:
                lock_group.line_up(self)
                super()._local_move()
            finally:
                lock_group.moved(self)

    def _local_left(self, reference: weakref.ref[Any], seed: str) -> bool:
        """Its conditions are, too, unless somebody waits: then there is something to share."""
        lock_group = self._local
        lock_group.check()
        with lock_group.mutex:
            conditions = lock_group.local_conditions()
            for condition in conditions:
                condition._local_seed(seed)
            return not any(condition._local for condition in conditions) and super()._local_left(reference, seed)

    def _local_inherited(self, why: object) -> None:
        lock_group = self._local
        lock_group.mutex._at_fork_reinit()
        for condition in lock_group.local_conditions():
            own = [waiter for waiter in condition._local if waiter.ident == _thread.get_ident()]
            condition._local.clear()
            condition._local.extend(own)
        super()._local_inherited(why)


class GroupedLock(GroupedOwnable, LocalLock, shared=None):
    """A private Lock with conditions over it."""

    __slots__ = ()

    def _local_taking(self, token: int, depth: int) -> tuple[Any, ...]:  # noqa: ARG002 - of an RLock
        return "acquire", (False, token), TRY_ACQUIRE


class GroupedRLock(GroupedOwnable, LocalRLock, shared=None):
    """A private RLock with conditions over it."""

    __slots__ = ()

    def _local_taking(self, token: int, depth: int) -> tuple[Any, ...]:
        return "acquire_restore", (token, depth), RESTORE


GROUPED: Final[dict[type, Any]] = {Lock: GroupedLock, RLock: GroupedRLock}


def joined(condition: Any) -> Any:
    """Its lock has gone to the group, and so does the condition."""
    if isinstance(condition, Local):
        with sharing:
            if isinstance(condition, Local):
                condition._local_known()
                condition.__class__ = condition._local_shared
    return condition
