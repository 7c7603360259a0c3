# SPDX-License-Identifier: Apache-2.0
"""The query of `dthreading show`: its answers are bounded, and no argument harms the replica."""

from itertools import product

from dthreading.wire.admin.listing import CONTENTS_MAX
from replicas.machine.reports.inspection import ANSWER_BYTES
from tests.replicas.machine.harness import client_of


def test_answer_is_bounded() -> None:
    client = client_of()
    jobs = client.attach("Queue", "jobs", 0, False)
    for _ in range(CONTENTS_MAX + 1):
        jobs.put(True, bytes(2000))
    rows = client.bench.machine.describe("contents", ("n", "jobs", 10**9))["rows"]
    assert [size for _, _, size, _ in rows] == [2000] * CONTENTS_MAX
    assert sum(len(value) for _, value, _, _ in rows) <= ANSWER_BYTES


def test_contents_accepts_any_limit_and_places() -> None:
    client = client_of()
    client.attach("Queue", "jobs", 0, False).put(True, b"item")
    client.attach("Dict", "prices").store(b"sa", b"m1", None)
    client.attach("List", "empty").size()
    machine = client.bench.machine
    odd = (None, 0, -(2**63), b"", b"+\xff", "a")
    for name, most, places in product(("jobs", "prices", "empty", "none"), (9, -1, 2**63), ((), odd)):
        assert len(machine.describe("contents", ("n", name, most, places))["rows"]) <= 1
    assert machine.describe("contents", ("n", "prices", 9, (b"sa",)))["rows"] == [(b"sa", b"m1", 2, None)]


def test_taken_items_are_shown_for_their_session_only() -> None:
    client = client_of()
    jobs = client.attach("Queue", "jobs", 0, True)
    describe = client.bench.machine.describe
    (session,) = [row["session"] for row in describe("sessions")]
    for item in b"first", b"second":
        jobs.put(True, item)
    assert describe("holds", (session,)) == describe("contents", ("n", "jobs", 9, (), session))["rows"] == []
    jobs.get(True)
    assert describe("holds", (session,)) == [
        {"session": session, "title": "Queue jobs", "grant": 1, "queue": ("n", "jobs")}
    ]
    assert describe("contents", ("n", "jobs", 9, (), session))["rows"] == [(b"", b"first", 5, None)]
    assert describe("holds", (-1,)) == describe("contents", ("n", "jobs", 9, (), -1))["rows"] == []
