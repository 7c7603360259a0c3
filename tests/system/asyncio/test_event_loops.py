# SPDX-License-Identifier: Apache-2.0
"""asyncio programs against real replicas: different event loops, loop shutdown, and group failures."""

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster import ROOT, Cluster
from tests.system.programs import Group, Programs, state_of, temporary_home, unconfigured_environment, until

PATIENT = {"DTHREADING_LEASE": 120, "DTHREADING_PATIENCE": 240, "DTHREADING_NAMING": "auto"}
"""Timeouts that are long enough for any busy machine."""

HEAD = f"""
        import dthreading.asyncio as asyncio
        sys.path.append({str(ROOT)!r})
        from tests.dthreading.asyncio.random_cancellation import Rounds, upgraded
"""

CANCELLING = f"""{HEAD}
        import random, uvloop

        async def main(rounds):
            await upgraded()
            say("begun")
            while rounds.seen["cancelled"] < 400:
                await rounds.one()
            assert not rounds.seen["void"]

        run = uvloop.run if sys.argv[1] == "uvloop" else asyncio.run
        run(main(Rounds(sys.argv[1], random.Random(sys.argv[1]), 0.002, time.sleep)))
"""


def test_random_cancellations_leak_nothing(group: Group, start: Programs) -> None:
    """This runs on asyncio's loop and on uvloop, while the leader is killed."""
    programs = [start(CANCELLING, loop, **PATIENT) for loop in ("asyncio", "uvloop")]
    for program in programs:
        program.hears("begun")
    group.cluster.leader().kill()
    for program in programs:
        program.ends(complains=None)


def test_waiting_tasks_do_not_block_release(start: Programs) -> None:
    """There are more tasks than an executor has threads, in several loops, both concurrent and consecutive."""
    lines = f"""{HEAD}
        lock = asyncio.Lock()
        inside, served = [], []

        async def request():
            async with lock:
                inside.append(None)
                await asyncio.sleep(0)
                served.append(len(inside))
                inside.pop()

        async def requests():
            await asyncio.gather(*(request() for _ in range(50)))

        def runs():
            for _ in range(2):
                asyncio.run(requests())

        threads = [threading.Thread(target=runs) for _ in range(3)]
        [thread.start() for thread in threads], [thread.join() for thread in threads]
        say(len(served), max(served))
    """
    start(lines, **PATIENT).ends(says=("300 1",))


def test_last_request_is_sent_though_loop_closes(tmp_path: Path) -> None:
    """The loop is closed immediately, and the program first has to start its group."""
    lines = f"""{HEAD}
        async def main():
            event = asyncio.Event(name="done")
            if sys.argv[1] == "sets":
                event.set(), event.clear(), event.set()
            else:
                say(event.is_set())

        asyncio.run(main())
    """
    with temporary_home() as home, Programs(unconfigured_environment(home), tmp_path) as start:
        start(lines, "sets", **PATIENT).ends()
        start(lines, "asks", **PATIENT).ends(says=("True",))


def test_requests_are_sent_while_loop_is_blocked(group: Group, start: Programs) -> None:
    """This includes the last of many requests."""
    lines = f"""{HEAD}
        async def main():
            permits = asyncio.Semaphore(0, name="permits")
            await permits.release()
            for _ in range(99):
                permits.release()
            told()

        asyncio.run(main())
    """
    program = start(lines, **PATIENT)
    group.until(lambda: group.row("permits").get("value") == 100)
    program.tell()
    program.ends()


def test_why_shows_stacks_of_tasks(start: Programs) -> None:
    """It shows both the holder and the waiter."""
    lines = f"""{HEAD}
        async def main():
            lock = asyncio.Lock(name="lock")
            async with lock:
                say(sys._getframe().f_lineno + 1)
                await asyncio.create_task(wait(lock))

        async def wait(lock):
            say(sys._getframe().f_lineno + 1)
            await lock.acquire()

        asyncio.run(main())
    """
    program = start(lines, **PATIENT)
    places = [f"program.py:{program.hears()}" for _ in range(2)]
    command = [sys.executable, "-m", "dthreading.commands", "why", "lock"]

    def is_told() -> bool:
        told = subprocess.run(command, env=start.environment, capture_output=True, text=True, check=False).stdout
        return all(place in told for place in places)

    until(is_told)


