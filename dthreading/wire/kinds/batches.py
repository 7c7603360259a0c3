# SPDX-License-Identifier: Apache-2.0
"""A batch of items as two byte strings: their sizes, and their concatenated bodies.

An array of items would be traversed in Python by each check of a frame, on the client and on every replica.
"""

import struct
from bisect import bisect
from collections.abc import Sequence
from io import BytesIO
from itertools import accumulate
from typing import Final

from dthreading.wire.limits import PART_BYTES

__all__ = [
    "BATCH_BYTES_MAX",
    "BATCH_ITEMS_MAX",
    "SIZE_BYTES",
    "count_fitting",
    "cut",
    "joined",
    "sizes_of",
]


BATCH_ITEMS_MAX: Final = 4096
"""The most items of one command. Other calls wait while it is applied, which takes about a millisecond."""

BATCH_BYTES_MAX: Final = PART_BYTES
"""The largest total size of a batch of several items. Replicas keep each answer for resending, also in snapshots."""

SIZE_BYTES: Final = 4
"""Each size is an unsigned little-endian integer of this many bytes."""


def joined(items: Sequence[bytes]) -> tuple[bytes, bytes]:
    """Encodes the items as (sizes, bodies). The inverse is `cut(bodies, sizes_of(sizes))`."""
    return struct.pack(f"<{len(items)}I", *map(len, items)), b"".join(items)


def sizes_of(sizes: bytes, first: int = 0, count: int | None = None) -> tuple[int, ...]:
    """Decodes `count` sizes, beginning with the one at index `first`. None: all that follow."""
    if count is None:
        count = len(sizes) // SIZE_BYTES - first
    return struct.unpack_from(f"<{count}I", sizes, SIZE_BYTES * first)


def count_fitting(sizes: Sequence[int], bytes_max: int) -> int:
    """How many leading items fit into `bytes_max`. The first item counts even if it is larger."""
    if sum(sizes) <= bytes_max:
        return len(sizes)
    totals = list(accumulate(sizes))
    return max(1, bisect(totals, bytes_max))


def cut(bodies: bytes | memoryview, sizes: Sequence[int]) -> list[bytes]:
    """Splits concatenated bodies into items of the given sizes."""
    return list(map(BytesIO(bodies).read, sizes))
