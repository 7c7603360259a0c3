# SPDX-License-Identifier: Apache-2.0
"""Checks that a thread has enough stack left to finish a call."""

from typing import Final

__all__ = ["check_stack_room"]

STACK_ROOM: Final = 14
"""More stack frames than a caller needs to read and decode the answer to its call."""


def check_stack_room(levels: int = STACK_ROOM) -> None:
    """Raises RecursionError if fewer than `levels` stack frames are left, by recursing that deep.

    A deep recursion must not acquire a lock that it cannot release. The release may need more frames than the acquire:
    it may read its own answer, where the acquire only waited for the service thread.
    """
    if levels:
        check_stack_room(levels - 1)
