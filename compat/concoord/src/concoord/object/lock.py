# SPDX-License-Identifier: Apache-2.0
"""A lock that all clients share."""

from concoord.rendezvous import Command
from concoord.threadingobject.dlock import DLock


class Lock:
    def __init__(self) -> None:
        self.lock = DLock()

    def acquire(self, _concoord_command: Command) -> bool:
        return self.lock.acquire(_concoord_command)

    def release(self, _concoord_command: Command) -> None:
        self.lock.release(_concoord_command)

    def __repr__(self) -> str:
        return repr(self.lock)
