# SPDX-License-Identifier: Apache-2.0
"""Interpreter exit never hangs, whatever threads are blocked in and whether or not the group is reachable.

Also covers programs with many threads.
"""

import signal

import pytest

from tests.system.programs import Group, Programs
from tests.system.project_layouts import Layout

BLOCKED = """
    lock, items, event = threading.Lock(name="x"), queue.Queue(name="q"), threading.Event(name="e")
    condition, barrier = threading.Condition(name="c"), threading.Barrier(2, name="b")
    lock.acquire()
    def wait_for_notify():
        with condition:
            condition.wait()
    calls = [lock.acquire, lambda: lock.acquire(timeout=500), items.get, event.wait, wait_for_notify, barrier.wait]
    for call in calls:
        threading.Thread(target=call, daemon=True).start()
"""


@pytest.mark.parametrize("lease", ["600", "2"])
def test_blocked_daemon_threads_do_not_delay_exit(group: Group, start: Programs, lease: str) -> None:
    """What the process held is also released immediately."""
    program = start(BLOCKED + "    told()\n", DTHREADING_LEASE=lease)
    for name, count in (("x", 2), ("q", 1), ("e", 1), ("c", 1), ("b", 1)):
        group.until_waiting(name, count)
    program.tell()
    program.ends()
    start("assert threading.Lock(name='x').acquire(timeout=20)", script="next").ends()
    group.until(lambda: not any(row["waiting"] for row in group.rows()))


def test_busy_daemon_threads_do_not_delay_exit(group: Group, start: Programs) -> None:
    program = start("""
        lock, items = threading.Lock(name="x"), queue.Queue(name="q")
        def work():
            while True:
                with lock:
                    items.put(1)
                items.get()
        for _ in range(8):
            threading.Thread(target=work, daemon=True).start()
        with lock:
            pass
        told()
    """)
    program.tell()
    program.ends()
    assert start("say(threading.Lock(name='x').acquire(timeout=20))", script="next").hears() == "True"


@pytest.mark.parametrize("when", ["killed", "stopped"])
def test_exit_does_not_wait_for_unreachable_group(group: Group, start: Programs, when: str) -> None:
    program = start(BLOCKED + "    told()\n", DTHREADING_LEASE="60")
    group.until_waiting("b", 1)
    for node in group.cluster.nodes:
        node.signal(signal.SIGKILL if when == "killed" else signal.SIGSTOP)
    if when == "killed":
        group.cluster.kill()
    program.tell()
    program.ends(complains=None)


def test_program_exits_when_group_was_never_reachable(start: Programs, nobody: str) -> None:
    """Nothing listens at the address. A non-blocking call raises, and a blocking one is interrupted."""
    program = start(
        """
        lock = threading.Lock(name="x")
        try:
            lock.locked()
        except threading.GroupUnreachable as error:
            say(error)
        assert threading.Event(name="e").wait(0.01) is False
        threading.Thread(target=lock.acquire, daemon=True).start()
        try:
            say("waits")
            lock.acquire()
        except KeyboardInterrupt:
            say("interrupted")
    """,
        DTHREADING_SERVERS=nobody,
        DTHREADING_LEASE="0.5",
        DTHREADING_PATIENCE="0.1",
    )
    said = program.hears()
    assert said.startswith("locked of Lock 'x': no replica answered for one lease (0.5 s)"), said
    assert nobody in said
    program.hears("waits")
    program.signal(signal.SIGINT)
    program.ends(says=("interrupted",), complains=None)


def test_calls_work_in_finalizers_and_atexit(group: Group, start: Programs) -> None:
    program = start("""
        import atexit
        lock, items = threading.Lock(name="x"), queue.SimpleQueue(name="q")
        lock.acquire()
        class Late:
            def __del__(self):
                items.put("from the grave")
        sys.late = Late()
        sys.late.itself = sys.late
        @atexit.register
        def last():
            lock.release()
            items.put("atexit")
            say("released")
    """)
    program.ends(says=("released",), complains=None)
    assert "Fatal" not in program.complaints()
    start("say(queue.SimpleQueue(name='q').get(timeout=20))", script="next").ends(says=("atexit",))
    start("say(threading.Lock(name='x').acquire(timeout=20))", script="next").ends(says=("True",))


