# SPDX-License-Identifier: Apache-2.0
"""Guards against frames that are small on the wire and huge once unpacked, by reading only their msgpack headers.

msgpack allocates an array as soon as it has read the claimed length. So nested arrays, three bytes each, may take
twenty thousand times their size, and an empty map of one byte takes seventy. A frame with many long arrays, and any
large frame, is therefore scanned first. The scan unpacks nothing, and msgpack still validates what passes.
"""

from typing import Final

from dthreading.errors import ProtocolError
from dthreading.wire.limits import ELEMENTS_PER_FRAME_MAX

__all__ = ["LARGE_BYTES", "SHORT_BYTES", "check_cost"]

SHORT_BYTES: Final = 512
"""Nearly all frames are shorter than this, and need no scan.

With its arrays limited to this length, such a frame takes less than a megabyte to unpack.
"""

LARGE_BYTES: Final = 64 * 1024
"""A larger frame is always scanned; a smaller one without long arrays takes a few megabytes at worst."""

LONG_ARRAYS_MAX: Final = 16
"""A frame is scanned if more of its bytes than this look like the header of a long array."""

_FIXMAP: Final = 0x80
_FIXARRAY: Final = 0x90
"""The headers of an empty map and an empty array. Lengths up to 15 are added to them."""

_LONG_ARRAY_HEADERS: Final = b"\xdc\xdd"
"""The header bytes of "array 16" and "array 32", the formats for more than 15 elements."""

_VARIABLE: Final = -1

_PAYLOAD_BYTES: Final = (
    *(0,) * 0x80,  # small ints
    *(_VARIABLE,) * 0x20,  # short maps and arrays
    *range(0x20),  # short strings
    0, 0, 0, 0,  # nil, unused, false, true
    *(_VARIABLE,) * 6,  # bytes and extensions
    4, 8,  # floats
    1, 2, 4, 8,  # unsigned ints
    1, 2, 4, 8,  # signed ints
    2, 3, 5, 9, 17,  # extensions of a fixed size, with their type
    *(_VARIABLE,) * 7,  # strings, arrays and maps
    *(0,) * 0x20,  # small negative ints
)  # fmt: skip
"""By header byte, the size of the payload; `_VARIABLE` where a length or elements follow."""

_STRING_HEADERS: Final = {
    0xC4: (1, 0), 0xC5: (2, 0), 0xC6: (4, 0),  # bytes
    0xC7: (1, 1), 0xC8: (2, 1), 0xC9: (4, 1),  # extensions
    0xD9: (1, 0), 0xDA: (2, 0), 0xDB: (4, 0),  # strings
}  # fmt: skip
"""By header byte: the width of the length field, and the bytes that the length leaves out (an extension's type)."""

_CONTAINER_HEADERS: Final = {
    0xDC: (2, 1), 0xDD: (4, 1),  # arrays
    0xDE: (2, 2), 0xDF: (4, 2),  # maps
}  # fmt: skip
"""Headers of arrays and maps: the width of the length field, and the elements per entry."""


def _may_have_many_long_arrays(body: bytes) -> bool:
    """Whether more than LONG_ARRAYS_MAX bytes of `body` look like the header of a long array.

    This is much cheaper than the scan. It uses `find`, which is ten times as fast as `count` and can stop early.
    """
    count = 0
    for header in _LONG_ARRAY_HEADERS:
        offset = -1
        while (offset := body.find(header, offset + 1)) >= 0:
            count += 1
            if count > LONG_ARRAYS_MAX:
                return True
    return False


def check_cost(body: bytes | memoryview, elements_max: int = ELEMENTS_PER_FRAME_MAX) -> None:
    """Scans a frame if it could be costly to unpack. A scanned frame may have `elements_max` elements in all.

    Callers skip this check for frames up to SHORT_BYTES.

    Raises:
        ProtocolError: its containers claim more elements than it has bytes, or hold too many altogether.

    """
    if len(body) <= LARGE_BYTES and not _may_have_many_long_arrays(bytes(body)):
        return
    offset = 0
    end = len(body)
    pending = 1  # the elements that have been announced, and not yet skipped
    total = 0
    while pending:
        # Each element takes at least one byte, so a valid frame has no more pending elements than bytes left.
        if pending > end - offset:
            raise ProtocolError("its containers are longer than itself")
        header = body[offset]
        offset += 1
        pending -= 1
        size = _PAYLOAD_BYTES[header]
        if size != _VARIABLE:
            offset += size
        elif header in _STRING_HEADERS:
            width, uncounted = _STRING_HEADERS[header]
            offset += width + uncounted + int.from_bytes(body[offset : offset + width], "big")
        else:
            if header in _CONTAINER_HEADERS:
                width, per_entry = _CONTAINER_HEADERS[header]
                count = per_entry * int.from_bytes(body[offset : offset + width], "big")
                offset += width
            elif header >= _FIXARRAY:
                count = header - _FIXARRAY
            else:
                count = 2 * (header - _FIXMAP)  # a key and a value for each entry
            pending += count
            total += count
            if total > elements_max:
                raise ProtocolError(f"more than ELEMENTS_PER_FRAME_MAX = {elements_max} elements")
