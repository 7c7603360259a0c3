# SPDX-License-Identifier: Apache-2.0
"""The flags in the low bits of a handle, which say how its program opens the object.

An `Attach` always has all arguments, with defaults for those that were left out. A group below machine version 5 sees
only those and a growing number, so a client need not know the version. Its sessions keep their handles, so the flags
count from the moment of an upgrade.
"""

from typing import Final

__all__ = ["EDITS", "EXISTS", "FLAGS_SINCE", "TEMPORARY", "flags_of", "has_flags", "left_out", "next_handle"]

FLAGS_SINCE: Final = 5

TEMPORARY: Final = 1
"""The object is AUTOMATIC, and its name was given."""
EDITS: Final = 2
"""Each argument was given on purpose, unless it is flagged as `left_out`. Release 0.3.0 cannot tell."""
EXISTS: Final = 1 << 11
"""The private object was used before a fork, and is not made again. An older group does not keep it for the child."""

_STEP: Final = 1 << 12
_FIRST: Final = 1 << 40
"""Lower handles have no flags. Counting by one, a session would take years to get here."""


def left_out(position: int) -> int:
    """The flag of the argument at that position, from 0 to 8."""
    return 4 << position


def next_handle(previous: int, flags: int) -> int:
    """The handle that follows `previous` in a session, and has these flags."""
    if not flags and previous < _FIRST:
        return previous + 1
    return (max(previous, _FIRST) // _STEP + 1) * _STEP + flags


def has_flags(handle: int) -> bool:
    """Whether that handle, or an earlier one of its session, was given flags."""
    return handle >= _FIRST


def flags_of(handle: int) -> int:
    """The flags of a handle."""
    return handle % _STEP if has_flags(handle) else 0
