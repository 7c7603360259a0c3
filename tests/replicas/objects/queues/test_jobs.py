# SPDX-License-Identifier: Apache-2.0
"""The rules of results and stopped jobs that a client's tests cannot reach: snapshots, versions, quotas and costs."""

import gc
import time
import tracemalloc

import pytest

from dthreading.errors import LockLost
from dthreading.wire.identifiers import EDITS, next_handle
from dthreading.wire.messages import Attach, Call, Lifetime
from dthreading.wire.versions import OLDEST_SERVED
from replicas.machine.snapshot_trial import faults_in
from replicas.objects.clock import Time
from replicas.objects.queues.results import FinishedJob
from tests.replicas.machine.harness import Bench, Handle, bench_of
from tests.replicas.objects.queues.test_delays import SECOND, advance
from tests.replicas.objects.queues.test_labels import put, take

KEEP_S = 100


def open_queue(bench: Bench, *options: float | None) -> Handle:
    """Opens the queue as a program does that gives these retry options."""
    client, handle = bench.open(), next_handle(0, EDITS)
    bench.do(Attach(client.id, handle, "n", "q", "Queue", (0, False, *options), int(Lifetime.NAMED), create=True))
    return Handle(client, handle)


def keeping(bench: Bench, seconds: float = KEEP_S) -> Handle:
    return open_queue(bench, None, None, None, float(seconds))


def run(jobs: Handle, job_id: bytes, result: bytes = b"result") -> None:
    put(jobs, b"item", job_id)
    take(jobs, block=1)
    jobs.finish_block(1, 0, result)


def put_in_block(jobs: Handle, block: int) -> object:
    call = (next(jobs.client.call_slots), 1)
    jobs.client.bench.do(Call(jobs.client.id, *call, jobs.number, "put", (True, b"item"), False, (block,)))
    return jobs.client.outcome(call)


def tick(bench: Bench, microseconds: int = 0) -> None:
    """As `advance`, without the snapshot."""
    bench.do(Time(bench.machine.clock.now_us + microseconds, 1, 0, 2, 0, 1, 1, is_leaders=True))


def fill(bench: Bench, start: int, stop: int) -> None:
    results = bench.object("q").contents.use_results()
    for number in range(start, stop):
        results.add(FinishedJob(b"job %d" % number, b"", 1, None), b"result %d" % number, KEEP_S)


