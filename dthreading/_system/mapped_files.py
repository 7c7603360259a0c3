# SPDX-License-Identifier: Apache-2.0
"""Maps a file into memory without keeping a descriptor.

A program may close all descriptors that it does not know (see `descriptors.Descriptor`). By default an `mmap`
object keeps one, and would later close whichever file has that number by then.
"""

# ruff: noqa: PTH116 - a client does not import `pathlib`, which is slow

import mmap
import os
import sys

from dthreading._system.platforms import BINARY

__all__ = ["map_descriptor", "map_file"]


def map_file(path: bytes | str, size: int, *, writes: bool = False) -> memoryview:
    """Returns a view of a file that this process shares with others. It is read-only unless the process `writes`.

    The file is unmapped when the last view of it is collected.

    Raises:
        OSError: the file has another size, or cannot be mapped.

    """
    if os.stat(path).st_size != size:  # before it is opened, which could disturb a pipe or a device
        raise OSError(f"{os.fsdecode(path)} does not have {size} bytes")
    descriptor = os.open(path, (os.O_RDWR if writes else os.O_RDONLY) | BINARY)
    try:
        return map_descriptor(descriptor, size, writes=writes)
    finally:
        os.close(descriptor)


def map_descriptor(descriptor: int, size: int, *, writes: bool = False) -> memoryview:
    """Like `map_file`, but for a file that is open. The view stays valid when the descriptor is closed."""
    access = mmap.ACCESS_WRITE if writes else mmap.ACCESS_READ
    if sys.platform == "win32":
        return memoryview(mmap.mmap(descriptor, size, access=access))  # it keeps only a handle
    return memoryview(mmap.mmap(descriptor, size, access=access, trackfd=False))
