# SPDX-License-Identifier: Apache-2.0
"""What a program can notice of our threads: its signals stay its own, and it can wait for all threads."""

import signal
import textwrap
from collections.abc import Iterator

import pytest

from tests.cluster import Cluster
from tests.system.programs import Programs

HELPERS = """
import logging, multiprocessing, warnings
from dthreading.futures import Executor

warnings.simplefilter("ignore", DeprecationWarning)  # about a fork with threads

def mask():
    return sorted(signal.pthread_sigmask(signal.SIG_BLOCK, ()))

def fork_with_private_queue():
    results = queue.Queue(private=True)
    child = multiprocessing.get_context("fork").Process(target=results.put, args=(1,))
    child.start()
    results.get()
    child.join()

class UnpickledAsMask:
    def __reduce__(self):
        return mask, ()

if __name__ == "__main__":
"""

USES = {
    "lock": "threading.Lock(name='books').acquire()",
    "fork": "fork_with_private_queue()",
    "executor": "pool = Executor(max_workers=1); pool.submit(int).result()",
    "named executor": "pool = Executor(max_workers=1, name='pool'); pool.submit(int).result()",
}


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, memory=True) as one:
        yield one


def main(*parts: str) -> str:
    """The source of a program that runs these parts, and that an executor's workers can import."""
    return HELPERS + "".join(textwrap.indent(textwrap.dedent(part), "    ") + "\n" for part in parts)


@pytest.mark.parametrize("use", USES)
def test_blocked_signal_stays_pending(start: Programs, use: str) -> None:
    """It stays pending also while our threads briefly unblock signals for the program's code."""
    lines = """
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        os.kill(os.getpid(), signal.SIGTERM)
    """
    again = "pool.submit(int).result()" if "executor" in use else USES["fork"]
    program = start(main(USES[use], lines, again, "say(signal.sigwait([signal.SIGTERM]) == signal.SIGTERM)"))
    program.ends(says=("True",))


def test_callbacks_unpickling_and_later_workers_of_an_executor_have_the_programs_mask(start: Programs) -> None:
    program = start(
        main("""
        with Executor(max_workers=1, max_tasks_per_child=1) as pool:
            gate, seen = threading.Event(name="gate"), []
            pool.submit(gate.wait).add_done_callback(lambda _: seen.append(mask()))
            gate.set()
            say(pool.submit(mask).result(), pool.submit(UnpickledAsMask).result())
        say(seen)
    """)
    )
    program.ends(says=("[] []", "[[]]"))


@pytest.mark.parametrize("ending", ["gate.set(); pool.shutdown()", "pool.shutdown(cancel_futures=True)"])
@pytest.mark.parametrize("call", ["submit(bool, scratch)", "submit(int).add_done_callback(lambda _, kept=scratch: 0)"])
def test_finalizer_of_an_executors_argument_has_the_programs_mask(start: Programs, call: str, ending: str) -> None:
    """A command that it runs inherits the mask, and a shell's `wait` never ends while SIGCHLD is blocked."""
    program = start(
        main(f"""
        import weakref
        gate, scratch = threading.Event(name="gate"), UnpickledAsMask()
        weakref.finalize(scratch, lambda: (say(mask()), gate.set()))
        pool = Executor(max_workers=1)
        first = pool.submit(gate.wait)
        while not first.running():
            time.sleep(0.01)
        pool.{call}
        del scratch
        {ending}
    """)
    )
    program.ends(says=("[]",))


def test_worker_that_starts_while_a_signal_is_pending_does_not_block_it(start: Programs) -> None:
    program = start(
        main("""
        with Executor(max_workers=1, max_tasks_per_child=1) as pool:
            pool.submit(int).result()
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])
            while not signal.sigpending():  # a thread that starts a worker takes the signal, and ignores it
                os.kill(os.getpid(), signal.SIGURG)
            say([pool.submit(mask).result() for _ in range(2)])
    """)
    )
    program.ends(says=("[[], []]",))


def test_later_worker_keeps_a_signal_blocked_that_the_script_blocks_at_import(start: Programs) -> None:
    program = start(
        main("""
        with Executor(max_workers=1, max_tasks_per_child=1) as pool:
            say([signal.SIGUSR1 in pool.submit(mask).result() for _ in range(2)])
    """)
        + "\nelse:\n    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])\n"
    )
    program.ends(says=("[True, True]",))