def test_results_expire_in_order_and_never_early(bench: Bench) -> None:
    jobs = keeping(bench)
    run(jobs, b"a")
    advance(bench, 1000 * SECOND)  # the clock was stale when the job ended
    run(jobs, b"b")
    advance(bench, SECOND // 2)
    advance(bench, SECOND // 2)
    advance(bench, (KEEP_S - 1) * SECOND - 1)
    assert (jobs.item_state(b"a"), jobs.item_state(b"b")) == ("done", "done")
    advance(bench, 1)
    assert (jobs.item_state(b"a"), jobs.item_state(b"b")) == (None, "done")
    advance(bench, SECOND)
    assert (bench.object("q").data_footprint, bench.object("q").usage.bytes) == (0, 0)
    assert not bench.machine.clock.alarms.due


def test_results_keep_an_unused_queue_and_count_for_its_namespace(bench: Bench) -> None:
    jobs = keeping(bench)
    run(jobs, b"a", bytes(1000))
    jobs.clear()
    assert 1000 < bench.object("q").usage.bytes < 1100
    assert jobs.client.id not in bench.object("q").usage.putters
    jobs.client.close()
    advance(bench)
    assert bench.object("q").summary()["results"] == 1
    advance(bench, KEEP_S * SECOND)
    assert bench.object("q") is None


def test_keep_results_changes_with_a_take_and_a_client_that_lacks_it_changes_nothing(bench: Bench) -> None:
    run(keeping(bench), b"a")
    older = open_queue(bench, 5)
    run(older, b"b")
    advance(bench)
    assert (older.item_state(b"a"), older.item_state(b"b")) == ("done", "done")
    run(keeping(bench, 0), b"c")
    advance(bench)
    assert [older.item_state(job_id) for job_id in (b"a", b"b", b"c")] == [None] * 3


def test_snapshot_has_fences_errors_waiters_and_stopped_blocks(bench: Bench) -> None:
    jobs, operator = keeping(bench), keeping(bench)
    for block, job_id in enumerate((b"a", b"b"), 1):
        put(jobs, b"item", job_id)
        take(jobs, block)
    assert operator.stop_block(jobs.client.id, 1, "too slow") == "job 'a': too slow"
    waiter = operator.parked("job_result", b"b", True, 1)
    described = jobs.block_job(2)
    advance(bench)
    assert faults_in([bench.machine.dump()]) == {}
    assert (jobs.block_job(2), jobs.job_status(b"a")) == (described, ("waiting", b"", "too slow", 1, b""))
    with pytest.raises(LockLost):
        put_in_block(jobs, 1)
    assert put_in_block(jobs, 2) is None
    jobs.finish_block(2, 0, b"result")
    assert waiter.outcome() == ("done", b"result", None, 1, b"")
    jobs.end_block(1, 0, True)
    assert (operator.why_stopped(jobs.client.id, 1), jobs.item_state(b"a")) == (None, "waiting")


def test_waiter_learns_of_a_failure_even_if_a_getter_takes_the_failed_item(bench: Bench) -> None:
    jobs, worker = keeping(bench), open_queue(bench, 1)
    put(jobs, b"item", b"a")
    take(worker, 1)
    worker.client.acknowledge(worker.client.last)
    bench.open().attach("Queue", "q.failed", 0, False).parked("get", True, 1)
    waiter = jobs.parked("job_result", b"a", True, 1)
    bench.expire(worker.client)
    assert waiter.outcome() == ("failed", b"", "the worker's session ended", 1, b"")


def test_previous_version_has_no_jobs() -> None:
    bench = bench_of(OLDEST_SERVED)
    with pytest.raises(TypeError, match="takes its maxsize"):
        keeping(bench).qsize()
    jobs = open_queue(bench)
    put(jobs, b"item", b"a")
    take(jobs, 1)
    with pytest.raises(TypeError, match="no operation"):
        jobs.fail_item(b"a", "reason")
    jobs.fail_block(1, 0, "reason")
    assert (bench.machine.fence, bench.object("q").contents.history.errors) == (0, {})


@pytest.mark.parametrize("count", [700, 5500, 22_000])
def test_footprint_covers_the_memory_of_results(bench: Bench, count: int) -> None:
    keeping(bench)
    tracemalloc.start()
    try:
        fill(bench, 0, count)
        measured, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert measured <= bench.object("q").data_footprint < 2 * measured


def cpu_s(function, *arguments) -> float:
    began = time.thread_time()
    function(*arguments)
    return time.thread_time() - began


@pytest.mark.deep
def test_a_million_results_slow_no_call_and_no_step(bench: Bench) -> None:
    jobs = keeping(bench)

    def costs() -> list[float]:
        calls = (lambda n: jobs.job_status(b"job %d" % n)), (lambda n: put(jobs, b"item", b"new %d" % n))
        return [sorted(cpu_s(call, number) for number in range(1000))[500] for call in calls]

    fill(bench, 0, 1000)
    few = costs()
    jobs.clear()
    fill(bench, 1000, 1_000_000)
    many = costs()
    writers = []
    gc.disable()  # the daemon has a policy of its own for full collections
    try:
        steps = [cpu_s(tick, bench), cpu_s(lambda: writers.append(bench.machine.snapshot()))]
        steps += [cpu_s(tick, bench, KEEP_S * SECOND), cpu_s(run, jobs, b"during the snapshot")]
        for _ in range(150):  # enough for the expiry to pass through two shards
            steps += [cpu_s(writers[0].step, 64 * 1024), cpu_s(tick, bench)]
    finally:
        gc.enable()
    print(f"status and put: {few} and {many}; the longest of {len(steps)} steps: {max(steps)}")
    assert all(slow <= 2 * fast for fast, slow in zip(few, many, strict=True))
    assert sorted(steps)[-3] < 330 * few[1]  # about 20 ms, where a put takes 60 microseconds
    assert 900_000 < bench.object("q").contents.results.size < 930_000
