# SPDX-License-Identifier: Apache-2.0
"""A semaphore inside an object. Of the permits that it began with, a process that ends gives back those it has."""

from concoord.rendezvous import Command


class DSemaphore:
    def __init__(self, count: int = 1) -> None:
        if count < 0:
            raise ValueError("semaphore initial value must be >= 0")
        self._count = self._initial = int(count)
        # Invariant: one entry per permit missing from the initial count. Other permits are signals, and are consumed.
        self._holders: list[Command] = []

    def acquire(self, _concoord_command: Command) -> bool:
        return bool(_concoord_command.go_through(self))

    def release(self, _concoord_command: Command) -> None:
        self.revoke(_concoord_command.session)

    def admits(self, _: Command, /) -> bool:
        return self._count > 0

    def admit(self, command: Command) -> bool:
        self._count -= 1
        if self._count < self._initial:
            self._holders.append(command)
            command.holds.append(self)
        return True

    def revoke(self, session: str) -> None:
        """Returns a permit of that process to the semaphore, or the oldest permit if it has none."""
        self._count += 1
        if self._holders:
            holder = next((one for one in self._holders if one.session == session), self._holders[0])
            self._holders.remove(holder)
            holder.holds.remove(self)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} count={self._count}>"
