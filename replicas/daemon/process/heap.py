# SPDX-License-Identifier: Apache-2.0
"""Keeps glibc's allocator from holding the memory of a replaced state. With other C libraries it does nothing."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from dthreading._system.platforms import IS_LINUX

__all__ = ["release_free_memory", "share_one_heap"]

_M_ARENA_MAX: Final = -8  # from malloc.h


def share_one_heap() -> None:
    """Lets later threads reuse what the loop has freed. Otherwise a peer's state is loaded into a heap of its own."""
    _call("mallopt", _M_ARENA_MAX, 1)


def release_free_memory() -> None:
    """Returns the free pages within the heap to the system."""
    _call("malloc_trim", 0)


def _call(function: str, *arguments: int) -> None:
    if IS_LINUX:
        with suppress(ImportError, OSError, AttributeError):  # no ctypes, a static build, or no such function
            import ctypes  # noqa: PLC0415 - slow to import, and the embedded group does not need it

            getattr(ctypes.CDLL(None), function)(*arguments)
