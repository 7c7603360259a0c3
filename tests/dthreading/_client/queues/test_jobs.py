# SPDX-License-Identifier: Apache-2.0
"""`keep_results`, `status`, `result`, `current_job` and `fail`, as a program with threads sees them."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import dthreading
from dthreading import Conflict, Dict, LockLost, Transaction, queue
from dthreading.objects import named
from dthreading.objects.ready import Counter
from dthreading.queue import Fail, JobFailed, JobStatus, Postpone, ResultLost, current_job
from dthreading.wire.kinds.queue_items import RESULT_BYTES_MAX
from dthreading.wire.limits import ITEM_BYTES_MAX
from tests.dthreading._client.queues.jobs import KINDS
from tests.internals import target_of

HOUR = 3600


@pytest.fixture
def jobs(late_group):
    return queue.Queue(name="jobs", max_deliveries=2, keep_results=HOUR)


def finish(jobs, value):
    with jobs.task(block=False):
        current_job().set_result(value)


def raise_in(jobs, error):
    with suppress(Exception), jobs.task(block=False):
        raise error


def put_in_transaction(jobs, job_id):
    with Transaction() as t:
        t.put(jobs, "again", id=job_id)


def await_result(group, jobs, background, job_id):
    """Starts a thread that waits for the result, and returns it once the group has parked its call."""
    thread = background(jobs.result, job_id)
    pause = threading.Event()
    while not group.machine.registry.objects[target_of(jobs).namespace, jobs.name].result_waiters:
        pause.wait(0.001)
    return thread


# --- results


@KINDS
def test_done_id_is_a_duplicate_until_it_expires(late_group, advance_clocks, kind):
    jobs = getattr(queue, kind)(private=True, keep_results=HOUR)
    jobs.put(1, id="a")
    finish(jobs, {"double": 2})
    assert jobs.clear() == 0
    advance_clocks(HOUR - 60)
    assert (jobs.status("a"), jobs.state("a")) == (JobStatus("done", {"double": 2}, None, 1, None), "done")
    assert (jobs.result("a", timeout=0), jobs.put(2, id="a")) == ({"double": 2}, False)
    with pytest.raises(Conflict):
        put_in_transaction(jobs, "a")
    advance_clocks(120)
    assert (jobs.status("a"), jobs.put(2, id="a")) == (None, True)


def test_replace_runs_a_done_job_again(jobs):
    jobs.put(1, id="a")
    finish(jobs, "first")
    assert jobs.put(2, id="a", replace=True)
    assert jobs.status("a") == JobStatus("waiting", None, None, 0, None)
    finish(jobs, "second")
    assert jobs.result("a") == "second"


def test_task_done_of_a_redelivering_queue_keeps_the_id(late_group):
    jobs = queue.Queue(redeliver=True, keep_results=HOUR)
    jobs.put(1, id="a")
    jobs.get()
    with pytest.raises(ValueError, match="task"):
        jobs.fail("a")
    jobs.task_done()
    assert jobs.result("a") is None


def test_failed_job_never_expires_and_runs_again_when_it_is_put(jobs, advance_clocks):
    jobs.put(1, id="a", lane="ann")
    raise_in(jobs, Fail("declined"))
    advance_clocks(3 * HOUR)
    assert jobs.status("a") == JobStatus("failed", None, "declined", 1, "ann")
    assert (jobs.put(2, id="a"), jobs.failed.qsize()) == (True, 0)
    assert jobs.status("a") == JobStatus("waiting", None, None, 0, None)


def test_status_counts_attempts_without_postponements(jobs, advance_clocks):
    jobs.put(1, id="a")
    raise_in(jobs, OSError("down"))
    assert jobs.status("a") == JobStatus("waiting", None, "OSError: down", 1, None)
    raise_in(jobs, Postpone(60))
    assert jobs.status("a") == JobStatus("delayed", None, "OSError: down", 1, None)
    advance_clocks(61)
    with jobs.task():
        assert (jobs.status("a"), current_job().attempt) == (JobStatus("running", None, "OSError: down", 2, None), 2)
    assert jobs.status("a") == JobStatus("done", None, None, 2, None)


def test_result_waits_through_retries_and_replacements(late_group, jobs, background):
    jobs.put(1, id="a")
    waiter = await_result(late_group, jobs, background, "a")
    raise_in(jobs, OSError("down"))
    jobs.put(2, id="a", lane="other", replace=True)
    finish(jobs, "at last")
    assert waiter.result() == "at last"


@pytest.mark.parametrize(
    ("end", "error"),
    [
        (lambda jobs: [raise_in(jobs, OSError(attempt)) for attempt in ("first", "last")], JobFailed("OSError: last")),
        (lambda jobs: jobs.fail("a", "enough"), JobFailed("enough")),
        (lambda jobs: jobs.cancel("a"), KeyError("a")),
        (lambda jobs: jobs.clear(), KeyError("a")),
        (lambda jobs: jobs.shutdown(immediate=True), KeyError("a")),
        (lambda jobs: jobs.get(), KeyError("a")),
    ],
    ids=["errors", "fail", "cancel", "clear", "shutdown", "get"],
)
def test_waiting_result_raises_if_the_job_ends_otherwise(late_group, jobs, end, error):
    jobs.put(1, id="a")
    with ThreadPoolExecutor() as pool:
        waiter = await_result(late_group, jobs, pool.submit, "a")
        end(jobs)
        assert repr(waiter.exception()) == repr(error)


def test_result_refuses_what_it_cannot_wait_for(jobs):
    plain = queue.Queue(private=True)
    for unknown in jobs, plain:
        assert (unknown.status("a"), unknown.fail("a"), unknown.retry_failed(id="a")) == (None, False, 0)
        with pytest.raises(KeyError):
            unknown.result("a")
        unknown.put(1, id="a")
    with pytest.raises(ValueError, match="keep_results"):
        plain.result("a")
    for timeout in 0, 0.01:
        with pytest.raises(TimeoutError):
            jobs.result("a", timeout)


def test_transaction_that_finishes_the_job_stores_its_result(jobs):
    jobs.put(1, id="a")
    with jobs.task():
        job = current_job()
        with Transaction(finish=jobs):
            job.set_result("stored")
        assert (jobs.result("a"), current_job().id) == ("stored", "a")
        with pytest.raises(RuntimeError, match="too late"):
            job.set_result("late")


def test_result_of_a_block_that_raises_is_dropped(jobs):
    jobs.put(1, id="a")
    with suppress(OSError), jobs.task():
        current_job().set_result("premature")
        raise OSError
    with jobs.task():
        pass
    assert jobs.result("a") is None


@pytest.mark.parametrize("value", [threading.Lock(), bytes(RESULT_BYTES_MAX + 1)], ids=["unpicklable", "large"])
def test_job_is_done_without_a_result_that_cannot_be_kept(jobs, value):
    jobs.put(1, id="a")
    finish(jobs, value)
    assert (jobs.status("a").state, jobs.unfinished_tasks) == ("done", 0)
    with pytest.raises(ResultLost, match="the result was not kept") as raised:
        jobs.result("a")
    assert jobs.status("a").error == str(raised.value)


def test_result_does_not_make_a_full_transaction_fail(jobs):
    jobs.put(1, id="a")
    with jobs.task(), Transaction(finish=jobs) as t:
        t.set(Dict(name="books"), "large", bytes(ITEM_BYTES_MAX - 1000))
        current_job().set_result(bytes(2000))
    assert "made the transaction too large" in jobs.status("a").error


def test_current_job_shares_a_private_queue_and_has_growing_fences(placement):
    jobs = queue.Queue(**placement)
    fences = []
    for item in range(2):
        jobs.put(item)
        with jobs.task():
            job = current_job()
            fences.append(job.fence)
            assert (job.id, job.lane, job.attempt) == (None, None, 1)
    assert 0 < fences[0] < fences[1]
    assert jobs.unfinished_tasks == 0


def test_current_job_needs_a_block_with_one_item(jobs):
    jobs.put_many([1, 2])
    with pytest.raises(RuntimeError, match="inside"):
        current_job()
    with jobs.tasks(2), pytest.raises(RuntimeError, match="one item"):
        current_job()


def test_current_job_is_that_of_the_innermost_block(jobs):
    other = queue.Queue(name="other")
    jobs.put(1, id="outer")
    other.put(2, id="inner")
    with queue.task_from(jobs, other):
        with other.task():
            assert current_job().id == "inner"
        assert current_job().id == "outer"


# --- stopping


@pytest.mark.parametrize("options", [{}, {"delay": HOUR}, {"lane": "ann"}], ids=["waiting", "delayed", "held"])
def test_fail_and_retry_move_one_job(jobs, options):
    for job_id in "ab":
        jobs.put(job_id, id=job_id, **options)
    assert (jobs.fail("b", "no"), jobs.fail("b"), jobs.fail("a"), jobs.unfinished_tasks) == (True, False, True, 0)
    assert jobs.status("b") == JobStatus("failed", None, "no", 0, options.get("lane"))
    assert (jobs.retry_failed(id="a"), jobs.retry_failed(id="a"), jobs.peek(2)) == (1, 0, ["a"])
    assert [failed.item for failed in jobs.peek_failed(2)] == ["b"]
    with pytest.raises(TypeError, match="not both"):
        jobs.retry_failed(1, id="b")


def test_holder_of_a_stopped_job_changes_nothing_until_it_leaves_the_block(jobs):
    books, lock, event = Dict(name="books"), dthreading.Lock(name="lock"), dthreading.Event(name="event")
    jobs.put(1, id="a", lane="ann")
    jobs.put(2, id="b", lane="ann")
    with lock, ThreadPoolExecutor() as other_worker:
        with jobs.task():
            assert other_worker.submit(jobs.fail, "a", "hung").result()
            large = bytes(ITEM_BYTES_MAX // 2)
            for change in event.set, lambda: books.update(a=1), lambda: jobs.put(large), lambda: jobs.fail("b"):
                with pytest.raises(LockLost, match="job 'a': hung"):
                    change()
            with pytest.raises(LockLost, match="stopped"):
                jobs.attempt()
            with pytest.raises(LockLost), Transaction(finish=jobs):
                pass
            other_worker.submit(finish, jobs, "next").result()
            assert (dict(books), event.is_set()) == ({}, False)
        books["after"] = 1
    assert (jobs.status("a"), jobs.result("b")) == (JobStatus("failed", None, "hung", 1, "ann"), "next")


def test_end_of_a_stopped_block_raises_only_if_it_has_a_result(jobs):
    jobs.put(1, id="a")
    with pytest.raises(LockLost, match="stopped"), jobs.task():  # noqa: PT012
        current_job().set_result("late")
        jobs.fail("a")
    jobs.retry_failed(id="a")
    with jobs.task():
        jobs.fail("a", "again")
        raise Postpone(1)
    assert (jobs.status("a").error, jobs.unfinished_tasks) == ("again", 0)


def test_stopped_job_cannot_call_a_method_of_a_replicated_class(jobs):

    counter = named("counter", Counter)
    jobs.put(1, id="a")
    with jobs.task():
        assert counter.add() == 1
        jobs.fail("a")
        with pytest.raises(LockLost):
            counter.add()
    assert counter.add() == 2


def test_other_jobs_of_a_stopped_batch_go_back_without_using_a_delivery(jobs):
    for job_id in "abc":
        jobs.put(job_id, id=job_id)
    with jobs.tasks(3):
        jobs.fail("b")
    assert (jobs.peek(3), jobs.status("a")) == (["a", "c"], JobStatus("waiting", None, None, 0, None))


def test_fail_of_a_running_job_also_fails_its_replacement(jobs):
    jobs.put("old", id="a")
    with jobs.task():
        jobs.put("new", id="a", replace=True)
        assert jobs.fail("a")
    assert (jobs.state("a"), jobs.failed.peek(2), jobs.unfinished_tasks) == ("failed", ["new"], 0)


def test_large_job_is_failed_and_retried_whole(jobs):
    large = bytes(ITEM_BYTES_MAX + 1)
    jobs.put(large, id="a")
    assert (jobs.fail("a"), jobs.retry_failed(id="a")) == (True, 1)
    with jobs.task():
        jobs.fail("a")
    assert jobs.failed.get() == large
