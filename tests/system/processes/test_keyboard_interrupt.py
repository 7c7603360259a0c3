# SPDX-License-Identifier: Apache-2.0
"""Ctrl-C in each call that waits: it is raised at once, and nothing of the call is left behind in the group."""

import signal

import pytest

from tests.system.programs import Group, Programs

# For each case: the setup by another program that keeps running, the waiting call, its object, and what other processes
# find afterwards.
WAITS = {
    "Lock.acquire": (
        "Lock", "threading.Lock(name='x').acquire()", "threading.Lock(name='x').acquire()", "x", "",
    ),
    "with RLock": (
        "RLock", "threading.RLock(name='x').acquire()", "threading.RLock(name='x').__enter__()", "x", "",
    ),
    "timed acquire": (
        "Lock", "threading.Lock(name='x').acquire()", "threading.Lock(name='x').acquire(timeout=500)", "x", "",
    ),
    "Semaphore.acquire": (
        "Semaphore", "threading.Semaphore(1, name='x').acquire()", "threading.Semaphore(1, name='x').acquire()", "x",
        "",
    ),
    "Event.wait": ("Event", "", "threading.Event(name='x').wait()", "x", ""),
    "Queue.get": (
        "Queue", "", "queue.Queue(name='x').get()", "x",
        "q = queue.Queue(name='x'); q.put(1); assert q.get_nowait() == 1; q.task_done(); q.join()",
    ),
    "timed SimpleQueue.get": ("SimpleQueue", "", "queue.SimpleQueue(name='x').get(timeout=500)", "x", ""),
    "Queue.put": (
        "Queue", "queue.Queue(1, name='x').put(1)", "queue.Queue(1, name='x').put(2)", "x",
        "q = queue.Queue(1, name='x'); assert q.get() == 1; assert q.empty(); assert q.unfinished_tasks == 1",
    ),
    "Queue.join": ("Queue", "queue.Queue(name='x').put(1)", "queue.Queue(name='x').join()", "x", ""),
    "Barrier.wait": (
        "Barrier", "", "threading.Barrier(2, name='x').wait()", "x", "assert threading.Barrier(2, name='x').broken",
    ),
}  # fmt: skip


@pytest.mark.parametrize("call", WAITS)
def test_ctrl_c_ends_wait_immediately_and_withdraws_waiter(group: Group, start: Programs, call: str) -> None:
    kind, before, waits, name, afterwards = WAITS[call]
    holder = start(f"{before}\nsay('ready')\ntold()\n", script="holder")
    holder.hears("ready")
    waiter = start(
        f"""
        try:
            say("waits")
            {waits}
        except KeyboardInterrupt:
            say("interrupted")
            told()
    """,
        script="waiter",
    )
    waiter.hears("waits")
    group.until_waiting(name, 1)
    waiter.signal(signal.SIGINT)
    waiter.hears("interrupted")
    group.until_waiting(name, 0)
    assert group.row(name)["kind"] == kind
    other = start(f"{afterwards}\nsay('fine')\n", script="other")
    other.ends(says=("fine",))
    holder.tell()
    holder.ends()
    group.until_free(name)
    waiter.tell()
    waiter.ends()


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_ctrl_c_in_condition_wait_raises_with_lock_held(group: Group, start: Programs, kind: str) -> None:
    """As in `threading`, the `with` block around the wait releases the lock that wait() reacquired."""
    waiter = start(
        f"""
        condition = threading.Condition(threading.{kind}(name="lock"), name="condition")
        try:
            with condition:
                say("waits")
                try:
                    condition.wait()
                finally:
                    assert condition._is_owned()
        except KeyboardInterrupt:
            say("interrupted")
            told()
    """,
        script="waiter",
    )
    waiter.hears("waits")
    group.until_waiting("condition", 1)
    waiter.signal(signal.SIGINT)
    waiter.hears("interrupted")
    assert not group.row("lock")["holders"]
    group.until_waiting("condition", 0)
    waiter.tell()
    waiter.ends()


def test_ctrl_c_in_main_thread_leaves_other_threads_waiting(group: Group, start: Programs) -> None:
    holder = start(
        """
        lock = threading.Lock(name="x")
        lock.acquire()
        say("ready")
        told()
        lock.release()
    """,
        script="holder",
    )
    holder.hears("ready")
    waiter = start(
        """
        lock = threading.Lock(name="x")
        def wait():
            with lock:
                say("granted")
        thread = threading.Thread(target=wait)
        thread.start()
        try:
            lock.acquire()
        except KeyboardInterrupt:
            say("interrupted")
        thread.join()
    """,
        script="waiter",
    )
    group.until_waiting("x", 2)
    waiter.signal(signal.SIGINT)
    waiter.hears("interrupted")
    group.until_waiting("x", 1)
    holder.tell()
    waiter.ends(says=("granted",))
    holder.ends()


