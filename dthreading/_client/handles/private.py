# SPDX-License-Identifier: Apache-2.0
"""The base classes of private implementations, and how such an object moves to the group.

A private object is known only to its own process, so its implementation is *local*: it needs no group. When the object
is pickled, inherited by a fork, or asked for something that only the group has, it *moves*:

1. The move closes the local state, so that no call changes it any more.
2. It makes a proxy, the *counterpart*, and gives the group the state, the holders and the waiters.
3. It puts the counterpart into the handle. If anything fails before that, the object stays local.

Other threads may be using the object meanwhile. Most local objects keep their state under a `Monitor`, a condition that
can be closed. Once it is closed, every caller and waiter gets the exception `Moved`, and repeats its call on `follow()`
with the time that is left. So no call changes the local state after that has been copied. Lock, RLock and Condition use
no monitor, for speed: see `locks.private`.

Repeating a call is not enough for every waiter. Suppose that a thread waits for an Event while it moves, and another
process calls `set` and at once `clear`. If the thread began its new wait only after waking, it could miss the `set`. So
the move itself begins the calls of those who wait for an event or at a barrier, before anybody else can reach the
object in the group.

Whoever starts a move gives its reason, which `naming.diagnostics` reports once the move has succeeded.
"""

# ruff: noqa: B007 - `for taken in ...: break` is atomic (see `process.interpreter`)

import _thread
import contextlib
import itertools
import operator
import os
import threading as _threading
import weakref
from collections import deque
from typing import TYPE_CHECKING, Any, Final, Self
lazy from collections.abc import Callable, Iterable

from dthreading._client.handles.proxy import Implementation, Proxy, private_proxies, remember
from dthreading._client.naming import diagnostics
from dthreading._client.naming.names import Name, Site, mint, name_at
from dthreading._client.process import deadlines
from dthreading._client.process.interpreter import Forwarded, InternalLock, Locked, exhaust
from dthreading._client.process.threads import token_of
from dthreading._client.session.calls import WAIT_EVENT
from dthreading._client.settings import config
from dthreading._client.transport import runtime
from dthreading._system.os_calls import monotonic, sleep
from dthreading.errors import GroupUnreachable
from dthreading.wire.messages import Lifetime
lazy from dthreading._client.handles.proxy_handle import ProxyHandle
lazy from dthreading._client.session.calls import CallPolicy, PendingCall
lazy from dthreading._client.transport.client import Client

_TIMEOUT_MIN_S: Final = 1e-3
"""A timeout so short that a call waits only for the setting `patience`, which is added to every timeout."""

sharing: Final = InternalLock()
"""The mutex under which objects move. A thread that needs the outcome of a move waits for it."""

local_objects: Final[set[weakref.ref[Local[Any]]]] = set()
"""The local objects that a fork has to look at. Set operations are atomic here: the objects define no `__hash__`."""

_forget: Final = local_objects.discard
_ref: Final = weakref.ref
_NO_LOCK: Final = contextlib.nullcontext()


