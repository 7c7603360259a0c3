# SPDX-License-Identifier: Apache-2.0
"""A program without threads forks without Python's warning, since our own threads pause for the fork."""

import signal
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.programs import PRELUDE, Group, Program, Programs

HELPERS = """
from dthreading._client.transport import runtime
from dthreading._client.process import fork_pause

fork_pause.PAUSE_S = fork_pause.BRIEF_S = 60  # a busy machine must not make a fork give up

def fork(work=int):
    if (child := os.fork()) == 0:
        work()
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0

def our_threads():
    return sorted(thread.name for thread in sys.modules["threading"].enumerate() if thread.name != "MainThread")
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, memory=True) as one:
        yield one


def strictly(start: Programs, lines: str, **environment: object) -> Program:
    """Starts a program in which each warning is an error."""
    return start(HELPERS + textwrap.dedent(lines), options=("-W", "error"), **environment)


def test_session_and_hold_outlast_many_forks(start: Programs) -> None:
    lines = """
        def try_lock():
            assert not lock.acquire(blocking=False)
        with (lock := threading.Lock(name="books")):
            before = runtime.client().session, lock.fence
            fork(try_lock)
            for _ in range(30):
                fork()
                assert our_threads() == ["dthreading-client"]
            say(before == (runtime.client().session, lock.fence))
    """
    strictly(start, lines).ends(says=("True",))


def test_parent_gives_a_kept_lock_to_its_child_without_making_a_call(start: Programs) -> None:
    lines = """
        from dthreading._client.locks import kept as keep_protocol
        from dthreading._client.locks import kept as kept_locks
        keep_protocol.IDLE_S = kept_locks.IDLE_S = kept_locks.GAP_S = 3600
        lock = threading.Lock(name="books")
        while lock.acquire() and not getattr(lock._dthreading_impl.holds.kept, "fence", 0):
            lock.release()
        lock.release()
        fork(lambda: say(lock.acquire()))
    """
    strictly(start, lines, DTHREADING_KEEP_LOCKS=None).ends(says=("True",))


def test_children_of_multiprocessing_get_a_private_queue(start: Programs) -> None:
    lines = """
        import multiprocessing
        results = queue.Queue(private=True)
        children = [multiprocessing.get_context("fork").Process(target=results.put, args=(n,)) for n in range(4)]
        for child in children:
            child.start()
        say(sorted(results.get() for _ in children))
        for child in children:
            child.join()
    """
    strictly(start, lines).ends(says=("[0, 1, 2, 3]",))


def test_threads_of_all_groups_pause_and_brief_threads_are_awaited(start: Programs) -> None:
    lines = """
        from dthreading._system.os_calls import run_in_thread
        other = threading.Group(os.environ["DTHREADING_SERVERS"].replace("127.0.0.1", "localhost"), namespace="other")
        with threading.Lock(name="books"), threading.Lock(name=other.name("shelves")):
            run_in_thread(time.sleep, 0.05)
            fork()
            say(our_threads().count("dthreading-client"))
    """
    strictly(start, lines).ends(says=("2",))


def test_signal_handler_forks_during_a_wait(start: Programs, group: Group) -> None:
    lines = """
        done = threading.Event(name="done")
        signal.signal(signal.SIGUSR1, lambda *_: fork(done.set))
        say(done.wait())
    """
    program = strictly(start, lines)
    group.until_waiting("done", 1)
    program.signal(signal.SIGUSR1)
    program.ends(says=("True",))


def test_fork_does_not_wait_for_an_unreachable_group(start: Programs, cluster: Cluster) -> None:
    lines = """
        with threading.Lock(name="books"):
            say("holds")
            told()
            fork()
            say("forked")
            told()
    """
    program = strictly(start, lines, DTHREADING_LEASE=600)
    program.hears("holds")
    (replica,) = cluster.nodes
    replica.process.send_signal(signal.SIGSTOP)
    try:
        program.tell()
        program.hears("forked")
    finally:
        replica.process.send_signal(signal.SIGCONT)
    program.tell()
    program.ends()


def test_call_in_a_fork_hook_restarts_the_thread(start: Programs) -> None:
    """The hook is registered before ours, so it runs in the parent while the thread is still paused."""
    lines = """
        with (lock := threading.Lock(name="books")):
            fork()
    """
    hook = "import os; os.register_at_fork(after_in_parent=lambda: say(our_threads(), lock.locked(), our_threads()))\n"
    program = start.run(["-W", "error", "-c", hook + PRELUDE + HELPERS + textwrap.dedent(lines)])
    program.ends(says=("[] True ['dthreading-client']",))


def test_failed_restart_is_a_lost_session(start: Programs, group: Group) -> None:
    lines = """
        from unittest import mock
        lock = threading.Lock(name="books")
        lock.acquire()
        with mock.patch("threading._start_joinable_thread", side_effect=RuntimeError("can't start new thread")):
            fork()
        say("forked")
        told()
        try:
            lock.release()
        except threading.LockLost:
            say("lost")
        with lock:
            say("holds again")
    """
    program = strictly(start, lines, DTHREADING_LEASE=600)
    program.hears("forked")
    group.until_free("books")
    program.tell()
    program.ends(says=("lost", "holds again"), complains="could not be restarted after a fork")


def test_program_with_a_thread_keeps_ours_and_gets_the_warning(start: Programs) -> None:
    lines = """
        import warnings
        with threading.Lock(name="books"), warnings.catch_warnings(record=True, action="always") as caught:
            threading.Thread(target=time.sleep, args=(600,), daemon=True).start()
            before = set(sys.modules["threading"].enumerate())
            fork()
            say(before == set(sys.modules["threading"].enumerate()), "multi-threaded" in str(caught[0].message))
    """
    strictly(start, lines).ends(says=("True True",))


def test_earlier_fork_hooks_find_no_signal_blocked(start: Programs) -> None:
    """A thread or process that such a hook starts would keep the mask, and so ignore `terminate()`."""
    lines = """
        signal.signal(signal.SIGTERM, lambda *_: None)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        with threading.Lock(name="books"):
            fork(lambda: say(masks))
            say(masks)
    """
    hook = """
        import os, signal
        masks = []
        def note_mask():
            masks.append(list(signal.pthread_sigmask(signal.SIG_BLOCK, ())))
        os.register_at_fork(after_in_parent=note_mask, after_in_child=note_mask)
    """
    source = textwrap.dedent(hook) + PRELUDE + HELPERS + textwrap.dedent(lines)
    start.run(["-W", "error", "-c", source]).ends(says=("[[]]", "[[]]"))


def test_thread_that_a_call_restarts_during_the_pause_is_paused_again(start: Programs) -> None:
    """A finalizer could make such a call."""
    lines = """
        with (lock := threading.Lock(name="books")):
            (thread,) = (each for each in sys.modules["threading"].enumerate() if each.name == "dthreading-client")
            pause = thread.pause
            thread.pause = lambda: (pause(), say(lock.locked()))
            fork()
            say(our_threads())
    """
    strictly(start, lines).ends(says=("True", "['dthreading-client']"))


def test_fork_waits_for_a_thread_that_only_the_system_still_counts(start: Programs) -> None:
    """A thread's local data is destroyed after `threading` has forgotten the thread."""
    lines = """
        from dthreading._system.os_calls import run_in_thread
        reading, writing = os.pipe()
        class Slow:
            def __del__(self):
                os.write(writing, b"!")
                time.sleep(0.1)
        local = threading.local()
        with threading.Lock(name="books"):
            run_in_thread(lambda: setattr(local, "slow", Slow()))
            os.read(reading, 1)
            say(our_threads())
            fork()
    """
    if not Path("/proc/self/task").exists():
        pytest.skip("only Linux lists the threads of a process")
    strictly(start, lines).ends(says=("['dthreading-client']",))


def test_fork_during_the_start_of_the_thread_leaves_a_thread(start: Programs) -> None:
    """A brief thread makes the first call. Its `start` returns only when the fork has paused the service thread."""
    lines = """
        from dthreading._system.os_calls import Thread
        has_started, has_paused = sys.modules["threading"].Event(), sys.modules["threading"].Event()
        def start_slowly(thread):
            del fork_pause.EndlessThread.start
            pause = thread.pause
            thread.pause = lambda: (pause(), has_paused.set(), starter.join())
            thread.start()
            has_started.set()
            has_paused.wait()
        fork_pause.EndlessThread.start = start_slowly
        fork_pause._wait_for_brief_threads = lambda: True  # as if the starter had begun after that wait
        starter = Thread(target=runtime.client()._service.thread.start, is_brief=True)
        starter.start()
        has_started.wait()
        fork()
        say(our_threads())
    """
    strictly(start, lines).ends(says=("['dthreading-client']",))
