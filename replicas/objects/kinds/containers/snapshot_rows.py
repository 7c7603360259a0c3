# SPDX-License-Identifier: Apache-2.0
"""The rows of a container in a snapshot. Each is a tuple that begins with a tag.

No row may be large, so a long value or batch is cut into *pieces*. Its own row has the last piece, and directly follows
one PIECE_ROW for each of the others.
"""

from collections.abc import Iterable
from typing import Final

from dthreading.wire.limits import PART_BYTES

__all__ = [
    "CHANGE_ROW",
    "ENTRY_ROW",
    "EXPIRY_ROW",
    "PIECE_ROW",
    "STAGED_ROW",
    "PieceBuffer",
    "last_piece",
    "piece_rows",
]

# The tags, each with the fields that follow it. Snapshots store them, so they must not change.
ENTRY_ROW: Final = 0  # key, last piece of the value, serial, assigned, version
PIECE_ROW: Final = 1  # piece
STAGED_ROW: Final = 2  # a row of `LargeItems.dump_rows`
EXPIRY_ROW: Final = 3  # a row of `Expiry.dump_rows`
CHANGE_ROW: Final = 4  # last piece of the batch, and the other fields of `PartialChange` except `writer`


def piece_rows(data: bytes) -> Iterable[tuple[int, bytes]]:
    """Returns the rows for all of `data` but its `last_piece`."""
    return ((PIECE_ROW, data[at : at + PART_BYTES]) for at in range(0, len(data) - PART_BYTES, PART_BYTES))


def last_piece(data: bytes) -> bytes:
    """Returns the end of `data` that `piece_rows` omits, which is at most PART_BYTES long."""
    leading_pieces = max(len(data) - 1, 0) // PART_BYTES
    return data[leading_pieces * PART_BYTES :]


class PieceBuffer:
    """Joins the pieces of a value while a snapshot is loaded."""

    __slots__ = ("_leading",)

    def __init__(self) -> None:
        self._leading: list[bytes] = []

    def add(self, piece: bytes) -> None:
        """Keeps the piece of a PIECE_ROW."""
        self._leading.append(piece)

    def finish(self, last: bytes) -> bytes:
        """Returns the whole value that ends with the piece `last`, and empties the buffer."""
        whole = b"".join([*self._leading, last])
        self._leading = []
        return whole
