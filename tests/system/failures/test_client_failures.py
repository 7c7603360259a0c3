# SPDX-License-Identifier: Apache-2.0
"""Client failures: a dead client's holds are released and its waits are withdrawn.

A process that was stopped for longer than its lease is told of its loss and cannot release another's hold.
"""

import os
import signal

import pytest

from tests.system.programs import Group, Programs, state_of

HOLD = """
    lock = threading.Lock(name="orders")
    lock.acquire()
    say("holds")
"""

WAIT = """
    lock = threading.Lock(name="orders")
    say(lock.acquire())
    lock.release()
"""

SHORT = "1"
"""The lease in seconds of a client that is meant to lose it."""

LONGER = "5"
"""The lease of a client that is meant to lose it, but only once it is stopped, even on a busy machine."""

NEVER = "600"
"""A lease that no test waits for, for clients whose exit must be detected directly."""


UNKNOWN = """
    import dthreading._system.processes
    dthreading._system.processes.pid_space = bytes
"""
"""Makes the session's process unidentifiable, as without /proc or in another container."""


@pytest.mark.parametrize("at", ["the leader", "a follower"])
def test_killed_local_holder_frees_lock_immediately(group: Group, start: Programs, at: str) -> None:
    """The holder runs on a replica's machine, with a lease longer than the test would wait."""
    node = group.cluster.leader() if at == "the leader" else group.followers()[0]
    holder = start(HOLD + "    told()\n", script="holder", DTHREADING_LEASE=NEVER, DTHREADING_SERVERS=node.address)
    holder.hears("holds")
    waiter = start(WAIT, script="waiter")
    group.until_waiting("orders", 1)
    holder.kill()
    waiter.ends(says=("True",))


def test_killed_remote_holder_frees_lock_after_lease(group: Group, start: Programs) -> None:
    """No replica can see the holder's process."""
    holder = start(UNKNOWN + HOLD + "    told()\n", script="holder", DTHREADING_LEASE=SHORT)
    holder.hears("holds")
    waiter = start(WAIT, script="waiter")
    group.until_waiting("orders", 1)
    holder.kill()
    waiter.ends(says=("True",))


def test_stopped_holder_keeps_lock_and_exec_releases_it(group: Group, start: Programs) -> None:
    """After exec() the same process has a new session, which keeps what it has acquired since."""
    stopped = start(HOLD.replace("orders", "stopped") + "    told()\n", script="stopped", DTHREADING_LEASE=NEVER)
    stopped.hears("holds")
    stopped.stop()
    anew = start(
        HOLD
        + """
    if len(sys.argv) == 1:
        told()
        lock = threading.Lock(name="executed")
        os.execv(sys.executable, [sys.executable, __file__, "anew"])
    told()
    lock.release()
    """,
        script="anew",
        DTHREADING_LEASE=SHORT,
    )
    anew.hears("holds")
    anew.tell()
    anew.hears("holds")
    bystander = start(HOLD.replace("orders", "bystander") + "    told()\n", script="bystander", DTHREADING_LEASE=NEVER)
    bystander.hears("holds")
    bystander.kill()
    group.until_free("bystander")
    assert group.row("stopped")["holders"]
    anew.tell()
    anew.ends()


def test_child_sharing_socket_does_not_keep_lock(group: Group, start: Programs) -> None:
    """The child is forked by a C library, so no Python hook runs in it and the connection stays open."""
    holder = start(
        HOLD
        + """
    import ctypes
    system = ctypes.PyDLL(None)
    child = system.fork()
    if child == 0:
        system.sleep(60)
        system._exit(0)
    say(child)
    told()
    """,
        script="holder",
        DTHREADING_LEASE=NEVER,
    )
    holder.hears("holds")
    child = int(holder.hears())
    waiter = start(WAIT, script="waiter")
    group.until_waiting("orders", 1)
    holder.kill()
    try:
        waiter.ends(says=("True",))
        assert state_of(child) == "S"
    finally:
        os.kill(child, signal.SIGKILL)


