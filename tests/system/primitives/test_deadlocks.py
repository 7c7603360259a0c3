# SPDX-License-Identifier: Apache-2.0
"""Deadlock detection, with programs for each detectable deadlock and for apparent ones. All run concurrently."""

import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import ROOT, Cluster
from tests.system.programs import Program, Programs, temporary_home, unconfigured_environment, until

COMMON = """
import asyncio as own, contextlib, pickle, threading as plain
import dthreading.asyncio as asyncio

a, b, permits = threading.Lock(name="a"), threading.RLock(name="b"), threading.Semaphore(2, name="permits")
x, y = asyncio.Lock(name="x"), asyncio.Lock(name="y")
there = plain.Barrier(2)

def beside(work):
    plain.Thread(target=work, daemon=True).start()

async def both(first, second, there):
    async with first:
        await there.wait()
        async with second:
            pass

def hook(error):
    for thread in plain.enumerate():
        if thread.name == "dthreading-log":  # may not have written the warning yet
            thread.join()
    say(error.exc_type.__name__, str(error.exc_value).splitlines()[0])
    os._exit(0)

plain.excepthook = hook
sys.excepthook = lambda *error: hook(plain.ExceptHookArgs((*error, None)))
"""

ITSELF, TWO, THREE = "a thread or task waits for itself", *(f"{n} threads or tasks wait for each other" for n in (2, 3))

DEADLOCKS = {
    "with_twice": (ITSELF, """
        with a, a:
            pass
    """),
    "permits": (THREE, """
        there = plain.Barrier(3)
        def work():
            with permits:
                there.wait()
                b.acquire()
        b.acquire()
        beside(work), beside(work), there.wait()
        permits.acquire()
    """),
    "permits_of_a_forked_child": (ITSELF, """
        with permits:
            pass
        if os.fork():
            os.wait()
            os._exit(0)
        with permits, permits, permits:
            pass
    """),
    "join": (TWO, """
        jobs = queue.Queue(name="jobs")
        def work():
            jobs.get(), there.wait(), a.acquire()
        a.acquire(), jobs.put(1), beside(work), there.wait()
        jobs.join()
    """),
    "condition": (TWO, """
        told = threading.Condition(b, name="told")
        def work():
            there.wait()
            with told, a:
                pass
        beside(work)
        with a, told:
            there.wait()
            while True:
                told.wait(0.2)
    """),
    "reader_behind_a_writer": (THREE, """
        shared = threading.ReadWriteLock(name="shared")
        def reads():
            with a:
                there.wait()
                while shared.reader.acquire(blocking=False):
                    shared.reader.release()
                shared.reader.acquire()
        with shared.reader:
            beside(shared.writer.acquire), beside(reads), there.wait()
            a.acquire()
    """),
    "jobs_of_a_pool": (TWO, """
        from concurrent.futures import ThreadPoolExecutor
        c = threading.Lock(name="c")
        @contextlib.contextmanager
        def guarded(lock):
            with lock:
                yield
        def first():
            with guarded(a):
                there.wait(), c.acquire()
        def second():
            c.acquire(), there.wait(), a.acquire()
        def failed(error):
            if error is not None:  # the other job goes on, and may be done first
                sys.excepthook(type(error), error, None)
        pool = ThreadPoolExecutor(2)
        for job in first, second:
            pool.submit(job).add_done_callback(lambda done: failed(done.exception()))
        time.sleep(600)
    """),
    "tasks": (TWO, """
        async def main():
            there = own.Barrier(2)
            await own.gather(both(x, y, there), both(y, x, there))
        own.run(main())
    """),
    "task_behind_a_generator": (ITSELF, """
        @contextlib.asynccontextmanager
        async def guarded():
            async with x:
                yield
        async def main():
            async with guarded(), guarded():
                pass
        own.run(main())
    """),
    "task_and_its_children": (ITSELF, """
        async def child():
            try:
                async with x:
                    pass
            except threading.Deadlock:
                sys.excepthook(*sys.exc_info())
        async def parent():
            async with own.TaskGroup() as group:
                group.create_task(child())
        async def main():
            async with x:
                await own.gather(own.sleep(0), parent())
        own.run(main())
    """),
    "blocked_loop": (ITSELF, """
        async def holds():
            async with x:
                await own.Event().wait()
        async def main():
            task = own.create_task(holds())
            while not x.locked():
                await own.sleep(0.01)
            threading.Lock(name="x").acquire()
        own.run(main())
    """),
}  # fmt: skip