def test_ctrl_c_cancels_waiting_tasks(group: Group, start: Programs) -> None:
    """A cancelled party leaves its barrier unbroken."""
    lines = f"""{HEAD}
        async def main():
            await upgraded()
            await asyncio.gather(asyncio.Barrier(2, name="barrier").wait(), asyncio.Queue(name="queue").get())

        try:
            asyncio.run(main())
        except KeyboardInterrupt:
            barrier = asyncio.Barrier(2, name="barrier")
            say(barrier.broken, barrier.n_waiting)
    """
    program = start(lines, **PATIENT)
    group.until_waiting("barrier", 1)
    group.until_waiting("queue", 1)
    program.signal(signal.SIGINT)
    program.ends(says=("False 0",))


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_private_queue_is_passed_to_process_pool(start: Programs, method: str) -> None:
    """Meanwhile the parent waits on the queue, holds a lock, and has another task waiting for that lock."""
    lines = f"""{HEAD}
        import multiprocessing
        from concurrent.futures import ProcessPoolExecutor

        lock = asyncio.Lock(name="lock")

        def child(results):
            async def main():
                try:
                    lock.release()
                except RuntimeError:
                    await results.put("it is the parent's")
            asyncio.run(main())

        async def main():
            results = asyncio.Queue()
            with ProcessPoolExecutor(1, multiprocessing.get_context(sys.argv[1])) as pool:
                async with lock:
                    waiting = asyncio.create_task(lock.acquire())
                    work = asyncio.get_running_loop().run_in_executor(pool, child, results)
                    say(await results.get())
                    await work
                    assert not waiting.done()
                await waiting

        if __name__ == "__main__":
            asyncio.run(main())
    """
    start(lines, method, options=("-Wignore::DeprecationWarning",), **PATIENT).ends(says=("it is the parent's",))


def test_forked_child_does_not_release_parents_permit(start: Programs) -> None:
    """The child reaches the end of the parent's block."""
    lines = f"""{HEAD}
        async def main():
            permits = asyncio.Semaphore(1, name="permits")
            try:
                async with permits:
                    if os.fork():
                        os.wait()
                        say(permits.locked())
                        return
            except threading.LockLost:
                say("the parent's")
            os._exit(0)

        asyncio.run(main())
    """
    start(lines, **PATIENT).ends(says=("the parent's", "True"))


@pytest.mark.parametrize("way", ["awaited", "in a task of its own"])
def test_uvloop_subprocess_does_not_share_private_objects(start: Programs, way: str) -> None:
    """uvloop runs the fork hooks to start a subprocess. A real fork under uvloop still shares objects."""
    lines = f"""{HEAD}
        import uvloop

        async def main():
            event = threading.Event()
            begun = asyncio.get_running_loop().subprocess_exec(asyncio.SubprocessProtocol, "true")
            transport, _ = await (begun if sys.argv[1] == "awaited" else asyncio.ensure_future(begun))
            transport.close()
            say(event._dthreading_impl.is_local)
            if not os.fork():
                os._exit(0)
            say(event._dthreading_impl.is_local)

        uvloop.run(main())
    """
    start(lines, way, options=("-Wignore",), **PATIENT).ends(says=("True", "False"), complains=None)


