# SPDX-License-Identifier: Apache-2.0
"""A semaphore inside an object that never has more permits than it began with."""

from concoord.rendezvous import Command
from concoord.threadingobject.dsemaphore import DSemaphore


class DBoundedSemaphore(DSemaphore):
    def release(self, _concoord_command: Command) -> None:
        if self._count >= self._initial:
            raise ValueError("Semaphore released too many times")
        super().release(_concoord_command)

    def __repr__(self) -> str:
        return f"{super().__repr__()[:-1]} init={self._initial}>"
