# SPDX-License-Identifier: Apache-2.0
"""`dthreading sessions`."""

import json
import re

import pytest

from dthreading.wire.limits import OBJECTS_LISTED_MAX
from tests.dthreading.commands.harness import LEADER, party

IDLE = party(7, namespace="shop", ttl_ms=10_000, holds=[], waits=[])


def test_rows_show_age_lease_and_first_hold(command, fake_group):
    busy = IDLE | {"label": "", "for_s": 180, "lease_left_s": 4.2, "holds": ["Lock a", "b", "c"], "waits": ["Lock d"]}
    fake_group.answer("sessions", [IDLE, busy])
    _, *rows = (re.split(r"  +", line) for line in command("sessions").out.splitlines())
    assert rows == [
        ["7", "job7.py", "shop", "-", "10 s", "-", "-"],
        ["7", "?", "shop", "3 min", "10 s, ends in 4 s: it is silent", "Lock a and 2 more", "Lock d"],
    ]


def test_no_sessions_as_text_and_json(command, fake_group):
    fake_group.answer("sessions", [])
    assert command("sessions").out.startswith("no sessions")
    assert json.loads(command("sessions", "--json").out) == {"asked": LEADER, "replica": 2, "sessions": []}


@pytest.mark.parametrize("more", [0, 1])
def test_truncated_listing_is_reported(command, fake_group, more):
    fake_group.answer("sessions", [IDLE] * OBJECTS_LISTED_MAX)
    fake_group.statuses[LEADER]["sessions"] = OBJECTS_LISTED_MAX + more
    assert ("1000 sessions of 1001 are listed" in command("sessions").err) is bool(more)
