# SPDX-License-Identifier: Apache-2.0
"""Sorting and interpreting a replica's list of objects."""

from __future__ import annotations

from dthreading.wire.admin.listing import by_urgency


def test_by_urgency_sorts_awaited_then_held_then_idle() -> None:
    """Then what is held: the rest may be thousands."""
    young, old = {"for_s": 1}, {"for_s": 60}
    idle, held, fresh, short, long = (
        {"kind": "Lock", "holders": holders, "waiters": waiters, "waiting": len(waiters)}
        for holders, waiters in (([], []), ([old], []), ([old], [young]), ([old], [old]), ([], [young] * 9))
    )
    assert by_urgency([idle, held, fresh, short, long]) == [long, short, fresh, held, idle]
