# SPDX-License-Identifier: Apache-2.0
"""Private objects in real processes, with and without a fork."""

import functools
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.system.programs import Group, Program, Programs, end_embedded

Start = Callable[..., Program]


@pytest.fixture
def start_lender(start: Programs, tmp_path: Path) -> Iterator[Start]:
    """Starts a program whose forks leave its queues private. Outside Linux, that is one with nothing configured."""
    if sys.platform == "linux":
        yield start
        return
    yield functools.partial(
        start, DTHREADING_SERVERS=None, DTHREADING_SECRET_FILE=None, XDG_STATE_HOME=str(tmp_path / "state")
    )
    end_embedded(tmp_path)


def test_fork_with_private_locks_needs_no_group(group: Group, start: Programs) -> None:
    """A single-threaded process still has one thread at the fork, or CPython would warn.

    Both sides then share the locks.
    """
    program = start(
        """
        from dthreading._client.transport import runtime
        def main():
            free, used = threading.Lock(), threading.RLock()
            with used:
                pass
            told, end = os.pipe(), os.pipe()
            if not os.fork():
                os.close(end[1])
                with free, used:
                    os.write(told[1], b"x")
                    os.read(end[0], 1)
                os._exit(0)
            say(sys.modules["threading"].active_count(), runtime._clients)
            os.read(told[0], 1)
            say(free.acquire(False), used.acquire(timeout=0.1), free.locked())
            os.close(end[1])
            say(free.acquire(), used.acquire())
        main()
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("1 {}", "False False True", "True True"))


def test_unpicklable_queue_stays_with_parent_after_fork(start_lender: Start) -> None:
    """The fork succeeds. Queues that can be sent are shared with all their items."""
    program = start_lender(
        """
        def main():
            kept, shared = queue.Queue(), queue.Queue()
            kept.put(lambda: "kept")
            shared.put("first")
            shared.put("second")
            shared.get()
            if not os.fork():
                shared.put("by the child")
                try:
                    kept.get(block=False)
                except TypeError as error:
                    say(error)
                os._exit(0)
            os.wait()
            say(kept.get()(), shared.get(), shared.get(), shared.unfinished_tasks)
        main()
    """,
        DTHREADING_NAMING="auto",
    )
    assert "could not be shared with the parent process: a function cannot be put" in program.hears()
    program.ends(says=("kept second by the child 3",))


def test_fork_alone_leaves_queues_private(start_lender: Start) -> None:
    """They still return the identical objects, and the process has no session."""
    program = start_lender(
        """
        import multiprocessing
        from dthreading._client.transport import runtime
        def main():
            queues, item = [queue.Queue(), queue.LifoQueue(), queue.SimpleQueue()], lambda: None
            queues[0].put(item)
            with multiprocessing.get_context("fork").Pool(1) as pool:
                pool.map(abs, [-1])
            for one in queues:
                one.put(item)
            say(all(one.get() is item for one in queues), runtime.has_group())
        main()
    """,
        options=("-W", "ignore::DeprecationWarning"),
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("True False",))


def test_descendants_share_queue_that_parent_changed_and_dropped(start_lender: Start) -> None:
    """The first user is a grandchild."""
    program = start_lender(
        """
        import gc
        def main():
            jobs, results, go = queue.PriorityQueue(), queue.SimpleQueue(), os.pipe()
            jobs.put(2)
            if not os.fork():
                os.read(go[0], 1)
                if not os.fork():
                    with jobs.task() as job:
                        results.put(job)
                    jobs.qsize()
                    os._exit(0)
                os.wait()
                results.put((jobs.get(), jobs.maxsize))
                os._exit(0)
            jobs.put(1)
            jobs.maxsize = 5
            del jobs
            gc.collect()
            os.write(go[1], b"x")
            say(results.get(), results.get())
            os.wait()
        main()
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("1 (2, 5)",))


