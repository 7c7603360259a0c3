# SPDX-License-Identifier: Apache-2.0
"""A signal handler takes a lock that its thread is waiting for."""

import textwrap

import pytest

from tests.system.primitives.test_kept_locks import keeping
from tests.system.programs import Programs

HANDLING = """
    import os, sys
    main, order = threads.main_thread().ident, []
    is_held, is_handling = threads.Event(), threads.Event()

    def handle(*_):
        if not is_handling.is_set():
            is_handling.set()
            with lock:
                order.append("handler")
            after_handler()

    def after_handler():
        pass

    def interrupt_in(*functions):
        "Sends the signal once the main thread is in one of these. It may come just before the thread blocks."
        deadline = time.monotonic() + 30
        while (name := sys._current_frames()[main].f_code.co_name) not in functions:
            if time.monotonic() > deadline:
                print(f"the main thread is in {name}, and never came to one of {functions}", file=sys.stderr)
                os._exit(1)
            time.sleep(0.001)
        while not is_handling.wait(0.01):
            signal.pthread_kill(main, signal.SIGUSR1)

    def hold(acquire):
        acquire()
        is_held.set()
        while not is_waiting():
            time.sleep(0.001)
        interrupt_in("_wait", "sleep_on", "wait")
        lock.release()

    def start_holder(acquire):
        (holder := threads.Thread(target=hold, args=(acquire,))).start()
        is_held.wait()
        return holder

    def is_waiting():
        return is_asking

    is_asking = False
    signal.signal(signal.SIGUSR1, handle)
"""

MAKERS = ['Lock(name="x")', 'RLock(name="x")', 'Semaphore(name="x")']


def handling(lines: str) -> str:
    return keeping(HANDLING) + textwrap.dedent(lines)


@pytest.mark.parametrize("make", [*MAKERS, 'ReadWriteLock(name="x").writer', "ReadWriteLock(private=True).writer"])
def test_handler_goes_ahead_of_its_waiting_thread(start: Programs, make: str) -> None:
    program = start(
        handling(f"""
        lock = threading.{make}
        start_holder(lock.acquire)
        is_asking = True
        with lock:
            say(*order, "thread")
        """)
    )
    program.ends(says=("handler thread",))


@pytest.mark.parametrize("make", MAKERS)
@pytest.mark.parametrize("raises", [False, True])
def test_handler_goes_ahead_of_its_thread_at_kept_lock(start: Programs, make: str, raises: bool) -> None:
    """Afterwards it is free, and a semaphore has its one permit, also if the handler ends the wait."""
    del start.environment["DTHREADING_KEEP_LOCKS"]
    program = start(
        handling(f"""
        never_idle()
        lock = threading.{make}
        after_handler = sys.exit if {raises} else int
        start_holder(lambda: hold_kept(lock))
        is_asking = True
        try:
            with lock:
                order.append("thread")
        except SystemExit:
            pass
        say(*order, lock._value == 1 if isinstance(lock, threading.Semaphore) else not lock.locked())
        """)
    )
    program.ends(says=("handler True" if raises else "handler thread True",))


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_handler_takes_lock_that_its_notified_thread_waits_for(start: Programs, kind: str) -> None:
    program = start(
        handling(f"""
        lock = threading.Condition(threading.{kind}(name="x"), name="ready")
        def acquire():
            lock.acquire()
            lock.notify()
        is_asking = True
        with lock:
            (holder := threads.Thread(target=hold, args=(acquire,))).start()
            say(lock.wait(), *order, lock.locked())
        holder.join()
        say(lock.locked())
        """)
    )
    program.ends(says=("True handler True", "False"))