@pytest.mark.parametrize(
    ("top", "use"),
    [
        ("lock = dthreading.Lock()", "lock.acquire()"),
        ("", "dthreading.Lock(name='x').acquire()"),
        # After this call, a first use gets as far as starting the embedded group.
        ("import weakref; weakref.finalize(dthreading, int); lock = dthreading.Lock()", "lock.acquire()"),
    ],
)
def test_first_use_in_finalizer_at_exit_advises_atexit_which_works(top: str, use: str) -> None:
    journal = f"import atexit, dthreading\n{top}\nclass Journal:\n    def close(self): print({use}, flush=True)\n"
    with Layout() as layout:
        script = layout.folder / "journal.py"
        script.write_text(f"{journal}    __del__ = close\njournal = Journal()\n")
        layout.run("journal.py").ends(complains="into a function that you pass to atexit.register()")
        script.write_text(f"{journal}atexit.register(Journal().close)\n")
        layout.run("journal.py").ends(says=("True",))


def test_shared_object_in_pool_of_interpreters_raises_and_private_one_works(start: Programs) -> None:
    program = start("""
        from concurrent.futures import InterpreterPoolExecutor
        with InterpreterPoolExecutor(1) as pool:
            for arguments in "private=True", "name='x'":
                error = pool.submit(exec, f"import dthreading; dthreading.Lock({arguments}).acquire()", {}).exception()
                say(error and str(error).partition(",")[0])
    """)
    program.ends(says=("None", "this interpreter cannot use the shared objects of dthreading"), complains=None)


def test_two_hundred_threads_share_barrier_lock_and_queue(group: Group, start: Programs) -> None:
    """In one process, all threads wait at a barrier, contend for one lock, and put and get through one queue."""
    program = start("""
        count = 200
        barrier, lock, items = threading.Barrier(count, name="b"), threading.Lock(name="x"), queue.Queue(20, name="q")
        semaphore, condition = threading.Semaphore(3, name="s"), threading.Condition(name="c")
        inside, total, indexes, woken = 0, 0, [], []
        def work(number):
            global inside, total
            indexes.append(barrier.wait())
            with lock:
                inside += 1
                assert inside == 1
                total += 1
                inside -= 1
            if number % 2:
                items.put(number)
            else:
                items.get()
                items.task_done()
            with semaphore:
                pass
            with condition:
                woken.append(number)
                if len(woken) == count:
                    condition.notify_all()
                else:
                    condition.wait()
        threads = [threading.Thread(target=work, args=(number,)) for number in range(count)]
        for thread in threads: thread.start()
        for thread in threads: thread.join()
        items.join()
        assert sorted(indexes) == list(range(count))
        import threading as standard
        say(total, items.qsize(), sum(thread.name.startswith("dthreading") for thread in standard.enumerate()))
    """)
    program.ends(says=("200 0 1",))


def test_import_starts_no_thread_and_opens_no_connection(group: Group, start: Programs) -> None:
    program = start(
        """
        lock = threading.Lock(name="x")
        assert threading.active_count() == 1
        files = set(os.listdir("/proc/self/fd"))
        say(len(files))
        told()
    """,
        DTHREADING_SERVERS="127.0.0.1:1",
    )
    program.hears()
    program.tell()
    program.ends()


def test_primitives_work_with_thread_pool_and_timers(group: Group, start: Programs) -> None:
    """The standard library's own machinery works with our primitives."""
    program = start("""
        from concurrent.futures import ThreadPoolExecutor
        lock, fired = threading.Lock(name="x"), threading.Event(name="fired")
        number = 0
        def add(_):
            global number
            with lock:
                number += 1
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(add, range(100)))
        timer = threading.Timer(0.01, fired.set)
        timer.start()
        assert fired.wait(20)
        timer.join()
        say(number)
    """)
    program.ends(says=("100",))


def test_system_exit_from_signal_handler_ends_blocked_get(group: Group, start: Programs) -> None:
    """SIGTERM is turned into SystemExit, as daemons do, while the main thread waits for an item."""
    program = start(
        """
        lock = threading.Lock(name="x")
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(5))
        with lock:
            queue.Queue(name="q").get()
    """,
        DTHREADING_LEASE="600",
    )
    group.until_waiting("q", 1)
    program.signal(signal.SIGTERM)
    program.ends(5)
    start("say(threading.Lock(name='x').acquire(timeout=20))", script="next").ends(says=("True",))


