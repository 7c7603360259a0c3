# SPDX-License-Identifier: Apache-2.0
"""A process that forks under a hold, and exits with it: it fails if its child runs on, and only then."""

import textwrap

import pytest

from tests.system.programs import PATIENCE_S, Program, Programs

HEAD = """
import atexit, multiprocessing, subprocess
import dthreading.asyncio as asyncio
lock = threading.Lock(name="collector")

def fork(prepare=lambda: None):
    '''Forks a child, which runs until the test closes the standard input. Returns once it is prepared.'''
    ready, is_ready = os.pipe()
    if not os.fork():
        prepare()
        os.closerange(is_ready, is_ready + 1)
        os.read(0, 1)
        os._exit(0)
    os.close(is_ready)
    os.read(ready, 1)

def fork_again():
    if os.fork():
        os._exit(0)

def close_all():
    os.closerange(20, 2048)
"""


def run(start: Programs, text: str) -> Program:
    return start(
        HEAD + textwrap.dedent(text),
        PYTHONWARNINGS="ignore::DeprecationWarning",
        DTHREADING_KEEP_LOCKS="1",
        DTHREADING_PATIENCE=PATIENCE_S,  # for so long a fork waits to share a private lock
    )


@pytest.mark.parametrize(
    "text",
    [
        "lock.acquire(); fork()",
        "lock.acquire(); fork(fork_again); os.wait()",
        "lock.acquire(); fork(close_all)",
        "lock.acquire(); fork(lambda: (fork_again(), close_all())); os.wait()",
        "threading.RLock(name='collector').acquire(); fork()",
        "threading.Semaphore(2, name='collector').acquire(); fork()",
        "for _ in range(500): lock.acquire(), lock.release()\nlock.acquire(); fork()",
        "async def main(): await asyncio.Lock(name='collector').acquire(); fork()\nasyncio.run(main())",
    ],
    ids=["once", "twice", "closing", "twice and closing", "RLock", "permit", "kept", "coroutine"],
)
def test_parent_that_leaves_its_child_without_the_hold_fails(start: Programs, text: str) -> None:
    run(start, text).ends(1, complains="acquire after the fork")


def test_failing_parent_runs_its_exit_handlers_and_flushes_its_files(start: Programs) -> None:
    text = """
        lock.acquire()
        atexit.register(print, "handled")
        fork()
        pid_file = open("pid", "w")
        pid_file.write("1")
    """
    run(start, text).ends(1, says=("handled",), complains="'collector'")
    assert (start.folder / "pid").read_text() == "1"


@pytest.mark.parametrize(
    "text",
    [
        "with lock: fork()",
        "fork(); lock.acquire()",
        "lock.acquire(); fork(); lock.release(); lock.acquire()",
        "lock.acquire(); atexit.register(lock.release); fork()",
        "fork(); lock.acquire(); fork(lambda: os._exit(0)); os.wait()",
        "lock.acquire(); fork(sys.exit); assert os.wait()[1] == 0",
        "own = threading.Lock(private=True); own.acquire(); fork()",
        "lock.acquire(); pool = multiprocessing.get_context('fork').Pool(1); pool.apply_async(time.sleep, [600])",
        "lock.acquire(); cat = subprocess.Popen(['cat'], preexec_fn=os.setsid)",
    ],
    ids=["released", "before", "another hold", "at exit", "child has ended", "child exits", "private", "pool", "exec"],
)
def test_other_parents_exit_normally(start: Programs, text: str) -> None:
    run(start, text).ends()


def test_forks_under_holds_leave_no_descriptors(start: Programs) -> None:
    text = """
        counts = set()
        for _ in range(5):
            with lock:
                os.waitpid(os.fork() or os._exit(0), 0)
            counts.add(len(os.listdir("/proc/self/fd")))
        say(len(counts))
    """
    run(start, text).ends(says=("1",))
