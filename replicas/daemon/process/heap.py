# SPDX-License-Identifier: Apache-2.0
"""Keeps glibc's allocator from holding memory that was freed. With other C libraries it does nothing."""

from contextlib import suppress
from typing import Final

from dthreading._system.platforms import IS_LINUX

__all__ = ["map_large_blocks", "release_free_memory", "share_one_heap"]

# From malloc.h:
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8

MAPPED_BYTES: Final = 2 * 1024 * 1024
"""A block of this size gets pages of its own, which return to the system when it is freed."""

KEPT_BYTES: Final = 16 * 1024 * 1024
"""How much free memory stays at the end of the heap, so that it does not shrink and grow for each command."""


def share_one_heap() -> None:
    """Lets later threads reuse what the loop has freed. Otherwise a peer's state is loaded into a heap of its own."""
    _call("mallopt", _M_ARENA_MAX, 1)


def map_large_blocks() -> None:
    """Keeps the many copies of large commands out of the heap, where the gaps that they leave would stay resident."""
    _call("mallopt", _M_MMAP_THRESHOLD, MAPPED_BYTES)
    _call("mallopt", _M_TRIM_THRESHOLD, KEPT_BYTES)


def release_free_memory() -> None:
    """Returns the free pages within the heap to the system."""
    _call("malloc_trim", 0)


def _call(function: str, *arguments: int) -> None:
    if IS_LINUX:
        with suppress(ImportError, OSError, AttributeError):  # no ctypes, a static build, or no such function
            import ctypes  # noqa: PLC0415 - slow to import, and the embedded group rarely needs it

            getattr(ctypes.CDLL(None), function)(*arguments)