class Local[P: Proxy](Implementation):
    """A private object that has not left its process. `P` is the class of the proxy to which it moves.

    A subclass has the same methods as that proxy, and attributes for its `options`. Its constructor ends with
    `register`. A call may still arrive after the move, and is then passed on to `moved`.
    """

    is_local = True
    cls: type[ProxyHandle]

    named: Name | None = None
    site: Site | None = None
    """Where the object was made, until `full_name` derives `named` from that. Most local objects never need a name."""
    moved: P | None = None
    """The proxy that has taken this object's place; None until it has moved."""

    def __init__(self, handle: ProxyHandle, chosen: Name | Site) -> None:
        self.cls = type(handle)
        self._handle = _ref(handle)
        if type(chosen) is Name:
            self.named = chosen
        else:
            self.site = chosen  # type: ignore[assignment]

    def register(self) -> None:
        """Lets the fork hooks find this object."""
        local_objects.add(_ref(self, _forget))

    # --- implemented by subclasses

    def arguments(self) -> tuple[object, ...]:
        """Returns the arguments with which the group creates the object."""
        return ()

    def move(self) -> None:
        """Moves the object, and ends with `finish_move`. `sharing` is held. After an error it is local as before."""
        raise NotImplementedError

    def moved_together(self) -> list[Local[Any]]:
        """Returns this object and those that move with it, such as the conditions of a lock."""
        return [self]

    def busy(self) -> contextlib.AbstractContextManager[object]:
        """Returns the lock under which the object runs the program's code, such as a barrier's action.

        That code may need `sharing`, so a move takes this lock first. The other order could deadlock.
        """
        return _NO_LOCK

    def before_fork(self, seed: str) -> bool:
        """Prepares for a fork. Returns False if the object has state that must move now. `seed` is for `set_seed`."""
        raise NotImplementedError

    def inherited(self, why: object) -> None:
        """Called in a forked child if the object was not shared, for the reason `why`. It becomes the child's own.

        A lock keeps its state at the fork, as in `threading`: the child may be inside its parent's `with`.
        """

    # --- its name

    @property
    def name(self) -> str:
        with sharing if self.named is None else _NO_LOCK:
            return self.full_name().text

    def full_name(self) -> Name:
        """Returns the object's name, which is derived at the first call. The caller holds `sharing` for that."""
        if self.named is None:
            assert self.site is not None
            self.named = name_at(self.site, id(self))
        return self.named

    def set_seed(self, seed: str) -> None:
        """Sets the seed from which parent and child derive the same name, unless an earlier child has one."""
        if self.site is not None and not self.site[3]:
            self.site = (*self.site[:3], seed)

    def has_warning(self) -> bool:
        """Whether a PrivateNameWarning is still due at the object's first use."""
        return self.named is not None and self.named.warning is not None

    # --- its move

    def share(self, reason: diagnostics.Reason | None = diagnostics.CALL, named: Name | None = None) -> P:
        """Moves the object to the group, unless it has moved, and returns its proxy.

        Args:
            reason: what `explain` reports after the move. None if it is part of another move.
            named: its name in the group, in place of its own.

        Raises:
            GroupUnreachable: the group did not answer; the object stays local.
            TypeError: it is a queue with an item that cannot be sent, and stays local.

        """
        while self.moved is None:  # repeats only if a forked child has to keep its copy of a queue: see `lending`
            self.try_to_share(reason, named)
        return self.moved

    def try_to_share(self, reason: diagnostics.Reason | None, named: Name | None = None) -> None:
        """Makes one attempt to move the object, unless it has moved. The arguments are as for `share`."""
        with deadlines.deadline(None), self.busy(), sharing:  # other threads depend on a move, so it is not cut short
            if self.moved is None:
                to_explain = self.moved_together() if diagnostics.IS_ON else []
                self.named = named or self.named
                try:
                    _forget(_ref(self))  # the move may fork, to start the embedded group
                    self.move()
                finally:
                    if self.moved is None:
                        Local.register(self)
                if reason is not None:
                    explain_move(to_explain, reason)

    def make_counterpart(self) -> P:
        """Makes the proxy that is to take this object's place. That makes no call, and only the caller knows it yet."""
        proxy: P = self.cls._dthreading_proxy(self.cls)
        proxy.set_name(self.full_name(), self.arguments())
        private_proxies.pop(id(proxy), None)  # until `finish_move`, a fork must not take it for the object
        for option in proxy.options:
            setattr(proxy, option, getattr(self, option))
        return proxy

    def finish_move(self, counterpart: P) -> None:
        """The last step of a move: the handle gets the counterpart. It may be repeated after an interrupt."""
        self.moved = counterpart
        counterpart.is_being_filled = False
        remember(counterpart)
        if (handle := self._handle()) is not None:
            handle._dthreading_impl = counterpart
        _forget(_ref(self))

    def abort_move(self) -> None:
        """After a failed move, takes a new name: the group may still know the old counterpart."""
        self.named = self.full_name()._replace(text=mint("private"), lifetime=Lifetime.PRIVATE)


def share_timeout_s() -> float:
    """Returns how long a fork or a pickle waits for the group, on top of the setting `patience`.

    An unreachable group must not block a fork. But the embedded one may have to be started first, which takes a while
    on a busy machine.
    """
    settings = config.current()
    if settings.embedded:
        return settings.lease
    return _TIMEOUT_MIN_S


def explain_move(objects: list[Local[Any]], reason: diagnostics.Reason) -> None:
    """Reports objects that have just moved, or that a fork has left to move at their next use. `sharing` is held."""
    for local in objects:
        diagnostics.report(local.cls, local.full_name().made_at, reason)


if hasattr(os, "register_at_fork"):
    # No move is half done at a fork. The hooks are C functions, so no interrupt can split them.
    os.register_at_fork(
        before=sharing.acquire,
        after_in_parent=sharing.release,
        after_in_child=sharing._at_fork_reinit,  # type: ignore[attr-defined]  # noqa: SLF001 - made for this
    )


