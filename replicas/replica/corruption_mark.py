# SPDX-License-Identifier: Apache-2.0
"""Marks the directory of a replica whose state was found to be wrong, so that it is not started again.

The mark replaces the `formation` of the directory's identity, and holds the previous value. So it takes one atomic
write, and a version that does not know the mark cannot mistake the directory for a sound one.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from dthreading.wire.codec import pack, unpack

__all__ = ["CorruptionMark"]

_MARK: Final = b"\x81"
"""Distinguishes these bytes from an admission's, and from a founding member's."""


class CorruptionMark(NamedTuple):
    message: str
    """What was found, for people."""
    formation: bytes
    """The identity's previous value."""

    def encode(self) -> bytes:
        """For the directory."""
        return _MARK + pack(tuple(self))

    @classmethod
    def decode(cls, data: bytes | None) -> CorruptionMark | None:
        """What `encode` gave; None when these bytes are something else."""
        return cls(*unpack(data[1:])) if data is not None and data[:1] == _MARK else None
