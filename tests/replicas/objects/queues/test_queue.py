# SPDX-License-Identifier: Apache-2.0
"""Replicated queues: order, blocking, `join`, shutdown and priorities."""

import heapq
import math
from collections import deque
from queue import Empty, Full
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from dthreading.errors import LimitExceeded, ShutDown
from dthreading.wire.limits import NESTING_MAX
from replicas.machine.core import Machine
from replicas.objects.base import Refused
from replicas.objects.queues.entries import QueueEntry
from replicas.objects.queues.sorted_store import BLOCK_MAX, Sorted
from tests.histories import histories
from tests.replicas.machine.harness import PARKED, Bench, Client
from tests.replicas.objects.harness import drain, put, queue_of
from tests.replicas.objects.queues.store_models import old_rows


def test_fifo_lifo_and_priority_order(ann: Client) -> None:
    fifo, lifo = ann.attach("Queue", "f", 0, False), ann.attach("LifoQueue", "l", 0, False)
    simple, smallest = ann.attach("SimpleQueue", "s"), ann.attach("PriorityQueue", "p", 0, False)
    for item, priority in zip("abcd", (3, 1, 1.5, 1), strict=True):
        for queue in (fifo, lifo, simple, smallest):
            queue.put(True, item.encode(), priority)
    assert [drain(queue) for queue in (fifo, lifo, simple, smallest)] == ["abcd", "dcba", "abcd", "bdca"]


def test_nonblocking_put_and_get_raise_full_and_empty(ann: Client) -> None:
    queue = queue_of(ann, 2)
    with pytest.raises(Empty):
        queue.get(False)
    put(queue, "a", "b")
    with pytest.raises(Full):
        queue.put(False, b"c")
    assert queue.state() == (2, 2, 2, False)


def test_waiting_getters_and_putters_are_served_in_order(bench: Bench, ann: Client) -> None:
    queue = queue_of(ann, 1)
    getting = [queue_of(bench.open(), 1).parked("get", True) for _ in range(2)]
    put(queue, "a", "b", "c")
    assert [one.outcome() for one in getting] == [b"a", b"b"]
    putting = [queue_of(bench.open(), 1).parked("put", True, item) for item in (b"d", b"e")]
    assert queue.get(True) == b"c"
    assert [one.outcome() for one in putting] == [None, PARKED]
    assert drain(queue) == "de"


def test_withdrawn_put_and_get_raise_full_and_empty(ann: Client) -> None:
    """A put or get that has already completed is not affected."""
    queue = queue_of(ann, 1)
    getting = queue.parked("get", True)
    with pytest.raises(Empty):
        getting.withdraw()
    put(queue, "a")
    putting = queue.parked("put", True, b"b")
    with pytest.raises(Full):
        putting.withdraw()
    again = queue.parked("put", True, b"c")
    assert queue.get(True) == b"a"
    assert again.withdraw() is None
    assert again.withdraw(undo=True) is None
    assert drain(queue) == "c"


def test_raising_maxsize_admits_waiting_putters(ann: Client) -> None:
    queue = queue_of(ann, 1)
    put(queue, "a")
    putting = [queue.parked("put", True, item) for item in (b"b", b"c", b"d")]
    queue.set_maxsize(3)
    assert [one.outcome() for one in putting] == [None, None, PARKED]
    queue.set_maxsize(0)
    assert drain(queue) == "abcd"


def test_put_of_oversized_item_raises(ann: Client) -> None:
    from dthreading.wire.limits import ITEM_BYTES_MAX

    with pytest.raises(LimitExceeded, match="item_bytes_max"):
        queue_of(ann).put(True, bytes(ITEM_BYTES_MAX + 1))


# --- tasks ---------------------------------------------------------------------------------------------------------


def test_join_returns_after_last_task_done(ann: Client, bob: Client) -> None:
    queue, other = queue_of(ann), queue_of(bob)
    assert queue.join() is True
    put(queue, "a", "b")
    joining = queue.parked("join")
    for _ in range(2):
        other.get(True)
        assert joining.outcome() is PARKED
        other.task_done()
    assert joining.outcome() is True
    with pytest.raises(ValueError, match=r"task_done\(\) called too many times"):
        other.task_done()


# --- shutdown --------------------------------------------------------------------------------------------------------


def test_shutdown_refuses_puts_and_allows_draining(ann: Client, bob: Client) -> None:
    queue, other = queue_of(ann, 1), queue_of(bob, 1)
    put(queue, "a")
    putting = other.parked("put", True, b"b")
    queue.shutdown(False)
    with pytest.raises(ShutDown):
        putting.outcome()
    with pytest.raises(ShutDown):
        queue.put(False, b"c")
    assert queue.get(True) == b"a"
    with pytest.raises(ShutDown):
        queue.get(False)
    assert queue.state() == (0, 1, 1, True)
    assert ann.bench.object("q").summary()["shut_down"]
    queue.task_done()
    assert queue.join() is True