def test_repeated_ctrl_c_never_leaks_lock(group: Group, start: Programs) -> None:
    """Ctrl-C may come before the call, during it, between grant and return, in the body, or in release().

    The one exception is just before the first instruction of __exit__, which no Python code can guard.
    """
    victim = start(
        """
        lock = threading.Lock(name="x")
        items = queue.Queue(name="items")
        count = 0
        while count < 40:
            try:
                say("turn")
                while True:
                    with lock:
                        pass
                    items.put(1)
                    items.get()
                    items.task_done()
            except KeyboardInterrupt as struck:
                count += 1
                place = struck.__traceback__
                while place.tb_next is not None:
                    place = place.tb_next
                if place.tb_frame.f_code.co_name == "__exit__" and place.tb_lasti == 0:
                    lock.release()
                while True:
                    try:
                        assert lock.acquire(timeout=20)
                        lock.release()
                        break
                    except KeyboardInterrupt:
                        pass
        say("done")
    """,
        script="victim",
    )
    for _ in range(40):
        victim.hears("turn")
        victim.signal(signal.SIGINT)
    victim.ends(says=("done",))
    assert not group.row("x").get("holders")


def test_ctrl_c_interrupts_while_group_is_unreachable(group: Group, start: Programs) -> None:
    waiter = start(
        """
        lock = threading.Lock(name="x")
        assert not lock.locked()
        say("ready")
        told()
        for call in (lock.acquire, queue.Queue(name="q").get, lambda: lock.acquire(timeout=300)):
            try:
                say("calls")
                call()
            except KeyboardInterrupt:
                say("interrupted")
    """,
        script="waiter",
        DTHREADING_LEASE="30",
    )
    waiter.hears("ready")
    group.cluster.kill()
    waiter.tell()
    for _ in range(3):
        waiter.hears("calls")
        waiter.signal(signal.SIGINT)
        waiter.hears("interrupted")
    waiter.ends(complains=None)


def test_ctrl_c_ends_task_done_that_a_silent_group_has_not_answered(group: Group, start: Programs) -> None:
    """The call waits for its answer, since another process has taken one of its items. It takes effect afterwards."""
    other = start(
        "jobs = queue.Queue(name='x'); jobs.put_many([1, 2]); jobs.get(); say('ready'); told()", DTHREADING_LEASE="300"
    )
    other.hears("ready")
    worker = start(
        """
        from dthreading._client.transport import runtime

        def interrupt_once_sent():
            while not any(call.sent for call in runtime.client().service.session.pending):
                time.sleep(0.01)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

        jobs = queue.Queue(name="x")
        jobs.get()
        say("ready")
        told()
        try:
            threading.Thread(target=interrupt_once_sent).start()
            jobs.task_done(2)
        except KeyboardInterrupt:
            say("interrupted")
        jobs.join()
        taken = jobs._dthreading_impl.taken
        say(taken.has_own(), taken.count(runtime.client().service.session.id))
    """,
        script="worker",
        DTHREADING_LEASE="300",
    )
    worker.hears("ready")
    group.cluster.pause()
    worker.tell()
    worker.hears("interrupted")
    group.cluster.resume()
    worker.ends(says=("False 0",), complains=None)


def test_recursion_error_during_call_leaks_no_lock(group: Group, start: Programs) -> None:
    """RecursionError may occur at any depth in our code.

    A stack that is deep enough to acquire must suffice to release.
    """
    program = start("""
        lock, rlock, semaphore = threading.Lock(name="l"), threading.RLock(name="r"), threading.Semaphore(1, name="s")
        condition = threading.Condition(name="c")
        def deep(levels, function):
            return deep(levels - 1, function) if levels else function()
        def enters(one):
            with one:
                if one is condition:
                    one.wait(0.001)
        for one in (lock, rlock, semaphore, condition):
            enters(one)
            met = {True: 0, False: 0}
            for levels in range(sys.getrecursionlimit() - 60, sys.getrecursionlimit() - 5):
                try:
                    deep(levels, lambda: enters(one))
                    met[True] += 1
                except RecursionError:
                    met[False] += 1
            assert min(met.values()) > 5, met
            with threading.Lock(name="in between"):
                pass
            say(getattr(one, "_value", None) or one.locked())
    """)
    program.ends(says=("False", "False", "1", "False"))
