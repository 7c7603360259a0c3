# SPDX-License-Identifier: Apache-2.0
"""The base of local objects other than locks, and how such an object moves to the group.

A move closes the object's monitors. Each call that is under way then gets `Moved`, and retries on `moved_to(self)`.

A thread that waits for an event or at a barrier must not miss a brief `set` or a reset during the move. So the
move begins that thread's call in the group, before anybody else can reach the object there.
"""

# ruff: noqa: SLF001 - proxies know each other; the underscore is for users

from __future__ import annotations

import _thread
import weakref
from typing import TYPE_CHECKING, Final, TypeVar, cast

from dthreading._client.calls import runtime
from dthreading._client.local.monitor import Monitor, Moved
from dthreading._client.naming import explain
from dthreading._client.process.thread_ids import token_of
from dthreading._client.proxies.local import (
    Local,
    forget,
    has_warning,
    local_objects,
    moving,
    moving_counterpart,
    share,
    share_timeout_s,
    sharing,
)
from dthreading._client.session.calls import WAIT_EVENT
from dthreading._system.os_calls import monotonic, sleep
from dthreading.errors import GroupUnreachable

if TYPE_CHECKING:
    from dthreading._client.proxies.proxy import Proxy
    from dthreading._client.session.calls import CallPolicy

__all__ = ["BUSY_S", "Monitored", "attach", "moved_to"]

T = TypeVar("T")

BUSY_S: Final = 5.0
"""How long a move waits for an object's mutex. Calls hold it only briefly, so a longer wait means a deadlock."""

POLL_S: Final = 1e-4
"""How often a move checks whether that mutex is free."""


class Monitored(Local):
    """A local object whose state is guarded by monitors. Subclasses say which, and how the state moves to the group.

    The state is in `_local`. By default its only monitor is `_local._cond`, as in the classes of `threading`.
    """

    __slots__ = ()

    def _local_open(self, local: object) -> None:
        """Installs the local state; the last step of the constructor."""
        self._local = local
        if has_warning(self):
            self._local_close()  # so that the first use takes the slow path, which warns
        local_objects.add(weakref.ref(self, forget))

    def _local_monitors(self) -> tuple[Monitor, ...]:
        """All its monitors, which share one lock."""
        return (self._local._cond,)

    def _local_is_new(self) -> bool:
        """Whether it is in its initial state, so that nothing has to be sent to the group. The lock must be held."""
        raise NotImplementedError

    def _local_fill(self) -> None:
        """Sends the local state to the group. The monitors are closed."""
        raise NotImplementedError

    def _local_close(self, *, if_new: bool = False) -> bool:
        """Closes all monitors; with `if_new`, only if the object is in its initial state. Returns whether it did."""
        monitors = self._local_monitors()
        lock = monitors[0].lock
        _wait_until_free(lock)
        with lock:
            if if_new and not self._local_is_new():
                return False
            for monitor in monitors:
                monitor.close(Moved)
        return True

    def _local_enqueue_waiters(self, arguments: tuple[object, ...], policy: CallPolicy) -> None:
        """Begins `wait` in the group for each evicted waiter, under that thread's token."""
        client = runtime.client()
        for sleeper in self._local._cond.evicted:
            if not sleeper.has_left:
                call = client.begin(self._proxy_target, "wait", (*arguments, token_of(sleeper.ident)), policy)
                sleeper.call = client, call
                client.is_parked(call)  # called to wait until the group has received the call
            if sleeper.has_left:  # not `else`: it may have left while the call was begun
                sleeper.leave()

    def _local_reopen(self) -> None:
        for monitor in self._local_monitors():
            monitor.reopen()

    def _local_move(self) -> None:
        """Closes the monitors and sends the state to the counterpart. After an error the object stays local.

        The group is reached first, so that an unreachable one does not disturb the object's users.
        """
        if has_warning(self):
            self._local_first_use()
        try:
            counterpart = self._local_counterpart()
            attach(counterpart)
            self._local_become(counterpart)
            # For `moving_counterpart`: the state may refer to the object itself, and is pickled below.
            moving[id(self)] = counterpart
            self._local_close()
            self._local_fill()
            self.__class__ = self._local_shared
        except BaseException:
            if isinstance(self, Local):  # otherwise an interrupt came after the move was complete
                self._local_reopen()
                self._local_abort_move()
            raise
        finally:
            moving.pop(id(self), None)

    def _local_before_fork(self, reference: weakref.ref[Local], seed: str) -> bool:  # noqa: ARG002 - used by locks
        """Shares an object in its initial state, which has nothing to send. Returns False for any other."""
        self._local_make_target()
        if not self._local_close(if_new=True):
            return False
        self.__class__ = self._local_shared
        forget(reference)
        return True

    def _local_is_elsewhere(self) -> bool:
        """Whether its state is in the process that forked this one, so that the first use has to share it."""
        return False

    def _local_first_use(self) -> None:
        """Reopens the monitors at the first use, and issues the pending warning."""
        self._local_reopen()
        self._proxy_warn()


def _wait_until_free(lock: object) -> None:
    """Waits until no other thread holds the lock, and raises RuntimeError after BUSY_S.

    A signal handler may share an object whose lock its own thread holds, so a plain acquire could deadlock. An RLock
    cannot, and is not waited for.
    """
    until = monotonic() + BUSY_S
    while isinstance(lock, _thread.LockType) and lock.locked():
        if monotonic() > until:
            raise RuntimeError("it cannot be shared in the middle of one of its own calls")
        sleep(POLL_S)


def attach(counterpart: Proxy) -> None:
    """Attaches to the object in the group, by a call that changes nothing.

    Raises:
        GroupUnreachable: the group did not answer in time.

    """
    answer = counterpart._proxy_call(*counterpart._proxy_probe, WAIT_EVENT, share_timeout_s())
    if not answer.session:  # an answer from the group names a session, and a timeout does not
        raise GroupUnreachable(f"{counterpart._proxy_target} cannot be shared: the group does not answer")


def moved_to(proxy: T) -> T:
    """Waits for the move to end, and returns the object on which to retry a call that got `Moved`.

    That is usually `proxy` itself, whose class has changed unless the move has failed. Monitors are also closed to
    intercept an object's first use, either to fetch it from the parent process or to warn. Both are done here.
    """
    if not isinstance(proxy, Monitored):
        return proxy
    with sharing:
        if not isinstance(proxy, Monitored):  # another thread has finished the move
            return proxy
        if proxy._local_is_elsewhere():
            share(proxy, reason=explain.FORK)
        elif has_warning(proxy):
            proxy._local_first_use()
        elif moving_counterpart(proxy) is not None:
            # The caller is a finalizer or signal handler, and its own thread is moving the object.
            return cast("T", _SharedView(proxy))
        return proxy


class _SharedView:
    """Gives the shared class's methods and properties to an object that does not have that class yet."""

    _proxy: Monitored

    def __init__(self, proxy: Monitored) -> None:
        object.__setattr__(self, "_proxy", proxy)

    def __getattr__(self, name: str) -> object:
        descriptor = getattr(self._proxy._local_shared, name)
        return descriptor.__get__(self._proxy)

    def __setattr__(self, name: str, value: object) -> None:
        descriptor = getattr(self._proxy._local_shared, name)
        descriptor.__set__(self._proxy, value)
