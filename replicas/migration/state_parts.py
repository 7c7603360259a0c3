# SPDX-License-Identifier: Apache-2.0
"""Collects the `StatePart` entries that precede an `Adopt`.

The collected parts are in no snapshot, so a replica begins no snapshot between two of these entries. After a restart it
reads them from its log again. `adoption.py` explains the mechanism.
"""


class StateParts:
    """The pieces of a snapshot, from an unbroken row of entries that directly follows the snapshot's slot."""

    def __init__(self) -> None:
        self._slot = 0
        self._pieces: list[bytes] = []

    def add(self, slot: int, piece: bytes, applied: int) -> bool:
        """Adds a piece of the snapshot of `slot`, from the entry at `applied`. Returns False if the row is broken."""
        if slot == applied - 1:
            self._slot = slot
            self._pieces = []
        elif slot != self._slot or not self.ends_at(applied - 1):
            return False
        self._pieces.append(piece)
        return True

    def ends_at(self, slot: int) -> bool:
        """Whether the entry at `slot` is the last piece so far."""
        return bool(self._pieces) and self._slot + len(self._pieces) == slot

    def joined(self) -> bytes:
        """Returns all pieces, concatenated."""
        return b"".join(self._pieces)