NONE = {
    "timeout": """
        def work():
            with a:
                a.acquire(timeout=600)
        beside(work)
    """,
    "lock_as_a_signal": """
        beside(lambda: [a.acquire(), a.acquire()])
    """,
    "dispatcher": """
        beside(lambda: [permits.acquire() for _ in range(3)])
    """,
    "a_holder_that_works": """
        def work():
            with permits, permits:
                pass
        permits.acquire(), beside(work)
    """,
    "a_pool_that_acquires_for_others": """
        from concurrent.futures import ThreadPoolExecutor
        pools, locks = [ThreadPoolExecutor(1), ThreadPoolExecutor(1)], [a, threading.Lock(name="c")]
        for pool, lock in zip(pools, locks):
            pool.submit(lock.acquire).result()
        for pool, lock in zip(pools, reversed(locks)):
            pool.submit(lock.acquire)
    """,
    "holds_that_earlier_jobs_have_left": """
        from concurrent.futures import ThreadPoolExecutor
        def dependency(lock):
            with lock:
                yield
        def use(lock):
            with lock:
                pass
        kept = []
        for kind in threading.Lock, threading.Semaphore:
            locks = [kind(name=f"{kind.__name__} {number}") for number in range(4)]
            manager, generator = contextlib.contextmanager(dependency)(locks[2]), dependency(locks[3])
            jobs = locks[0].acquire, lambda: locks[1].acquire(), manager.__enter__, generator.__next__
            for lock, job in zip(locks, jobs):
                kept.append((pool := ThreadPoolExecutor(1), job))
                pool.submit(job).result()
                pool.submit(use, lock)
    """,
    "timeouts_of_other_libraries": """
        import functools, uvloop
        def twice(name):
            lock = asyncio.Lock(name=f"{name} {plain.get_ident()}")
            return both(lock, lock, own.Barrier(1))
        class Deadline:
            def __init__(self):
                self.task = own.current_task()
                own.get_running_loop().call_later(600, functools.partial(Deadline.expire, self))
            def expire(self):
                self.task.cancel()
        async def with_object():
            Deadline()
            await twice("object")
        async def with_closure():
            task = own.current_task()
            own.get_running_loop().call_later(600, lambda: task.cancel())
            await twice("closure")
        async def stacked():
            async with contextlib.AsyncExitStack() as stack:
                await stack.enter_async_context(own.timeout(600))
                await twice("stack")
        async def with_anyio():
            import anyio
            with anyio.move_on_after(600):
                async with anyio.create_task_group() as group:
                    group.start_soon(twice, "anyio's child")
                    await twice("anyio")
        async def with_argument():
            async with asyncio.Lock(name="argument") as _, asyncio.Lock(name="argument").within(600):
                pass
        async def main():
            await own.gather(with_object(), with_closure(), stacked(), with_anyio(), with_argument())
        beside(lambda: own.run(main())), beside(lambda: uvloop.run(main()))
    """,
    "shared_while_another_holds": """
        def work():
            for private in privates:
                private.acquire()
            there.wait(), time.sleep(600)
        def share(private):
            pickle.dumps(private)
            with private:
                pass
        privates = (lambda: [threading.Lock(), threading.Semaphore(1)])()
        beside(work), there.wait()
        for private in privates:
            beside(lambda private=private: share(private))
    """,
    "timeouts_of_tasks": """
        def twice(name):
            lock = asyncio.Lock(name=name)
            return both(lock, lock, own.Barrier(1))
        async def timed(work):
            async with own.timeout(600):
                await work
        async def grouped():
            async with own.TaskGroup() as group:
                group.create_task(twice("group"))
        @contextlib.asynccontextmanager
        async def deadline():
            async with own.timeout(600):
                yield
        async def helped():
            async with deadline():
                await twice("helper")
        async def stacked():
            async with contextlib.AsyncExitStack() as stack:
                await stack.enter_async_context(own.timeout(600))
                await twice("stack")
        async def main():
            own.get_running_loop().call_later(600, own.create_task(twice("call_later")).cancel)
            await own.gather(
                helped(),
                stacked(),
                own.wait([own.create_task(twice("wait"))], timeout=600),
                timed(twice("own")),
                timed(own.create_task(twice("task"))),
                timed(grouped()),
                own.wait_for(twice("wait_for"), 600),
                own.wait_for(own.gather(twice("gather")), 600),
            )
        beside(lambda: own.run(main()))
    """,
}

