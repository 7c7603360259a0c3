# SPDX-License-Identifier: Apache-2.0
"""Encodes the items of the ready-made containers in `ready`, such as `Stack`.

An item that is not plain data is *wrapped*: it is encoded as a queue would encode it, and gets the prefix `MARK`. The
group keeps those bytes without loading them.
"""

import contextlib
from typing import Final

from dthreading.errors import LimitExceeded
from dthreading.wire.classes.data import DataCodec, NotPlain
from dthreading.wire.limits import ITEM_BYTES_MAX
from dthreading.wire.values import decode_item, encode_item

__all__ = ["MARK", "unwrapped", "wrapped"]

MARK: Final = b"\0dthreading item\0"
"""The prefix of a wrapped item. It is part of stored data, and must not change."""

_ENCODED_BYTES_MAX: Final = ITEM_BYTES_MAX + 31 * 1024
"""The largest item with what encoding adds. A method's answer has room for 32 KiB beyond `ITEM_BYTES_MAX`."""


def wrapped(item: object, codec: DataCodec) -> object:
    """Returns the item itself if `codec` can encode it within the limit, and otherwise the wrapped item.

    Raises:
        TypeError: a queue would not take it either.
        LimitExceeded: it is too large for a method to return it.

    """
    with contextlib.suppress(NotPlain, LimitExceeded):  # a pickle has each shared part only once
        # Plain data that contains the mark is wrapped too, or `unwrapped` would mistake it for a wrapped item.
        if MARK not in _within_limit(codec.dumps(item, stop_bytes=_ENCODED_BYTES_MAX)):
            return item
    return MARK + _within_limit(encode_item(item))


def _within_limit(encoded: bytes) -> bytes:
    if len(encoded) > _ENCODED_BYTES_MAX:
        raise LimitExceeded(f"an item of {len(encoded)} bytes exceeds ITEM_BYTES_MAX = {ITEM_BYTES_MAX}")
    return encoded


def unwrapped(result: object) -> object:
    """The result of a method, with the items in it decoded."""
    if type(result) is bytes and result.startswith(MARK):
        return decode_item(result.removeprefix(MARK))
    if type(result) is list or type(result) is tuple:
        return type(result)(map(unwrapped, result))
    if type(result) is dict:
        return {key: unwrapped(value) for key, value in result.items()}
    return result
