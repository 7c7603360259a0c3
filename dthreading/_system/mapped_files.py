# SPDX-License-Identifier: Apache-2.0
"""Maps a file into memory without keeping a descriptor.

A program may close all descriptors that it does not know (see `descriptors.Descriptor`). Before Python 3.13, an `mmap`
object always keeps one, and would later close whichever file has that number by then.
"""

# ruff: noqa: PTH116 - a client does not import `pathlib`, which is slow

import mmap
import os
import sys
import weakref
from typing import Final

from dthreading._system.modules.lazy_import import loading
from dthreading._system.platforms import BINARY

__all__ = ["map_file"]

_MAP_FAILED: Final = -1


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
        return _map(descriptor, size, mmap.ACCESS_WRITE if writes else mmap.ACCESS_READ)
    finally:
        os.close(descriptor)


if sys.platform == "win32":

    def _map(descriptor: int, size: int, access: int) -> memoryview:
        return memoryview(mmap.mmap(descriptor, size, access=access))  # it keeps only a handle

elif sys.version_info >= (3, 13):

    def _map(descriptor: int, size: int, access: int) -> memoryview:
        return memoryview(mmap.mmap(descriptor, size, access=access, trackfd=False))

else:

    def _map(descriptor: int, size: int, access: int) -> memoryview:
        with loading():  # `ctypes` is slow to import, and only the embedded group's clients map a file
            from ctypes import CDLL, c_int, c_long, c_size_t, c_ssize_t, c_ubyte, c_void_p, get_errno  # noqa: PLC0415

        libc = CDLL(None, use_errno=True)
        libc.mmap.argtypes = c_void_p, c_size_t, c_int, c_int, c_int, c_long
        libc.mmap.restype = c_ssize_t
        writes = access == mmap.ACCESS_WRITE
        protection = mmap.PROT_READ | mmap.PROT_WRITE if writes else mmap.PROT_READ
        address = libc.mmap(None, size, protection, mmap.MAP_SHARED, descriptor, 0)
        if address == _MAP_FAILED:
            raise OSError(get_errno(), os.strerror(get_errno()))
        memory = (c_ubyte * size).from_address(address)
        unmap = weakref.finalize(memory, libc.munmap, c_void_p(address), c_size_t(size))
        unmap.atexit = False  # exit handlers and daemon threads may still use the memory
        view = memoryview(memory).cast("B")
        return view if writes else view.toreadonly()
