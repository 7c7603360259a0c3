# SPDX-License-Identifier: Apache-2.0
"""Warns of a loop whose transaction expects the default of `get` or `__missing__`, and so conflicts for ever.

A conflict counts only if such a read has missed the key since the previous one. So a loop that only expects the key, or
that loses a race for it, gets no warning. Any other may still be polling on purpose, so the warning is only logged:
`-W error` would turn it into an exception.
"""

from typing import Final

from dthreading._client.process import notices
from dthreading._client.session.calls import Target

__all__ = ["forget", "note_conflict", "note_get", "watched"]

REPETITIONS_BEFORE_WARNING: Final = 9
"""A few may be chance: several threads find the key, another misses it, and then the former have their conflicts."""

WATCHED_MAX: Final = 1000
"""The most keys that are watched. Then all are forgotten, which only delays a warning."""


class _Loop:
    """What has happened since an expectation first failed on a missing key."""

    repetitions = 0
    has_got_default = False


watched: Final[dict[tuple[str, str, str, bytes], _Loop]] = {}
"""By group, namespace, container and key. Callers test whether it is empty, to save a call."""


def note_get(target: Target, key: bytes, *, is_missing: bool) -> None:
    """Notes the result of a read that has a default."""
    if not is_missing:
        forget(target, key)
    elif (loop := watched.get((*target.address, key))) is not None:
        loop.has_got_default = True


def forget(target: Target, key: bytes) -> None:
    """Stops watching a key that exists, or for which the program uses `expect_missing`."""
    watched.pop((*target.address, key), None)


def note_conflict(target: Target, key: bytes) -> None:
    """Notes that a transaction has expected a value under a missing key."""
    if len(watched) >= WATCHED_MAX:
        watched.clear()
    loop = watched.setdefault((*target.address, key), _Loop())
    if not loop.has_got_default:
        return
    loop.has_got_default = False
    loop.repetitions += 1
    if loop.repetitions == REPETITIONS_BEFORE_WARNING:
        notices.report(
            f"a transaction keeps expecting a value under a key that {target} does not have. A missing key equals no"
            " value, not even the default of get() or __missing__(): use expect_missing()"
        )