def test_immediate_shutdown_discards_items(bench: Bench, ann: Client, bob: Client) -> None:
    """Discarded items count as done, and so do items that would be requeued later."""
    queue, other = queue_of(ann), queue_of(bob)
    put(queue, "a", "b", "c")
    other.get(True)
    joining = queue.parked("join")
    queue.shutdown(True)
    assert joining.outcome() is PARKED
    with pytest.raises(ShutDown):
        queue.get(True)
    queue.shutdown(False)  # this requeues nothing either
    bench.expire(bob)
    assert joining.outcome() is True
    assert queue.state() == (0, 0, 0, True)


def test_shutdown_wakes_waiting_getters(ann: Client) -> None:
    queue = queue_of(ann)
    getting = queue.parked("get", True)
    queue.shutdown(False)
    with pytest.raises(ShutDown):
        getting.outcome()


# --- priorities ------------------------------------------------------------------------------------------------------


def test_priority_must_be_a_plain_value(ann: Client) -> None:
    queue = queue_of(ann, kind="PriorityQueue")
    for priority in (math.nan, (1, math.nan)):
        with pytest.raises(ValueError, match="NaN"):
            queue.put(True, b"x", priority)
    for priority in ({}, (None,), ({"a": 2},)):
        with pytest.raises(TypeError, match="cannot be a priority"):
            queue.put(True, b"x", priority)
    deep: Any = 1
    for _ in range(14):
        deep = (deep,)
    queue.put(True, b"deep", deep)
    assert queue.qsize() == 1


def test_put_with_incomparable_priority_raises(ann: Client) -> None:
    """The item is not queued. A parked putter gets the error when there is room, and the next putter is served."""
    queue = queue_of(ann, 2, kind="PriorityQueue")
    queue.put(True, b"a", 1)
    with pytest.raises(TypeError, match="cannot be compared"):
        queue.put(True, b"b", "text")
    queue.put(True, b"c", 0)
    wrong = queue.parked("put", True, b"d", "text")
    right = queue.parked("put", True, b"e", -5)
    assert queue.get(True) == b"c"
    with pytest.raises(TypeError):
        wrong.outcome()
    assert right.outcome() is None
    assert drain(queue) == "ea"
    assert queue.state()[2] == 3


def test_incomparable_tuple_priority_fails_put_not_get(ann: Client) -> None:
    """A heap would compare (2, "a") with (2, 5) only when (1, ...) is popped, and so fail a getter's call."""
    queue = queue_of(ann, kind="PriorityQueue")
    queue.put(True, b"first", (1, "x"))
    queue.put(True, b"second", (2, "a"))
    with pytest.raises(TypeError):
        queue.put(True, b"third", (2, 5))
    assert drain(queue) == "firstsecond"


PRIORITIES = st.integers(-(10**25), 10**25) | st.integers(0, 3) | st.floats(allow_nan=False) | st.booleans()


@settings(max_examples=100, deadline=None)
@given(histories(st.none() | PRIORITIES | st.tuples(st.integers(0, 2), st.integers(0, 2)), 80))
def test_sorted_store_matches_heapq(priorities: list[Any]) -> None:
    """None stands for a pop. Ties are served in order of arrival, and a TypeError changes nothing."""
    store, heap = Sorted(), []
    for serial, priority in enumerate(priorities):
        if priority is None:
            if heap:
                assert store.pop() == heapq.heappop(heap)
            continue
        entry = QueueEntry(priority, serial, b"")
        before = old_rows(store)
        try:
            store.append(entry)
        except TypeError:
            assert old_rows(store) == before
        else:
            heapq.heappush(heap, entry)
    while heap:
        assert store.pop() == heapq.heappop(heap)
    assert not len(store)


def test_sorted_store_keeps_order_across_blocks() -> None:
    """Splitting and emptying blocks keeps the order, and a restored store has the same blocks."""
    store = Sorted()
    numbers = [n * 7919 % 10_007 for n in range(10_007)]
    for serial, number in enumerate(numbers):
        store.append(QueueEntry(number, serial, b"", 0))
    assert len(store) == 10_007
    rows = old_rows(store)
    assert sum(begins for _, begins in rows) > 10_007 // BLOCK_MAX
    again = Sorted()
    for row in rows:
        again.load_row(row)
    assert old_rows(again) == rows
    back = [store.pop() for _ in range(5000)]
    store.put_back(back)
    assert [store.pop()[0] for _ in range(10_007)] == sorted(numbers) == [again.pop()[0] for _ in range(10_007)]


