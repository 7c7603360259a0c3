# SPDX-License-Identifier: Apache-2.0
"""Each kind of call ends at its deadline while the group stands still, and the process keeps what it holds.

The lease is longer than the tests wait, so only a deadline can end these calls.
"""

import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import ROOT, Cluster
from tests.system.programs import (
    Program,
    Programs,
    processes_with,
    state_of,
    temporary_home,
    unconfigured_environment,
    until,
)

PROGRAM = """
    import asyncio, os
    import dthreading.asyncio as aio
    from dthreading import GroupUnreachable, OutcomeUnknown, deadline
    from dthreading.coordination import follow, usage
    from dthreading.objects import awaited, named
    from dthreading.objects.ready import Election, RateLimiter
    from dthreading.wire.limits import ITEM_BYTES_MAX

    held, free, jobs = threading.Lock(name="held"), threading.Lock(name="free"), queue.Queue(name="jobs")
    prices, limiter = threading.Dict(name="prices"), named("rate", RateLimiter, 100, 1)
    jobs.put("job")
    limiter.take()
    held.acquire()
    fence = held.fence

    def check(call, expected):
        try:
            with deadline(0.1):
                result = call()
                if hasattr(result, "__await__"):
                    asyncio.run(wait(result))
        except expected:
            return
        except threading.DeadlineExceeded as error:  # on a busy machine, the call may begin too late
            assert "had passed" in str(error), error
            return
        raise AssertionError(f"line {call.__code__.co_firstlineno} has not raised")

    async def wait(awaitable):
        await awaitable

    async def set_event():
        await aio.Event(name="event").set()

    async def hold_and_leave():
        async with aio.Lock(name="task's"), aio.Semaphore(1, name="task's permit"):
            say("ready")
            told()
            await deadline(0.1).__aenter__()  # it lasts until the task ends

    with deadline(None), named("election", Election).leading("me"), threading.RLock(name="rlock"):
        asyncio.run(hold_and_leave())
        late = deadline(0)
        late.__enter__()
    late.__exit__()
    for take in (
        lambda: free.acquire(timeout=0.01),
        lambda: jobs.task(timeout=0.01).__enter__(),
        lambda: next(follow(prices)),
        lambda: anext(follow(prices)),
        lambda: usage(free),
        lambda: threading.delete("gone"),
        lambda: aio.Lock(name="free").acquire(timeout=0.01),
        lambda: aio.Queue(name="jobs").get_many(1),
        lambda: aio.Dict(name="prices").get("tea"),
        lambda: aio.Queue(name="jobs").qsize(),
        lambda: aio.Barrier(2, name="barrier").wait(),
    ):
        check(take, GroupUnreachable)
    for change in (
        lambda: prices.increment("count"),
        lambda: aio.Dict(name="prices").increment("count"),
        lambda: aio.Queue(name="other").put(1),
        lambda: awaited(limiter).take(),
        set_event,
    ):
        check(change, (GroupUnreachable, OutcomeUnknown))
    check(lambda: jobs.put(bytes(ITEM_BYTES_MAX + 1)), GroupUnreachable)
    say("failed")
    told()
    assert held.fence == fence
    assert prices.get("count", 0) <= 2
    assert free.acquire() and jobs.get_many(5) == ["job"]
    assert threading.Lock(name="task's").acquire() and threading.Semaphore(1, name="task's permit").acquire()
    assert named("election", Election).leader() is None and not threading.RLock(name="rlock").locked()
"""


def test_calls_end_at_their_deadline_and_releases_happen_later(tmp_path: Path) -> None:
    with Cluster(1, memory=True) as cluster, Programs(cluster.client_environment(), tmp_path) as start:
        program = start(PROGRAM, DTHREADING_LEASE=600)
        program.hears("ready")
        cluster.pause(*cluster.nodes)
        until(lambda: state_of(cluster.nodes[0].process.pid) == "T")
        program.tell()
        program.hears("failed")
        cluster.resume(*cluster.nodes)
        program.tell()
        program.ends(complains=None)


def test_forked_child_has_no_deadline(start: Programs) -> None:
    """A worker of `multiprocessing` never leaves the block in which it was started."""
    program = start("""
        import os
        prices = threading.Dict(name="prices")
        with threading.deadline(0):
            if not os.fork():
                say(prices.get("tea"))
                os._exit(0)
            os.wait()
    """)
    program.ends(says=("None",))


