# SPDX-License-Identifier: Apache-2.0
"""A reentrant lock inside an object. It belongs to a thread, whichever proxy that uses."""

from concoord.rendezvous import Command
from concoord.threadingobject.dlock import DLock


class DRLock(DLock):
    def is_owned(self, command: Command) -> bool:
        return self._owner is not None and self._owner.client == command.client

    def admits(self, command: Command, /) -> bool:
        return self._owner is None or self.is_owned(command)

    def __repr__(self) -> str:
        return f"{super().__repr__()[:-1]} count={self.depth}>"
