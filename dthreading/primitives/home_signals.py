# SPDX-License-Identifier: Apache-2.0
"""Semaphore, BoundedSemaphore, Event and Barrier at home: the standard library's, around a `Room`."""

# ruff: noqa: ARG002, SLF001 - why a child got another is said of queues; the underscore is for users

from __future__ import annotations

import contextlib
import functools
import threading as _threading
from typing import TYPE_CHECKING, Any, ClassVar

from dthreading.connection.system import monotonic
from dthreading.errors import GroupUnreachable
from dthreading.primitives.home_rooms import Housed, Moved, Room, Sleeper, moved_to
from dthreading.primitives.proxy import timeout_in_seconds
from dthreading.primitives.signals import Barrier, BoundedSemaphore, Event, Semaphore
from dthreading.session.calls import WAIT_BARRIER, WAIT_EVENT

__all__ = ["BarrierAtHome", "BoundedSemaphoreAtHome", "EventAtHome", "SemaphoreAtHome"]


def _in_a_room(home: Any, *, lets_go: bool = False) -> Any:
    """That object of the standard library, which can be moved out of."""
    home._cond = Room(lets_go=lets_go)
    return home


class EventAtHome(Event, Housed, shared=Event):
    """A private Event."""

    def _home_begin(self) -> None:
        self._home_readable = home = _in_a_room(_threading.Event(), lets_go=True)
        self._home_open(home)

    def is_set(self) -> bool:
        try:
            return self._home_readable._flag  # type: ignore[no-any-return]  # loops poll it, so nothing else is done
        except AttributeError:
            pass
        return bool(moved_to(self).is_set())

    def set(self) -> None:
        try:
            self._home.set()
            return
        except Moved:
            pass
        moved_to(self).set()

    def clear(self) -> None:
        try:
            self._home.clear()
            return
        except Moved:
            pass
        moved_to(self).clear()

    def wait(self, timeout: float | None = None) -> bool:
        try:
            return bool(self._home.wait(timeout))
        except Moved as moved:
            timeout, sleeper = moved.left(timeout), moved.sleeper or Sleeper()
        try:
            begun, event = monotonic(), moved_to(self)
            if sleeper.call is not None:
                client, call = sleeper.call
                with contextlib.suppress(GroupUnreachable):  # its session has ended: it is asked again
                    return client.end(call, timeout_in_seconds(timeout)).value is True
        finally:
            sleeper.leave()
        return bool(event.wait(None if timeout is None else timeout - (monotonic() - begun)))

    def _home_close(self, *, if_new: bool = False) -> bool:
        is_closed = super()._home_close(if_new=if_new)
        if is_closed:
            self._home_readable = None
        return is_closed

    def _home_reopen(self) -> None:
        self._home_readable = self._home
        super()._home_reopen()

    def _home_is_new(self) -> bool:
        return not self._home._flag and not self._home._cond._waiters

    def _home_fill(self) -> None:
        if self._home._flag:
            Event.set(self)
        self._home_line_up((), WAIT_EVENT)

    def _home_inherited(self, why: object) -> None:
        up = self._home._flag
        self._home = self._home_readable = _in_a_room(_threading.Event(), lets_go=True)
        self._home._flag = up

    def __repr__(self) -> str:
        return f"<dthreading.Event {self._proxy_place()}: {'set' if self._home._flag else 'unset'}>"