LOCKED_OUTPUT = """
    class Output:
        def __init__(self, out, lock):
            self.out, self.lock = out, lock
        def write(self, text):
            with self.lock:
                return self.out.write(text)
        def flush(self):
            with self.lock:
                self.out.flush()
"""


@pytest.mark.parametrize("lock", ["Lock()", "RLock()", "Condition()", "Semaphore()", "Lock(name='output')"])
def test_lock_works_during_final_stdout_flush(group: Group, start: Programs, lock: str) -> None:
    """The flush happens when no other thread runs any more, including the client's service thread."""
    program = start(
        f"""{LOCKED_OUTPUT}
    sys.stdout = Output(sys.stdout, threading.{lock})
    print("hello")
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends(says=("hello",))


def test_final_flush_does_not_wait_for_unreachable_group(group: Group, start: Programs) -> None:
    program = start(
        f"""{LOCKED_OUTPUT}
    import atexit
    sys.stdout = Output(sys.stdout, threading.Lock(name="output"))
    print("hello")
    atexit.register(told)
    atexit.register(say, "ending")
    """,
        DTHREADING_LEASE="1",
    )
    program.hears("hello")
    program.hears("ending")
    for node in group.cluster.nodes:
        node.signal(signal.SIGSTOP)
    program.tell()
    program.ends(120, complains="GroupUnreachable")


@pytest.mark.parametrize(
    "keeper",
    [
        "import __main__; sys.keep = __main__",
        "sys.keep = globals()",
        "threading.Thread(target=lambda: time.sleep(600), daemon=True).start()",
        "sys.keep = sys._getframe()",
    ],
)
def test_exit_is_silent_when_main_module_stays_referenced(group: Group, start: Programs, keeper: str) -> None:
    program = start(
        f"""
        {keeper}
        made = [threading.Lock(), threading.RLock(), threading.Condition(), threading.Semaphore(), queue.Queue()]
        never_used = threading.Lock(), queue.SimpleQueue()
        for one in made[:4]:
            with one:
                pass
        made[4].put(1)
    """,
        DTHREADING_NAMING="auto",
    )
    program.ends()


def test_first_use_in_atexit_function_works(group: Group, start: Programs) -> None:
    program = start("""
        import atexit
        lock, items = threading.Lock(name="x"), queue.Queue(name="q")
        @atexit.register
        def last():
            with lock:
                items.put("atexit")
            say(items.get())
            lock.acquire()
    """)
    program.ends(says=("atexit",))
    start("say(threading.Lock(name='x').acquire(timeout=20))", script="next").ends(says=("True",))


WARNS_LAST = """
    import logging, multiprocessing, time
    from dthreading._client.process import logger

    class Slow(logging.Handler):
        def handle(self, record):
            time.sleep({handler_s})
            say("without task_done()" in record.getMessage())

    def work():
        jobs = queue.Queue(name="jobs", redeliver=True)
        jobs.put(1)
        taker = threading.Thread(target=jobs.get)
        taker.start()
        taker.join()

    logger.FINISH_S = {finish_s}
    logging.getLogger("dthreading").addHandler(Slow())
    {main}
"""


@pytest.mark.parametrize(
    "main", ["work()", "multiprocessing.get_context('fork').Process(target=work).start()"], ids=["program", "child"]
)
def test_warning_logged_just_before_exit_is_handled(group: Group, start: Programs, main: str) -> None:
    program = start(WARNS_LAST.format(handler_s=0.3, finish_s=600, main=main))
    assert program.hears() == "True"
    program.ends()


def test_blocked_log_handler_does_not_prevent_exit(group: Group, start: Programs) -> None:
    start(WARNS_LAST.format(handler_s=600, finish_s=0.1, main="work()")).ends()


def test_history_that_is_collected_with_its_module_prints_nothing(group: Group, start: Programs) -> None:
    """The client's modules outlive those of the harness if one of its threads still runs at the exit."""
    start("""
        import gc
        gc.disable()
        from dthreading._client.handles import joint_calls
        from dthreading.testing.history import History, recording as watcher

        gc.collect(0)  # so that the last collection finds the objects before the functions of their classes
        history = History()
        history.watch(threading.Lock(name="x"))
        sys.survivor = joint_calls
    """).ends()
