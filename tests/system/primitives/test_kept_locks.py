# SPDX-License-Identifier: Apache-2.0
"""Kept locks and semaphores in real programs: they stay in one process while no other process uses them."""

import subprocess
import sys
import textwrap

import pytest

from tests.cluster import ROOT
from tests.system.programs import Group, Programs

QUIET = ("-W", "ignore::DeprecationWarning")

KEEPING = """
    import threading as threads

    def local_of(lock):
        proxy = lock._dthreading_impl
        return (proxy.taken if isinstance(lock, threading.Semaphore) else proxy.holds).kept

    def is_kept(lock):
        local = local_of(lock)
        return local is not None and local.fence and not local.is_closed

    def hold_kept(lock):
        "Returns with the lock held, in this process alone."
        while lock.acquire() and not is_kept(lock):
            lock.release()

    def keep_both(held, free):
        "Returns with the first held and the second free. Two locks are kept only if both are in constant use."
        never_idle()
        while held.acquire():
            with free:
                pass
            if is_kept(held) and is_kept(free):
                return
            held.release()

    def never_idle():
        from dthreading._client.locks import kept as keep_protocol
        from dthreading._client.locks import kept as kept_locks
        keep_protocol.IDLE_S = kept_locks.IDLE_S = kept_locks.GAP_S = 3600

    def until_in_line(lock, count):
        while is_kept(lock) and len(getattr(local_of(lock), "_wait_queue", ())) < count:
            time.sleep(0.001)
"""

SPINNING = """
    lock = threading.Lock(name="x")
    while True:
        with lock:
            pass
"""


@pytest.fixture
def start(start: Programs) -> Programs:
    del start.environment["DTHREADING_KEEP_LOCKS"]
    return start


def keeping(lines: str) -> str:
    return textwrap.dedent(KEEPING) + textwrap.dedent(lines)


def command(group: Group, *words: str) -> subprocess.CompletedProcess[str]:
    arguments = [sys.executable, "-m", "dthreading.commands", *words]
    return subprocess.run(arguments, env=group.environment(), capture_output=True, text=True, check=False)


@pytest.mark.parametrize("make", ["Lock", "RLock", "Condition"])
def test_busy_threads_keep_lock_with_mutual_exclusion(start: Programs, make: str) -> None:
    """At first one of them is always waiting in the group. Most of their acquisitions take no fence."""
    program = start(
        f"""
        import threading as threads
        lock, counter, count = threading.{make}(name="x"), threading.Lock(name="counter"), [0]
        def work():
            for _ in range(2000):
                with lock:
                    before = count[0]
                    time.sleep(0)
                    count[0] = before + 1
                    getattr(lock, "notify", int)()
        def grants():
            with counter:
                return counter.fence
        while True:
            count[0], before = 0, grants()
            workers = [threads.Thread(target=work) for _ in range(4)]
            [worker.start() for worker in workers], [worker.join() for worker in workers]
            assert count == [8000]
            if grants() - before < 800:
                break
        """
    )
    program.ends()


def test_other_process_sees_true_state_of_kept_lock(group: Group, start: Programs) -> None:
    keeper = start(
        keeping("""
        free, held = threading.Lock(name="free"), threading.RLock(name="held")
        told()
        keep_both(held, free)
        held.acquire()
        say("kept")
        told()
        assert held._recursion_count() == 2
        held.release()
        say(held.fence)
        held.release()
        """)
    )
    latecomer = start(
        """
        say("here")
        told()
        held = threading.RLock(name="held")
        say(threading.Lock(name="free").acquire(False), held.acquire(False), held.locked())
        with held:
            say(held.fence)
        """,
        script="latecomer",
    )
    latecomer.hears("here")
    keeper.tell()
    keeper.hears("kept")
    latecomer.tell()
    latecomer.hears("True False True")
    group.until_waiting("held", 1)
    keeper.tell()
    assert int(keeper.hears()) < int(latecomer.hears())
    keeper.ends()


