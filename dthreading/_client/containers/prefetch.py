# SPDX-License-Identifier: Apache-2.0
"""Makes `dict(d)` and `{**d}` atomic for a shared Dict, by answering their lookups from one snapshot.

Python has no hook for these expressions. They call `keys()`, loop over the result and look up each key, which would
take a round trip for each key, and fail if another process removed one. But they do all of it within one bytecode
instruction of their caller. So if the instruction that called `keys()` also starts the loop, the values are read too,
and only lookups by that same instruction get them.
"""

# ruff: noqa: SLF001 - the methods of a container have an underscore only to hide them from users

import _thread
from collections import deque
from collections.abc import Iterator
from types import CodeType, FrameType
from typing import Any, Final, TypeGuard

from dthreading._client.containers.base import ContainerProxy
from dthreading._client.containers.steps import Row

__all__ = ["Site", "is_running", "prefetched", "site_of"]

type Site = tuple[int, CodeType, int]
"""Identifies a running instruction by the id of its frame, its code and its offset. Sites are only compared."""


def site_of(frame: FrameType | None) -> Site | None:
    """The instruction that the frame is running; None without a frame, as when the caller is not Python code."""
    if frame is None:
        return None
    return id(frame), frame.f_code, frame.f_lasti


def is_running(site: Site | None, frame: FrameType | None) -> TypeGuard[Site]:
    """Whether the frame is still running the instruction at `site`, as in `dict(d)`."""
    return site is not None and site == site_of(frame)


class _Prefetched(_thread._local):
    """The snapshot from which the current thread's lookups are answered."""

    rows: deque[tuple[object, Row]] | None = None
    """The remaining entries, each with the key object that the instruction was given."""
    _reader: tuple[int, Site] | None = None
    """The id of the Dict that they belong to, and the instruction."""

    def begin(self, owner: ContainerProxy, site: Site) -> Iterator[Any]:
        """Reads all entries for the instruction at `site`, and returns their keys."""
        snapshot = owner.run(owner.rows())
        rows = deque((owner.decode_key(row.key), row) for row in snapshot)
        self.rows = rows
        self._reader = (id(owner), site)
        return iter([key for key, _ in rows])

    def take(self, owner: ContainerProxy, key: object, frame: FrameType | None) -> Row | None:
        """Returns the next entry if that instruction looks it up. Any other lookup gets None, and discards all."""
        if self.rows and self._reader == (id(owner), site_of(frame)):
            next_key, row = self.rows.popleft()
            if next_key is key:
                return row
        self.rows = None
        return None


prefetched: Final = _Prefetched()