class SemaphoreAtHome(Housed, Semaphore, shared=Semaphore):
    """A private Semaphore."""

    _home_kind: ClassVar[Any] = _threading.Semaphore

    def _home_begin(self, value: int) -> None:
        home = _in_a_room(self._home_kind(value))
        home._initial_value = value
        self._home_open(home)

    def acquire(self, blocking: bool = True, timeout: float | None = None) -> bool:
        try:
            return bool(self._home.acquire(blocking, timeout))
        except Moved as moved:
            timeout = moved.left(timeout)
        return bool(moved_to(self).acquire(blocking, timeout))

    def release(self, n: float = 1) -> None:
        try:
            self._home.release(n)
            return
        except Moved:
            pass
        moved_to(self).release(n)

    def _home_arguments(self) -> tuple[Any, ...]:
        return (self._home._initial_value,)

    def _home_is_new(self) -> bool:
        return bool(self._home._value == self._home._initial_value)

    def _home_fill(self) -> None:
        """Permits that somebody has are taken in the group as well, so that they return with this process."""
        home = self._home
        for _ in range(home._initial_value - home._value):
            Semaphore.acquire(self, blocking=False)
            self._proxy_taken.disown()
        if home._value > home._initial_value:
            Semaphore.release(self, home._value - home._initial_value)

    def _home_inherited(self, why: object) -> None:
        home = self._home
        self._home = _in_a_room(self._home_kind(home._initial_value))
        self._home._initial_value = home._initial_value

    if not TYPE_CHECKING:

        @property
        def _value(self) -> int:
            return self._home._value

    def _shown_value(self) -> str:
        return str(self._home._value)


class BoundedSemaphoreAtHome(SemaphoreAtHome, BoundedSemaphore, shared=BoundedSemaphore):
    """A private BoundedSemaphore."""

    _home_kind: ClassVar[Any] = _threading.BoundedSemaphore

    def _shown_value(self) -> str:
        return f"{self._home._value}/{self._home._initial_value}"


class LocalBarrier(_threading.Barrier):
    """The standard library's, which can be moved out of."""

    def __init__(self, parties: int, action: Any) -> None:
        super().__init__(parties, action)
        # An RLock knows its owner: the action runs with it held, and may be what shares the barrier.
        self._cond = Room(_threading.RLock(), lets_go=True)

    def _enter(self) -> None:
        """Who has waited here for the last phase to drain was not let go: his phase is still to come."""
        super()._enter()  # type: ignore[misc]
        self._cond.check()


class BarrierAtHome(Barrier, Housed, shared=Barrier):
    """A private Barrier. Those who wait at it when it moves go on waiting in the group."""

    def _home_begin(self, parties: int) -> None:
        self._home_open(LocalBarrier(parties, self._action))

    def wait(self, timeout: float | None = None) -> int:
        timeout = self._timeout if timeout is None else timeout
        try:
            return int(self._home.wait(timeout))
        except Moved as moved:
            timeout, sleeper = moved.left(timeout), moved.sleeper or Sleeper()
        try:
            barrier = moved_to(self)
            if sleeper.call is not None:
                client, call = sleeper.call
                return self._pass(functools.partial(client.end, call, timeout_in_seconds(timeout)))
        finally:
            sleeper.leave()
        return int(barrier.wait(timeout))

    def reset(self) -> None:
        try:
            self._home.reset()
            return
        except Moved:
            pass
        moved_to(self).reset()

    def abort(self) -> None:
        try:
            self._home.abort()
            return
        except Moved:
            pass
        moved_to(self).abort()

    @property
    def parties(self) -> int:
        return int(self._home.parties)

    @property
    def n_waiting(self) -> int:
        waiting = self._home.n_waiting
        return int(waiting if self._home._cond.closed is None else moved_to(self).n_waiting)

    @property
    def broken(self) -> bool:
        return bool(self._home.broken)

    def _home_arguments(self) -> tuple[Any, ...]:
        return (self._home.parties,)

    @property
    def _home_busy(self) -> Any:
        lock = self._home._cond.lock
        if lock._is_owned():
            raise RuntimeError("a barrier cannot be shared by its own action")
        return lock

    def _home_is_new(self) -> bool:
        return not self._home.broken and not self._home._cond._waiters

    def _home_fill(self) -> None:
        if self._home.broken:
            Barrier.abort(self)
        self._home_line_up((self._action is not None,), WAIT_BARRIER)

    def _home_inherited(self, why: object) -> None:
        self._home = LocalBarrier(self._home.parties, self._action)

    def __repr__(self) -> str:
        home = self._home
        shown = "broken" if home.broken else f"waiters={home.n_waiting}/{home.parties}"
        return f"<dthreading.Barrier {self._proxy_place()}: {shown}>"
