# SPDX-License-Identifier: Apache-2.0
"""The formats of two kinds of ids: those of groups, and those of attachments.

A group that is recovered or restored from the data of a former group has the former group's id as a prefix of its
own.

The id of an attachment is the number by which a session refers to an object that it has attached. Messages call it the
*handle*. A session counts its handles by one until it first needs a flag that says how the program opens an object.
From then on, all its handles have this layout:

    bit 0           TEMPORARY
    bit 1           EDITS
    bits 2 to 9     one for each argument of the constructor, set if the program has left the argument out;
                    for a Dict, which has no such arguments, bit 9 is EVICTS
    bit 10          unused; logs of release 0.14.0 may have it set
    bit 11          EXISTS
    bits 12 and up  a counter, which starts so high that the handle is above 2**40
"""

from typing import Final

# --- The ids of groups


def descendant(group: str, name: str) -> str:
    """Returns the id of a group that is made from the data of `group`. `name` is random."""
    return f"{group}.{name}"


def descends(group: str, former: str) -> bool:
    """Whether `group` has replaced `former`, directly or through other groups."""
    return group.startswith(f"{former}.")


# --- The ids of attachments

_LEFT_OUT_SHIFT: Final = 2
_LEFT_OUT_BITS: Final = 8

TEMPORARY: Final = 1 << 0
"""The program has named the object, but wants it to have the AUTOMATIC lifetime of an unnamed object."""

EDITS: Final = 1 << 1
"""The arguments that are not flagged as `left_out` were given on purpose, so they may change an existing object.

Stored sessions may lack this flag, and have defaults as if the program had given them.
"""

EVICTS: Final = 1 << 9
"""This Dict is a cache without a limit of its own, whose client evicts entries when a quota refuses a write."""

EXISTS: Final = 1 << 11
"""This private object was used before a fork, so the group must not create it anew for the child."""

_STEP: Final = EXISTS << 1
"""The lowest bit of the counter, just above the highest flag."""

_FLAGGED_MIN: Final = 1 << 40
"""Lower handles have no flags. Counting by one, a session would take years to reach this number."""


def left_out(position: int) -> int:
    """Returns the flag for leaving out the argument at `position`, which must be less than `_LEFT_OUT_BITS`."""
    return 1 << (_LEFT_OUT_SHIFT + position)


def next_handle(previous: int, flags: int) -> int:
    """Returns the handle that follows `previous` in a session, and has these flags."""
    if not flags and previous < _FLAGGED_MIN:
        return previous + 1
    counter = max(previous, _FLAGGED_MIN) // _STEP
    return (counter + 1) * _STEP + flags


def has_flags(handle: int) -> bool:
    """Whether the low bits of `handle` are flags, even if none of them is set."""
    return handle >= _FLAGGED_MIN


def flags_of(handle: int) -> int:
    """Returns the flags of a handle; 0 if its session still counts by one."""
    if not has_flags(handle):
        return 0
    return handle % _STEP
