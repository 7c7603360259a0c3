# SPDX-License-Identifier: Apache-2.0
"""A condition inside an object: `wait` gives up all levels of the lock, and returns with them once it is notified."""

from dataclasses import dataclass

from concoord.rendezvous import Command
from concoord.threadingobject.dlock import DLock
from concoord.threadingobject.drlock import DRLock


@dataclass
class _Waiter:
    command: Command
    lock: DLock
    depth: int
    is_notified: bool = False

    def admits(self, command: Command) -> bool:
        return self.is_notified and not self.lock.depth and self.lock.admits(command)

    def admit(self, command: Command) -> bool:
        self.lock.admit(command)
        self.lock.depth = self.depth
        return True


class DCondition:
    def __init__(self, lock: DLock | None = None) -> None:
        self._lock = DRLock() if lock is None else lock
        self._waiters: list[_Waiter] = []

    def acquire(self, _concoord_command: Command) -> bool:
        return self._lock.acquire(_concoord_command)

    def release(self, _concoord_command: Command) -> None:
        self._lock.release(_concoord_command)

    def wait(self, _concoord_command: Command) -> bool:
        self._check(_concoord_command, "wait")
        waiter = _Waiter(_concoord_command, self._lock, self._lock.depth)
        self._waiters = [*self._waiting(), waiter]
        self._lock.revoke(_concoord_command.session)
        return bool(_concoord_command.go_through(waiter))

    def notify(self, _concoord_command: Command, n: int = 1) -> None:
        self._check(_concoord_command, "notify")
        waiting = self._waiting()
        for waiter in waiting[:n]:
            waiter.is_notified = True
        self._waiters = waiting[n:]

    def notify_all(self, _concoord_command: Command) -> None:
        self.notify(_concoord_command, len(self._waiters))

    notifyAll = notify_all

    def _check(self, command: Command, verb: str) -> None:
        if not self._lock.is_owned(command):
            raise RuntimeError(f"cannot {verb} on un-acquired lock")

    def _waiting(self) -> list[_Waiter]:
        return [waiter for waiter in self._waiters if not waiter.command.is_abandoned]

    def __repr__(self) -> str:
        return f"<Condition({self._lock!r}, {len(self._waiting())})>"