ENDS = {
    "the last line": ("", 0, ""),
    "sys.exit": ("sys.exit(3)", 3, ""),
    "an exception": ("raise KeyError('gone')", 1, "KeyError: 'gone'"),
    "SystemExit in a thread that holds": (
        "t = threading.Thread(target=lambda: (lock.release(), lock.acquire(), sys.exit())); t.start(); t.join()", 0, "",
    ),
    "os._exit": ("import os; os._exit(4)", 4, ""),
    "Ctrl-C": ("os.kill(os.getpid(), signal.SIGINT); time.sleep(60)", -signal.SIGINT, "KeyboardInterrupt"),
    "SIGTERM": ("os.kill(os.getpid(), signal.SIGTERM); time.sleep(60)", -signal.SIGTERM, ""),
}  # fmt: skip


@pytest.mark.parametrize("way", ENDS)
def test_process_exit_frees_lock_immediately(group: Group, start: Programs, way: str) -> None:
    """This holds for every way to exit, with or without exit hooks. The lease is longer than the test would wait."""
    last, status, complaint = ENDS[way]
    holder = start(HOLD + f"    told()\n    {last}\n", script="holder", DTHREADING_LEASE=NEVER)
    holder.hears("holds")
    waiter = start(WAIT, script="waiter")
    group.until_waiting("orders", 1)
    holder.tell()
    holder.ends(status, complains=complaint)
    waiter.ends(says=("True",))


def test_killed_waiter_never_gets_lock(group: Group, start: Programs) -> None:
    """It leaves the wait queue when its lease expires, whether or not the lock was granted to it meanwhile."""
    holder = start(HOLD + "    told()\n    lock.release()\n", script="holder")
    holder.hears("holds")
    victim = start(WAIT, script="victim", DTHREADING_LEASE=SHORT)
    group.until_waiting("orders", 1)
    waiter = start(WAIT, script="waiter")
    group.until_waiting("orders", 2)
    victim.kill()
    group.until_waiting("orders", 1)
    holder.tell()
    waiter.ends(says=("True",))
    holder.ends()


def test_lock_passes_to_next_when_waiter_is_killed_before_grant(group: Group, start: Programs) -> None:
    holder = start(HOLD + "    told()\n    lock.release()\n", script="holder")
    holder.hears("holds")
    victim = start(WAIT, script="victim", DTHREADING_LEASE=SHORT)
    group.until_waiting("orders", 1)
    waiter = start(WAIT, script="waiter")
    group.until_waiting("orders", 2)
    victim.kill()
    holder.tell()
    holder.ends()
    waiter.ends(says=("True",))


STOPPED = """
    import logging
    class Say(logging.Handler):
        def emit(self, record):
            say(record.name, record.levelname, record.getMessage())
    logging.getLogger().addHandler(Say(logging.ERROR))  # a busy machine may cause warnings of late keepalives
    lost = queue.SimpleQueue(name="told-of-loss")
    threading.configure(on_lost=lambda loss: lost.put(type(loss).__name__))
    lock = getattr(threading, sys.argv[1])(name="orders")
    lock.acquire()
    fence = lock.fence
    say("holds")
    told()
    for use in (lambda: lock.fence, lock.release, lock.release):
        try:
            say("not lost", use())
        except RuntimeError as error:
            say(type(error).__name__)
    assert lock.locked()
    say("callback", lost.get())
    told()
    lock.acquire()
    assert lock.fence > fence
    lock.release()
    say("again")
"""


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
def test_process_stopped_past_lease_is_told_lock_is_lost(group: Group, start: Programs, kind: str) -> None:
    """After SIGSTOP, a suspend or swapping, nothing that the process does can release the next holder's lock."""
    holder = start(STOPPED, kind, script="holder", DTHREADING_LEASE=LONGER, DTHREADING_NAMING="auto")
    holder.hears("holds")
    other = start(
        f"""
        lock = threading.{kind}(name="orders")
        lock.acquire()
        say("granted")
        told()
        assert lock.fence
        lock.release()
        say("released")
    """,
        script="other",
    )
    group.until_waiting("orders", 1)
    holder.stop()
    other.hears("granted")
    mine = [holder["session"] for holder in group.row("orders")["holders"]]
    holder.go_on()
    holder.tell()
    said = [holder.hears() for _ in range(5)]
    records = [line for line in said if line.startswith("dthreading ")]
    # A late release of an RLock still unwinds one level, so the next release is one too many.
    second = "LockLost" if kind == "Lock" else "RuntimeError"
    assert [line for line in said if line not in records] == ["LockLost", "LockLost", second, "callback Lost"]
    (record,) = records
    assert record.startswith("dthreading ERROR session ")
    assert "is lost" in record
    assert "'orders'" in record, "it names what was in use"
    holders = [holder["session"] for holder in group.row("orders")["holders"]]
    assert holders == mine, "the stale releases freed nothing"
    other.tell()
    other.ends(says=("released",))
    holder.tell()
    holder.ends(says=("again",))


