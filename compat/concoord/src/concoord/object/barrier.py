# SPDX-License-Identifier: Apache-2.0
"""A barrier that all clients share; `__concoordinit__(3)` makes it one for three."""

from concoord.rendezvous import Command
from concoord.threadingobject.dbarrier import DBarrier


class Barrier:
    def __init__(self, count: int = 1) -> None:
        self.barrier = DBarrier(count)

    def wait(self, _concoord_command: Command) -> int:
        return self.barrier.wait(_concoord_command)

    def __repr__(self) -> str:
        return repr(self.barrier)
