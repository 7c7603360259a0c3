# SPDX-License-Identifier: Apache-2.0
"""Busy queues of the embedded group, with real processes and the real files of their shared call logs."""

import random
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.faults.nemesis.history_check import check_histories
from tests.scale import SCALE
from tests.system.programs import Program, Programs, end_embedded, temporary_home, unconfigured_environment, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has shared call logs")

COUNTING = """
    import collections
    from dthreading._client.transport import call_log

    records, write = collections.Counter(), call_log.os_write

    def count(descriptor, record):
        records[record[0]] += 1
        return write(descriptor, record)

    call_log.os_write = count

    def has_used_files():
        return all(records[kind] >= 50 for kind in kinds)
"""

BUSY = {
    "threads": """
    jobs, kinds = queue.Queue(), (call_log.PUT, call_log.GET, call_log.DONE)

    def work():
        while True:
            jobs.get()
            jobs.task_done()

    def step():
        for number in range(100):
            jobs.put(number)
        jobs.join()

    for _ in range(3):
        threading.Thread(target=work, daemon=True).start()
    """,
    "coroutines": """
    from dthreading import asyncio

    jobs, kinds = asyncio.Queue(8), (call_log.PUT, call_log.GET, call_log.DONE)

    async def work():
        for number in range(100):
            assert await jobs.get() == number
            jobs.task_done()

    async def both():
        await asyncio.gather(work(), *map(jobs.put, range(100)))

    def step():
        asyncio.run(both())
    """,
    "simple queue": """
    jobs, kinds = queue.SimpleQueue(), (call_log.PUT, call_log.GET)

    def step():
        for number in range(100):
            jobs.put(number)
        assert [jobs.get() for _ in range(100)] == list(range(100))
    """,
}

AGAIN_AND_AGAIN = """
    for _ in range(3):
        records.clear()
        while not has_used_files():
            step()
        say("used")
        told()
"""

CLIENT = """
    import itertools
    from dthreading.testing.history import History

    role, name = sys.argv[1:]
    kinds = (call_log.PUT,) if role == "producer" else (call_log.GET,)
    history = History(name, journal=f"{name}.journal")
    jobs = history.watch(queue.Queue(4, name="jobs", temporary=True), "jobs", made_with=(4,))
    for number in itertools.count():
        try:
            if role == "producer":
                jobs.put(f"{name} {number}", timeout=0.05)
            else:
                jobs.get(timeout=0.05)
                jobs.task_done()
        except queue.Empty, queue.Full, threading.GroupUnreachable:
            pass
        if has_used_files():
            records.clear()
            with open(f"{name}.progress", "a") as progress:
                progress.write(".")
"""


@pytest.fixture
def home() -> Iterator[Path]:
    with temporary_home() as folder:
        yield folder


@pytest.fixture
def programs(home: Path, tmp_path: Path) -> Iterator[Programs]:
    with Programs(unconfigured_environment(home, DTHREADING_LEASE="60"), tmp_path) as started:
        yield started


@pytest.mark.parametrize("users", BUSY)
def test_busy_queue_always_gets_its_file(programs: Programs, home: Path, users: str) -> None:
    """It gets one at first, after it has been idle, and after a kill of the replica."""
    program = programs(COUNTING + BUSY[users] + AGAIN_AND_AGAIN)
    program.hears("used")
    until(lambda: not list(home.glob(".local/state/dthreading/*/call-logs/*")))
    program.tell()
    program.hears("used")
    end_embedded(home, signal.SIGKILL)
    program.tell()
    program.hears("used")


def test_interrupt_while_an_ended_file_is_closed_reaches_the_program(programs: Programs, home: Path) -> None:
    """Python would ignore it if a finalizer closed the file."""
    lines = """
    def open_files():
        links = (f"/proc/self/fd/{number}" for number in os.listdir("/proc/self/fd"))
        return [link for link in links if "/call-logs/" in os.path.realpath(link)]

    while not (links := open_files()):
        step()
    say("used")
    sys.stdin.readline()

    def interrupt(*_):
        if not os.path.lexists(links[0]):
            raise KeyboardInterrupt

    sys.setprofile(interrupt)
    try:
        jobs.put(1)
    except KeyboardInterrupt:
        say("interrupted")
    """
    program = programs(COUNTING + BUSY["simple queue"] + lines)
    program.hears("used")
    until(lambda: not list(home.glob(".local/state/dthreading/*/call-logs/*")))
    program.tell()
    program.hears("interrupted")


def test_sentinel_does_not_overtake_a_task_whose_put_has_room(programs: Programs) -> None:
    script = """
    from dthreading import asyncio

    jobs, kinds, started = asyncio.Queue(), (call_log.PUT,), asyncio.Event()

    async def main():
        for _ in range(5):
            records.clear()
            while not has_used_files():
                await jobs.put(1)
                await jobs.get()
            started.set()  # the next put has to wait for the answer to this call
            put = asyncio.create_task(jobs.put("job"))
            await asyncio.sleep(0)
            jobs.put_nowait(None)
            await put
            assert [await jobs.get(), await jobs.get()] == ["job", None]

    asyncio.run(main())
    """
    programs(COUNTING + script).ends()


def test_history_is_linearizable_under_kills(programs: Programs, home: Path, tmp_path: Path) -> None:
    """Before each kill, a producer and a worker have made calls in files since the previous one."""
    rng = random.Random(1)
    clients: list[tuple[str, Program]] = []

    def start(role: str) -> tuple[str, Program]:
        return role, programs(COUNTING + CLIENT, role, f"{role}-{rng.getrandbits(32)}")

    def progress(role: str) -> int:
        return sum(path.stat().st_size for path in tmp_path.glob(f"{role}-*.progress"))

    def wait_for_progress() -> None:
        before = {role: progress(role) for role, _ in clients}
        until(lambda: all(progress(role) > count for role, count in before.items()))

    clients += map(start, ("producer", "producer", "worker", "worker"))
    for _ in range(SCALE):
        for victim in rng.sample([0, 2, None, None], 4):
            wait_for_progress()
            if victim is None:
                end_embedded(home, signal.SIGKILL)
            else:
                role, program = clients[victim]
                program.kill()
                clients[victim] = start(role)
    wait_for_progress()
    for _, program in clients:
        program.kill()
    result = check_histories(tmp_path)
    assert not result.faults, "\n".join(result.faults)
    assert not result.undecided
    assert result.calls > 500
