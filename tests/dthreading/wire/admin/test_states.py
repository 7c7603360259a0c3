# SPDX-License-Identifier: Apache-2.0
"""The words for an object's state."""

from typing import Any

import pytest

from dthreading.wire.admin.listing import rates_text, state_of
from tests.dthreading.commands.harness import entry, party

HELD = {"holders": [party(1)]}
OF_CLASS = {"class": "shop.Thing", "version": 1}


@pytest.mark.parametrize(
    ("kind", "fields", "text"),
    [
        ("Lock", {"fence": 7, "thread": 0, "count": 0}, "free"),
        ("Lock", {"fence": 7, "thread": 1, "count": 1, **HELD}, "held, fence 7"),
        ("RLock", {"fence": 7, "thread": 1, "count": 3, **HELD}, "held 3 times, fence 7"),
        ("Lock", {"fence": 7, "thread": 0, "count": 0, "kept": True, **HELD}, "kept"),
        ("Semaphore", {"value": 2, "initial": 3, "counter": False}, "2 of 3 permits free"),
        ("Semaphore", {"value": 1, "initial": 0, "counter": True}, "1 permit free"),
        ("Event", {"set": False}, "not set"),
        ("Event", {"set": True, "run": "finished"}, "set, run=finished"),
        ("Barrier", {"phase": "filling", "parties": 3, "arrived": 1}, "1 of 3 arrived"),
        ("Barrier", {"phase": "acting", "parties": 3, "arrived": 3}, "its action is running"),
        ("Barrier", {"phase": "broken", "parties": 3, "arrived": 0}, "broken"),
        ("Condition", {}, ""),
        ("Dict", {"entries": 1, "bytes": 20}, "1 entry, 20 bytes"),
        ("Queue", {"size": 0, "unfinished": 0, "maxsize": 0, "failed": 0}, "0 queued"),
        ("Queue", {"size": 2, "unfinished": 3, "maxsize": 5}, "2 queued, 3 unfinished, maxsize 5"),
        (
            "Queue",
            {"size": 0, "unfinished": 0, "failed": 1, "max_deliveries": 3, "shut_down": True},
            "0 queued, 1 failed, max_deliveries 3, shut down",
        ),
        ("Election", {**OF_CLASS, **HELD}, "has a leader"),
        ("Election", {**OF_CLASS, "leaderless_s": 0.0}, "no leader"),
        ("Election", {**OF_CLASS, "leaderless_s": 130.0}, "no leader for 2 min"),
        ("Claim", {**OF_CLASS, "taken_by": "job.py", "taken_until": 9}, "taken by job.py"),
        ("JobQueue", OF_CLASS, ""),
        ("Cart", {**OF_CLASS, "running": {"method": "add", "for_s": 5}}, "add has been running for 5 s"),
        ("Cart", {**OF_CLASS, "trouble": "KeyError"}, "an automatic method has failed: KeyError"),
    ],
)
def test_state_is_in_words(kind: str, fields: dict[str, Any], text: str) -> None:
    assert state_of(entry("a", kind, **fields)) == text


def test_rates_say_if_they_cover_less_than_a_minute() -> None:
    rates = {"puts": 1, "finishes": 2, "failures": 0, "for_s": 12.2}
    assert rates_text(rates) == "1 put, 2 finishes and 0 failures in the last 12 s"
