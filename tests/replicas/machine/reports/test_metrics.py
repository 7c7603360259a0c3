# SPDX-License-Identifier: Apache-2.0
"""The census: counting objects incrementally, and detecting wait queues that stall between two counts."""

import pytest

from replicas.machine.reports.metrics import NAMED_MAX, SLICE, Census
from tests.replicas.machine.harness import Bench, Client, bench_of


def counted(bench: Bench, former: Census | None = None, now_s: float = 0.0) -> Census:
    census = Census(bench.machine, former, now_s)
    for _ in census.work():
        pass
    return census


def test_wait_queue_stall_time_resets_when_head_changes(bench: Bench, ann: Client, bob: Client) -> None:
    lock, same = ann.attach("Lock", "a"), bob.attach("Lock", "a")
    fence = lock.acquire(True, 1)
    first, _ = same.parked("acquire", True, 1), same.parked("acquire", True, 2)
    one = counted(bench, None, 100.0)
    two = counted(bench, one, 130.0)
    assert [(line.call, line.length, line.still_s) for line in two.wait_queues] == [("Lock.acquire", 2, 30.0)]
    assert two.holders(bench.object("a")) == ["ann"]
    lock.release(fence)
    assert first.outcome()
    assert [(line.length, line.still_s) for line in counted(bench, two, 160.0).wait_queues] == [(1, 0.0)]


def test_census_skips_objects_removed_while_counting(bench: Bench, ann: Client) -> None:
    """A count takes several loop iterations, and the state changes between them."""
    names = [str(number) for number in range(2 * SLICE)]
    handles = [ann.attach("Lock", name) for name in names]
    queue = ann.attach("Queue", "full", 0, False)
    for _ in range(3):
        queue.put(False, b"item")
    census = Census(bench.machine, None, 0.0)
    work = census.work()
    next(work)
    for handle in handles[SLICE:]:
        handle.detach()
    assert sum(1 for _ in work) == 1
    assert census.kinds == {"Lock": SLICE, "Queue": 1}
    assert (census.items, census.items_most, census.broken) == (3, 3, 0)


def test_busiest_lists_longest_wait_queues_first(bench: Bench, ann: Client) -> None:
    for name, waiting in (("short", 1), ("long", 3), ("middle", 2)):
        lock = ann.attach("Lock", name)
        lock.acquire(True, 1)
        for thread in range(waiting):
            lock.parked("acquire", True, 2 + thread)
    assert [line.owner.name for line in counted(bench).busiest(2)] == ["long", "middle"]


def test_census_counts_tasks_of_empty_queues_and_lists_fullest_first(bench: Bench, ann: Client) -> None:
    for name, put, taken in (("taken", 2, 2), ("idle", 0, 0), ("long", 5, 1)):
        queue = ann.attach("Queue", name, 0, False)
        for _ in range(put):
            queue.put(False, b"item")
        for _ in range(taken):
            queue.get(False)
    census = counted(bench)
    assert (census.items, census.unfinished, census.failed) == (4, 7, 0)
    assert [(one.owner.name, one.items, one.unfinished) for one in census.fullest()] == [
        ("long", 4, 5),
        ("taken", 0, 2),
    ]


def test_census_ranks_fullest_queues_slice_by_slice(bench: Bench, ann: Client) -> None:
    queues = [ann.attach("Queue", str(number), 0, False) for number in range(SLICE + 1)]
    for queue in [*queues, queues[70], queues[70], queues[SLICE]]:
        queue.put(False, b"item", call_slot=0)
    census = counted(bench)
    assert len(census._fullest) == NAMED_MAX + 1
    assert [backlog.owner.name for backlog in census.fullest()[:3]] == ["70", str(SLICE), "0"]


def stalls(census: Census) -> list[float]:
    return [line.still_s for line in census.wait_queues]


@pytest.mark.parametrize("is_seen_waiting", [True, False])
@pytest.mark.parametrize(
    ("kind", "arguments", "side"),
    [("Lock", (), ()), ("RLock", (), ()), ("ReadWriteLock", (), (True,)), ("BoundedSemaphore", (1,), ())],
)
def test_stall_time_grows_while_waiters_time_out(kind, arguments, side, is_seen_waiting) -> None:
    bench = bench_of()
    ann, bob = bench.open("ann"), bench.open("bob")
    ann.attach(kind, "a", *arguments).acquire(True, 1, *side)
    same = bob.attach(kind, "a", *arguments)
    census = None
    for now_s in (0.0, 30.0, 60.0):
        waiter = same.parked("acquire", True, 1, *side)
        if is_seen_waiting or census is None:
            census = counted(bench, census, now_s)
        waiter.withdraw()
        census = counted(bench, census, now_s + 10)
        census = counted(bench, census, now_s + 20)
    assert stalls(census) == [70.0]
    assert stalls(counted(bench, census, 1000.0)) == [], "nobody wants it any more"
    ann.close()
    assert stalls(counted(bench, census, 90.0)) == []


def test_stall_time_grows_while_other_readers_pass_a_hung_one() -> None:
    bench = bench_of()
    ann, bob = bench.open("ann"), bench.open("bob")
    ann.attach("ReadWriteLock", "a").acquire(True, 1, False)
    same = bob.attach("ReadWriteLock", "a")
    census = None
    for now_s in (0.0, 30.0):
        fence = same.acquire(True, 1, False)
        writer = same.parked("acquire", True, 2, True)
        census = counted(bench, census, now_s)
        writer.withdraw()
        same.release(fence)
    assert stalls(census) == [30.0]


def test_stall_time_resets_when_permit_passes_within_a_session(bench: Bench, ann: Client) -> None:
    permits = ann.attach("Semaphore", "a", 1)
    permits.acquire(True, 1)
    for thread in (2, 3):
        permits.parked("acquire", True, thread)
    census = counted(bench)
    permits.release(1)
    assert stalls(counted(bench, census, 30.0)) == [0.0]


def test_line_at_lock_is_labelled_acquire_whatever_call_is_first(bench: Bench, ann: Client, bob: Client) -> None:
    ann.attach("RLock", "a").acquire(True, 1)
    bob.attach("RLock", "a").parked("acquire_restore", 1, 2)
    assert [line.call for line in counted(bench).wait_queues] == ["RLock.acquire"]


def test_busiest_lists_stuck_lock_before_idle_workers(bench: Bench, ann: Client, bob: Client) -> None:
    """An alert that exempts standbys by name sees only these lines."""
    jobs = ann.attach("Queue", "jobs", 0, False)
    for _ in range(2):
        jobs.parked("get", True)
    ann.attach("Lock", "export").acquire(True, 1)
    bob.attach("Lock", "export").parked("acquire", True, 1)
    first = counted(bench)
    assert [line.owner.name for line in first.busiest(1)] == ["jobs"]
    assert [line.owner.name for line in counted(bench, first, 300.0).busiest(1)] == ["export"]


def test_each_holder_of_a_semaphore_is_named_up_to_the_limit(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    for label in "ann", "bob", "eve":
        bench.open(label).attach("Semaphore", "printers", 3).acquire(True)
    census = Census(bench.machine, None, 0)
    assert census.holders(bench.object("printers")) == ["ann", "bob", "eve"]
    monkeypatch.setattr("replicas.machine.reports.metrics.NAMED_HOLDERS_MAX", 2)
    assert census.holders(bench.object("printers")) == ["ann", "bob"]
