# SPDX-License-Identifier: Apache-2.0
"""Frees the large dicts that the state has dropped, a part at a time."""

from collections import deque
from typing import Any, Final

FREED_AT_ONCE: Final = 32_768
"""The items that one call frees, in a few milliseconds."""

BATCHES_MAX: Final = 8
"""The most batches of dicts that wait. If more come, the oldest is freed at once."""


class Garbage:
    """The dicts that wait to be freed. They are not part of the replicated state.

    They are freed in parts, since freeing a million entries at once would hold up the group for a fifth of a second.
    """

    def __init__(self) -> None:
        self._batches: deque[list[dict[Any, Any]]] = deque(maxlen=BATCHES_MAX)

    def add(self, *dicts: dict[Any, Any]) -> None:
        """Takes dicts that the state no longer needs, as one batch. A small batch is left for Python to free at once.

        Only a dict of more than FREED_AT_ONCE items is emptied, so the caller may still share a smaller one.
        """
        if sum(map(len, dicts)) > FREED_AT_ONCE:
            self._batches.append(list(dicts))

    def free_some(self) -> None:
        """Frees up to FREED_AT_ONCE items. To be called often."""
        if not self._batches:
            return
        batch = self._batches[0]
        last = batch[-1]
        if len(last) <= FREED_AT_ONCE:
            batch.pop()  # Python frees the dict, unless it is still shared
        else:
            for _ in range(FREED_AT_ONCE):
                last.popitem()
        if not batch:
            self._batches.popleft()
