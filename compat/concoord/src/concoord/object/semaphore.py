# SPDX-License-Identifier: Apache-2.0
"""A semaphore that all clients share."""

from concoord.rendezvous import Command
from concoord.threadingobject.dsemaphore import DSemaphore


class Semaphore:
    def __init__(self, count: int = 1) -> None:
        self.semaphore = DSemaphore(count)

    def acquire(self, _concoord_command: Command) -> bool:
        return self.semaphore.acquire(_concoord_command)

    def release(self, _concoord_command: Command) -> None:
        self.semaphore.release(_concoord_command)

    def __repr__(self) -> str:
        return repr(self.semaphore)