# --- a condition that can be closed

type ErrorFactory = Callable[[], Exception]
"""Makes the exception that each caller and waiter of a closed object raises, such as `Moved`."""


class Sleeper:
    """A thread that waits in a monitor."""

    is_evicted = False
    """Whether the thread was woken because the monitor closed."""
    has_left = False
    """Whether the thread has stopped waiting."""
    call: tuple[Client, PendingCall] | None = None
    """The client and the call that a move has begun for this thread."""

    def __init__(self) -> None:
        self.ident = _thread.get_ident()

    def leave(self) -> None:
        """Abandons the call that was begun for this thread, and prevents a later one."""
        self.has_left = True
        pending = self.call
        self.call = None
        if pending is not None:
            client, call = pending
            client.leave(call)


class Moved(Exception):
    """The object went to the group while a call of it was under way.

    Retry after the `except` block: inside it, this exception would be chained to every error of the retry.
    """

    remaining: float | None = None
    """The seconds that are left of the timeout, if the call has waited."""
    sleeper: Sleeper | None = None
    """The waiting thread, if the call has waited."""

    def left(self, timeout: float | None) -> float | None:
        """Returns the timeout for repeating the call, given its original one."""
        if self.remaining is None:
            return timeout
        return self.remaining


class Monitor(_threading.Condition):
    """A condition that guards a local object's state, and that can be closed, which wakes all its waiters.

    It is in one of three states:

    - Open: `is_closed` is false, and it works as a `threading.Condition`.
    - Closed for a move: callers get `Moved`. If the move fails, `reopen` returns to the state before.
    - Closed for good: `_make_final_error` is set, and callers get that error. A move may still close it with `Moved`.

    Each lock in `_waiters` is also a key of `_sleepers`.

    Args:
        lock: the mutex that all monitors of the object share.
        notify_suffices: whether a notification itself ends the wait, as for an event, so that a thread notified before
            the close returns normally. Otherwise it checks the state again, in the group.

    """

    _waiters: deque[_thread.LockType]
    """Inherited from `threading.Condition`: the lock on which each waiter sleeps, until it is notified."""

    def __init__(self, lock: Any = None, *, notify_suffices: bool = False) -> None:
        self.lock = _thread.allocate_lock() if lock is None else lock
        """A Lock or an RLock."""
        super().__init__(self.lock)
        self.acquirer = map(self.lock.acquire, itertools.repeat(True))
        """Each step acquires the lock. Unlike a call, `for` assigns the result before a signal handler can run."""
        self._exit_lock = self.lock.__exit__
        self._notify_suffices = notify_suffices
        self._sleepers: dict[_thread.LockType, Sleeper] = {}
        """The threads in `wait`, by the locks on which they sleep. Unlike in `_waiters`, they stay when notified."""
        self._make_error: ErrorFactory = Moved
        """Makes the exception for callers while it is closed, and for evicted waiters."""
        self._make_final_error: ErrorFactory | None = None
        """The `_make_error` of a close that `reopen` does not undo, as for a queue that has stayed with the parent."""
        self.evicted: list[Sleeper] = []
        """The threads that were waiting when the monitor closed, in order."""
        self.is_closed = False

    @property
    def waiting(self) -> int:
        """How many threads are in `wait`, with those that are notified and have yet to run. The lock must be held."""
        return len(self._sleepers)

    @property
    def woken(self) -> int:
        """How many threads are notified and have yet to run. The lock must be held."""
        return len(self._sleepers) - len(self._waiters)

    @property
    def has_waiters(self) -> bool:
        """Whether a thread is waiting and has not been notified."""
        return bool(self._waiters)

    def close(self, make_error: ErrorFactory) -> None:
        """Wakes all waiters, which raise `make_error()`, as do all later callers. The lock must be held."""
        evicted = [self._sleepers[waiter] for waiter in self._waiters]
        marks = map(setattr, evicted, itertools.repeat("is_evicted"), itertools.repeat(True))
        evictions = itertools.chain(marks, self.wakeups())
        if make_error is not Moved:  # from here on, it is a single step
            self._make_final_error = make_error
        self._make_error = make_error
        self.is_closed = True
        self.evicted = evicted
        exhaust(evictions)

    def wakeups(self) -> Iterable[None]:
        """Returns an iterator that wakes all waiters when it is passed to `exhaust`. The lock must be held.

        That makes one step with the assignments before it. An interrupt can come at the start of `notify_all`, or in
        its middle, and would leave some of the waiters asleep.
        """
        if not self._waiters:
            return ()
        while_any_waits = itertools.takewhile(bool, itertools.repeat(self._waiters))
        return map(operator.methodcaller("release"), map(deque.popleft, while_any_waits))

    def reopen(self) -> None:
        """Undoes a close with `Moved`, so that the evicted waiters retry here. A close with another error is final."""
        if self._make_final_error is None:
            self.is_closed = False
        else:
            self._make_error = self._make_final_error
        for sleeper in self.evicted:
            sleeper.leave()

    def raise_if_closed(self) -> None:
        """Raises the exception for which the monitor was closed, if it is closed."""
        if self.is_closed:
            raise self._closed_error()

    def __enter__(self) -> bool:
        taken = False
        try:
            for taken in self.acquirer:
                break
            if not self.is_closed:
                return taken
        except BaseException:
            if taken:
                self.lock.release()
            raise
        self.lock.release()
        raise self._closed_error()

    if not TYPE_CHECKING:
        # The lock's own method: a Python function could be interrupted before it has released the lock.
        __exit__ = Forwarded(operator.attrgetter("_exit_lock"))

    def wait(self, timeout: float | None = None, *, unless: Callable[[], bool] | None = None) -> bool:
        """As `threading.Condition.wait`, but an interrupt or a timeout never swallows a notification.

        `unless` is called after the thread is listed as a waiter, and before it sleeps. If it returns true, all waiters
        wake. This lets a caller detect a change that a signal handler has made since the caller last checked the state.

        If the monitor closes, this raises with the lock held. A `Moved` then has the time that is left.
        """
        self.raise_if_closed()
        started_at = 0.0 if timeout is None else monotonic()
        waiter = _thread.allocate_lock()
        waiter.acquire()
        sleeper = Sleeper()
        is_locked = True
        try:
            self._sleepers[waiter] = sleeper
            self._waiters.append(waiter)
            if unless is not None and unless():
                self.notify_all()
            is_locked = False  # set first, since an interrupt can come after the release but not before it
            self.lock.release()
            if timeout is None:
                waiter.acquire()
            elif not timeout <= 0:  # `acquire` refuses NaN
                waiter.acquire(True, timeout)
            is_locked = self._reacquire()
            notified = self._remove(waiter)
        except BaseException:
            sleeper.leave()
            if not is_locked:
                self.lock.acquire()
            if self._remove(waiter):
                self.notify()  # passes on the notification that this thread cannot use
            raise
        needs_recheck = self.is_closed and not self._notify_suffices
        if sleeper.is_evicted or needs_recheck:
            remaining = None
            if timeout is not None:
                remaining = max(0.0, timeout - (monotonic() - started_at))
            raise self._closed_error(sleeper, remaining)
        return notified

    def _closed_error(self, sleeper: Sleeper | None = None, remaining: float | None = None) -> Exception:
        error = self._make_error()  # still `Moved` if a failed move has reopened it, since the caller has to retry
        if isinstance(error, Moved):
            error.sleeper = sleeper
            error.remaining = remaining
        return error

    def _reacquire(self) -> bool:
        """Acquires the lock, and returns True before an interrupt can come."""
        for taken in self.acquirer:
            break
        return taken

    def _remove(self, waiter: _thread.LockType) -> bool:
        """Takes a waiter off the lists. Returns whether it was notified, perhaps only just now."""
        self._sleepers.pop(waiter, None)
        if waiter not in self._waiters:
            return True
        self._waiters.remove(waiter)
        return False

    def notify(self, n: int = 1) -> None:
        """As `threading.Condition.notify`, but no interrupt comes between removing a waiter and waking it."""
        waiters = self._waiters
        while waiters and n > 0:
            waiter = waiters[0]
            del waiters[0]  # not `popleft()`: a signal handler can run after any call
            n -= 1
            waiter.release()


