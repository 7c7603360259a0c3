# SPDX-License-Identifier: Apache-2.0
"""The answer to the query "contents": the first items of a queue, or entries of a container, as they are stored.

Rows and notes are plain tuples, since that is how they arrive from msgpack.
"""

from typing import TypedDict

__all__ = ["ItemDetails", "ItemNote", "ShownContents", "StoredRow", "name_text", "with_text_names"]

type ItemNote = tuple[str, int, str] | int | None
"""For a failed item (reason, time, worker); for a delayed item the time when it is due; otherwise None.

Times are in microseconds since 1970.
"""

type StoredRow = tuple[bytes, bytes, int, ItemNote]
"""(key, value, size, note). The key and value may be cut; `size` is that of the whole value. Items have no key."""


class ItemDetails(TypedDict, total=False):
    """What a queue knows of an item besides its row."""

    id: str | bytes
    """An id or a lane travels as bytes if it is not valid UTF-8, which msgpack demands of a string. `name_text` turns
    it into the string that was put, such as a file name with surrogates from `os.fsdecode`.
    """
    lane: str | bytes

    # A running item.
    session: int
    worker: str
    """The label of that session."""
    error: str
    """Why the job's previous attempt failed."""


class ShownContents(TypedDict, total=False):
    """The contents of one object."""

    rows: list[StoredRow]
    delayed: list[StoredRow]
    running: list[StoredRow]
    """The items that workers have, as far as the queue stores them."""
    running_total: int
    details: dict[str, list[ItemDetails]]
    """For each of a queue's three lists, the details of its rows."""
    origin: tuple[str, tuple[object, ...]] | tuple[()]
    """For a queue of failed items, the kind and arguments of the queue in which they failed."""
    refused: str
    """Why the contents are not shown. If present, it is the only field."""


def name_text(name: str | bytes) -> str:
    """Returns an id or a lane as the string that was put."""
    if isinstance(name, str):
        return name
    try:
        return name.decode(errors="surrogatepass")
    except UnicodeDecodeError:  # our clients send no such bytes
        return name.decode(errors="backslashreplace")


def with_text_names(details: ItemDetails) -> ItemDetails:
    """Returns a copy of an item's details in which the id and the lane are strings."""
    shown = details.copy()
    for field in ("id", "lane"):
        if field in shown:
            shown[field] = name_text(shown[field])
    return shown
