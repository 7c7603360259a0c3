# SPDX-License-Identifier: Apache-2.0
"""Writes the changes of the plain objects that the program has put into containers' values.

Such an object cannot report a change. So `write` is called before each call by which another process could learn of
one. A release calls it first of all, so that the change is fenced by the hold.
"""

from typing import Any, Final

__all__ = ["sources", "write"]

sources: Final[dict[Any, None]] = {}
"""Each `containers.sources.Source` that has such objects, the least recently compared first."""


def write() -> None:
    """Writes what has changed. Fast paths check `sources` first."""
    for source in sources.copy():
        source.flush()
