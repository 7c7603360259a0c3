# SPDX-License-Identifier: Apache-2.0
"""Marks the directory of a replica whose state was found to be wrong, so that it is not started again.

The mark replaces the `formation` of the directory's identity, and holds the previous value. So it takes one atomic
write, and a version that does not know the mark cannot mistake the directory for a sound one.
"""

from typing import Final, NamedTuple

from dthreading.wire.codec import pack, unpack

__all__ = ["CorruptionMark"]

_MARK: Final = b"\x81"
"""The first byte of a mark. Otherwise `formation` begins with a `formation.Phase` on a founding member, or with 0x80 on
a replica that has joined later (`members/admission.py`).
"""


class CorruptionMark(NamedTuple):
    """Why the replica has stopped, and what the mark has replaced."""

    message: str
    """What the audit has found, as a sentence for the operator."""
    formation: bytes
    """The identity's previous value."""

    def encode(self) -> bytes:
        """Returns the bytes to store as the identity's `formation`."""
        return _MARK + pack(tuple(self))

    @classmethod
    def decode(cls, data: bytes | None) -> CorruptionMark | None:
        """The inverse of `encode`. Returns None if `data` is not a mark."""
        if data is None or not data.startswith(_MARK):
            return None
        return cls(*unpack(data.removeprefix(_MARK)))
