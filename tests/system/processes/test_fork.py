# SPDX-License-Identifier: Apache-2.0
"""Behaviour across fork(): what a child inherits from its parent, and which holds it must not release."""

import signal
import sys
from pathlib import Path

import pytest

from tests.system.programs import Group, Programs, end_embedded

QUIET = ("-W", "ignore::DeprecationWarning")
"""For the programs that have threads of their own when they fork, of which Python warns."""


def test_child_holds_no_lock_and_does_not_affect_parent(group: Group, start: Programs) -> None:
    program = start(
        """
        lock, rlock = threading.Lock(name="x"), threading.RLock(name="r")
        lock.acquire()
        rlock.acquire()
        fence = lock.fence
        child = os.fork()
        if not child:
            assert lock.fence is None
            assert lock.locked()
            assert not lock.acquire(blocking=False)
            assert not rlock._is_owned()
            assert not rlock.acquire(blocking=False)
            try:
                rlock.release()
            except RuntimeError:
                say("child")
            sys.exit(0)
        assert os.waitpid(child, 0)[1] == 0
        assert lock.fence == fence
        rlock.release()
        lock.release()
        say("parent")
    """,
    )
    program.ends(says=("child", "parent"))


@pytest.mark.parametrize("make", ["Lock()", "Condition(threading.Lock())"])
def test_child_leaving_parents_with_block_releases_nothing(group: Group, start: Programs, make: str) -> None:
    """The child of a fork under a lock calls `sys.exit()`, while the parent still holds the lock.

    A wait on a condition in the child must not release it either.
    """
    program = start(
        f"""
        lock = threading.{make}
        def forks(work):
            with lock:
                child = os.fork()
                if not child:
                    work()
                elif os.waitpid(child, 0)[1] == 0 and lock.locked() and lock.fence:
                    say("held")
            assert child, "the child was told nothing"
        def waits():
            try:
                getattr(lock, "wait", lambda _: None)(0)
            except RuntimeError:
                pass
            sys.exit()
        forks(waits)
        try:
            forks(lambda: None)
        except threading.LockLost:
            sys.exit()
        say("parent")
    """,
    )
    program.ends(says=("held", "held", "parent"), complains="this process was forked")


@pytest.mark.parametrize("make", ["Lock()", "Semaphore()"])
def test_child_cannot_free_private_lock_held_in_threaded_parent(group: Group, start: Programs, make: str) -> None:
    """The lock is shared at the fork, and its holding thread is unknown: it may be the one that forks."""
    program = start(
        f"""
        os.environ["DTHREADING_NAMING"] = "auto"
        import threading as plain
        def main():
            lock = threading.{make}
            plain.Thread(target=plain.Event().wait, daemon=True).start()
            lock.acquire()
            if not (child := os.fork()):
                try:
                    lock.release()
                except threading.LockLost:
                    say("refused")
                os._exit(0)
            os.waitpid(child, 0)
            say(lock.acquire(blocking=False))
        main()
    """,
        options=QUIET,
    )
    program.ends(says=("refused", "False"))


@pytest.mark.parametrize(
    "make", ["Lock()", "RLock()", "Lock(name='x')", "RLock(name='x')", "Condition()", "Semaphore()"]
)
def test_fork_hooks_may_hold_lock_around_fork(group: Group, start: Programs, make: str) -> None:
    """They release it in both processes, as with `threading`.

    In the child that does nothing and is no error: the parent still holds the lock, and the child may acquire it next.
    """
    program = start(
        f"""
        os.environ["DTHREADING_NAMING"] = "auto"
        class State:
            def __init__(self):
                self.lock = threading.{make}
                os.register_at_fork(
                    before=self.lock.acquire,
                    after_in_child=lambda: self.lock.release(),
                    after_in_parent=self.lock.release,
                )
                os.register_at_fork(after_in_child=lambda: say(getattr(self.lock, "fence", None)))
        state, first = State(), os.getpid()
        for _ in range(2):
            child = os.fork()
            with state.lock:
                pass
            if child:
                assert os.waitpid(child, 0)[1] == 0
        assert first != os.getpid() or getattr(state.lock, "_value", 1) == 1
        say("end")
    """,
    )
    program.ends(says=("None", "None", "end", "end", "None", "end", "end"))


