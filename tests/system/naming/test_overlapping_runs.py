# SPDX-License-Identifier: Apache-2.0
"""Overlapping runs of a script with a queue at its top: each prints its own total, or an error with the cures."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import Program, Programs, temporary_home, unconfigured_environment, until

THREADS = """
jobs = queue.{queue}
numbers = []

def work():
    while True:
        numbers.append(jobs.get())

threading.Thread(target=work, daemon=True).start()
for _ in range(2):
    say("ready")
    told()
    count = len(numbers) + 10
    for _ in range(10):
        jobs.put(int(sys.argv[1]))
    while len(numbers) < count:
        time.sleep(0.01)
say(sum(numbers))
"""

COROUTINES = """
import dthreading.asyncio as asyncio
jobs = asyncio.{queue}
numbers = []

async def work():
    while True:
        numbers.append(await jobs.get())
        jobs.task_done()

async def main():
    worker = asyncio.create_task(work())
    for _ in range(2):
        await asyncio.sleep(0)
        say("ready")
        await asyncio.to_thread(told)  # which ends only if the worker's wait leaves the loop running
        for _ in range(10):
            await jobs.put(int(sys.argv[1]))
        await jobs.join()
    say(sum(numbers))

asyncio.run(main())
"""

SCRIPTS = [
    pytest.param(THREADS.format(queue="Queue()"), id="Queue"),
    pytest.param(COROUTINES.format(queue="Queue(2)"), id="asyncio.Queue"),
    *[
        pytest.param(script.format(queue=made), id=f"{prefix}{made}", marks=pytest.mark.deep)
        for prefix, script, made in [
            ("", THREADS, "Queue(2)"),
            ("", THREADS, "SimpleQueue()"),
            ("", THREADS, "LifoQueue()"),
            ("", THREADS, "PriorityQueue()"),
            ("asyncio.", COROUTINES, "PriorityQueue()"),
        ]
    ],
]
CURES = re.compile("private=True.*name=")


@pytest.fixture(scope="module")
def shared_home() -> Iterator[Path]:
    with temporary_home() as home:
        yield home


@pytest.fixture
def start(shared_home, tmp_path) -> Iterator[Programs]:
    """Starts programs on the embedded group. Each test has its own folder, and so its own queues."""
    with Programs(unconfigured_environment(shared_home), tmp_path) as programs:
        yield programs


def start_owner(start: Programs, script: str) -> Program:
    """Return a run that has put and got its first ten jobs."""
    owner = start(script, "1")
    owner.hears("ready")
    owner.tell()
    owner.hears("ready")
    return owner


def start_waiting_run(start: Programs, script: str, owner: Program) -> Program:
    run = start(script, "1000")
    run.hears("ready")
    until(lambda: "This get waits" in run.complaints())
    assert str(owner.pid) in run.complaints()
    return run


def finish(run: Program, total: int) -> None:
    run.tell()
    run.ends(says=(str(total),), complains=None)


@pytest.mark.parametrize("script", SCRIPTS)
def test_second_run_is_refused_and_the_first_is_undisturbed(start, script):
    first = start_owner(start, script)
    second = start_waiting_run(start, script, first)
    second.tell()
    second.ends(1, complains="AmbiguousName")
    assert CURES.search(second.complaints())
    assert "Exception in thread" not in second.complaints()
    finish(first, 20)
    assert not first.complaints()


@pytest.mark.parametrize("script", SCRIPTS[:2])
def test_idle_second_run_goes_on_when_the_owner_is_killed(start, script):
    first = start_owner(start, script)
    second = start_waiting_run(start, script, first)
    assert re.search(f"It belongs to .*{first.pid}", why(start))
    first.kill()
    until(lambda: "It belongs to" not in why(start))
    second.tell()
    second.hears("ready")
    finish(second, 20000)


def why(start: Programs) -> str:
    command = [
        sys.executable,
        "-m",
        "dthreading",
        "why",
        "program.jobs",
        "--namespace",
        str(start.folder / "program.py"),
    ]
    return subprocess.check_output(command, env=start.environment, cwd=start.folder, text=True)


def test_runs_that_have_both_filled_the_queue_fail_although_their_workers_swallow_errors(start):
    script = """
        import contextlib
        jobs = queue.Queue()
        def work():
            with contextlib.suppress(Exception):
                while True:
                    jobs.get()
                    jobs.task_done()
        jobs.put_many(range(5))
        say("filled")
        told()
        threading.Thread(target=work).start()
        jobs.join()
        say("done")
    """
    runs = [start(script), start(script)]
    for run in runs:
        run.hears("filled")
    for run in runs:
        run.tell()
        run.ends(1, complains="AmbiguousName")


def test_refused_daemon_thread_ends_if_the_program_only_waits_for_it(start):
    script = """
        from dthreading._client.queues import roles
        roles.SILENCE_S = 0.1
        jobs = queue.Queue()
        jobs.put(1)
        say("filled")
        told()
        worker = threading.Thread(target=jobs.get, daemon=True)
        worker.start()
        worker.join()
    """
    runs = [start(script), start(script)]
    for run in runs:
        run.hears("filled")
    runs[0].tell()
    runs[0].ends(complains="AmbiguousName")


def test_later_calls_do_not_overtake_the_first_put_of_a_task(start):
    script = """
        import dthreading.asyncio as asyncio
        first, second, third = asyncio.Queue(), asyncio.Queue(), asyncio.Queue()

        async def begin(call):
            task = asyncio.create_task(call)
            await asyncio.sleep(0)
            return task

        async def main():
            first.qsize()
            await asyncio.gather(*[await begin(first.put(number)) for number in range(100)])
            assert [await first.get() for _ in range(100)] == list(range(100))

            put = await begin(second.put("job"))
            second.shutdown()
            await put
            get = await begin(second.get())
            assert second.qsize() == 0
            assert await get == "job"

            put = await begin(third.put_many(["a", "b"]))
            third.put_nowait(None)
            await put
            assert await third.get_many(3) == ["a", "b", None]

        asyncio.run(main())
    """
    start(script).ends()


@pytest.mark.parametrize("method", ["fork", pytest.param("forkserver", marks=pytest.mark.deep)])
def test_owners_children_work_along_and_those_of_another_run_do_not(start, method):
    script = f"""
        import multiprocessing
        jobs = queue.Queue()
        def child():
            say(jobs.get(timeout=60))
        if __name__ == "__main__":
            if sys.argv[1] == "owner":
                jobs.put_many([1, 2])
                say(jobs.get())
                told()
            process = multiprocessing.get_context({method!r}).Process(target=child)
            process.start()
            process.join()
            sys.exit(process.exitcode)
    """
    owner = start(script, "owner", options=("-Wignore",))
    owner.hears("1")
    start(script, "other").ends(1, complains="AmbiguousName")
    finish(owner, 2)


@pytest.mark.parametrize(
    "sharing",
    [
        "pickle.dumps(jobs)",
        "with queue.task_from(jobs): pass",
        "with threading.Transaction() as steps: steps.put(jobs, 3)",
        pytest.param("asyncio.run(put_in_transaction())", marks=pytest.mark.deep),
        pytest.param("jobs.put(3, delay=1)", marks=pytest.mark.deep),
    ],
)
def test_owner_that_shows_that_it_shares_lets_a_waiting_worker_in(start, sharing):
    script = f"""
        import asyncio, pickle
        jobs = queue.Queue()
        async def put_in_transaction():
            async with threading.Transaction() as steps:
                steps.put(jobs, 3)
        if sys.argv[1] == "worker":
            say(jobs.get())
        else:
            jobs.put_many([1, 2, 2])
            say(jobs.get())
            told()
            {sharing}
            told()
    """
    owner = start(script, "owner")
    owner.hears("1")
    worker = start(script, "worker")
    until(lambda: "This get waits" in worker.complaints())
    owner.tell()
    worker.ends(says=("2",), complains=None)


def test_servers_share_the_queue_and_advise_once(tmp_path):
    script = """
        jobs = queue.Queue()
        for number in range(3):
            jobs.put(number)
            jobs.get()
        say("done")
        told()
    """
    with Cluster(1, memory=True) as cluster, Programs(cluster.client_environment(), tmp_path) as start:
        start(script).hears("done")
        second = start(script)
        second.hears("done")
        until(second.complaints)
        assert len(CURES.findall(second.complaints())) == 1
