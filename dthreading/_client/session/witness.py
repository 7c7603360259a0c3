# SPDX-License-Identifier: Apache-2.0
"""Finds the fence in the answer to a call.

A session shows its last fence when it resumes. A group that has never granted that fence was set back to an older
state, so it ends the session instead of letting two programs hold one lock.
"""

from typing import Final

from dthreading.wire.notes import WITHOUT_DATA

__all__ = ["GRANTING", "fence_in"]

GRANTING: Final = frozenset({"acquire", "acquire_restore", "keep", "resume_wait", "wait"})
"""The operations that may answer a fence."""


def fence_in(kind: str, answer: object) -> int:
    """The fence that an operation of `GRANTING` has answered for an object of that kind; 0 if none."""
    if kind not in WITHOUT_DATA:
        return 0
    if type(answer) is tuple:  # (notified, fence) of a condition, (fence, depth) of an RLock, or an error
        answer = answer[-1] if kind == "Condition" else answer[0]
    return answer if type(answer) is int else 0