def test_local_waiters_move_to_group_in_order(group: Group, start: Programs) -> None:
    """A long hold returns the lock to the group, which then knows the holding thread and its waiters."""
    program = start(
        keeping("""
        lock = threading.Lock(name="x")
        def wait(number):
            with lock:
                order.append(number)
        while True:
            hold_kept(lock)
            order, waiters = [], []
            for number in range(5):
                waiters.append(threads.Thread(target=wait, args=(number,)))
                waiters[-1].start()
                until_in_line(lock, number + 2)
            if is_kept(lock):
                break
            lock.release()
            [waiter.join() for waiter in waiters]
        say("waiting")
        told()
        lock.release()
        [waiter.join() for waiter in waiters]
        say(*order)
        """)
    )
    program.hears("waiting")
    group.until(lambda: (row := group.row("x"))["waiting"] == 5 and row["thread"] and "kept" not in row)
    program.tell()
    program.ends(says=("0 1 2 3 4",))


def test_condition_wait_and_notify_work_on_kept_lock(start: Programs) -> None:
    program = start(
        keeping("""
        lock = threading.RLock(name="x")
        ready = threading.Condition(lock, name="ready")
        def notify():
            with ready:
                ready.notify()
        notify()
        hold_kept(lock)
        with ready:
            threads.Thread(target=notify).start()
            say(ready.wait(), lock._recursion_count())
        lock.release()
        """)
    )
    program.ends(says=("True 2",))


def test_kept_lock_excludes_tasks_and_threads(start: Programs) -> None:
    program = start(
        keeping("""
        import asyncio, dthreading.asyncio
        lock, order = threading.Lock(name="x"), []
        async def enter():
            async with dthreading.asyncio.Lock(name="x"):
                order.append("task")
        hold_kept(lock)
        other = threads.Thread(target=asyncio.run, args=(enter(),))
        other.start()
        while is_kept(lock):
            time.sleep(0.001)
        order.append("thread")
        lock.release()
        other.join()
        say(*order)
        """)
    )
    program.ends(says=("thread task",))


def test_forked_child_does_not_inherit_kept_lock(start: Programs) -> None:
    """This holds even in a fork hook that runs before ours."""
    program = start.run(
        [
            *QUIET,
            "-c",
            "import os, time\nos.register_at_fork(after_in_child=lambda: early.append(free.acquire(False)))\n"
            "import dthreading as threading\n"
            + keeping("""
            early, held, free = [], threading.Lock(name="held"), threading.Lock(name="free")
            keep_both(held, free)
            reading, writing = os.pipe()
            if not os.fork():
                assert early == [True] and not held.acquire(False)
                try:
                    held.release()
                except threading.LockLost:
                    os.write(writing, b"!")
                    os.read(0, 1)
                os._exit(0)
            os.close(writing)
            print(os.read(reading, 1).decode(), free.acquire(False), flush=True)
            held.release()
            os.wait()
            """),
        ]
    )
    program.hears("! False")
    program.tell()
    program.ends()


def test_stopped_keeper_gets_lock_lost(start: Programs) -> None:
    keeper = start(
        keeping("""
        lock = threading.Lock(name="x")
        hold_kept(lock)
        say("kept")
        os.kill(os.getpid(), signal.SIGSTOP)
        try:
            lock.release()
        except threading.LockLost:
            say("lost", lock.acquire(False))
        """),
        DTHREADING_LEASE=3,
    )
    keeper.hears("kept")
    other = start('threading.Lock(name="x").acquire(); say("mine"); told()')
    other.hears("mine")
    keeper.go_on()
    keeper.ends(says=("lost False",), complains=None)


def test_ctrl_c_in_release_of_lost_kept_permit_adds_no_permit(start: Programs) -> None:
    keeper = start(
        keeping("""
        semaphore = threading.Semaphore(name="x")
        def stop_and_interrupt(waiter):
            say("kept")
            os.kill(os.getpid(), signal.SIGSTOP)
            raise KeyboardInterrupt
        try:
            while True:
                with semaphore:
                    if local := local_of(semaphore):
                        local.leave = stop_and_interrupt
        except KeyboardInterrupt:
            say("interrupted", semaphore.acquire(False))
        """),
        DTHREADING_LEASE=3,
    )
    keeper.hears("kept")
    other = start('threading.Semaphore(name="x").acquire(); say("mine"); told()')
    other.hears("mine")
    keeper.go_on()
    keeper.ends(says=("interrupted False",), complains=None)


