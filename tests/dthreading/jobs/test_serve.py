# SPDX-License-Identifier: Apache-2.0
"""`serve` with threads, on the in-process group. `tests/system/jobs` has the tests with processes and signals."""

import asyncio
import math
import queue
import sys
import sysconfig
import threading
from dataclasses import replace

import pytest

import dthreading.asyncio
from dthreading import Dict, LockLost, ObjectMismatch, Transaction
from dthreading.jobs import Schedule, serve
from dthreading.jobs._workers import _innermost_own_line
from dthreading.queue import Fail, JobFailed, Postpone, Queue, current_job
from dthreading.wire.versions import OLDEST_SERVED
from tests.dthreading.conftest import WAIT_S


@pytest.fixture
def jobs(group):
    return Queue(name="jobs", max_deliveries=2, keep_results=600)


def drain(jobs, function, items, **options):
    """Puts the items under their own ids, and serves until all are done."""
    for item in items:
        jobs.put(item, id=item)
    jobs.shutdown()
    serve(jobs, function, **options)


@pytest.mark.parametrize(
    ("options", "error", "words"),
    [
        ({"workers": 0}, ValueError, "'workers' must be at least 1"),
        ({"workers": 1.5}, TypeError, "integer"),
        ({"time_limit": 0}, ValueError, "'time_limit' must be positive"),
        ({"time_limit": -1}, ValueError, "'time_limit' must be positive"),
        ({"time_limit": math.nan}, ValueError, "'time_limit' must be positive"),
        ({"time_limit": "20"}, TypeError, "'time_limit' must be a number"),
        ({"time_limit": True}, TypeError, "'time_limit' must be a number"),
        ({"time_limit": 20}, RuntimeError, "testing.local"),
        ({"schedules": ["0 2 * * *"]}, TypeError, "must be a Schedule"),
        ({"schedules": [Schedule("a", 1, every=5)] * 2}, ValueError, "two schedules have the name 'a'"),
        ({"schedules": [Schedule("a", threading.Lock(), every=5)]}, TypeError, "lock"),
        ({"function": None}, TypeError, "a function"),
        ({"queues": []}, TypeError, "at least one queue"),
        ({"queues": queue.Queue()}, TypeError, "not queue.Queue"),
    ],
)
def test_wrong_argument_is_refused_before_any_job_is_taken(jobs, options, error, words):
    jobs.put(1, id=1)
    with pytest.raises(error, match=words):
        serve(**{"queues": jobs, "function": print} | options)
    assert jobs.status(1).attempt == 0


def test_group_of_the_previous_release_is_refused_before_any_job_is_taken(group, monkeypatch):
    plain = Queue(name="plain")
    plain.put(1)
    monkeypatch.setattr(group.machine, "limits", replace(group.machine.limits, machine_version=OLDEST_SERVED))
    with pytest.raises(TypeError, match=r"serve needs dthreading 0\.16\.0"):
        serve(plain, str)
    assert plain.qsize() == 1


def test_return_value_is_the_result(jobs):
    drain(jobs, lambda number: (-number, current_job().id), [1, 2])
    assert [jobs.result(1), jobs.result(2)] == [(-1, "1"), (-2, "2")]


def test_function_that_returns_nothing_keeps_the_result_that_it_has_set(jobs):
    drain(jobs, lambda number: current_job().set_result(-number), [1])
    assert jobs.result(1) == -1


def test_transaction_that_finishes_the_job_overrides_the_return_value(jobs, caplog):
    totals = Dict(name="totals")

    def count(number):
        current_job().set_result("counted")
        with Transaction(finish=jobs) as transaction:
            transaction.increment(totals, "sum", number)
        return "too late"

    drain(jobs, count, [3])
    assert (jobs.result(3), totals["sum"], caplog.text) == ("counted", 3, "")


def test_queues_are_served_in_the_order_of_their_priority(group):
    urgent, ordinary, seen = Queue(name="urgent"), Queue(name="ordinary"), []
    for each, items in (ordinary, "cd"), (urgent, "ab"):
        each.put_many(items)
        each.shutdown()
    serve([urgent, ordinary], seen.append)
    assert seen == list("abcd")


def test_one_worker_is_the_default_and_several_run_at_once(jobs):
    threads = set()
    drain(jobs, lambda _: threads.add(threading.get_ident()), range(5))
    assert len(threads) == 1
    other = Queue(name="other", max_deliveries=1, keep_results=600)
    together = threading.Barrier(3, timeout=WAIT_S)
    drain(other, lambda _: together.wait(), range(3), workers=3)
    assert sorted(map(other.result, range(3))) == [0, 1, 2]


def misbehave(item, postponed):
    if item == "postpone" and not postponed:
        postponed.append(item)
        raise Postpone(0)
    if item == "fail":
        raise Fail("no such account")
    if item == "exit":
        sys.exit(3)
    return 1 / (item != "raise")


