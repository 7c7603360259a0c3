# SPDX-License-Identifier: Apache-2.0
"""Guards against frames that are small on the wire and huge once unpacked, by reading only their msgpack headers.

msgpack allocates an array as soon as it has read the claimed length. So nested arrays, three bytes each, may take
twenty thousand times their size, and an empty map of one byte takes seventy. A frame with many long arrays, and any
large frame, is therefore scanned first. The scan unpacks nothing, and msgpack still validates what passes.
"""

from __future__ import annotations

from typing import Final

from dthreading.errors import ProtocolError
from dthreading.wire.limits import ELEMENTS_PER_FRAME_MAX

__all__ = ["SHORT_BYTES", "check_cost"]

SHORT_BYTES: Final = 512
"""A frame up to this size is unpacked without a scan, with arrays limited to this length: at worst that takes half a
megabyte. Nearly all frames are shorter.
"""

LARGE_BYTES: Final = 64 * 1024
"""A larger frame is always scanned; a smaller one without long arrays takes a few megabytes at worst."""

LONG_ARRAYS_MAX: Final = 16
"""How often the header byte of a long array may occur in a frame, perhaps inside an item, before the
frame is scanned.
"""

_FIXED: Final = (
    *(0,) * 0x80,  # small ints
    *(-1,) * 0x20,  # short maps and arrays
    *range(0x20),  # short strings
    0, 0, 0, 0, -1, -1, -1, -1, -1, -1, 4, 8, 1, 2, 4, 8, 1, 2, 4, 8, 2, 3, 5, 9, 17, -1, -1, -1, -1, -1, -1, -1,
    *(0,) * 0x20,  # small negative ints
)  # fmt: skip
"""By header byte, the size of the payload; -1 where a length or elements follow."""

_BYTES: Final = {
    0xC4: (1, 0), 0xC5: (2, 0), 0xC6: (4, 0), 0xC7: (1, 1), 0xC8: (2, 1), 0xC9: (4, 1), 0xD9: (1, 0), 0xDA: (2, 0),
    0xDB: (4, 0),
}  # fmt: skip
"""Headers of bytes, strings and extensions: the width of the length field, and the bytes that it does not count."""

_CONTAINERS: Final = {0xDC: (2, 1), 0xDD: (4, 1), 0xDE: (2, 2), 0xDF: (4, 2)}
"""Headers of arrays and maps: the width of the length field, and the elements per entry."""


def _may_have_many_long_arrays(body: bytes) -> bool:
    """Much cheaper than the scan. `find` is ten times as fast as `count`, and this stops early in binary data."""
    found = 0
    for header in b"\xdc\xdd":
        at = -1
        while (at := body.find(header, at + 1)) >= 0:
            found += 1
            if found > LONG_ARRAYS_MAX:
                return True
    return False


def check_cost(body: bytes, most: int = ELEMENTS_PER_FRAME_MAX) -> None:
    """Scans a frame above SHORT_BYTES, if it could be costly to unpack. It may have at most `most` elements.

    Raises:
        ProtocolError: its containers claim more elements than it has bytes, or hold too many altogether.

    """
    if len(body) <= LARGE_BYTES and not _may_have_many_long_arrays(body):
        return
    at, end = 0, len(body)
    pending, seen = 1, 0
    while pending:
        # Each element takes a byte at least, so what all containers around this place claim never exceeds the frame.
        if pending > end - at:
            raise ProtocolError("its containers are longer than itself")
        head = body[at]
        at += 1
        pending -= 1
        size = _FIXED[head]
        if size >= 0:
            at += size
        elif head in _BYTES:
            width, more = _BYTES[head]
            at += width + more + int.from_bytes(body[at : at + width], "big")
        else:
            if head in _CONTAINERS:
                width, each = _CONTAINERS[head]
                count = each * int.from_bytes(body[at : at + width], "big")
                at += width
            else:
                count = head - 0x90 if head >= 0x90 else 2 * (head - 0x80)
            pending += count
            seen += count
            if seen > most:
                raise ProtocolError(f"more than ELEMENTS_PER_FRAME_MAX = {most} elements")
