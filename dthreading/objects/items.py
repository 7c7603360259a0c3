# SPDX-License-Identifier: Apache-2.0
"""The items of ready-made containers. One that is not plain data is encoded as a queue encodes it, and the group keeps
those bytes without loading them.
"""

from __future__ import annotations

import contextlib
from typing import Any, Final

from dthreading.errors import LimitExceeded
from dthreading.wire.classes.data import Data, NotPlain
from dthreading.wire.limits import ITEM_BYTES_MAX
from dthreading.wire.values import decode_item, encode_item

__all__ = ["MARK", "unwrapped", "wrapped"]

MARK: Final = b"\0dthreading item\0"
"""The prefix of an encoded item. Stored data has it."""

_OVERHEAD_BYTES: Final = 31 * 1024
"""What encoding may add to the largest item. A method's answer has room for 32 KiB beyond `ITEM_BYTES_MAX`."""


def wrapped(item: Any, data: Data) -> Any:
    """The item itself if `data` can send it, and else its encoding.

    Raises:
        TypeError: a queue would not take it either.
        LimitExceeded: it is too large for a method to return it.

    """
    with contextlib.suppress(NotPlain):
        if MARK not in _checked(data.dumps(item)):
            return item
    return MARK + _checked(encode_item(item))


def _checked(encoded: bytes) -> bytes:
    if len(encoded) > ITEM_BYTES_MAX + _OVERHEAD_BYTES:
        raise LimitExceeded(f"an item of {len(encoded)} bytes exceeds ITEM_BYTES_MAX = {ITEM_BYTES_MAX}")
    return encoded


def unwrapped(result: Any) -> Any:
    """The result of a method, with the items in it decoded."""
    if type(result) is bytes and result.startswith(MARK):
        return decode_item(result.removeprefix(MARK))
    if type(result) in {list, tuple}:
        return type(result)(map(unwrapped, result))
    return {key: unwrapped(one) for key, one in result.items()} if type(result) is dict else result
