# SPDX-License-Identifier: Apache-2.0
"""The private Event and Barrier, which work inside one process until another process needs them.

Each method first tries the local state. If the object is moving to the group, that raises `Moved`, and the call is
repeated on `follow()`. A thread that was waiting instead takes over the call that the move has begun for it, so that it
misses no `set` or `reset`. `handles.private` explains the move.

The frequent calls catch `Moved` with `try`, which is faster than `contextlib.suppress`.
"""

# ruff: noqa: ARG002 - only queues use `why`

import contextlib
import functools
import threading as _threading
from typing import Any
lazy from collections.abc import Callable

from dthreading._client.events.shared import BarrierProxy, EventProxy
from dthreading._client.handles.arguments import timeout_in_seconds
from dthreading._client.handles.private import Monitor, Monitored, Moved
from dthreading._client.process.interpreter import Locked, exhaust
from dthreading._client.session.calls import WAIT_BARRIER, WAIT_EVENT
from dthreading._client.session.replies import BarrierState
from dthreading._system.os_calls import monotonic
from dthreading.errors import GroupUnreachable
lazy from dthreading._client.handles.proxy_handle import ProxyHandle
lazy from dthreading._client.naming.names import Name, Site


class LocalEvent(Monitored[EventProxy]):
    """A private Event. It does not derive from `threading.Event`, since gevent replaces that class."""

    def __init__(self, handle: ProxyHandle, chosen: Name | Site) -> None:
        super().__init__(handle, chosen)
        self.monitor = Monitor(notify_suffices=True)
        self.flag = False
        self.register()

    def is_set(self) -> bool:
        if self.monitor.is_closed:
            return self.follow().is_set()
        return self.flag  # without the mutex, since loops poll it

    def state_for_repr(self) -> bool:
        return self.flag

    def set(self) -> None:
        """Sets the flag and wakes all waiters in one step, which no interrupt can split."""
        try:
            with self.monitor:
                wakeups = self.monitor.wakeups()
                self.flag = True
                exhaust(wakeups)
            return
        except Moved:
            pass
        self.follow().set()

    def clear(self) -> None:
        try:
            with self.monitor:
                self.flag = False
            return
        except Moved:
            pass
        self.follow().clear()

    def wait(self, timeout: float | None = None) -> bool:
        try:
            with self.monitor:
                return self.flag or self.monitor.wait(timeout)
        except Moved as moved:
            timeout = moved.left(timeout)
            sleeper = moved.sleeper
        try:  # the move may have begun this wait in the group; that call must be abandoned after an interrupt
            started_at = monotonic()
            event = self.follow()
            if sleeper is not None and sleeper.call is not None:
                client, call = sleeper.call
                with contextlib.suppress(GroupUnreachable):  # its session has ended, so a new wait follows
                    return client.end(call, timeout_in_seconds(timeout)).value is True
        finally:
            if sleeper is not None:
                sleeper.leave()
        if timeout is not None:
            timeout = timeout - (monotonic() - started_at)
        return event.wait(timeout)

    def is_new(self) -> bool:
        return not self.flag and not self.monitor.has_waiters

    def fill(self, counterpart: EventProxy) -> None:
        if self.flag:
            counterpart.set()
        self.enqueue_waiters(counterpart, (), WAIT_EVENT)

    def inherited(self, why: object) -> None:
        self.monitor = Monitor(notify_suffices=True)


class MonitoredBarrier(_threading.Barrier):
    """A `threading.Barrier` whose condition is a `Monitor`, so that a move can close it."""

    def __init__(self, parties: int, action: Callable[[], Any] | None) -> None:
        super().__init__(parties, action)
        # An RLock knows its owner: the action runs with it held, and may be what shares the barrier.
        self._cond = self.monitor = Monitor(_threading.RLock(), notify_suffices=True)

    def _enter(self) -> None:
        """Waits until the previous parties have left, as in `threading`, and raises `Moved` if the barrier has moved.

        Here a notification does not mean that the thread has passed, so it must go on to wait in the group.
        """
        super()._enter()  # type: ignore[misc]
        self._cond.raise_if_closed()


class LocalBarrier(Monitored[BarrierProxy]):
    """A private Barrier. Threads that wait at it when it moves go on waiting in the group."""

    def __init__(
        self,
        handle: ProxyHandle,
        chosen: Name | Site,
        parties: int,
        action: Callable[[], object] | None,
        timeout: float | None,
    ) -> None:
        super().__init__(handle, chosen)
        self.parties, self.action, self.timeout = parties, action, timeout
        self.inherited(None)
        self.register()

    def wait(self, timeout: float | None = None) -> int:
        try:
            return self.barrier.wait(timeout)
        except Moved as moved:
            timeout = moved.left(timeout)
            sleeper = moved.sleeper
        try:
            barrier = self.follow()
            if sleeper is not None and sleeper.call is not None:  # the move has begun this wait in the group
                client, call = sleeper.call
                return self.share().pass_barrier(functools.partial(client.end, call, timeout_in_seconds(timeout)))
        finally:
            if sleeper is not None:
                sleeper.leave()
        return barrier.wait(timeout)

    def reset(self) -> None:
        with contextlib.suppress(Moved):
            self.barrier.reset()
            return
        self.follow().reset()

    def abort(self) -> None:
        with contextlib.suppress(Moved):
            self.barrier.abort()
            return
        self.follow().abort()

    def state_for_repr(self) -> BarrierState:
        return BarrierState(self.parties, self.barrier.n_waiting, self.barrier.broken)

    def status(self) -> BarrierState:
        state = self.state_for_repr()
        return self.follow().status() if self.monitor.is_closed else state

    def arguments(self) -> tuple[int]:
        return (self.parties,)

    def busy(self) -> Locked:
        if self.monitor.lock._is_owned():  # type: ignore[union-attr]  # noqa: SLF001 - see `interpreter`
            raise RuntimeError("a barrier cannot be shared by its own action")
        return Locked(self.monitor.lock)

    def is_new(self) -> bool:
        return not self.barrier.broken and not self.monitor.has_waiters

    def fill(self, counterpart: BarrierProxy) -> None:
        if self.barrier.broken:
            counterpart.abort()
        self.enqueue_waiters(counterpart, (self.action is not None,), WAIT_BARRIER)

    def inherited(self, why: object) -> None:
        """Gives the child a barrier of its own, in the initial state even if the parent's is broken."""
        self.barrier = MonitoredBarrier(self.parties, self.action)
        self.monitor = self.barrier.monitor