def test_requeued_incomparable_item_goes_to_head() -> None:
    """While it was out, the queue may have been filled with priorities that it cannot be compared with."""
    store = Sorted()
    store.append(QueueEntry(1, 1, b"number"))
    number = store.pop()
    store.append(QueueEntry("a", 2, b"text"))
    store.put_back([number])
    assert len(store) == 2
    assert [store.pop()[2], store.pop()[2]] == [b"number", b"text"]


# --- against a model -------------------------------------------------------------------------------------------------

STEPS = histories(
    st.tuples(st.sampled_from(["put", "put", "get", "get", "end", "undo", "withdraw", "snapshot"]), st.integers(0, 2)),
    60,
)


@settings(max_examples=150, deadline=None)
@given(STEPS, st.sampled_from(["Queue", "SimpleQueue"]), st.integers(0, 2))
def test_queue_matches_model(steps: list[tuple[str, int]], kind: str, maxsize: int) -> None:
    """The model is a deque, lists of waiting putters and getters, and each client's unacknowledged replies."""
    bench = Bench()
    bench.leads()
    arguments = (maxsize, False) if kind == "Queue" else ()
    maxsize = maxsize if kind == "Queue" else 0
    handles = [bench.open().attach(kind, "q", *arguments) for _ in range(3)]
    keeper = bench.open().attach(kind, "q", *arguments)
    items: deque[bytes] = deque()
    getters: list[tuple[int, Any]] = []
    putters: list[tuple[int, Any, bytes]] = []
    handed: dict[int, list[tuple[Any, bytes]]] = {0: [], 1: [], 2: []}

    def serve_waiters() -> None:
        while items and getters:
            who, pending = getters.pop(0)
            item = items.popleft()
            handed[who].append((pending.call, item))
            assert pending.outcome() == item
        while putters and not 0 < maxsize <= len(items):
            _, pending, item = putters.pop(0)
            items.append(item)
            assert pending.outcome() is None
            if getters:
                serve_waiters()

    for serial, (action, who) in enumerate(steps):
        handle, item = handles[who], b"%d" % serial
        if action == "put" and 0 < maxsize <= len(items):
            putters.append((who, handle.parked("put", True, item), item))
        elif action == "put":
            handle.put(True, item)
            items.append(item)
            serve_waiters()
        elif action == "get" and not items:
            getters.append((who, handle.parked("get", True)))
        elif action == "get":
            assert handle.get(True) == items[0]
            handed[who].append((handle.client.last, items.popleft()))
            serve_waiters()
        elif action == "undo" and handed[who]:
            call, item = handed[who].pop()
            with pytest.raises(RuntimeError):
                handle.client.withdraw(call, undo=True)
            items.appendleft(item)
            serve_waiters()
        elif action == "withdraw" and any(one[0] == who for one in getters):
            entry = next(one for one in getters if one[0] == who)
            getters.remove(entry)
            with pytest.raises(Empty):
                entry[1].withdraw()
        elif action == "end":
            getters = [one for one in getters if one[0] != who]
            putters = [one for one in putters if one[0] != who]
            handle.client.close()
            items.extendleft(item for _, item in reversed(handed[who]))
            handed[who] = []
            serve_waiters()
            handles[who] = bench.open().attach(kind, "q", *arguments)
        elif action == "snapshot":
            bench.machine = Machine.restore([bench.machine.dump()])
        assert keeper.qsize() == len(items)
    getters.clear()
    assert [entry[2] for entry in old_rows(bench.object("q").contents.ready.store)] == list(items)


def test_withdrawn_join_answers_false(ann: Client) -> None:
    queue = queue_of(ann)
    put(queue, "a")
    joining = queue.parked("join")
    assert joining.withdraw() is False
    assert not joining.waits


def test_priority_that_is_nested_too_deeply_is_refused(bench: Bench, ann: Client) -> None:
    """Snapshots could not hold it."""
    queue_of(ann, kind="PriorityQueue")
    contents, priority = bench.object("q").contents, 0
    for _ in range(NESTING_MAX):
        priority = (priority,)
    assert contents.check_priority(priority) == priority
    with pytest.raises(Refused):
        contents.check_priority((priority,))


def test_empty_queue_stays_shut_down_without_attachments(ann: Client, bob: Client) -> None:
    queue_of(ann).shutdown(False)
    ann.close()
    with pytest.raises(ShutDown):
        queue_of(bob).put(False, b"a")
