# SPDX-License-Identifier: Apache-2.0
"""The answers to operators' queries about objects, sessions and totals."""

import pytest

from dthreading.wire.admin.listing import AWAITED, EXACT, selecting
from dthreading.wire.codec import decode, encode
from dthreading.wire.limits import OBJECTS_LISTED_MAX
from dthreading.wire.messages import QueryAnswer
from replicas.machine.reports import inspection
from replicas.machine.reports.inspection import WAITERS_MAX, search_objects
from replicas.replica.admin.ages import Ages, Observer
from tests.replicas.machine.harness import Bench, Client, bench_of


def test_describe_lists_busy_objects_before_idle_ones(bench: Bench, ann: Client, bob: Client) -> None:
    """The number of rows is limited, and operators care most about objects with holders or waiters."""
    for number in range(OBJECTS_LISTED_MAX):
        ann.attach("Event", f"idle {number}")
    ann.attach("Lock", "held").acquire(True, 7)
    bob.attach("Event", "awaited").parked("wait")
    told = bench.machine.describe("locks")
    assert [row["name"] for row in told[:3]] == ["awaited", "held", "idle 0"]
    assert len(told) == OBJECTS_LISTED_MAX
    assert len(bench.machine.describe("locks", ("idle",))) == OBJECTS_LISTED_MAX


@pytest.mark.parametrize(
    ("search", "found"),
    [(selecting(EXACT, "job"), ["n job", "other job", "other job.failed"]), (selecting(AWAITED), ["n job 7"])],
)
def test_selection_examines_no_other_objects(
    bench: Bench, ann: Client, monkeypatch: pytest.MonkeyPatch, search: tuple[object, ...], found: list[str]
) -> None:
    monkeypatch.setattr(inspection, "SEARCHED_AT_ONCE", 1)
    events = [ann.attach("Event", f"job {number}") for number in range(50)]
    events[7].parked("wait")
    ann.attach("Lock", "job held").acquire(True, 7)
    ann.attach("Lock", "job")
    ann.attach("Queue", "job", 0, False, namespace="other")
    ann.attach("Queue", "job.failed", 0, False, namespace="other")
    *slices, listed = search_objects(bench.machine, *search)
    assert [f"{row['namespace']} {row['name']}" for row in listed] == found
    assert len(slices) == len(found)


def test_describe_lists_holders_and_waiters(bench: Bench, ann: Client, bob: Client) -> None:
    from dthreading.wire.codec import pack

    fence = ann.attach("Lock", "orders").acquire(True, 7)
    bob.attach("Lock", "orders").parked("acquire", True, 8)
    bob.attach("Event", "other")
    ((lock,), everything) = bench.machine.describe("locks", ("ord",)), bench.machine.describe("locks")
    assert lock["holders"] == [{"session": ann.id, "label": "ann", "fence": fence}]
    assert [waiter["label"] for waiter in lock["waiters"]] == ["bob"]
    assert (lock["fence"], lock["thread"], lock["waiting"]) == (fence, 7, 1)
    assert len(everything) == 2
    assert [one["waits"] for one in bench.machine.describe("sessions")] == [[], ["Lock orders"]]
    status = bench.machine.describe("status")
    assert (status["sessions"], status["objects"], status["waiting"]) == (2, 2, 1)
    for query in ("locks", "sessions", "status"):
        assert pack(bench.machine.describe(query, ()))
    with pytest.raises(KeyError):
        bench.machine.describe("meaning of life")


def test_describe_truncates_waiters_but_counts_all(bench: Bench, ann: Client, bob: Client) -> None:
    ann.attach("Lock", "orders").acquire(True, 7)
    waiting = bob.attach("Lock", "orders")
    for thread in range(WAITERS_MAX + 1):
        waiting.parked("acquire", True, thread)
    (told,) = bench.machine.describe("locks")
    assert [waiter["thread"] for waiter in told["waiters"]] == [*range(WAITERS_MAX)]
    assert told["waiting"] == bench.machine.describe("status")["waiting"] == WAITERS_MAX + 1


def test_describe_truncates_oversized_labels(bench: Bench) -> None:
    """A label is repeated for each holder and waiter, so one as long as a frame could exhaust memory."""
    client = bench.open(label="x" * 1_000_000, namespace="y" * 1_000_000)
    for number in range(20):
        client.attach("Lock", f"l{number}").acquire(True, 1)
    for query in ("locks", "sessions"):
        assert len(encode(QueryAnswer(1, bench.machine.describe(query)))) < 100_000


@pytest.mark.no_twins
def test_list_of_many_contended_objects_can_be_read() -> None:
    bench = bench_of()
    ann = bench.open()
    lock = ann.attach("ReadWriteLock", "busy")
    for thread in range(2 * WAITERS_MAX + 1):
        lock.acquire(True, thread, thread == WAITERS_MAX)  # the writer makes the later readers wait
    ann.attach("Lock", "quiet").acquire(True, 1)
    *listed, quiet = (shown for _ in range(OBJECTS_LISTED_MAX - 1) for shown in bench.machine.describe("locks"))
    listed = [*listed[::2], quiet]
    ages = Ages()
    ages.sample(0, 0, 0, 0, {})
    Observer(ages, None, 1000, list).complete_objects(bench.machine, listed)
    *busy, quiet = decode(encode(QueryAnswer(1, listed))).value
    assert {(len(shown["holders"]), len(shown["waiters"]), shown["waiting"]) for shown in busy} == {(20, 20, 51)}
    assert len(quiet["holders"]) == 1
