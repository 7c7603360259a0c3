# SPDX-License-Identifier: Apache-2.0
"""The base of local objects other than locks and conditions, and how such an object moves to the group.

A move closes the object's monitors. Each call that is under way then gets `Moved`, and is repeated on `follow()`.

A thread that waits for an event or at a barrier must not miss a brief `set` or a reset during the move. So the
move begins that thread's call in the group, before anybody else can reach the object there.
"""

import _thread
from typing import Final, Self

from dthreading._client.calls import runtime
from dthreading._client.local.monitor import Monitor, Moved
from dthreading._client.naming import explain
from dthreading._client.process.interpreter import Locked
from dthreading._client.process.thread_ids import token_of
from dthreading._client.proxies.local import Local, share_timeout_s, sharing
from dthreading._client.proxies.proxy import Proxy
from dthreading._client.session.calls import WAIT_EVENT
from dthreading._system.os_calls import monotonic, sleep
from dthreading.errors import GroupUnreachable
lazy from dthreading._client.naming.names import Name
lazy from dthreading._client.session.calls import CallPolicy

__all__ = ["BUSY_S", "Monitored", "attach"]


BUSY_S: Final = 5.0
"""How long a move waits for an object's mutex. Calls hold it only briefly, so a longer wait means a deadlock."""

POLL_S: Final = 1e-4
"""How often a move checks whether that mutex is free."""


class Monitored[P: Proxy](Local[P]):
    """A local object whose state is guarded by monitors. Subclasses say which, and how the state moves to the group."""

    monitor: Monitor
    """Its monitor, if it has only one."""
    counterpart: P | None = None
    """The proxy that a move is filling."""

    def register(self) -> None:
        if self.has_warning():
            self.close()  # so that the first use takes the slow path, which warns
        Local.register(self)

    def monitors(self) -> tuple[Monitor, ...]:
        """All its monitors, which share one lock."""
        return (self.monitor,)

    def is_new(self) -> bool:
        """Whether it is in its initial state, so that nothing has to be sent to the group. The lock must be held."""
        raise NotImplementedError

    def fill(self, counterpart: P) -> None:
        """Sends the local state to the group. The monitors are closed."""
        raise NotImplementedError

    def is_elsewhere(self) -> bool:
        """Whether its state is in the process that forked this one, so that the first use has to share it."""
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
        for monitor in self.monitors():
            monitor.reopen()

    def follow(self) -> P | Self:
        """Where to repeat a call that got `Moved`: the proxy once the move has ended, or this object if it fails.

        Monitors are also closed to intercept an object's first use, either to fetch it from the parent process or to
        warn. Both are done here.
        """
        if self.moved is None:
            with sharing:
                if self.counterpart is not None:  # a finalizer or signal handler has interrupted its own thread's move
                    return self.counterpart
                if self.is_elsewhere():
                    self.try_to_share(explain.FORK)
                elif self.has_warning():
                    self._use_first()
        return self.moved or self

    def share(self, reason: explain.Reason | None = explain.CALL, named: Name | None = None) -> P:
        if reason is explain.PICKLE and (counterpart := self.counterpart) is not None:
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
            raise RuntimeError("it cannot be shared in the middle of one of its own calls")
        sleep(POLL_S)


def attach(counterpart: Proxy) -> None:
    """Attaches to the object in the group, by a call that changes nothing.

    Raises:
        GroupUnreachable: the group did not answer in time.

    """
    answer = counterpart.call(*counterpart.probe, WAIT_EVENT, share_timeout_s())
    if not answer.session:  # an answer from the group names a session, and a timeout does not
        raise GroupUnreachable(f"{counterpart.target} cannot be shared: the group does not answer")
