# SPDX-License-Identifier: Apache-2.0
"""A barrier inside an object. A party that ends or is interrupted while it waits is not counted."""

from concoord.exception import BlockingReturn
from concoord.rendezvous import Command


class DBarrier:
    def __init__(self, count: int = 1) -> None:
        if count < 1:
            raise ValueError("parties must be > 0")
        self._count = int(count)
        self._parties: list[Command] = []

    def wait(self, _concoord_command: Command) -> int:
        """Waits for all parties. Each gets a different number, starting from 0."""
        waiting = self._waiting()
        if len(waiting) + 1 < self._count:
            self._parties = [*waiting, _concoord_command]
            raise BlockingReturn
        for number, party in enumerate(waiting):
            party.answer(number)
        self._parties = []
        return len(waiting)

    def _waiting(self) -> list[Command]:
        return [party for party in self._parties if not party.is_abandoned]

    def __repr__(self) -> str:
        return f"<{type(self).__name__} waiting={len(self._waiting())}/{self._count}>"