@pytest.mark.parametrize("is_async", [False, True], ids=["function", "coroutine"])
def test_errors_and_verdicts_end_only_their_job_and_are_logged(jobs, caplog, is_async):
    postponed = []

    async def misbehave_later(item):
        await asyncio.sleep(0)
        return misbehave(item, postponed)

    function = misbehave_later if is_async else lambda item: misbehave(item, postponed)
    drain(jobs, function, ["postpone", "fail", "exit", "raise"])
    seen = {id: (jobs.status(id).state, jobs.status(id).attempt) for id in ("postpone", "fail", "exit", "raise")}
    assert seen == {"postpone": ("done", 1), "fail": ("failed", 1), "exit": ("failed", 2), "raise": ("failed", 2)}
    logged = [record for record in caplog.records if record.name == "dthreading.jobs"]
    assert [record.exc_info[0] for record in logged] == [Fail, *[SystemExit] * 2, *[ZeroDivisionError] * 2]
    assert logged[-1].getMessage() == "attempt 2 of job 'raise' of 'jobs' has failed"


def test_coroutines_of_all_workers_share_one_loop(jobs):
    together = asyncio.Barrier(3)

    async def meet(_):
        await together.wait()
        return id(asyncio.get_running_loop()), current_job().id

    drain(jobs, meet, range(3), workers=3)
    loops, ids = zip(*map(jobs.result, range(3)), strict=True)
    assert (len(set(loops)), ids) == (1, ("0", "1", "2"))


def test_queue_of_asyncio_is_served_and_a_coroutine_may_finish_its_job(jobs):
    awaited, totals = dthreading.asyncio.Queue(name="jobs", keep_results=600), Dict(name="totals")

    async def count(number):
        async with Transaction(finish=awaited) as transaction:
            transaction.increment(totals, "sum", number)

    jobs.put_many([1, 2])
    jobs.shutdown()
    serve(awaited, count)
    assert totals["sum"] == 3


def test_verdict_inside_a_coroutines_own_block_also_applies_to_the_served_job(jobs):
    async def fail_both(_):
        inner = dthreading.asyncio.Queue(name="inner")
        await inner.put("part")
        async with inner.task():
            raise Fail("both")

    drain(jobs, fail_both, [1])
    with pytest.raises(JobFailed, match="both"):
        jobs.result(1)


def test_private_queue_is_served(late_group):
    private, seen = Queue(private=True), []
    private.put_many("ab")
    private.shutdown()
    serve(private, lambda item: seen.append((item, current_job().attempt)))
    assert seen == [("a", 1), ("b", 1)]


def test_worker_outlives_its_session(jobs, group):
    def lose_once(_):
        if (attempt := current_job().attempt) == 1:
            group.lose(group.own)
        return attempt

    drain(jobs, lose_once, [1])
    assert jobs.result(1) == 2


def test_stopped_function_occupies_its_thread_and_changes_nothing(jobs, other):
    seen = []

    def work(number):
        if number == 1:
            stopping = threading.Thread(target=jobs.fail, args=(1, "by hand"))
            stopping.start()
            stopping.join()
            with pytest.raises(LockLost):
                Dict(name="totals")["sum"] = 1
        seen.append(number)
        return number

    drain(jobs, work, [1, 2])
    assert (seen, jobs.status(1).error, jobs.result(2)) == ([1, 2], "by hand", 2)


def test_worker_waits_without_a_timeout_which_would_end_a_backoff(jobs, monkeypatch):
    calls = []
    monkeypatch.setattr(jobs, "task", lambda **options: calls.append(options) or Queue.task(jobs, **options))
    drain(jobs, str, [1])
    assert calls == [{}, {}]


def test_error_that_waiting_does_not_cure_ends_the_call(group):
    Dict(name="jobs")["taken"] = True
    with pytest.raises(ObjectMismatch):
        serve(Queue(name="jobs"), print, workers=2)


def test_schedules_follow_the_clock_of_the_local_group_and_default_to_the_first_queue(group, background):
    first, second, seen = Queue(name="first"), Queue(name="second"), queue.SimpleQueue()
    schedules = [Schedule("daily", "a", every=86400), Schedule("nightly", "b", cron="0 2 * * *", queue=second)]
    serving = background(lambda: serve([first, second], seen.put, schedules=schedules))
    Dict(name="second.schedules").wait_for("nightly", timeout=WAIT_S)
    group.clock.advance(86400)
    assert {seen.get(timeout=WAIT_S), seen.get(timeout=WAIT_S)} == {"a", "b"}
    assert list(Dict(name="first.schedules")) == ["daily"]
    first.shutdown()
    second.shutdown()
    serving.result()


def test_line_of_an_overrun_is_the_programs_and_else_that_of_an_installed_package():
    def stack(*paths):
        return "".join(f'  File "{path}", line 7 in call\n' for path in paths)

    standard, installed = f"{sysconfig.get_path('stdlib')}/socket.py", f"{sysconfig.get_path('purelib')}/shop/pay.py"
    ours = dthreading.asyncio.__file__
    assert _innermost_own_line(stack(standard, installed, "/srv/a.py", "/srv/b.py", ours)) == " at a.py:7 in call"
    assert _innermost_own_line(stack(ours, standard, installed, "<string>")) == " at pay.py:7 in call"
    assert _innermost_own_line("") == ""