# --- local objects whose state is guarded by monitors

BUSY_S: Final = 5.0
"""How long a move waits for an object's mutex. Calls hold it only briefly, so a longer wait means a deadlock."""

POLL_S: Final = 1e-4
"""How often a move checks whether that mutex is free."""


class Monitored[P: Proxy](Local[P]):
    """A local object whose state is guarded by monitors. Subclasses say which, and how the state moves to the group."""

    monitor: Monitor
    """The object's monitor, if it has only one."""
    counterpart: P | None = None
    """The proxy that a move is filling."""

    def register(self) -> None:
        if self.has_warning():
            self.close()  # so that the first use takes the slow path, which warns
        Local.register(self)

    def monitors(self) -> tuple[Monitor, ...]:
        """Returns all the object's monitors, which share one lock."""
        return (self.monitor,)

    def is_new(self) -> bool:
        """Whether the object is in its initial state, so that nothing has to be sent. The lock must be held."""
        raise NotImplementedError

    def fill(self, counterpart: P) -> None:
        """Sends the local state to the group. The monitors are closed."""
        raise NotImplementedError

    def is_elsewhere(self) -> bool:
        """Whether the state is in the process that forked this one, so that the first use has to share the object."""
        return False

    def close(self, *, if_new: bool = False) -> bool:
        """Closes all monitors; with `if_new`, only if the object is in its initial state. Returns whether it did."""
        monitors = self.monitors()
        lock = monitors[0].lock
        _wait_until_free(lock)
        with Locked(lock):
            if if_new and not self.is_new():
                return False
            for monitor in monitors:
                monitor.close(Moved)
        return True

    def reopen(self) -> None:
        """Undoes `close`."""
        for monitor in self.monitors():
            monitor.reopen()

    def follow(self) -> P | Self:
        """Returns the object on which to repeat a call that got `Moved`: the proxy, or this one if the move fails.

        Monitors are also closed to intercept an object's first use, either to fetch it from the parent process or to
        warn. Both are done here.
        """
        if self.moved is None:
            with sharing:
                if self.counterpart is not None:  # a finalizer or signal handler has interrupted its own thread's move
                    return self.counterpart
                if self.is_elsewhere():
                    self.try_to_share(diagnostics.FORK)
                elif self.has_warning():
                    self._use_first()
        return self.moved or self

    def share(self, reason: diagnostics.Reason | None = diagnostics.CALL, named: Name | None = None) -> P:
        if reason is diagnostics.PICKLE and (counterpart := self.counterpart) is not None:
            return counterpart  # an item of a queue may refer to that queue
        return super().share(reason, named)

    def move(self) -> None:
        if self.has_warning():
            self._use_first()
        try:
            counterpart = self.make_counterpart()
            attach(counterpart)  # first, so that an unreachable group does not disturb the object's users
            counterpart.is_being_filled = True
            self.counterpart = counterpart
            self.close()
            self.fill(counterpart)
            self.moved = counterpart  # at once: see `LocalSimpleQueue.fill`
            self.finish_move(counterpart)
        except BaseException:
            if self.moved is None:
                self.counterpart = None
                self.reopen()
                self.abort_move()
            else:
                self.finish_move(self.moved)
            raise

    def before_fork(self, seed: str) -> bool:  # noqa: ARG002 - used by locks
        """Shares an object in its initial state, which has nothing to send. Returns False for any other."""
        if not self.close(if_new=True):
            return False
        self.finish_move(self.make_counterpart())
        return True

    def enqueue_waiters(self, counterpart: P, arguments: tuple[object, ...], policy: CallPolicy) -> None:
        """Begins `wait` in the group for each evicted waiter, under that thread's token."""
        client = runtime.client()
        for sleeper in self.monitor.evicted:
            if not sleeper.has_left:
                call = client.begin(counterpart.target, "wait", (*arguments, token_of(sleeper.ident)), policy)
                sleeper.call = client, call
                client.is_parked(call)  # called to wait until the group has received the call
            if sleeper.has_left:  # not `else`: it may have left while the call was begun
                sleeper.leave()

    def _use_first(self) -> None:
        """Handles the first use of an object that `register` has closed, by issuing its pending warning."""
        self.reopen()
        self.warn()


def _wait_until_free(lock: object) -> None:
    """Waits until no other thread holds the lock, and raises RuntimeError after BUSY_S.

    A signal handler may share an object whose lock its own thread holds, so a plain acquire could deadlock. An RLock
    cannot, and is not waited for.
    """
    until = monotonic() + BUSY_S
    while isinstance(lock, _thread.LockType) and lock.locked():
        if monotonic() > until:
            raise RuntimeError("the object cannot be shared while one of its own methods is running")
        sleep(POLL_S)


def attach(counterpart: Proxy) -> None:
    """Attaches to the object in the group, by a call that changes nothing.

    Raises:
        GroupUnreachable: the group did not answer in time.

    """
    answer = counterpart.call(*counterpart.probe, WAIT_EVENT, share_timeout_s())
    if not answer.session:  # an answer from the group names a session, and a timeout does not
        raise GroupUnreachable(f"{counterpart.target} cannot be shared: the group does not answer")
