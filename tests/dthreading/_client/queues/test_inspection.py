# SPDX-License-Identifier: Apache-2.0
"""`peek`, `clear`, `retry_failed` and the records of failed items, on private and shared queues of threads."""

from contextlib import suppress

import pytest

from dthreading import queue
from dthreading.errors import ItemUnreadable, LockLost
from dthreading.wire.kinds.queue_items import BATCH_BYTES_MAX, BATCH_ITEMS_MAX
from dthreading.wire.kinds.queue_rules import REASON_CHARS_MAX
from dthreading.wire.limits import ITEM_BYTES_MAX
from tests.dthreading._client.queues.jobs import KINDS, JobFailed, drain, fail, fill

pytestmark = pytest.mark.usefixtures("_quiet_names")


class UnprintableError(Exception):
    def __str__(self):
        raise RuntimeError


@KINDS
def test_peek_shows_items_in_the_order_of_get(make_queue, kind):
    jobs = make_queue(kind)
    fill(jobs, kind, [1, 2, 3])
    for _ in range(3):
        fail(jobs.task())
    jobs.put(4, delay=1000)
    assert (jobs.peek(0), jobs.peek(), jobs.peek(2)) == ([], [2], [2, 3])
    assert jobs.peek(10**30) == drain(jobs) == [2, 3, 1]
    with pytest.raises(ValueError, match="at least 0"):
        jobs.peek(-1)


def test_peek_shows_large_items_and_as_many_as_it_is_asked_for(make_queue):
    jobs, items = make_queue(), [bytes(BATCH_BYTES_MAX), bytes(2 * ITEM_BYTES_MAX), *range(BATCH_ITEMS_MAX)]
    jobs.put_many(items)
    assert jobs.peek(len(items)) == items


def test_clear_leaves_open_blocks_and_makes_room(make_queue, background):
    jobs = make_queue(maxsize=2)
    jobs.put(1)
    with suppress(JobFailed), jobs.task():
        jobs.put(2)
        jobs.put(3, delay=1000)
        putter = background(jobs.put, 4)
        assert jobs.clear() == 2
        putter.result()
        raise JobFailed
    assert (jobs.unfinished_tasks, jobs.peek(9), jobs.clear()) == (2, [1, 4], 2)
    jobs.join()


@KINDS
def test_retry_failed_puts_items_again_with_all_their_deliveries(late_group, kind):
    jobs = getattr(queue, kind)(2, name="jobs", max_deliveries=2)
    fill(jobs, kind, [1, 3])
    assert [fail(jobs.tasks(2)) for _ in range(3)] == [[1, 3], [1], [3]]  # each gets its last attempt alone
    jobs.put(2)
    assert (jobs.retry_failed(0), jobs.retry_failed(1), jobs.retry_failed(), jobs.retry_failed()) == (0, 1, 1, 0)
    assert fail(jobs.tasks(3)) == {"Queue": [2, 1, 3], "LifoQueue": [3, 1, 2], "PriorityQueue": [1, 2, 3]}[kind]
    assert (jobs.qsize(), jobs.unfinished_tasks, jobs.failed.unfinished_tasks) == (3, 3, 0)


def test_retry_failed_moves_long_queue_and_large_item(late_group):
    jobs, items = queue.PriorityQueue(name="jobs", max_deliveries=1), [(n, b"") for n in range(600)]
    items.append((600, bytes(2 * ITEM_BYTES_MAX)))
    jobs.put_many(items)
    while not jobs.empty():
        fail(jobs.tasks(1000))
    assert jobs.retry_failed() == len(items)
    assert drain(jobs) == items


def test_retry_failed_is_refused_after_shutdown(make_queue):
    jobs = make_queue()
    assert (jobs.retry_failed(), jobs.peek_failed()) == (0, [])
    jobs.shutdown()
    with pytest.raises(queue.ShutDown):
        jobs.retry_failed()


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (KeyError("size"), "KeyError: 'size'"),
        (KeyboardInterrupt(), "KeyboardInterrupt"),
        (UnprintableError(), "UnprintableError"),
        (OSError("\udc80"), r"OSError: \udc80"),
        (OSError("x" * 1000), "OSError: ".ljust(REASON_CHARS_MAX - 3, "x") + "..."),
    ],
    ids=["ordinary", "interrupt", "unprintable", "surrogate", "long"],
)
def test_failed_item_records_its_last_exception(late_group, error, reason):
    jobs = queue.Queue(name="jobs", max_deliveries=2)
    jobs.put(1)
    fail(jobs.task())
    with pytest.raises(type(error)), jobs.task():
        raise error
    (failed,) = jobs.peek_failed(9)
    assert (failed.item, failed.reason, failed.when.tzinfo is not None) == (1, reason, True)
    assert [failed.where] == [session.label for session in late_group.machine.sessions.values()]


def test_failed_item_records_the_end_of_a_session(late_group):
    jobs = queue.Queue(name="jobs", max_deliveries=1)
    jobs.put(1)
    with pytest.raises(LockLost), jobs.task():  # noqa: PT012
        jobs.qsize()
        late_group.lose(late_group.own)
    assert jobs.peek_failed()[0].reason == "the worker's session ended"


def test_unreadable_failed_item_is_shown_as_its_error(late_group):
    class Unreadable:
        dumps, loads = staticmethod(str.encode), int

    jobs = queue.Queue(name="jobs", max_deliveries=1, serializer=Unreadable)
    jobs.put("two")
    for look in (jobs.peek, lambda: fail(jobs.task())):
        with pytest.raises(ItemUnreadable):
            look()
    (failed,) = jobs.peek_failed()
    assert (type(failed.item), failed.reason.partition(":")[0]) == (ItemUnreadable, "ItemUnreadable")


def test_subclass_keeps_its_own_clear_and_peek(late_group):
    class Peeking:
        def peek(self):
            return "own"

    class Jobs(queue.Queue, Peeking):
        clear = None

    jobs = Jobs(name="jobs")
    jobs.put(1)
    jobs.shutdown(immediate=True)
    assert (jobs.peek(), jobs.clear, jobs.peek_failed(), jobs.qsize()) == ("own", None, [], 0)


@pytest.mark.parametrize(("early", "late"), [(1, 2), ((1, "a"), (2, "b"))])
def test_retried_item_without_recorded_priority_goes_to_the_tail(late_group, early, late):
    jobs = queue.PriorityQueue(name="jobs", max_deliveries=2)
    jobs.failed.put("repaired")
    assert (jobs.retry_failed(), fail(jobs.task())) == (1, "repaired")
    jobs.put(late)
    assert jobs.peek(9) == [late, "repaired"]
    assert (jobs.get(), fail(jobs.task()), jobs.retry_failed()) == (late, "repaired", 1)
    jobs.put_many([late, early])
    assert drain(jobs) == [early, late, "repaired"]
