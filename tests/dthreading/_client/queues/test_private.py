# SPDX-License-Identifier: Apache-2.0
"""Private queues: the same order private and shared, and their items and tasks across a move to the group."""

import copy
import importlib.util
import operator
import random
import subprocess
import sys
import threading
import time
from fractions import Fraction

import pytest

import dthreading
import dthreading.queue
from dthreading._client.queues import private_contents
from dthreading._client.queues import sharing as queue_move
from dthreading.wire.limits import ELEMENTS_MAX
from tests.call_helpers import until
from tests.dthreading._client.handles.moves import emptied, moved
from tests.internals import implementation_of, is_local
from tests.tracing import steps

pytestmark = pytest.mark.usefixtures("_quiet_names")


# --- PriorityQueue

ROWS = [(2, {}), (1, [3]), Fraction(1, 3), 0.5, (1, "b"), True, (1,), 0, -1, ((1, 2), None), 2**70, 1.0]


@pytest.mark.parametrize("key", [None, tuple])
def test_long_priority_is_accepted_while_private_and_kept_by_a_refused_move(late_group, key):
    first, second, third = [(1, [0] * ELEMENTS_MAX + [last]) for last in range(3)]
    line = dthreading.queue.PriorityQueue(key=key)
    line.put(third)
    line.put_many([second, (0, []), first, (2, [])])
    with pytest.raises(dthreading.LimitExceeded, match="key="):
        copy.copy(line)
    assert line.get_many(4) == [(0, []), first, second, third]
    assert copy.copy(line).get_many(9) == [(2, [])]