def test_with_raises_lock_lost_unless_body_raised(group: Group, start: Programs) -> None:
    holder = start(
        """
        from dthreading.errors import LockLost
        lock = threading.Lock(name="orders")
        for error in (None, KeyError):
            try:
                with lock:
                    say("holds")
                    told()
                    if error is not None:
                        raise error("mine")
            except (LockLost, KeyError) as caught:
                say(type(caught).__name__)
    """,
        script="holder",
        DTHREADING_LEASE=SHORT,
    )
    for outcome in ("LockLost", "KeyError"):
        holder.hears("holds")
        holder.stop()
        start(WAIT, script="waiter").ends(says=("True",))
        holder.go_on()
        holder.tell()
        holder.hears(outcome)
    holder.ends(complains="is lost")


@pytest.mark.parametrize(
    ("before", "is_lost"),
    [
        ("with threading.Lock(name='a'): work.put(1); work.get(); work.task_done()", False),
        ("threading.Semaphore(name='b').acquire()", True),
        ("work.put(1); work.get()", True),
    ],
    ids=["nothing", "a permit", "a task"],
)  # fmt: skip
def test_session_loss_is_reported_only_if_something_was_held(
    group: Group, start: Programs, before: str, *, is_lost: bool
) -> None:
    worker = start(
        f"""
        import logging
        logging.basicConfig(level=logging.INFO, format="%(levelname)s %(message)s")
        work = queue.Queue(name="work")
        {before}
        say(work.qsize())
        say(work.get())
    """,
        script="worker",
        DTHREADING_LEASE=SHORT,
    )
    worker.hears("0")
    group.until_waiting("work", 1)
    worker.stop()
    # Without another client's calls, the stopped session would get a grace period.
    with start("while not queue.Queue(name='work').qsize(): time.sleep(0.02)", script="asker"):
        group.until(lambda: not group.row("work").get("waiting"))
    worker.go_on()
    start("queue.Queue(name='work').put('a job')").ends()
    worker.ends(says=("a job",), complains="is lost" if is_lost else "is over, and held nothing")
    assert ("ERROR" in worker.complaints()) == is_lost


def test_lease_jeopardy_and_recovery_are_logged(group: Group, start: Programs) -> None:
    """Without a majority a lease may expire. The log warns of that beforehand, and reports the recovery."""
    holder = start(
        """
        import logging
        class Say(logging.Handler):
            def emit(self, record):
                say(record.levelname, record.getMessage())
        logging.getLogger().addHandler(Say())
        lock = threading.Lock(name="orders")
        lock.acquire()
        say("holds")
        told()
        assert lock.fence
        lock.release()
    """,
        script="holder",
        DTHREADING_LEASE="6",
    )
    holder.hears("holds")
    for node in group.cluster.nodes:
        node.signal(signal.SIGSTOP)
    record = holder.hears()
    assert record.startswith("WARNING session ")
    assert "in jeopardy" in record
    assert "'orders'" in record
    for node in group.cluster.nodes:
        node.signal(signal.SIGCONT)
    assert "is safe again" in holder.hears()
    holder.tell()
    holder.ends()