def test_kept_lock_is_listed_and_freed_when_keeper_is_killed(group: Group, start: Programs) -> None:
    """A forced release does not take it, since the keeper's threads would keep using it."""
    keeper = start(SPINNING, DTHREADING_LEASE=60)
    while True:
        group.until(lambda: group.row("x").get("kept"))
        keeper.stop()
        row = group.row("x")
        said = command(group, "why", "x").stdout, command(group, "release", "x", "--force").stderr
        if row.get("kept") and group.row("x").get("kept"):
            break
        keeper.go_on()
    assert all("is kept by" in text for text in said), said
    assert group.cluster.leader().ask("release", row["namespace"], "x", row["fence"], "a test") is False
    assert (group.row("x")["kept"], group.row("x")["waiting"]) == (True, 0)
    keeper.kill()
    start('say(threading.Lock(name="x").acquire())').ends(says=("True",))


@pytest.mark.parametrize("make", ["Lock", "RLock", "Semaphore"])
def test_ctrl_c_at_any_line_leaves_kept_lock_free(start: Programs, make: str) -> None:
    program = start(
        keeping(f"""
        import itertools
        from dthreading._client.locks import kept as keep_protocol
        from dthreading._client.locks import kept as keepable, kept as kept_locks, shared as plain
        from dthreading._client.locks import shared as ownable, shared as rlock
        from dthreading._client.semaphores import shared as signals
        from dthreading._client.holds import records as process_records
        from dthreading._client.holds import forks, lock_holds as holds, interrupts
        from tests.tracing import interrupted_at
        process_records.USES = kept_locks.USES = kept_locks.USES_MAX = 2
        lock = threading.{make}(name="x")
        def use():
            with lock:
                if isinstance(lock, threading.RLock):
                    with lock:
                        pass
        for step in itertools.count(1):
            hold_kept(lock)
            lock.release()
            modules = (keep_protocol, forks, holds, interrupts, keepable, kept_locks, ownable, plain, rlock, signals)
            place = interrupted_at(step, use, [module.__file__ for module in modules])
            assert lock._value == 1 if "{make}" == "Semaphore" else not lock.locked(), place
            if not place:
                break
        say(step > 30)
        """),
        PYTHONPATH=ROOT,
    )
    program.ends(says=("True",))


@pytest.mark.parametrize("use", ["with lock: lock.fence", "repr(lock)"])
def test_finalizer_in_service_thread_can_use_kept_lock(start: Programs, use: str) -> None:
    """The finalizer uses a separate session, and no thread could answer a recall while it waits."""
    program = start(
        keeping(f"""
        from dthreading._client.transport import runtime
        lock, done, client = threading.RLock(name="x"), threads.Event(), runtime.client()
        def finalizer(now):
            try:
                {use}
            finally:
                done.set()
        hold_kept(lock)
        lock.release()
        session = client.session
        client.add_periodic_task(finalizer)
        done.wait()
        say(lock.locked(), client.session == session)
        """)
    )
    program.ends(says=("False True",))


@pytest.mark.parametrize("make", ["Lock", "RLock", "Semaphore"])
def test_lock_is_kept_with_new_proxy_per_use(start: Programs, make: str) -> None:
    program = start(
        keeping(f"""
        def use():
            lock = threading.{make}(name="x")
            with lock:
                return is_kept(lock)
        while not all(use() for _ in range(100)):
            pass
        """)
    )
    program.ends()


def test_forced_release_takes_hold_acquired_while_kept(group: Group, start: Programs) -> None:
    """The group has never seen the proxy that acquired it."""
    program = start(
        keeping("""
        hold_kept(first := threading.Lock(name="x"))
        first.release()
        del first
        lock = threading.Lock(name="x")
        lock.acquire()
        while local_of(lock) is not None:
            time.sleep(0.01)
        threading.Event(name="detachments go with this").set()
        say("held")
        told()
        """)
    )
    program.hears("held")
    assert command(group, "release", "x", "--force").returncode == 0
    program.tell()
    program.ends()


