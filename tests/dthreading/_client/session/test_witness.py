# SPDX-License-Identifier: Apache-2.0
"""Which answers contain a fence."""

import pytest

from dthreading._client.session.replies import fence_in


@pytest.mark.parametrize(
    ("kind", "answer", "fence"),
    [
        ("Lock", 41, 41),
        ("ReadWriteLock", 41, 41),
        ("RLock", (41, 2), 41),
        ("Condition", (True, 41), 41),
        ("Lock", False, 0),
        ("Lock", None, 0),
        ("Semaphore", 41, 0),
        ("RLock", ("limit", "a text", ()), 0),
        ("Condition", ("limit", "a text", ()), 0),
    ],
)
def test_only_a_grant_of_a_lock_has_a_fence(kind: str, answer: object, fence: int) -> None:
    assert fence_in(kind, answer) == fence
