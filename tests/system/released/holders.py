# SPDX-License-Identifier: Apache-2.0
"""Two programs that use only the first release's API.

The holder leaves state in each kind of primitive and waits on some. The visitor checks that state and unblocks it.
"""

from typing import Any

from tests.cluster import Cluster
from tests.system.programs import Program, Programs

COMMON = """
    from fractions import Fraction
    from threading import Thread

    lock, rlock = threading.Lock(name="lock"), threading.RLock(name="rlock")
    semaphore, bounded = threading.Semaphore(3, name="semaphore"), threading.BoundedSemaphore(2, name="bounded")
    event, later = threading.Event(name="event"), threading.Event(name="later")
    barrier = threading.Barrier(2, name="barrier")
    condition = threading.Condition(name="condition")
    fifo, lifo = queue.Queue(name="fifo"), queue.LifoQueue(name="lifo")
    ordered, simple = queue.PriorityQueue(name="ordered"), queue.SimpleQueue(name="simple")
    full, undone = queue.Queue(1, name="full"), queue.Queue(name="undone", redeliver=True)
    ITEMS = ["text", 7, 2.5, None, (1, b"x"), {"a": [1, 2]}, Fraction(1, 3), 1 << 100, {5}]
"""

HOLDER = f"""{COMMON}
    lock.acquire(), rlock.acquire(), rlock.acquire(), semaphore.acquire(), bounded.acquire()
    event.set()
    for item in ITEMS:
        fifo.put(item), lifo.put(item), simple.put(item)
    for item in (3, "c"), (1, "a"), (2, "b"), (1, "a too"):
        ordered.put(item)
    full.put("first")
    undone.put("begun"), undone.put("not begun")
    assert undone.get() == "begun"
    heard = {{}}

    def hears(name, call):
        def run(): heard[name] = call()
        thread = Thread(target=run)
        thread.start()
        return thread

    def notified():
        with condition: return condition.wait()

    waiting = [
        hears("later", later.wait),
        hears("barrier", barrier.wait),
        hears("condition", notified),
        hears("full", lambda: full.put("second")),
        hears("join", undone.join),
    ]
    say("holds", lock.fence)
    assert told() == "finish"
    undone.task_done()
    for thread in waiting:
        thread.join()
    assert heard == {{"later": True, "barrier": 0, "condition": True, "full": None, "join": None}}, heard
    assert lock.locked() and lock.fence
    lock.release(), rlock.release(), rlock.release(), semaphore.release(), bounded.release()
    try:
        threading.Lock(name="nobody's").release()  # the other one may be the visitor's by now
    except RuntimeError as error:
        assert str(error).startswith("release unlocked lock")
    say("released")
"""

TAKE_ITEMS = """
    assert [fifo.get_nowait() for _ in ITEMS] == ITEMS
    assert [lifo.get_nowait() for _ in ITEMS] == ITEMS[::-1]
    assert [simple.get_nowait() for _ in ITEMS] == ITEMS
    for nothing in fifo, lifo, simple:
        try:
            nothing.get_nowait()
        except queue.Empty:
            pass
        else:
            raise AssertionError(nothing)
    assert [ordered.get() for _ in range(4)] == [(1, "a"), (1, "a too"), (2, "b"), (3, "c")]
"""

VISITOR = f"""{COMMON}
    assert not lock.acquire(blocking=False)
    assert not rlock.acquire(timeout=0.01)
    assert [semaphore.acquire(blocking=False) for _ in range(3)] == [True, True, False]
    assert [bounded.acquire(blocking=False) for _ in range(2)] == [True, False]
    semaphore.release(2), bounded.release()
    assert event.is_set() and not later.is_set()
    {TAKE_ITEMS}
    assert [full.get(), full.get()] == ["first", "second"]
    assert undone.get() == "not begun"
    undone.task_done()
    later.set()
    assert barrier.wait() == 1
    with condition:
        condition.notify()
    try:
        threading.Barrier(3, name="barrier").wait()
    except threading.ObjectMismatch:
        say("found")
    lock.acquire()
    say("holds", lock.fence)
    lock.release()
"""

WAITING = {"later": 1, "barrier": 1, "condition": 1, "full": 1, "undone": 1}
"""The number of waiters that the holder leaves in each object."""


def objects(cluster: Cluster) -> dict[str, dict[str, Any]]:
    """Return each object's contents, holders and waiters, by name."""
    return {each["name"]: each for each in cluster.leader().ask("locks")}


def has_all(now: Any, before: Any) -> bool:
    """Return whether `now` contains everything in `before`. It may contain more."""
    if isinstance(before, dict) and isinstance(now, dict):
        # Durations may have changed by now, and rates are measured by each replica since its start.
        told = before.keys() - {"for_s", "or_longer", "unserved_s", "stalled_s", "behind_s", "lease_left_s", "rates"}
        return all(key in now and has_all(now[key], before[key]) for key in told)
    if isinstance(before, list | tuple) and isinstance(now, list | tuple):
        return len(before) == len(now) and all(map(has_all, now, before))
    return bool(now == before)


def left_there(cluster: Cluster, programs: Programs) -> tuple[Program, int]:
    """Start the holder and wait until its state is set up. Return it and its lock's fence."""
    holder = programs(HOLDER, script="holder")
    fence = int(holder.hears().removeprefix("holds "))
    cluster.until(lambda: {name: row["waiting"] for name, row in objects(cluster).items() if row["waiting"]} == WAITING)
    return holder, fence


def taken_up(holder: Program, fence: int, programs: Programs) -> None:
    """Check that another program finds the holder's state, and that both finish."""
    visitor = programs(VISITOR, script="visitor")
    visitor.hears("found")
    holder.tell("finish")
    holder.ends(says=("released",), complains=None)
    assert all("no replica has answered" in line for line in holder.complaints().splitlines()), (
        "only the warnings of a slow start are allowed"
    )
    assert int(visitor.hears().removeprefix("holds ")) > fence
    visitor.ends()