def test_keep_locks_setting_disables_keeping(start: Programs) -> None:
    program = start(
        """
        lock = threading.Lock(name="x")
        for _ in range(200):
            with lock:
                assert lock._dthreading_impl.holds.kept is None
        """,
        DTHREADING_KEEP_LOCKS=0,
    )
    program.ends()


# --- semaphores


def test_busy_threads_keep_semaphore_within_its_limit(start: Programs) -> None:
    program = start(
        keeping("""
        permits, inside, seen = threading.BoundedSemaphore(2, name="x"), [], []
        def work():
            while len(seen) < 2000 or 2 not in crowds:
                with permits:
                    inside.append(1)
                    time.sleep(0)
                    crowds.add(len(inside))
                    inside.pop()
                    if is_kept(permits):
                        seen.append(True)
        crowds, workers = {0}, [threads.Thread(target=work) for _ in range(4)]
        [worker.start() for worker in workers], [worker.join() for worker in workers]
        say(max(crowds), permits._value)
        """)
    )
    program.ends(says=("2 2",))


def test_other_process_waits_behind_keepers_threads_for_permit(group: Group, start: Programs) -> None:
    """The keeper's permits are also returned when it is killed."""
    keeper = start(
        keeping("""
        never_idle()
        permits = threading.Semaphore(2, name="x")
        def wait(number):
            (permits if number % 2 else threading.Semaphore(2, name="x")).acquire()
            say(number)
        hold_kept(permits)
        permits.acquire()
        for number in range(3):
            threads.Thread(target=wait, args=(number,), daemon=True).start()
            until_in_line(permits, number + 3)
        say("waiting")
        while told():
            permits.release()
        """)
    )
    keeper.hears("waiting")
    assert "is kept by" in command(group, "why", "x").stdout
    latecomer = start(
        """
        permits = threading.Semaphore(2, name="x")
        say(permits.acquire(False))
        told()
        say(permits.acquire(), permits._value)
        """,
        script="latecomer",
    )
    latecomer.hears("False")
    group.until_waiting("x", 3)
    latecomer.tell()
    group.until_waiting("x", 4)
    for number in "012":
        keeper.tell("release")
        keeper.hears(number)
    keeper.kill()
    latecomer.ends(says=("True 1",))


def test_release_without_acquire_on_kept_semaphore_goes_to_group(start: Programs) -> None:
    """The bound is enforced, and the extra permits outlive the process."""
    program = start(
        keeping("""
        bounded, counter = threading.BoundedSemaphore(2, name="bounded"), threading.Semaphore(2, name="counter")
        hold_kept(bounded)
        try:
            bounded.release(2)
        except ValueError:
            say(bounded._value)
        bounded.release()
        hold_kept(counter)
        counter.release()
        threading.Semaphore(2, name="counter", owned=False).release()
        for _ in range(200):
            with counter:
                assert not is_kept(counter)
        counter.acquire(), counter.acquire()
        """)
    )
    program.ends(says=("1",))
    start('say(threading.Semaphore(2, name="counter")._value)').ends(says=("1",))


def test_long_held_permit_does_not_block_other_permits(start: Programs) -> None:
    program = start(
        keeping("""
        never_idle()
        permits = threading.Semaphore(2, name="x")
        holder = threads.Thread(target=permits.acquire)
        holder.start(), holder.join()
        for _ in range(200):
            with permits:
                pass
        say(permits._value)
        """)
    )
    program.ends(says=("1",))


