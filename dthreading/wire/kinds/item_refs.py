# SPDX-License-Identifier: Apache-2.0
"""Item references: the placeholders of large items in a queue. No other item has their first byte (see `values`)."""

from typing import Final

__all__ = ["ITEM_REF_BYTES", "RANDOM_BYTES", "is_item_ref", "item_ref_of"]

RANDOM_BYTES: Final = 16

_MARK: Final = b"large item "

ITEM_REF_BYTES: Final = len(_MARK) + RANDOM_BYTES


def item_ref_of(fresh: bytes) -> bytes:
    """A new item reference, made of RANDOM_BYTES random bytes."""
    return _MARK + fresh


def is_item_ref(item: bytes) -> bool:
    """Whether that item is an item reference."""
    return len(item) == ITEM_REF_BYTES and item.startswith(_MARK)
