# SPDX-License-Identifier: Apache-2.0
"""Item references: the placeholders of large items.

An item that is too large for one command is uploaded in parts, and a short random reference takes its place in the
queue. No encoded value begins with the first byte of a reference (see `wire/values.py`), so the two cannot be confused.
"""

from typing import Final

__all__ = ["ITEM_REF_BYTES", "RANDOM_BYTES", "is_item_ref", "item_ref_of"]

RANDOM_BYTES: Final = 16
"""Enough that clients can make references independently, without collisions."""

_MARK: Final = b"large item "

ITEM_REF_BYTES: Final = len(_MARK) + RANDOM_BYTES


def item_ref_of(random_bytes: bytes) -> bytes:
    """A new item reference, made of RANDOM_BYTES random bytes."""
    return _MARK + random_bytes


def is_item_ref(item: bytes) -> bool:
    """Whether that item is an item reference."""
    return len(item) == ITEM_REF_BYTES and item.startswith(_MARK)
