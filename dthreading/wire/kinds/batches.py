# SPDX-License-Identifier: Apache-2.0
"""A batch of items as two byte strings: their sizes, and their concatenated bodies.

An array of items would be traversed in Python by each check of a frame, on the client and on every replica.
"""

from __future__ import annotations

import struct
from bisect import bisect
from collections.abc import Sequence
from io import BytesIO
from itertools import accumulate
from typing import Final

from dthreading.wire.limits import PART_BYTES

__all__ = [
    "BATCHES_SINCE",
    "BATCH_BYTES_MAX",
    "BATCH_ITEMS_MAX",
    "SIZE_BYTES",
    "count_fitting",
    "cut",
    "joined",
    "sizes_of",
]

BATCHES_SINCE: Final = 4
"""The machine version that added batches, `with task()` blocks and the counting of deliveries."""

BATCH_ITEMS_MAX: Final = 4096
"""The most items of one command. Other calls wait while it is applied, which takes about a millisecond."""

BATCH_BYTES_MAX: Final = PART_BYTES
"""Their most bytes, unless there is only one item. An answer stays in its call slot, and so in snapshots."""

SIZE_BYTES: Final = 4


def joined(items: Sequence[bytes]) -> tuple[bytes, bytes]:
    """Returns (sizes, bodies)."""
    return struct.pack(f"<{len(items)}I", *map(len, items)), b"".join(items)


def sizes_of(sizes: bytes, first: int = 0, count: int | None = None) -> tuple[int, ...]:
    """Decodes `count` sizes, beginning with the one at index `first`. None: all that follow."""
    count = len(sizes) // SIZE_BYTES - first if count is None else count
    return struct.unpack_from(f"<{count}I", sizes, SIZE_BYTES * first)


def count_fitting(sizes: Sequence[int], bytes_max: int) -> int:
    """How many of the first items have at most `bytes_max` together. The first one always counts."""
    return len(sizes) if sum(sizes) <= bytes_max else max(1, bisect(list(accumulate(sizes)), bytes_max))


def cut(bodies: bytes | memoryview, sizes: Sequence[int]) -> list[bytes]:
    """Returns the items of these sizes."""
    return list(map(BytesIO(bodies).read, sizes))