def test_item_that_is_pickled_for_a_forked_child_sees_the_programs_mask(start: Programs) -> None:
    program = start(
        main("""
        class PickledAsMask:
            def __reduce__(self):
                return list, (mask(),)
        items = queue.Queue(private=True)
        items.put(PickledAsMask())
        child = multiprocessing.get_context("fork").Process(target=lambda: say(items.get()))
        child.start()
        child.join()
    """)
    )
    program.ends(says=("[]",))


@pytest.mark.parametrize("first_use", ["lock", "fork"])
def test_on_lost_and_log_handlers_have_the_programs_mask(start: Programs, first_use: str) -> None:
    """After a fork, it is our thread for forks that starts the service thread."""
    setup = """
        logged = []
        handler = logging.Handler()
        handler.emit = lambda _: logged.append(mask())
        logging.getLogger().addHandler(handler)
        reports = []
        threading.configure(on_lost=lambda _: reports.append(mask()), lease=2)
    """
    lines = """
        threading.Lock(name="held").acquire()
        say("holding")
        while not (reports and logged):
            time.sleep(0.01)
        say(reports[0], logged[0])
        told()
    """
    program = start(main(setup, USES[first_use], lines))
    program.hears("holding")
    program.stop()
    start("threading.Lock(name='held').acquire()", script="next").ends()
    program.go_on()
    program.hears("[] []")


def test_faulthandler_dumps_all_threads_at_a_signal_and_at_a_fault_in_ours(start: Programs) -> None:
    program = start("""
        import faulthandler, resource
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        threading.Lock(name="books").acquire()
        faulthandler.enable()
        faulthandler.register(signal.SIGUSR1)
        os.kill(os.getpid(), signal.SIGUSR1)
        say("dumped")
        told()
        import threading as standard
        [ours] = [thread for thread in standard.enumerate() if thread.name == "dthreading-client"]
        signal.pthread_kill(ours.ident, signal.SIGSEGV)
        told()
    """)
    program.hears("dumped")
    assert "service_thread.py" in program.complaints()
    program.tell()
    program.ends(-signal.SIGSEGV, complains="Fatal Python error: Segmentation fault")


def test_joining_all_threads_ends_with_the_programs_own(start: Programs) -> None:
    lines = """
        threading.Timer(0.1, say, ["worked"]).start()
        import threading as standard
        for thread in standard.enumerate():
            if thread is not threading.current_thread():
                thread.join()
        say(*sorted(thread.name for thread in standard.enumerate()))
    """
    program = start(main(USES["fork"], lines))
    program.ends(says=("worked", "MainThread dthreading-client dthreading-forks"))


def test_active_count_leaves_out_our_threads_by_identity(start: Programs) -> None:
    program = start("""
        say(threading.active_count())
        threading.Lock(name="books").acquire()
        worker = threading.Timer(1000, int)
        worker.name = "dthreading-client"
        worker.start()
        say(threading.active_count())
        worker.cancel()
        worker.join()
        say(threading.active_count(), threading.enumerate() == [threading.main_thread()])
    """)
    program.ends(says=("1", "2", "1 True"))


INHERITING = ("-X", "thread_inherit_context=1")


def test_our_threads_do_not_keep_the_context_of_their_first_caller(start: Programs) -> None:
    lines = """
        import contextvars
        request = contextvars.ContextVar("request")
        request.set("the first")
        threading.Lock(name="books").acquire()
        fork_with_private_queue()
        ours = set(sys.modules["threading"].enumerate()) - set(threading.enumerate())
        say(len(ours) >= 2, any(request in thread._context for thread in ours))
    """
    start(main(lines), options=INHERITING).ends(says=("True False",))


def test_deadline_reaches_tasks_and_to_thread_but_no_new_thread(start: Programs) -> None:
    lines = """
        import asyncio
        def attempt():
            try:
                return threading.Lock(name="books").locked()
            except threading.DeadlineExceeded:
                return "late"
        async def in_task():
            return attempt()
        def in_thread():
            say(attempt(), asyncio.run(in_task()))
            with threading.deadline(0):
                say(attempt())
            with threading.deadline(600):
                say(attempt())
        async def run():
            with threading.deadline(0):
                (thread := threading.Thread(target=in_thread)).start()
                thread.join()
                say(await asyncio.create_task(in_task()), await asyncio.to_thread(attempt))
        asyncio.run(run())
    """
    start(main(lines), options=INHERITING).ends(says=("False False", "late", "False", "late late"))
