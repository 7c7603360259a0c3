# SPDX-License-Identifier: Apache-2.0
"""Finds the leader of a ready-made `Election`, or of a subclass, for operators' reports.

Replicas load no pickle, so the leader's session is looked up in the bytes of the state. The names of the attributes
cannot change, since they are part of the digests of users' subclasses.
"""

import re
from typing import Final

__all__ = ["leader_in", "names_no_leader", "term_in"]

_WHO: Final = re.compile(rb"\x8c\x04_who\x94(?:\x8c.(\d{0,20})\x94|h.)\x8c\x05_name\x94", re.DOTALL)
"""In a pickle, a short string has 0x8c and its length before it, and 0x94 after it. "h" repeats an earlier one."""

_FENCE: Final = re.compile(rb"\x8c\x06_fence\x94(K.|M..|J....|\x8a.{6})", re.DOTALL)
"""An integer has one of these letters, and then one, two or four bytes. A greater one has 0x8a, its length, and five or
more bytes, the lowest first.
"""

_SEARCHED_BYTES_MAX: Final = 4096
"""Bounds the cost of a listing. The attribute comes first, unless a subclass sets its own before it."""


def leader_in(image: bytes) -> int | None:
    """The session that leads, given an election's image. None if there is none, or if a subclass's data hides it."""
    found = _WHO.search(image, 0, _SEARCHED_BYTES_MAX)
    return int(found[1]) if found and found[1] else None


def names_no_leader(image: bytes) -> bool:
    """Whether the image is known to have no leader."""
    found = _WHO.search(image, 0, _SEARCHED_BYTES_MAX)
    return found is not None and found[1] == b""


def term_in(image: bytes) -> bytes:
    """A value that changes with each new leader. It is empty if a subclass's data hides it."""
    found = _FENCE.search(image, 0, _SEARCHED_BYTES_MAX)
    return found[1] if found else b""