def test_unreachable_group_does_not_block_loop(tmp_path: Path) -> None:
    """Awaited calls can be cancelled, synchronous ones give up, and sent requests take effect when it is back."""
    lines = f"""{HEAD}
        from dthreading._client.transport import event_loops
        event_loops.BLOCK_MAX_S = 1.0

        async def main():
            event, jobs, lock = asyncio.Event(name="event"), asyncio.Queue(name="jobs"), asyncio.Lock(name="lock")
            await upgraded()
            await jobs.put("first")
            say("connected"), told()
            said = event.set()
            for call in lock.acquire(), jobs.get(), jobs.put("second"):
                try:
                    await asyncio.wait_for(call, 0.01)
                except TimeoutError:
                    say("in vain")
            for call in event.is_set, jobs.get_nowait, lambda: asyncio.Queue(name="other").put_nowait(1):
                try:
                    call()
                except threading.DThreadingError as error:
                    say(type(error).__name__, "an event loop is not held up" in str(error))
            await said
            say(*await asyncio.to_thread(lambda: (event.is_set(), lock.locked(), jobs.get_nowait(), jobs.qsize())))

        asyncio.run(main())
    """
    with Cluster(1, memory=True) as cluster, Programs(cluster.client_environment(), tmp_path) as start:
        (replica,) = cluster.nodes
        program = start(lines, DTHREADING_LEASE=120)
        program.hears("connected")
        replica.signal(signal.SIGSTOP)
        until(lambda: state_of(replica.process.pid) == "T")
        program.tell()
        program.hears(*["in vain"] * 3, *["GroupUnreachable True"] * 2, "OutcomeUnknown True")
        replica.signal(signal.SIGCONT)
        program.ends(says=("True False first 0",), complains=None)


def test_unsent_request_is_abandoned_after_lease(tmp_path: Path, nobody: str) -> None:
    """An awaiting task gets an error. Otherwise the failure is logged, and the process can exit."""
    lines = f"""{HEAD}
        async def main():
            try:
                await asyncio.Event(name="awaited").set()
            except threading.GroupUnreachable:
                say("unreachable")
            asyncio.Event(name="left").set()

        asyncio.run(main())
    """
    with Cluster(1, memory=True) as cluster, Programs(cluster.client_environment(), tmp_path) as start:
        program = start(lines, DTHREADING_SERVERS=nobody, DTHREADING_LEASE=1)
        program.ends(says=("unreachable",), complains="set of Event 'left'")


def test_fork_keeps_private_object_in_program_that_uses_only_asyncio(start: Programs) -> None:
    """No class of the threads is imported here, so the shared objects of asyncio must install the fork hooks."""
    lines = """if True:
        import gc, os
        import dthreading.asyncio as asyncio

        async def use(lock):
            async with lock.writer:
                pass

        lock = asyncio.ReadWriteLock(private=True)
        asyncio.run(use(lock))
        reading, writing = os.pipe()
        if os.fork() == 0:
            os.read(reading, 1)
            asyncio.run(use(lock))
            print("the child has used it", flush=True)
            os._exit(0)
        del lock
        gc.collect()
        for name in "first", "second":  # these calls follow the one that would drop the lock
            asyncio.run(use(asyncio.ReadWriteLock(name=name)))
        os.write(writing, b".")
        os.wait()
    """
    start.run(["-c", lines], **PATIENT).ends(says=("the child has used it",))


def test_import_loads_few_modules(start: Programs) -> None:
    """Private objects load none of the modules that a call needs."""
    lines = """if True:
        import asyncio, sys
        before = set(sys.modules)
        import dthreading.asyncio
        # What explains a failed late import has to be loaded before an install.
        explaining = {"dthreading._system.modules", "dthreading._system.modules.installation", "gc"}
        # A program may start children before it makes an object, and they need its settings.
        for_children = {f"dthreading._client{name}" for name in ("", ".settings", ".settings.child_processes")}
        assert len(set(sys.modules) - before - explaining - for_children) <= 12, set(sys.modules) - before
        (lambda: dthreading.asyncio.Queue())()
        assert "dthreading._client.transport.client" not in sys.modules
    """
    start.run(["-c", lines], **PATIENT).ends()