def test_killed_waiter_passes_notification_on_and_breaks_barrier(group: Group, start: Programs) -> None:
    """A notified waiter that dies passes its notification on, and a party that dies breaks its barrier."""
    waiter_of = """
        condition = threading.Condition(name="ready")
        with condition:
            say("notified", condition.wait())
    """
    victim = start(waiter_of, script="victim", DTHREADING_LEASE=SHORT)
    group.until_waiting("ready", 1)
    survivor = start(waiter_of, script="survivor")
    group.until_waiting("ready", 2)
    party = start(
        """
        barrier = threading.Barrier(2, name="gate")
        try:
            barrier.wait()
        except threading.BrokenBarrierError:
            say("broken")
    """,
        script="party",
    )
    stander = start("threading.Barrier(3, name='other').wait()", script="stander", DTHREADING_LEASE=SHORT)
    group.until_waiting("other", 1)
    group.until_waiting("gate", 1)
    victim.stop()
    notifier = start(
        """
        condition = threading.Condition(name="ready")
        with condition:
            condition.notify()
    """,
        script="notifier",
    )
    notifier.ends()
    survivor.ends(says=("notified True",))
    stander.kill()
    other = start(
        """
        barrier = threading.Barrier(3, name="other")
        try:
            barrier.wait()
        except threading.BrokenBarrierError:
            say("broken")
    """,
        script="other",
    )
    other.ends(says=("broken",))
    party.kill()


@pytest.mark.parametrize(("word", "status", "complaint"), [("exit", 70, "this process ends"), ("interrupt", 5, "lost")])
def test_lease_loss_terminates_process_when_configured(
    group: Group, start: Programs, word: str, status: int, complaint: str
) -> None:
    """It happens wherever the program is, without a dthreading call that could raise."""
    program = start(
        f"""
        threading.configure(on_lost={word!r})
        lock = threading.Lock(name="orders")
        lock.acquire()
        try:
            say("holds")
            sys.stdin.read()
        except KeyboardInterrupt:
            sys.exit(5)
    """,
        DTHREADING_LEASE=SHORT,
    )
    program.hears("holds")
    program.stop()
    start(WAIT, script="waiter").ends(says=("True",))
    program.go_on()
    program.ends(status, complains=complaint)


def test_fence_is_set_while_held_and_increases(group: Group, start: Programs) -> None:
    """Fences increase across all locks, even after one is deleted and recreated."""
    program = start("""
        lock = threading.Lock(name="orders")
        fences = []
        for other in (lock, threading.RLock(name="r"), threading.Lock(name="orders"), lock):
            assert other.fence is None
            with other:
                fences.append(other.fence)
            assert other.fence is None
        assert threading.delete("orders") in (True, False)
        del lock, other
        with threading.Lock(name="orders") as entered:
            assert entered is True
        again = threading.Lock(name="orders")
        with again:
            fences.append(again.fence)
        assert fences == sorted(set(fences)), fences
        say("grew")
    """)
    program.ends(says=("grew",))


def test_lock_is_granted_in_fifo_order_across_processes(group: Group, start: Programs) -> None:
    holder = start(HOLD + "    told()\n    lock.release()\n", script="holder")
    holder.hears("holds")
    waiters = []
    for number in range(5):
        waiters.append(
            start(
                """
            with threading.Lock(name="orders"):
                with open("order", "a") as file: file.write(sys.argv[1])
        """,
                str(number),
                script="waiter",
            )
        )
        group.until_waiting("orders", number + 1)
    holder.tell()
    for waiter in waiters:
        waiter.ends()
    assert (start.folder / "order").read_text() == "01234"