@pytest.mark.parametrize(
    ("first", "second"), [("Lock(", "RLock("), ("Semaphore(2,", "Semaphore(0,"), ("Semaphore(", "BoundedSemaphore(")]
)
def test_acquire_as_other_kind_with_same_name_is_refused(start: Programs, first: str, second: str) -> None:
    program = start(
        keeping(f"""
        lock = threading.{first} name="x")
        hold_kept(lock)
        lock.release()
        other = threading.{second} name="x")
        for _ in range(2):
            try:
                other.acquire()
            except threading.DThreadingError as error:
                say(type(error).__name__)
        """)
    )
    program.ends(says=("ObjectMismatch",) * 2)


def test_forked_child_does_not_release_kept_permit(start: Programs) -> None:
    program = start.run(
        [
            *QUIET,
            "-c",
            "import os, time\nimport dthreading as threading\n"
            + keeping("""
            permits = threading.Semaphore(2, name="x")
            hold_kept(permits)
            if not os.fork():
                try:
                    permits.release()
                except threading.LockLost:
                    print(permits.acquire(False), permits.acquire(False), flush=True)
                    permits.release()
                os._exit(0)
            os.wait()
            permits.release()
            with permits, permits:
                print(permits._value)
            """),
        ]
    )
    program.ends(says=("True False", "0"))


def test_deadlock_on_kept_semaphore_is_detected(start: Programs) -> None:
    program = start(
        keeping("""
        permits, lock, has = threading.Semaphore(name="x"), threading.Lock(name="y"), threads.Event()
        def enter(inner):
            try:
                with inner:
                    pass
            except threading.Deadlock:
                say("deadlock")
        def other():
            with lock:
                has.set()
                enter(permits)
        hold_kept(permits)
        thread = threads.Thread(target=other)
        thread.start(), has.wait()
        enter(lock)
        permits.release()
        thread.join()
        """),
        DTHREADING_ON_DEADLOCK="raise",
    )
    program.ends(says=("deadlock",), complains=None)


# --- proxies that are made for each use


@pytest.mark.parametrize("make", ["RLock", "Semaphore"])
def test_new_proxy_releases_hold_of_another_proxy(start: Programs, make: str) -> None:
    """No record of the hold remains, which would keep this thread out of the wait queue forever."""
    program = start(
        keeping(f"""
        from dthreading._client.holds.records import nonempty_records
        never_idle()
        lock = threading.{make}(name="x")
        for acquire in (lock.acquire, lambda: hold_kept(lock)):
            acquire()
            threading.{make}(name="x").release()
            assert not nonempty_records
        assert is_kept(lock)
        """)
    )
    program.ends()


@pytest.mark.parametrize("make", ["Lock", "Semaphore"])
def test_hold_on_deleted_object_does_not_apply_to_recreated_one(group: Group, start: Programs, make: str) -> None:
    program = start(
        keeping(f"""
        never_idle()
        hold_kept(first := threading.{make}(name="x"))
        first.release()
        held = threading.{make}(name="x")
        held.acquire()
        say("held")
        told()
        while is_kept(held):
            time.sleep(0.001)
        try:
            held.release()
        except threading.ObjectGone:
            say("gone")
        new = threading.{make}(name="x")
        say(new.acquire(False), new.acquire(False))
        """)
    )
    program.hears("held")
    assert group.cluster.leader().ask("delete", group.row("x")["namespace"], "x")
    program.tell()
    program.ends(says=("gone", "True False"), complains=None)


@pytest.mark.parametrize("make", ["Lock", "RLock", "Semaphore"])
def test_proxy_of_deleted_lock_cannot_use_recreated_kept_lock(start: Programs, make: str) -> None:
    """The new lock is kept only once that proxy is gone."""
    program = start(
        keeping(f"""
        never_idle()
        with (old := threading.{make}(name="x")):
            pass
        threading.delete("x")
        new = threading.{make}(name="x")
        for _ in range(200):
            with new:
                pass
        try:
            say(old.acquire())
        except threading.ObjectGone:
            say("gone")
        say(new.acquire(False))
        new.release()
        del old
        hold_kept(new)
        """)
    )
    program.ends(says=("gone", "True"), complains=None)


