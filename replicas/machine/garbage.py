# SPDX-License-Identifier: Apache-2.0
"""Frees large dicts in parts: freeing a million entries at once would hold up the group for a fifth of a second."""

from __future__ import annotations

from collections import deque
from typing import Any, Final

__all__ = ["Garbage"]

FREED_AT_ONCE: Final = 32_768
"""The items that one call frees, in a few milliseconds."""

DICTS_MAX: Final = 8
"""The most dicts that wait. If more come, the oldest is freed at once."""


class Garbage:
    """Not part of the replicated state."""

    def __init__(self) -> None:
        self._dicts: deque[dict[Any, Any]] = deque(maxlen=DICTS_MAX)

    def add(self, *dicts: dict[Any, Any]) -> None:
        """Keeps the large ones."""
        self._dicts += [one for one in dicts if len(one) > FREED_AT_ONCE]

    def free_some(self) -> None:
        """To be called often."""
        if self._dicts and len(self._dicts[0]) <= FREED_AT_ONCE:
            self._dicts.popleft()
        for _ in range(FREED_AT_ONCE if self._dicts else 0):
            self._dicts[0].popitem()
