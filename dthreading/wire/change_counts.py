# SPDX-License-Identifier: Apache-2.0
"""The layout of the file in which the embedded replica counts changes, and which its clients map into memory.

A client reuses the answer to a read for as long as the object's count stays the same. The file is an array of unsigned
64-bit integers in the machine's byte order: the counts, and then a random token that identifies the file.

The replica offers the file to a client with `QueryAnswer(OFFER, (path, token))`. The file is valid only while the
client's connection is open, so a file that an earlier replica has left is never used.
"""

import zlib
from typing import Final

__all__ = [
    "CHECK_S",
    "COUNTED_KINDS",
    "COUNTS",
    "FILE_BYTES",
    "OFFER",
    "REUSABLE_CALLS",
    "REUSABLE_READS",
    "TOKEN_INDEX",
    "index_of",
]

OFFER: Final = 1
"""The number of the `QueryAnswer` that offers the file.

It must change whenever the layout, `COUNTED_KINDS` or `REUSABLE_READS` do, so that older clients ignore the offer.
"""

COUNTS: Final = 8191
"""The number of counts, which makes the file 64 KiB long.

Objects whose names hash to the same count cost each other round trips, but get no wrong answers.
"""

_INTEGER_BYTES: Final = 8
TOKEN_INDEX: Final = COUNTS
FILE_BYTES: Final = _INTEGER_BYTES * (COUNTS + 1)

COUNTED_KINDS: Final = frozenset({"Array", "Dict", "Event", "List", "Namespace", "Set", "Value"})
"""The kinds of objects whose changes the replica counts."""

REUSABLE_READS: Final = frozenset({"entry", "is_set", "rows", "size"})
"""The operations whose answers a client may reuse."""

REUSABLE_CALLS: Final = REUSABLE_READS | {"wait"}
"""Also the `wait` of an Event. If that is not counted as a change, its answer is kept as the one to `is_set`."""

CHECK_S: Final = 0.001
"""How long a client relies on the counts after it has seen its connection open.

The counts of a killed replica no longer change, so the next replica waits this long before it changes any object.
"""


def index_of(name: str) -> int:
    """Returns the place of an object's count. The namespace is left out, since a replica may move the object."""
    return zlib.crc32(name.encode(errors="surrogatepass")) % COUNTS
