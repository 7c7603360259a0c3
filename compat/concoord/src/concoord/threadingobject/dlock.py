# SPDX-License-Identifier: Apache-2.0
"""A lock inside an object. It belongs to a process, and is free when that has ended."""

from concoord.rendezvous import Command


class DLock:
    def __init__(self) -> None:
        self._owner: Command | None = None
        self.depth = 0

    def acquire(self, _concoord_command: Command) -> bool:
        return bool(_concoord_command.go_through(self))

    def release(self, _concoord_command: Command) -> None:
        if not self.is_owned(_concoord_command):
            raise RuntimeError("cannot release un-acquired lock")
        self.depth -= 1
        if not self.depth:
            self.revoke(_concoord_command.session)

    def is_owned(self, command: Command) -> bool:
        return self._owner is not None and self._owner.session == command.session

    def admits(self, _: Command, /) -> bool:
        return self._owner is None

    def admit(self, command: Command) -> bool:
        if self._owner is None:
            self._owner = command
            command.holds.append(self)
        self.depth += 1
        return True

    def revoke(self, _: str, /) -> None:
        assert self._owner is not None
        self._owner.holds.remove(self)
        self._owner, self.depth = None, 0

    def __repr__(self) -> str:
        return f"<{type(self).__name__} owner={self._owner and self._owner.client}>"
