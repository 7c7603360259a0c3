# SPDX-License-Identifier: Apache-2.0
"""Splits a byte stream into frames: four bytes of length, big-endian, before each body.

A length is refused as soon as its four bytes are there, before the body is read or memory for it is taken.
"""

from __future__ import annotations

import struct
from typing import Final

from dthreading.errors import ProtocolError
from dthreading.wire.limits import FRAME_BYTES_MAX

__all__ = ["FrameDecoder", "frame"]

_LENGTH: Final = struct.Struct(">I")


def frame(body: bytes) -> bytes:
    """`body` with its length before it, ready for the socket."""
    size = len(body)
    assert 0 < size <= FRAME_BYTES_MAX, f"a frame of {size} bytes: the sender checks FRAME_BYTES_MAX first"
    return _LENGTH.pack(size) + body


class FrameDecoder:
    """Takes bytes as they arrive, and returns complete frame bodies."""

    def __init__(self, body_bytes_max: int = FRAME_BYTES_MAX) -> None:
        self.body_bytes_max = body_bytes_max
        self._buffer = bytearray()
        self.broken: str | None = None
        """Why the stream is unusable, once a bad length was seen; check it after handling what `feed` returned."""

    def feed(self, data: bytes | bytearray | memoryview) -> list[bytes]:
        """Takes what a socket gave; returns the bodies that are complete now.

        Raises:
            ProtocolError: a length that is zero or above the limit. The connection is of no use after it.

        """
        if self.broken is not None:
            raise ProtocolError(self.broken)
        rest = self._buffer  # the beginning of a frame; nearly always there is none
        if not rest and len(data) > 4:
            (size,) = _LENGTH.unpack_from(data)
            if size == len(data) - 4 and size <= self.body_bytes_max:
                return [bytes(data[4:])]  # exactly one frame: the usual case under light load
        begun = bool(rest)
        if begun:
            rest += data
            data = rest
        bodies: list[bytes] = []
        most, end = self.body_bytes_max, len(data)
        start = _LENGTH.size  # of the body
        while start <= end:
            (size,) = _LENGTH.unpack_from(data, start - 4)
            if not 0 < size <= most:
                self.broken = f"a frame of {size} bytes; at most {most} are allowed here"
                if bodies:
                    # The frames before the bad length are valid; the next call raises.
                    break
                raise ProtocolError(self.broken)
            after = start + size
            if after > end:
                break
            bodies.append(bytes(data[start:after]))
            start = after + 4
        if begun:
            del rest[: start - 4]
        elif start - 4 < end:
            rest += data[start - 4 :]
        return bodies
