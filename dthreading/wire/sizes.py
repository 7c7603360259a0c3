# SPDX-License-Identifier: Apache-2.0
"""Measures values without copying them, so that one above a limit is refused before it is encoded.

Each result is a lower bound of the encoded size. Only exact types count, since a subclass may pickle as anything.
"""

from collections.abc import Iterator
from copyreg import dispatch_table
from itertools import chain, islice
from typing import Any, Final

from dthreading.errors import LimitExceeded
from dthreading.wire.limits import LARGE_ITEM_BYTES_MAX

ELEMENTS_MEASURED_MAX: Final = 64
"""The most elements that `known_size` looks at, since it runs in Python for each call."""

_TEXT_PIECE: Final = 1 << 20
"""Longer text is measured in UTF-8, so many characters at a time. Shorter text counts one byte for each."""

ARRAY_NAMES: Final = frozenset({"array", "ndarray"})
"""The names of the classes of arrays that `size_of` knows."""

_CONTAINERS: Final = frozenset({list, tuple, dict, set, frozenset})

_WITH_LENGTH: Final = frozenset({str, bytes, bytearray, list, dict})
"""The types that msgpack packs by itself, with at least a byte for each unit of their length."""

_PARTS_AT_ONCE: Final = 1024
"""How many parts `unshared_size` holds for each level of nesting."""

_DEPTH_MAX: Final = 1024
"""msgpack refuses to pack lists and dicts that nest deeper."""


def size_of(value: Any) -> int:
    """Returns the bytes in a string, bytes or an array; 0 for any other value."""
    kind = type(value)
    if kind is str and len(value) > _TEXT_PIECE and not value.isascii():
        pieces = (value[start : start + _TEXT_PIECE] for start in range(0, len(value), _TEXT_PIECE))
        return sum(len(piece.encode(errors="surrogatepass")) for piece in pieces)
    if kind is str or kind is bytes or kind is bytearray:
        return len(value)
    name = kind.__name__  # by name, so that neither module has to be imported
    if name not in ARRAY_NAMES or kind in dispatch_table:  # a reducer in `copyreg` may compress it
        return 0
    if kind.__module__ == "array":
        return int(len(value) * value.itemsize)
    if kind.__module__ == "numpy" and not value.dtype.hasobject:
        return int(value.nbytes)
    return 0


def known_size(*values: Any) -> int:
    """Returns the sum of `size_of` the values and the elements of short containers. Each object counts once."""
    sizes = {}
    found = [*values]
    for value in found:  # which grows meanwhile
        kind = type(value)
        if kind is int or kind is float:
            continue
        if kind not in _CONTAINERS:
            sizes[id(value)] = size_of(value)
        elif len(found) + len(value) <= ELEMENTS_MEASURED_MAX:
            found += value
            if kind is dict:
                found += value.values()
    return sum(sizes.values())


def unshared_size(value: object, stop_bytes: int) -> int:
    """Returns the size of strings, lists and dicts in msgpack, which repeats shared parts. Stops beyond `stop_bytes`.

    Raises:
        ValueError: the value is too deep, or contains itself.

    """
    size = 0
    levels: list[Iterator[Any]] = [iter((value,))]
    while levels and size <= stop_bytes:
        parts = list(islice(levels[-1], _PARTS_AT_ONCE))
        if not parts:
            levels.pop()
            continue
        parts = [part for part in parts if type(part) in _WITH_LENGTH]
        size += sum(map(len, parts))
        containers = [part for part in parts if type(part) is list or type(part) is dict]
        if containers:
            if len(levels) > _DEPTH_MAX:
                raise ValueError("too deep")
            values = [part.values() for part in containers if type(part) is dict]
            levels.append(chain(*containers, *values))
    return size


def check_item_size(size: int) -> None:
    """Raises LimitExceeded if no item may have that size."""
    if size > LARGE_ITEM_BYTES_MAX:
        raise too_large(size)


def too_large(size: int) -> LimitExceeded:
    """Returns the error for an item of at least that size."""
    return LimitExceeded(
        f"an item of {size} bytes or more; at most {LARGE_ITEM_BYTES_MAX} (LARGE_ITEM_BYTES_MAX) can be stored. Put it"
        " into a file or a database, and store only its name or key"
    )
