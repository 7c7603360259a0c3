# SPDX-License-Identifier: Apache-2.0
"""Splits a byte stream into frames: four bytes of length, big-endian, before each body.

A length is refused as soon as its four bytes are there, before the body is read or memory for it is taken.
"""

import struct
from typing import Final

from dthreading.errors import ProtocolError
from dthreading.wire.limits import FRAME_BYTES_MAX

__all__ = ["FrameDecoder", "body_of", "frame"]

_LENGTH: Final = struct.Struct(">I")
_LENGTH_BYTES: Final = _LENGTH.size


def frame(body: bytes) -> bytes:
    """`body` with its length before it, ready for the socket. It must have 1 to FRAME_BYTES_MAX bytes."""
    size = len(body)
    assert 0 < size <= FRAME_BYTES_MAX, f"a frame of {size} bytes: the sender checks FRAME_BYTES_MAX first"
    return _LENGTH.pack(size) + body


def body_of(framed: bytes) -> bytes:
    """The inverse of `frame`."""
    return framed[_LENGTH_BYTES:]


class FrameDecoder:
    """Takes bytes as they arrive, and returns complete frame bodies."""

    def __init__(self, body_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self.body_bytes_max = body_bytes_max
        """The limit on a body. The owner may change it between calls, as after authentication."""
        self._buffer = bytearray()
        self.broken: str | None = None
        """Why the stream is unusable, once a bad length was seen; check it after handling what `feed` returned."""

    @property
    def incomplete_bytes(self) -> int:
        """How much has arrived of a frame that is not complete yet."""
        return len(self._buffer)

    @property
    def awaited_bytes(self) -> int:
        """The size of that frame's body; 0 if it is not known yet."""
        if len(self._buffer) < _LENGTH_BYTES:
            return 0
        size: int = _LENGTH.unpack_from(self._buffer)[0]
        return size

    def feed(self, data: bytes | bytearray | memoryview) -> list[bytes]:
        """Takes bytes from the socket, and returns the bodies that are complete now.

        If valid frames precede a bad length, they are returned, `broken` is set, and the next call raises.

        Raises:
            ProtocolError: a length that is zero or above the limit. The connection is of no use after it.

        """
        if self.broken is not None:
            raise ProtocolError(self.broken)
        buffer = self._buffer  # an incomplete frame from earlier calls; nearly always empty
        if not buffer and len(data) > _LENGTH_BYTES:
            (size,) = _LENGTH.unpack_from(data)
            if size == len(data) - _LENGTH_BYTES and size <= self.body_bytes_max:
                return [bytes(data[_LENGTH_BYTES:])]  # exactly one frame: the usual case under light load

        # Frames are cut directly from `data` unless it continues a frame, so most bytes are copied only once.
        is_continued = bool(buffer)
        if is_continued:
            buffer += data
            data = buffer
        bodies: list[bytes] = []
        limit = self.body_bytes_max
        end = len(data)
        start = _LENGTH_BYTES  # where the next body starts, after its length
        while start <= end:
            (size,) = _LENGTH.unpack_from(data, start - _LENGTH_BYTES)
            if not 0 < size <= limit:
                self.broken = f"a frame of {size} bytes; at most {limit} are allowed here"
                if bodies:
                    # The frames before the bad length are valid; the next call raises.
                    break
                raise ProtocolError(self.broken)
            stop = start + size
            if stop > end:
                break
            if is_continued and not bodies:
                # This body may have many megabytes, so it takes over the buffer's memory. Only the rest is copied.
                del buffer[:start]
                bodies.append(buffer.take_bytes(size))
                end -= stop
            else:
                bodies.append(bytes(data[start:stop]))
                start = stop + _LENGTH_BYTES

        # Keep the incomplete frame at the end, from its length on.
        if is_continued:
            del buffer[: start - _LENGTH_BYTES]
        elif start - _LENGTH_BYTES < end:
            buffer += data[start - _LENGTH_BYTES :]
        return bodies