def test_lock_stays_kept_when_older_proxy_is_collected(start: Programs) -> None:
    program = start(
        keeping("""
        never_idle()
        with (older := threading.Lock(name="x")):
            pass
        hold_kept(lock := threading.Lock(name="x"))
        del older
        threading.Event(name="detachments go with this").set()
        say(is_kept(lock), lock.fence > 0)
        lock.release()
        say(lock.locked())
        """)
    )
    program.ends(says=("True True", "False"))


def test_deleting_own_kept_lock_gives_new_lock(start: Programs) -> None:
    """This works although the recall arrives late. It can do so after the query, which has a connection of its own."""
    program = start(
        keeping("""
        from dthreading._client.transport import deletion, runtime
        deletion.try_delete = lambda *_: None  # as in a group of the previous release
        never_idle()
        hold_kept(old := threading.Semaphore(name="x"))
        is_busy, is_done = threads.Event(), threads.Event()
        runtime.client().add_periodic_task(lambda now: is_busy.set() or is_done.wait() and None)
        is_busy.wait()
        threading.delete("x")
        say(bool(is_kept(old)))
        is_done.set()
        say(threading.Semaphore(name="x").acquire(False))
        """)
    )
    program.ends(says=("False", "True"), complains=None)


@pytest.mark.parametrize(("first", "second"), [("RLock(", "Lock("), ("Semaphore(2,", "Semaphore(0,")])
def test_release_as_other_kind_with_same_name_releases_nothing(start: Programs, first: str, second: str) -> None:
    program = start(
        keeping(f"""
        lock, other = threading.{first} name="x"), threading.{second} name="x")
        for _ in range(2):
            hold_kept(lock)
            try:
                other.release()
            except threading.ObjectMismatch:
                say("refused")
            lock.release()
        """)
    )
    program.ends(says=("refused",) * 2)


# --- keeping must not endanger other holds


@pytest.mark.parametrize("make", ['Lock(name="job")', 'Semaphore(name="job")', 'ReadWriteLock(name="job").reader'])
def test_lock_is_not_kept_while_another_is_held(start: Programs, make: str) -> None:
    program = start(
        keeping(f"""
        never_idle()
        hold_kept(lock := threading.Lock(name="x"))
        lock.release()
        with threading.{make}:
            assert not is_kept(lock)
            for _ in range(300):
                with lock:
                    assert not is_kept(lock)
        hold_kept(lock)
        """)
    )
    program.ends()


def test_nested_locks_in_constant_use_are_both_kept(start: Programs) -> None:
    program = start(
        keeping("""
        never_idle()
        outer, inner = threading.Lock(name="outer"), threading.Lock(name="inner")
        def are_kept():
            with outer, inner:
                return is_kept(outer) and is_kept(inner)
        while not all(are_kept() for _ in range(100)):
            pass
        """)
    )
    program.ends()


def test_lock_is_not_kept_by_process_that_its_replica_cannot_see(start: Programs) -> None:
    program = start(
        keeping("""
        import dthreading._system.processes
        dthreading._system.processes.pid_space = bytes
        lock = threading.Lock(name="x")
        for _ in range(300):
            with lock:
                assert local_of(lock) is None
        """)
    )
    program.ends()


@pytest.mark.deep
def test_error_names_stopped_keeper(start: Programs) -> None:
    keeper = start(
        keeping("""
        never_idle()
        hold_kept(threading.Lock(name="x"))
        say("kept")
        told()
        """),
        script="keeper",
        DTHREADING_LEASE=60,
    )
    keeper.hears("kept")
    keeper.stop()
    monitor = start(
        """
        try:
            threading.Lock(name="x").locked()
        except threading.GroupUnreachable as error:
            say("it is kept by keeper" in str(error))
        """,
        DTHREADING_LEASE=3,
    )
    monitor.ends(says=("True",), complains=None)


def test_forced_release_is_named_in_the_error(group: Group, start: Programs) -> None:
    program = start(
        """
        try:
            with threading.Lock(name="x"):
                say("held")
                told()
        except threading.LockLost as error:
            say("an operator has taken" in str(error))
        """
    )
    program.hears("held")
    assert command(group, "release", "x", "--force").returncode == 0
    program.tell()
    program.ends(says=("True",))