WITNESS = """
for name in ("first", "second"):  # two are found one after the other, so whatever began before would have been
    with contextlib.suppress(threading.Deadlock), threading.Lock(name=name), threading.Lock(name=name):
        pass
say("done")
os._exit(0)
"""

CROSSED = """
    import logging
    logging.basicConfig()
    with threading.Lock(name=sys.argv[1]):
        say("holds")
        told()
        with threading.Lock(name=sys.argv[2]):
            say("has both")
"""


@pytest.fixture(scope="module")
def group() -> Iterator[Cluster]:
    with Cluster(3, memory=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def running(group: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Program]]:
    texts = {name: textwrap.dedent(text) for name, (_, text) in DEADLOCKS.items()}
    texts |= {name: textwrap.dedent(text) + WITNESS for name, text in NONE.items()}
    environment = group.client_environment(DTHREADING_LEASE="600", DTHREADING_ON_DEADLOCK="raise")
    with Programs(environment | {"DTHREADING_NAMING": "auto"}, tmp_path_factory.mktemp("deadlocks")) as programs:
        yield {name: programs(COMMON + text, script=name, DTHREADING_NAMESPACE=name) for name, text in texts.items()}


@pytest.mark.parametrize("name", DEADLOCKS)
def test_deadlock_is_detected_and_raised(running: dict[str, Program], name: str) -> None:
    running[name].ends(says=(f"Deadlock {DEADLOCKS[name][0]}",), complains=None)


def test_deadlock_report_omits_thread_startup_frames(running: dict[str, Program]) -> None:
    until(lambda: running["join"].complaints().count("join.py:") == 2)
    assert "threading.py" not in running["join"].complaints()


@pytest.mark.parametrize(("name", "who"), [("join", "thread 'MainThread'"), ("tasks", "task 'Task-2'")])
def test_deadlock_report_names_thread_or_task(running: dict[str, Program], name: str, who: str) -> None:
    until(lambda: f"), {who}, waits in " in running[name].complaints())


@pytest.mark.parametrize("name", NONE)
def test_apparent_deadlock_keeps_waiting(running: dict[str, Program], name: str) -> None:
    running[name].ends(says=("done",), complains=None)
    waits = [line for line in running[name].complaints().splitlines() if " waits in " in line]
    assert all("'first'" in line or "'second'" in line for line in waits), waits


def test_deadlock_warns_once_in_both_processes_by_default(tmp_path: Path) -> None:
    """Raising is opt-in, and the other process continues when one is killed."""
    with temporary_home() as home, Programs(unconfigured_environment(home, PYTHONPATH=str(ROOT)), tmp_path) as programs:
        both = programs(CROSSED, "stock", "orders", script="mill"), programs(CROSSED, "orders", "stock", script="mill")
        for program in both:
            program.hears("holds")
        for program in both:
            program.tell()
        stands = len((tmp_path / "mill.py").read_text().splitlines()) - 1
        until(lambda: all(program.complaints().count(f"    at {tmp_path}/mill.py:{stands}\n") == 2 for program in both))
        both[0].kill()
        both[1].ends(says=("has both",), complains=f"WARNING:dthreading:deadlock: {TWO}")
        assert both[1].complaints().count("WARNING") == 1
