# SPDX-License-Identifier: Apache-2.0
"""The formats of a queue's batches, large items, labels and jobs.

A *batch* of items is two byte strings: their sizes, and their concatenated bodies. An array of items would be traversed
in Python by each check of a frame, on the client and on every replica.

An item that is too large for one command is uploaded in parts, and a short random *item reference* takes its place in
the queue. No encoded value begins with the first byte of a reference (see `wire/values.py`), so the two cannot be
confused.

The *label* of an item is its id and its lane. A *job* is an item that has an id.
"""

import struct
from bisect import bisect
from collections.abc import Sequence
from io import BytesIO
from itertools import accumulate
from typing import Final

from dthreading.wire.limits import PART_BYTES

# --- Batches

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
    """Returns how many leading items fit into `bytes_max`. The first item counts even if it is larger."""
    if sum(sizes) <= bytes_max:
        return len(sizes)
    totals = list(accumulate(sizes))
    return max(1, bisect(totals, bytes_max))


def cut(bodies: bytes | memoryview, sizes: Sequence[int]) -> list[bytes]:
    """Splits concatenated bodies into items of the given sizes."""
    return list(map(BytesIO(bodies).read, sizes))


# --- Item references

RANDOM_BYTES: Final = 16
"""The random bytes in a reference. There are enough for clients to make references without collisions."""

_MARK: Final = b"large item "

ITEM_REF_BYTES: Final = len(_MARK) + RANDOM_BYTES


def item_ref_of(random_bytes: bytes) -> bytes:
    """Returns a new item reference, made of RANDOM_BYTES random bytes."""
    return _MARK + random_bytes


def is_item_ref(item: bytes) -> bool:
    """Whether that item is an item reference."""
    return len(item) == ITEM_REF_BYTES and item.startswith(_MARK)


# --- Labels

PUT_LABELLED: Final = "put_labelled"
PUT_MANY_LABELLED: Final = "put_many_labelled"

LABEL_BYTES_MAX: Final = 1024
"""The longest id or lane. The replicas keep both in memory for each item."""

LABELLED_BATCH_MAX: Final = 512
"""The most labelled items that one call puts or takes. Replicas handle them one by one, in a few milliseconds."""

type WireLabel = tuple[bytes, bytes, int, bool]
"""(id, lane, limit of the lane, whether it replaces). An empty id or lane means none, and a limit of 0 no limit."""


# --- Jobs

type WireStatus = tuple[str, bytes, str | None, int, bytes]
"""A job's state, encoded result, error, attempt and lane. An empty result stands for None."""

ENDED_STATES: Final = frozenset({"done", "failed"})
"""The states at which `result` stops waiting."""

FINISH_BLOCK: Final = "finish_block"
"""The operation that ends a block with an *outcome*: the encoded result, or else a str that says why it is missing."""

RESULT_BYTES_MAX: Final = 1024 * 1024
"""The largest result that a queue keeps. A result travels in one piece, and every replica keeps it in memory."""

RESULT_NOT_KEPT: Final = "the result was not kept: "
"""Begins the error of a job that is done without its result."""
