# SPDX-License-Identifier: Apache-2.0
"""A queue's puts, finishes and failures in the last minute."""

import contextlib

import pytest

import dthreading.queue
from dthreading.testing.local import local_group
from replicas.objects.usage import DROPPED, QueueCounts
from replicas.replica.admin.ages import WINDOW_MS, Rates
from tests.replicas.machine.harness import Bench

JOBS = 7


def test_counts_expire_after_a_minute_and_leave_nothing_behind() -> None:
    rates, counts = Rates(), QueueCounts()
    for second in range(200):
        counts.puts[JOBS] += 2 * (second <= 100)
        rates.collect(counts, second * 1000)
        shown = rates.of_queue(JOBS, counts, second * 1000)
        assert (shown["puts"], shown["for_s"]) == (2 * max(0, min(second, 60, 160 - second)), min(second, 60))
    assert rates.active() == []
    assert rates.totals["puts"] == 200


def test_replayed_entries_are_not_counted() -> None:
    rates, counts = Rates(), QueueCounts()
    counts.puts[JOBS] += 1000
    assert rates.of_queue(JOBS, counts, 0) is None
    rates.collect(counts, 0)
    counts.puts[JOBS] += 1
    assert rates.of_queue(JOBS, counts, 500) == {"puts": 1, "finishes": 0, "failures": 0, "for_s": 0.5}
    assert not rates.totals


@pytest.mark.parametrize(("gap_ms", "puts", "for_s"), [(5000, 1000, 5), (WINDOW_MS + 1, 0, 0)])
def test_entries_of_a_gap_count_only_if_it_is_within_the_minute(gap_ms: int, puts: int, for_s: int) -> None:
    rates, counts = Rates(), QueueCounts()
    rates.collect(counts, 0)
    counts.puts[JOBS] += 1000
    rates.collect(counts, gap_ms)
    shown = rates.of_queue(JOBS, counts, gap_ms)
    assert (shown["puts"], shown["for_s"], rates.totals["puts"]) == (puts, for_s, 1000)


@pytest.fixture
def group():
    with local_group.group() as made:
        yield made


def counted(group) -> tuple[int, ...]:
    """The puts, finishes and failures of all queues since the last call."""
    group.catch_up()
    return tuple(sum(counts.values()) for counts in group.machine.queue_counts.take().values())


def test_each_way_to_put_counts_its_items(group) -> None:
    jobs = dthreading.queue.Queue(name="jobs")
    jobs.put(1)
    jobs.put_many([2, 3])
    jobs.put(4, delay=5, lane="ann")
    jobs.put(5, id="five")
    jobs.put(5, id="five")  # a duplicate
    jobs.put(6, id="five", replace=True)
    group.clock.advance(10)
    jobs.clear()
    assert counted(group) == (6, 0, 0)


def test_each_end_of_a_task_is_a_finish_or_a_failure(group) -> None:
    jobs = dthreading.queue.Queue(name="jobs", max_deliveries=2)
    jobs.put_many(range(6))
    jobs.get()
    assert counted(group) == (6, 0, 0)
    jobs.task_done()
    with jobs.tasks(2):
        pass
    assert counted(group) == (0, 3, 0)
    for _ in range(2):  # the second failure moves the item to the failed ones, which is no put
        with contextlib.suppress(KeyError), jobs.task():
            raise KeyError
    with jobs.task():
        raise dthreading.queue.Fail("bad")
    with jobs.task():
        raise dthreading.queue.Postpone(60)
    assert counted(group) == (0, 0, 3)


def test_item_of_a_simple_queue_is_finished_when_it_is_taken(group) -> None:
    jobs = dthreading.queue.SimpleQueue(name="jobs")
    for number in range(4):
        jobs.put(number)
    for _ in range(3):
        jobs.get()
    assert counted(group) == (4, 3, 0)


@pytest.mark.parametrize("redeliver", [False, True])
def test_task_of_a_lost_worker_is_a_failure(redeliver: bool) -> None:
    bench = Bench()
    worker = bench.open("worker")
    jobs = worker.attach("Queue", "jobs", 0, redeliver)
    jobs.put(True, b"item")
    jobs.get(True)
    worker.acknowledge(worker.last)
    worker.close()
    assert sum(bench.machine.queue_counts.failures.values()) == 1


def test_counts_of_a_dropped_queue_take_no_room() -> None:
    bench = Bench()
    for number in range(3):
        client = bench.open("caller")
        replies = client.attach("Queue", f"replies {number}", 0, False)
        replies.put(True, b"item")
        replies.clear()
        client.close()
    assert bench.machine.queue_counts.puts == {DROPPED: 3}