def test_child_fork_hook_may_signal_parent(group: Group, start: Programs) -> None:
    """This works repeatedly: the parent's taking the first signal does not make the second one the parent's."""
    program = start(
        """
        started = threading.Semaphore(0)
        os.register_at_fork(after_in_child=started.release)
        for _ in range(2):
            if not os.fork():
                os._exit(0)
            os.wait()
            say(started.acquire(blocking=False))
    """,
    )
    program.ends(says=("True", "True"))


@pytest.mark.parametrize("arguments", ["", "name='of a handler'"])
def test_child_reinitializing_logging_locks_keeps_parents_holds(group: Group, start: Programs, arguments: str) -> None:
    """`logging` does this first, because it was imported before dthreading and so its hooks run earlier."""
    program = start(
        f"""
        import logging
        os.environ["DTHREADING_NAMING"] = "auto"
        class Handler(logging.Handler):
            def createLock(self):
                self.lock = threading.RLock({arguments})
                logging._register_at_fork_reinit_lock(self)
        handler = Handler()
        with handler.lock:
            fence = handler.lock.fence
            for _ in range(2):
                if not os.fork():
                    os._exit(0)
                os.wait()
            if not os.fork():
                os._exit({bool(arguments)} is handler.lock.acquire(blocking=False))
            say(os.wait()[1], handler.lock.fence == fence)
    """,
    )
    program.ends(says=("0 True",))


def test_lock_in_childs_first_fork_hook_uses_own_session(group: Group, start: Programs) -> None:
    """Using the parent's connection would cost the parent its session."""
    program = start(
        """
        import logging
        from dthreading._client.transport import runtime
        lock, other = threading.Lock(name="x"), threading.Lock(name="y")
        class Handler(logging.Handler):
            def _at_fork_reinit(self):
                say(lock.acquire(blocking=False), other.acquire(blocking=False))
        handler = Handler()
        with lock:
            session, fence = runtime.client().session, lock.fence
            for _ in range(3):
                if not os.fork():
                    other.release()
                    os._exit(0)
                say(os.wait()[1])
            assert other.acquire(timeout=30)
            say(runtime.client().session == session, lock.fence == fence)
    """,
    )
    program.ends(says=(*("False True", "0") * 3, "True True"))


@pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])
def test_child_leaving_parents_with_block_releases_no_permit(group: Group, start: Programs, kind: str) -> None:
    """The permit belongs to the parent, which is still using it. A permit that the child acquires is released."""
    program = start(
        f"""
        permits = threading.{kind}(2)
        try:
            with permits:
                child = os.fork()
                if child:
                    assert os.waitpid(child, 0)[1] == 0
                    say("of two", permits._value)
        except threading.LockLost:
            with permits:
                say("the child takes", permits._value)
            sys.exit()
        assert child, "the child was told nothing"
        say("parent", permits._value)
    """,
    )
    program.ends(says=("the child takes 0", "of two 1", "parent 2"))


@pytest.mark.parametrize("kind", ["Lock", "RLock", "Semaphore", "BoundedSemaphore"])
@pytest.mark.parametrize("uses", [False, True])
def test_child_running_parents_finally_releases_nothing(group: Group, start: Programs, kind: str, uses: bool) -> None:
    """The child is forked between `acquire()` and `finally: release()`, and exits while the parent is still working.

    The same holds if the child has acquired it in between.
    """
    program = start(
        f"""
        made, had, again = threading.{kind}(name="x"), threading.Event(name="had"), threading.Event(name="again")
        made.acquire()
        try:
            child = os.fork()
            if not child:
                if {uses}:
                    with made:
                        had.set()
                    again.wait()
                sys.exit()
            if {uses}:
                made.release()
                had.wait()
                made.acquire()
                again.set()
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
            other = os.fork()
            if not other:
                os._exit(made.acquire(blocking=False))
            say("free" if os.waitpid(other, 0)[1] else "held")
        finally:
            try:
                made.release()
            except threading.LockLost as error:
                assert "this process was forked" in str(error)
                os._exit(7)
    """,
    )
    program.ends(says=("held",))


@pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])
def test_child_may_release_permit_parent_acquired_for_it(group: Group, start: Programs, kind: str) -> None:
    """This is the common way to limit the number of processes. Such a child does not unwind its parent's stack."""
    program = start(
        f"""
        import multiprocessing
        def work(permits):
            permits.release()
        def main():
            permits, context = threading.{kind}(2), multiprocessing.get_context("fork")
            jobs = []
            for _ in range(6):
                permits.acquire()
                jobs.append(context.Process(target=work, args=(permits,)))
                jobs[-1].start()
            for job in jobs:
                job.join()
            say(permits._value, {{job.exitcode for job in jobs}})
        main()
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("2 {0}",))


def test_child_may_release_semaphore_with_initial_value_zero(group: Group, start: Programs) -> None:
    """A semaphore that starts at zero counts items, which any process may produce, including a consumer's child."""
    program = start(
        """
        made = threading.Semaphore(0)
        made.release()
        for _ in range(3):
            made.acquire()
            if not os.fork():
                made.release()
                os._exit(0)
            os.wait()
        say(made._value)
    """,
    )
    program.ends(says=("1",))


def test_child_acquires_lock_released_by_parent(group: Group, start: Programs) -> None:
    program = start(
        """
        lock = threading.Lock(name="x")
        lock.acquire()
        if os.fork():
            say("parent", told())
            lock.release()
            assert os.wait()[1] == 0
        else:
            lock.acquire()
            say("child")
            lock.release()
    """,
    )
    group.until_waiting("x", 1)
    program.tell("releases")
    program.ends(says=("parent releases", "child"))


def test_child_death_does_not_end_parents_session(group: Group, start: Programs) -> None:
    """The child has a copy of the connection, whose closing must not end the parent's session."""
    program = start(
        """
        lock = threading.Lock(name="x")
        lock.acquire()
        for end in (lambda: os._exit(0), lambda: os.kill(os.getpid(), signal.SIGKILL), lambda: sys.exit(0)):
            for uses in (False, True):
                child = os.fork()
                if not child:
                    if uses:
                        lock.locked()
                    end()
                os.waitpid(child, 0)
        assert lock.fence
        lock.release()
        say("kept")
    """,
    )
    program.ends(says=("kept",))


@pytest.mark.parametrize("end", ["os._exit(0)", "os.kill(os.getpid(), signal.SIGTERM)"])
@pytest.mark.parametrize("kind", ["Queue", "SimpleQueue"])
def test_job_is_done_once_when_child_exits_abruptly(group: Group, start: Programs, kind: str, end: str) -> None:
    """Each job has a child that gets it, does it, and exits without another message to the group."""
    program = start(
        f"""
        jobs = queue.{kind}(name="jobs")
        for number in range(3):
            jobs.put(number)
        for _ in range(3):
            child = os.fork()
            if not child:
                say("does", jobs.get())
                {end}
            os.waitpid(child, 0)
        told()
        say(jobs.qsize(), "came back")
    """,
    )
    program.hears("does 0", "does 1", "does 2")
    group.until(lambda: group.row("jobs")["attached"] <= 1)  # the children's sessions are over
    program.tell()
    program.ends(says=("0 came back",))


def test_fork_while_other_threads_are_in_calls(group: Group, start: Programs) -> None:
    """One thread waits and others are busy. The child can call immediately, independently of them."""
    program = start(
        """
        import threading as plain
        lock, items = threading.Lock(name="x"), queue.Queue(name="q")
        stop = plain.Event()
        def busy():
            while not stop.is_set():
                items.put(b"." * 500)
                items.get()
                items.task_done()
        def wait():
            with lock:
                pass
        lock.acquire()
        threads = [threading.Thread(target=busy) for _ in range(3)] + [threading.Thread(target=wait)]
        for thread in threads: thread.start()
        for _ in range(8):
            child = os.fork()
            if not child:
                assert not lock.acquire(blocking=False)
                with threading.Lock(name="child"):
                    pass
                os._exit(7)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
        stop.set()
        lock.release()
        for thread in threads: thread.join()
        assert items.empty()
        say("done")
    """,
        options=QUIET,
    )
    program.ends(says=("done",))


def test_sigchld_handler_may_call_during_another_call(group: Group, start: Programs) -> None:
    """SIGCHLD handlers run in the middle of calls, and make calls of their own."""
    program = start(
        """
        dead = queue.SimpleQueue(name="dead")
        lock = threading.Lock(name="x")
        def reap(*_):
            while True:
                try:
                    pid, status = os.waitpid(-1, os.WNOHANG)
                except ChildProcessError:
                    return
                if not pid:
                    return
                dead.put(status)
        signal.signal(signal.SIGCHLD, reap)
        for _ in range(20):
            if not os.fork():
                os._exit(0)
            with lock:
                pass
        assert [dead.get() for _ in range(20)] == [0] * 20
        say("reaped")
    """,
    )
    program.ends(says=("reaped",))
    assert signal.SIGCHLD


@pytest.mark.parametrize("fork", ["multiprocessing", "os.fork"])
@pytest.mark.parametrize("where", ["servers", "nothing configured"])
def test_parent_sees_items_of_exited_child(
    group: Group, start: Programs, tmp_path: Path, fork: str, where: str
) -> None:
    """With `Process(target=work, args=(results,))`, join and get, the parent first uses the queue after the child's
    exit.
    """
    nothing = {"DTHREADING_SERVERS": None, "DTHREADING_SECRET_FILE": None, "XDG_STATE_HOME": str(tmp_path / "state")}
    program = start(
        f"""
        import multiprocessing
        def work(results, finished):
            results.put("result")
            finished.set()
        def main():
            results, finished = queue.Queue(), threading.Event()
            if {fork == "os.fork"}:
                child = os.fork()
                if not child:
                    work(results, finished)
                    sys.exit()
                os.waitpid(child, 0)
            else:
                child = multiprocessing.get_context("fork").Process(target=work, args=(results, finished))
                child.start()
                child.join()
            say(finished.is_set(), results.get(timeout=20))
        main()
    """,
        DTHREADING_NAMING="auto",
        **(nothing if where == "nothing configured" else {}),
    )
    try:
        program.ends(says=("True result",))
    finally:
        end_embedded(tmp_path)


@pytest.mark.parametrize("used", [True, False])
def test_daemonized_child_keeps_objects_after_parent_exits(group: Group, start: Programs, used: bool) -> None:
    """After the fork the parent exits, so only the daemon has these objects, and no other process can get them."""
    program = start(
        f"""
        class Daemon:
            def __init__(self):
                self.lock, self.items = threading.RLock(), queue.Queue()
        daemon = Daemon()
        if {used}:
            with daemon.lock:
                assert daemon.items.empty()
        if os.fork():
            os._exit(0) if {used} else sys.exit(0)
        os.setsid()
        told()
        with daemon.lock:
            daemon.items.put("works")
        say(daemon.items.get())
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends()
    if sys.platform == "linux":  # elsewhere the fork has moved the queue to the group
        group.until(lambda: not group.rows())
    program.tell()
    program.hears("works")


def test_strict_naming_applies_after_fork(start: Programs) -> None:
    program = start(
        """
        def make(lock):
            if not os.fork():
                os._exit(0)
            os.wait()
            try:
                lock.acquire()
            except threading.AmbiguousName:
                say("ambiguous")
        make(threading.Lock())
    """,
        DTHREADING_NAMING="strict",
    )
    program.ends(says=("ambiguous",))


def test_fork_with_unreachable_group_has_bounded_delay(group: Group, start: Programs) -> None:
    program = start(
        """
        def main():
            results, done = queue.Queue(), threading.Event()
            if not os.fork():
                os._exit(3)
            say(os.waitstatus_to_exitcode(os.wait()[1]))
        told()
        main()
    """,
        DTHREADING_NAMING="auto",
        DTHREADING_PATIENCE="0.2",
    )
    group.cluster.kill()
    program.tell()
    program.ends(says=("3",), complains="before a fork")


def test_child_writes_inserted_list_after_fork_during_write_of_another_thread(group: Group, start: Programs) -> None:
    program = start(
        """
        from threading import Event, Thread
        is_writing, may_finish = Event(), Event()
        class Slow:
            def __reduce__(self):
                is_writing.set()
                may_finish.wait()
                return int, ()
        # Hooks run in reverse order, so this one follows that of the containers, which waits for writes.
        assert "dthreading._client.containers.nested_values.write_back" not in sys.modules
        os.register_at_fork(before=lambda: (writer.start(), is_writing.wait()))
        jobs = threading.Dict(job={}, name="jobs")
        job = jobs["job"]
        log = job["log"] = []
        writer = Thread(target=job.update, args=({"n": Slow()},))
        if not os.fork():
            job.get("log").append(1)
            say(jobs.copy()["job"]["log"])
            os._exit(0)
        os.wait()
        may_finish.set()
        writer.join()
    """,
        options=QUIET,
    )
    program.ends(says=("[1]",))
