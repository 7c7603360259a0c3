# SPDX-License-Identifier: Apache-2.0
"""The answer to the query "contents": the first items of a queue, or entries of a container, as they are stored.

Rows and notes are plain tuples, since that is how they arrive from msgpack.
"""

from typing import TypeAlias, TypedDict

__all__ = ["ItemNote", "ShownContents", "StoredRow"]

ItemNote: TypeAlias = tuple[str, int, str] | int | None
"""For a failed item (reason, time, worker); for a delayed item the time when it is due; otherwise None.

Times are in microseconds since 1970.
"""

StoredRow: TypeAlias = tuple[bytes, bytes, int, ItemNote]
"""(key, value, size, note). The key and value may be cut; `size` is that of the whole value. Items have no key."""


class ShownContents(TypedDict, total=False):
    """The contents of one object."""

    rows: list[StoredRow]
    delayed: list[StoredRow]
    origin: tuple[str, tuple[object, ...]] | tuple[()]
    """For a queue of failed items, the kind and arguments of the queue in which they failed."""
    refused: str
    """Why the contents are not shown. If present, it is the only field."""
