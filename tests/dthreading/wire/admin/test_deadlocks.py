# SPDX-License-Identifier: Apache-2.0
"""A deadlock as text, and the thread's name that travels among its stack frames."""

import pytest

from dthreading.wire.admin.deadlocks import format_deadlock, split_name, with_name


def wait(session, name, waits_for, **fields):
    known = {"session": session, "label": "pay.py", "operation": "Lock.acquire", "name": name, "places": []}
    return {**known, "waits_for": waits_for, **fields}


def test_format_names_each_wait_and_what_it_waits_for():
    waits = [wait(7, "a", [1], who="thread 'payer'", places=["pay.py:3", "pay.py:9"]), wait(8, "b", [0])]
    assert list(format_deadlock({"size": 2, "waits": waits})) == [
        "2 threads or tasks wait for each other",
        "(a) pay.py (session 7), thread 'payer', waits in Lock.acquire of 'a' for (b)",
        "    at pay.py:3, called from pay.py:9",
        "(b) pay.py (session 8) waits in Lock.acquire of 'b' for (a)",
    ]


def test_format_of_thread_that_waits_for_itself():
    assert next(format_deadlock({"size": 1, "waits": [wait(7, "a", [0])]})) == "a thread or task waits for itself"


def test_format_of_hidden_and_unlisted_waits():
    _, *lines = format_deadlock({"size": 5, "waits": [wait(7, "", [], operation="")]})
    assert lines == ["(a) one of another namespace waits for one that is not listed", "and 4 more"]


def test_format_escapes_control_characters_from_clients():
    waits = [wait(7, "a\n", [0], label="x\ny", who="\x1b[2J", places=["x\r.py:1"])]
    assert all(line.isprintable() for line in format_deadlock({"size": 1, "waits": waits}))


@pytest.mark.parametrize("who", ["", "task 'payer'"])
@pytest.mark.parametrize("count", [0, 1, 5])
def test_split_name_gives_first_three_frames_and_name(who, count):
    places = tuple(f"pay.py:{line}" for line in range(count))
    assert split_name(with_name(places, who)) == (places[:3], who)