def test_parent_frees_queue_when_child_has_ended(start_lender: Start) -> None:
    program = start_lender(
        """
        import weakref, threading as plain
        def main():
            jobs, freed = queue.Queue(), plain.Event()
            weakref.finalize(jobs, freed.set)
            if not os.fork():
                os._exit(0)
            del jobs
            os.wait()
            say(freed.wait(60))
        main()
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("True",))


def test_forked_child_can_reinitialize_lock(group: Group, start: Programs) -> None:
    """The standard library's forked children do this to their locks, whether or not those were used."""
    program = start(
        """
        def main():
            locks = [threading.Lock(), threading.RLock(), threading.Lock()]
            locks[2].acquire()
            told = os.pipe()
            if not os.fork():
                os.read(told[0], 1)
                for lock in locks:
                    lock._at_fork_reinit()
                    assert lock.acquire(timeout=1) and lock.locked()
                    lock.release()
                os._exit(7)
            assert locks[0].acquire() and locks[1].acquire()
            os.write(told[1], b"x")
            say(os.waitstatus_to_exitcode(os.wait()[1]), *(lock.locked() for lock in locks))
        main()
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("7 True True True",))


@pytest.mark.parametrize("kind", ["Lock", "RLock", "Condition"])
def test_fork_hook_reinitializes_private_lock_that_is_held_across_the_fork(start: Programs, kind: str) -> None:
    """The hook is bound while the lock is local, and runs after the fork has moved the lock."""
    program = start(
        f"""
        lock = threading.{kind}(private=True)
        os.register_at_fork(before=lock.acquire, after_in_parent=lock.release, after_in_child=lock._at_fork_reinit)
        for _ in range(2):
            if not os.fork():
                with lock:
                    os._exit(7)
            say(os.waitstatus_to_exitcode(os.wait()[1]))
    """,
    )
    program.ends(says=("7", "7"))


def test_child_that_closed_its_descriptors_shares_queue(start_lender: Start) -> None:
    program = start_lender(
        """
        def main():
            results = queue.Queue()
            if not os.fork():
                os.closerange(3, 1000)
                results.put("by the child")
                os._exit(0)
            say(results.get())
            os.wait()
        main()
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("by the child",))


def test_child_gets_private_queue_while_parent_joins_it_at_exit(start_lender: Start) -> None:
    """`multiprocessing` joins its children in an exit handler, which runs after those that were registered later."""
    program = start_lender(
        """
        import multiprocessing.util
        def work(jobs, is_exiting):
            os.read(is_exiting, 1)
            say(jobs.get_many(5))
        def main():
            jobs, (is_exiting, tell) = queue.Queue(), os.pipe()
            jobs.put_many([1, 2, 3])
            multiprocessing.util.Finalize(None, os.write, (tell, b"x"), exitpriority=0)
            multiprocessing.get_context("fork").Process(target=work, args=(jobs, is_exiting)).start()
        main()
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("[1, 2, 3]",))


ORPHAN = """
        def outlive_parent(end=os._exit):
            parent_lives, parents_end = os.pipe()
            if os.fork():
                end(0)
            os.close(parents_end)
            os.read(parent_lives, 1)
"""


def _run_orphans(start: Start, main: str, *says: str, complains: str = "") -> None:
    program = start(ORPHAN + main, options=("-W", "ignore::DeprecationWarning"), DTHREADING_NAMING="auto")
    program.ends(says=says, complains=complains)


@pytest.mark.parametrize("end", ["os._exit", "sys.exit"])
def test_daemon_keeps_the_items_of_private_queues(start_lender: Start, end: str) -> None:
    """One of the queues has an item that cannot be sent."""
    main = f"""
        def main():
            kinds = queue.Queue, queue.LifoQueue, queue.PriorityQueue, queue.SimpleQueue
            queues, unsendable = [kind() for kind in kinds], queue.Queue()
            for jobs in queues:
                jobs.put(2), jobs.put(1)
            unsendable.put(lambda: "called")
            unsendable.shutdown()
            outlive_parent({end})
            outlive_parent({end})
            say([(jobs.get(), jobs.get(), jobs.qsize()) for jobs in queues], queues[0].unfinished_tasks)
            say(unsendable.get()(), unsendable.is_shutdown)
        main()
    """
    says = "[(2, 1, 0), (1, 2, 0), (1, 2, 0), (2, 1, 0)] 2", "called True"
    _run_orphans(start_lender, main, *says, complains="cannot be shared with its other children")


def test_workers_of_a_daemon_share_one_copy_of_the_items(start_lender: Start) -> None:
    """The block that was open at the fork ended with its process, so its item is requeued."""
    main = """
        def main():
            jobs, (reader, writer), (holding, hold) = queue.Queue(), os.pipe(), os.pipe()
            jobs.put_many(range(4))
            with jobs.task():
                outlive_parent()
            for _ in range(4):
                if not os.fork():
                    os.close(hold)
                    os.write(writer, bytes([jobs.get()]))
                    os.read(holding, 1)
                    os._exit(0)
            say(sorted(os.read(reader, 1)[0] for _ in range(4)), jobs.qsize())
        main()
    """
    _run_orphans(start_lender, main, "[0, 1, 2, 3] 0")


@pytest.mark.parametrize("kind", ["Queue", "SimpleQueue"])
def test_queue_that_one_orphan_cannot_move_warns_in_the_others(start_lender: Start, kind: str) -> None:
    """An empty queue would hide from them that the first user has kept the items."""
    main = f"""
        def main():
            jobs = queue.{kind}()
            jobs.put(lambda: "called")
            outlive_parent()
            if not os.fork():
                say(jobs.get()())
                os._exit(0)
            os.wait()
            jobs.put(1)
            say(jobs.get(), jobs.qsize())
        main()
    """
    _run_orphans(start_lender, main, "called", "1 0", complains="stay with another child")


def test_daemon_keeps_the_items_that_its_parent_moved_before_it_ended(start_lender: Start) -> None:
    main = """
        def main():
            jobs = queue.Queue()
            jobs.put_many([1, 2])
            import copy
            outlive_parent(lambda code: (copy.copy(jobs), sys.exit(code)))
            say(jobs.get_many(5))
        main()
    """
    _run_orphans(start_lender, main, "[1, 2]")


@pytest.mark.skipif(sys.platform == "linux", reason="Linux lends private queues with servers too")
def test_daemon_with_servers_gets_items_put_after_the_fork(start: Programs) -> None:
    """The fork moves the queue at once, as it did in 0.4.0."""
    main = """
        def main():
            jobs = queue.Queue()
            outlive_parent(lambda code: (jobs.put("late"), sys.exit(code)))
            say(jobs.get_nowait())
        main()
    """
    _run_orphans(start, main, "late")


def test_wait_returns_child_whose_put_starts_embedded_group(start: Programs, tmp_path: Path) -> None:
    """If the parent started the group, `os.wait` could return that subprocess instead."""
    main = """
        def main():
            jobs = queue.Queue()
            jobs.put("first")
            events = set()
            sys.addaudithook(lambda event, _: events.add(event))
            child = os.fork()
            if not child:
                jobs.put("second")
                os._exit(0)
            say(os.wait() == (child, 0), jobs.qsize(), events & {"os.posix_spawn", "subprocess.Popen"})
        main()
    """
    state = str(tmp_path / "state")
    try:
        program = start(
            main, DTHREADING_NAMING="auto", DTHREADING_SERVERS=None, DTHREADING_SECRET_FILE=None, XDG_STATE_HOME=state
        )
        program.ends(says=("True 2 set()",))
    finally:
        end_embedded(tmp_path)


def test_methods_bound_before_fork_reach_the_shared_objects(start: Programs) -> None:
    program = start(
        """
        from dthreading.queue import Queue, SimpleQueue
        kinds = threading.Lock, threading.Event, threading.Semaphore, Queue, SimpleQueue
        lock, event, permits, jobs, notes = (kind(private=True) for kind in kinds)
        in_child = lock.acquire, lock.release, event.set, permits.release
        puts = jobs.put, notes.put
        in_parent = lock.acquire, event.is_set, permits.acquire, permits.acquire, jobs.get, notes.get
        if not os.fork():
            for method in in_child:
                method()
            for put in puts:
                put(1)
            os._exit(0)
        os.wait()
        say(*(method() for method in in_parent))
    """,
    )
    program.ends(says=("True True True True 1 1",))


def test_fork_under_queue_mutex_gives_child_its_own_and_refused_pop_moves_nothing(start_lender: Start) -> None:
    """A pool of connections tries to empty its queue in the child."""
    program = start_lender("""
        from dthreading.queue import LifoQueue
        pool, jobs = LifoQueue(private=True), LifoQueue(private=True)
        pool.put(connection := [])
        jobs.put(1)
        with jobs.mutex:
            child = os.fork()
        if not child:
            try:
                pool.queue.pop()
            except AttributeError:
                with jobs.mutex:
                    say(jobs.queue)
            os._exit(0)
        os.waitpid(child, 0)
        say(pool.queue.pop() is connection)
    """)
    program.ends(says=("[1]", "True"))


def test_held_lock_is_shared_while_the_fork_hook_of_logging_holds_its_lock(start: Programs) -> None:
    """That hook runs before ours if `logging` is imported later, and the service thread logs as it connects."""
    text = """
        assert "logging" not in sys.modules
        import logging
        logging.basicConfig(level=logging.DEBUG)
        lock = threading.Lock(private=True)
        lock.acquire()
        if not os.fork():
            say(lock.locked())
            os._exit(0)
        os.wait()
    """
    program = start(text, DTHREADING_PATIENCE=30)
    program.ends(says=("True",), complains=None)
    assert "could not be shared" not in program.complaints()
