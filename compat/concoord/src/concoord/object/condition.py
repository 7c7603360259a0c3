# SPDX-License-Identifier: Apache-2.0
"""A condition over a reentrant lock that all clients share."""

from concoord.rendezvous import Command
from concoord.threadingobject.dcondition import DCondition


class Condition:
    def __init__(self, lock: None = None) -> None:
        self.condition = DCondition(lock)

    def acquire(self, _concoord_command: Command) -> bool:
        return self.condition.acquire(_concoord_command)

    def release(self, _concoord_command: Command) -> None:
        self.condition.release(_concoord_command)

    def wait(self, _concoord_command: Command) -> bool:
        return self.condition.wait(_concoord_command)

    def notify(self, _concoord_command: Command) -> None:
        self.condition.notify(_concoord_command)

    def notifyAll(self, _concoord_command: Command) -> None:
        self.condition.notify_all(_concoord_command)

    def __repr__(self) -> str:
        return repr(self.condition)