def test_priority_queue_order_is_same_private_and_shared(late_group):
    """Equal items keep their order, and parts of an item that cannot be compared are ignored."""
    for key in (None, str, lambda item: 0):
        rows = ROWS if key else [row for row in ROWS if type(row) is not tuple]
        orders = []
        for moves_after in (0, len(rows) // 2, len(rows), None):
            line = dthreading.queue.PriorityQueue(key=key)
            for number, row in enumerate(rows):
                if number == moves_after:
                    copy.copy(line)
                line.put(row)
            if moves_after == len(rows):
                copy.copy(line)
            assert is_local(line) == (moves_after is None)
            orders.append(emptied(line))
        assert all(order == orders[0] for order in orders)


def test_priority_queue_order_across_blocks(monkeypatch):
    """The items span several blocks, and gets are mixed with puts."""
    monkeypatch.setattr(private_contents, "RUN_LENGTH_MAX", 8)
    line, expected = dthreading.queue.PriorityQueue(), []
    for serial in range(2000):
        item = (random.randrange(50), serial)
        line.put((item[0], [serial]))
        expected.append(item)
        if random.random() < 0.4:
            expected.sort()
            priority, (first,) = line.get()
            assert (priority, first) == expected.pop(0)
    assert [(priority, first) for priority, (first,) in emptied(line)] == sorted(expected)


def test_priority_queue_rejects_incomparable_item(late_group):
    line = dthreading.queue.PriorityQueue()
    line.put("a string")
    for item in (1, {"no": "order"}, float("nan")):
        with pytest.raises((TypeError, ValueError)):
            line.put(item)
    assert line.unfinished_tasks == line.qsize() == 1


def test_unpicklable_item_keeps_queue_private(late_group):
    first, second = (1, lambda: "first"), (2, threading.Lock())
    for line in (dthreading.queue.PriorityQueue(), dthreading.queue.SimpleQueue()):
        line.put(first)
        line.put(second)
        with pytest.raises(TypeError, match="cannot be put"):
            copy.copy(line)
        assert is_local(line)
        assert list(map(operator.is_, emptied(line), (first, second))) == [True, True]


# --- Queue


def test_private_queue_preserves_item_identity():
    item, line = object(), dthreading.queue.Queue()
    line.put(item)
    assert line.get() is item
    with pytest.raises(dthreading.queue.Empty):
        line.get(timeout=0.001)


def test_unpicklable_item_keeps_queue_private_and_intact(late_group, background):
    line = dthreading.queue.Queue(2)
    line.put("first")
    line.put(lambda: "second")
    third = background(line.put, "third")
    with pytest.raises(TypeError, match="a function cannot be put"):
        copy.copy(line)
    assert is_local(line)
    assert line.get() == "first"
    assert line.get()() == "second"
    third.result()
    assert copy.copy(line).get() == "third"


def test_move_keeps_unfinished_tasks_up_to_a_limit(late_group, monkeypatch):
    """Most programs never call `task_done`."""
    monkeypatch.setattr(queue_move, "TASKS_MAX", 5000)
    few, many = dthreading.queue.Queue(), dthreading.queue.Queue()
    for line, passed in ((few, 4999), (many, 5001)):
        line.put_many(range(passed))
        line.get_many(passed)
    assert copy.copy(many).unfinished_tasks == 5000
    copied = copy.copy(few)
    few.task_done(4998)
    assert copied.unfinished_tasks == 1


def test_queue_containing_itself_migrates(late_group):
    line = dthreading.queue.Queue()
    line.put(line)
    copied = copy.copy(line)
    copied.get().put("by the item")
    assert line.get() == "by the item"


@pytest.mark.usefixtures("late_group", "_frequent_thread_switches")
@pytest.mark.parametrize("maxsize", [0, 2])
def test_queue_delivers_each_item_once_across_migration(maxsize, background):
    """Threads put and get, while one of them shares the queue and continues with a copy."""
    each = 12
    for _ in range(25):
        line, got = dthreading.queue.Queue(maxsize), []

        def put(name, line=line):
            for number in range(each):
                line.put((name, number))
                time.sleep(random.choice((0, 0, 1e-5, 1e-4)))

        def get(line=line, got=got):
            while (item := line.get()) is not None:
                got.append(item)
                line.task_done()
            line.task_done()

        threads = [background(get), background(get), background(put, "a"), background(put, "b")]
        time.sleep(random.uniform(0, 2e-3))
        copied = moved(line)
        threads += [background(put, "c", copied), background(get, copied)]
        for thread in (*threads[2:4], threads[4]):
            thread.result()
        for _ in range(3):
            copied.put(None)
        line.join()
        for thread in threads:
            thread.result()
        assert sorted(got) == [(name, number) for name in "abc" for number in range(each)]


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
@pytest.mark.parametrize(("count", "shares"), [(3, [1, 1, 1]), (31, [10, 10, 11]), (99, [20, 20, 20])])
def test_waiting_getters_share_batch_equally(background, kind, count, shares):
    jobs = getattr(dthreading.queue, kind)(private=True)
    getters = [background(jobs.get_many, 20) for _ in range(3)]
    until(lambda: len(implementation_of(jobs).contents.not_empty._waiters) == 3)
    jobs.put_many(range(count))
    jobs.shutdown()
    assert sorted(len(getter.result()) for getter in getters) == shares


def test_waiting_batch_leaves_room_for_other_putters(background):
    jobs = dthreading.queue.Queue(3, private=True)
    batch = background(jobs.put_many, range(6))
    until(lambda: implementation_of(jobs).contents.not_full.waiting == 1)
    single = background(jobs.put, "urgent")
    until(lambda: implementation_of(jobs).contents.not_full.waiting == 2)
    assert jobs.get_many(3) == [0, 1, 2]
    until(jobs.full)
    assert set(jobs.get_many(3)) == {3, 4, "urgent"}
    assert (batch.result(), single.result(), jobs.get()) == (None, None, 5)


GREEN_PROGRAM = """
import dthreading.queue as queue, threading
for kind in (queue.Queue, queue.LifoQueue, queue.PriorityQueue, queue.SimpleQueue):
    jobs = kind(private=True)
    threading.Thread(target=jobs.put, args=(1,)).start()
    assert jobs.get() == 1
    if kind is not queue.SimpleQueue:
        threading.Thread(target=jobs.task_done).start()
        jobs.join()
"""


@pytest.mark.parametrize(("module", "function"), [("gevent.monkey", "patch_all"), ("eventlet", "monkey_patch")])
@pytest.mark.deep  # needs the `dev` extra
def test_private_queues_work_with_green_threads(module, function):
    if importlib.util.find_spec(module.partition(".")[0]) is None:
        pytest.skip("it is not installed")
    program = f"import {module}; {module}.{function}()" + GREEN_PROGRAM
    subprocess.run([sys.executable, "-c", program], check=True, timeout=100)


@pytest.mark.parametrize(
    ("statements", "is_new"),
    [
        ("pass", True),
        ("line.put(1)", False),
        ("line.put(1); line.task_done()", False),
        ("line.put(1); line.get()", False),
        ("line.put(1); line.get(); line.task_done()", True),
        ("line.shutdown()", False),
    ],
)
def test_queue_is_new_only_without_items_tasks_or_shutdown(statements, is_new):
    """A fork shares a new queue without sending its state."""
    line = dthreading.queue.Queue()
    exec(statements, {"line": line})
    assert implementation_of(line).is_new() is is_new


def test_join_of_private_queue_returns_only_after_the_last_task(background):
    line, waits = dthreading.queue.Queue(), threading.Event()
    line.put(1)

    def join():
        sys.setprofile(lambda frame, *_: frame.f_code.co_name == "wait" and waits.set())
        line.join()
        sys.setprofile(None)
        unfinished = line.unfinished_tasks
        waits.set()
        return unfinished

    joining = background(join)
    assert waits.wait(60)
    line.get()
    line.task_done()
    assert joining.result() == 0


def test_block_at_a_subclass_does_not_send_later_calls_of_other_queues_through_the_hooks():
    class Jobs(dthreading.queue.Queue):
        def get(self, block=True, timeout=None):
            return super().get(block, timeout)

    jobs, other = Jobs(), dthreading.queue.Queue()

    def job():
        other.put(1)
        other.get()

    job()
    before = steps(job)
    jobs.put(1)
    with jobs.task():
        pass
    assert steps(job) < 1.3 * before


@pytest.mark.parametrize("name", [None, "seeded"])
def test_key_orders_the_items_that_a_subclass_puts_in_its_init(late_group, name):
    class Seeded(dthreading.queue.PriorityQueue):
        def _init(self, maxsize):
            for number in (1, 3, 2):
                self.put(number)

    numbers = Seeded(name=name, key=operator.neg)
    numbers.put(0)
    assert [numbers.get() for _ in range(4)] == [3, 2, 1, 0]
    assert not vars(numbers)