def test_late_release_happens_through_a_proxy_that_has_not_acquired(start: Programs) -> None:
    """Such a proxy would first make a read, for which it is too late."""
    program = start("""
        import asyncio, contextlib, pickle
        from dthreading.objects import awaited, named
        from dthreading.objects.ready import Claim, Election

        async def give_back(method, *arguments):
            with contextlib.suppress(threading.OutcomeUnknown), threading.deadline(0):  # a busy group answers late
                await method(*arguments)

        async def main():
            claim, election = named("claim", Claim), named("election", Election)
            await give_back(awaited(named("claim", Claim)).release, await awaited(claim).take(600))
            while not await awaited(claim).take(600):
                pass
            await awaited(election).lead()
            await give_back(awaited(pickle.loads(pickle.dumps(election))).resign)
            while await awaited(election).leader():
                pass

        asyncio.run(main())
    """)
    program.ends()


def test_late_release_by_a_thread_ends_the_hold_of_a_task(start: Programs) -> None:
    program = start("""
        import asyncio
        import dthreading.asyncio as aio

        async def main():
            await aio.Lock(name="lock").acquire()

        asyncio.run(main())
        lock = threading.Lock(name="lock")
        with threading.deadline(0):
            lock.release()
        assert lock.acquire()
        try:
            with threading.deadline(0):
                threading.Lock(name="free").release()
        except RuntimeError as error:
            say("does not hold" in str(error))
    """)
    program.ends(says=("True",))


def test_standard_condition_takes_its_lock_back_after_the_deadline(start: Programs) -> None:
    program = start("""
        from threading import Condition
        for lock in threading.Lock(name="lock"), threading.RLock(name="rlock"):
            condition = Condition(lock)
            condition._is_owned = lambda: True  # for a Lock that is a call, which may begin too late
            with condition, threading.deadline(0):
                condition.wait(0)
                say(lock.fence is not None)
    """)
    program.ends(says=("True", "True"))


FIRST_CALLS = {
    "thread": "pages['home'] = 2",
    "task": "asyncio.run(aio.Queue(name='jobs').put(1))",
    "pickling": "pickle.dumps(pages)",
}


def first_call(start: Programs, call: str, script: str = "program") -> Program:
    """Start a program whose first call has a deadline. The lease is so long that only the deadline can end it."""
    lines = f"""
        import asyncio, pickle
        import dthreading.asyncio as aio
        pages = threading.Dict(name="pages")
        try:
            with threading.deadline(float(told())):
                say("calls")
                {call}
            say("answered")
        except threading.DThreadingError:
            say("failed")
    """
    return start(lines, script=script, DTHREADING_LEASE=600)


@pytest.fixture
def embedded(tmp_path: Path) -> Iterator[Programs]:
    with temporary_home() as home, Programs(unconfigured_environment(home, PYTHONPATH=str(ROOT)), tmp_path) as start:
        start("threading.Event(name='keeps the group running').set()").ends()
        yield start


@contextlib.contextmanager
def stopped_replica(start: Programs) -> Iterator[None]:
    (pid,) = processes_with("--embedded", start.environment["HOME"])
    os.kill(pid, signal.SIGSTOP)
    try:
        until(lambda: state_of(pid) == "T")
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@pytest.mark.parametrize("call", FIRST_CALLS)
def test_first_call_ends_at_its_deadline_while_the_embedded_replica_is_stopped(embedded: Programs, call: str) -> None:
    with stopped_replica(embedded):
        program = first_call(embedded, FIRST_CALLS[call])
        program.tell("0.1")
        program.hears("calls", "failed")


def test_start_of_the_embedded_group_does_not_count_against_a_deadline(tmp_path: Path) -> None:
    """The replica is made to start for longer than the deadline, so the call would fail if the start counted."""
    (tmp_path / "python").write_text(f'#!/bin/sh\nsleep 3\nexec {sys.executable} "$@"\n')
    (tmp_path / "python").chmod(0o700)
    with temporary_home() as home, Programs(unconfigured_environment(home, PYTHONPATH=str(ROOT)), tmp_path) as start:
        slow_start = f"sys.executable = {str(tmp_path / 'python')!r}; "
        programs = [first_call(start, slow_start + call, script=name) for name, call in FIRST_CALLS.items()]
        for program in programs:
            program.tell("2")
        for program in programs:
            program.hears("calls", "answered")
