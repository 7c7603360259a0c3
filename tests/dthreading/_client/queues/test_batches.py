# SPDX-License-Identifier: Apache-2.0
"""`put_many`, `get_many` and `task_done(n)`, on private and shared queues."""

import copy
import threading
from contextlib import suppress

import pytest

from dthreading import queue
from dthreading._client.queues import calls as queue_batches
from dthreading.errors import ItemUnreadable
from dthreading.testing.history import History
from dthreading.wire.kinds.queue_items import BATCH_ITEMS_MAX, joined
from dthreading.wire.values import encode_item
from tests.dthreading._client.queues.jobs import KINDS, JobFailed, drain, fail
from tests.internals import raw_call

pytestmark = pytest.mark.usefixtures("_quiet_names")


def test_put_many_splits_long_lists(make_queue):
    jobs, count = make_queue(), BATCH_ITEMS_MAX + 10
    jobs.put_many(iter(range(count)))
    jobs.put_many([])
    assert drain(jobs) == list(range(count))
    jobs.task_done(count)
    jobs.join()


@pytest.mark.parametrize("options", [{"block": False}, {"timeout": 0.001}])
def test_put_many_error_says_how_many_were_put(make_queue, options):
    jobs = make_queue(maxsize=2)
    with pytest.raises(queue.Full) as raised:
        jobs.put_many("abc", **options)
    assert (raised.value.put, drain(jobs)) == (2, ["a", "b"])


def test_put_many_continues_as_room_comes(make_queue, background):
    jobs = make_queue(maxsize=2)
    putter = background(jobs.put_many, range(7))
    assert [jobs.get() for _ in range(7)] == list(range(7))
    putter.result()


def test_put_many_continues_after_move_to_group(late_group, background):
    jobs = queue.Queue(2)
    putter = background(jobs.put_many, range(7))
    assert jobs.get() == 0
    copy.copy(jobs)
    assert [jobs.get() for _ in range(6)] == list(range(1, 7))
    putter.result()


def test_put_many_stops_at_incomparable_priority(make_queue):
    jobs = make_queue("PriorityQueue")
    with pytest.raises(TypeError) as raised:
        jobs.put_many([2, 1, "a", 0])
    assert (raised.value.put, drain(jobs)) == (2, [1, 2])


def test_put_many_sends_few_priorities_in_one_command(late_group, monkeypatch):
    """Each may cost a replica two milliseconds."""
    counts = []
    monkeypatch.setattr(queue_batches, "joined", lambda bodies: counts.append(len(bodies)) or joined(bodies))
    jobs = queue.PriorityQueue(name="jobs")
    jobs.put_many(range(600, 0, -1))
    assert max(counts) <= 256
    assert jobs.get_many(600) == list(range(1, 601))


def test_put_many_with_unpicklable_item_puts_nothing(late_group):
    jobs = queue.Queue(name="jobs")
    with pytest.raises(TypeError) as raised:
        jobs.put_many([1, threading.Lock()])
    assert raised.value.put == jobs.qsize() == 0


def test_task_done_of_too_many_changes_nothing(make_queue):
    jobs = make_queue()
    jobs.put_many([1, 2])
    jobs.get_many(2)
    for n in (3, -1):
        with pytest.raises(ValueError, match=r"too many|at least"):
            jobs.task_done(n)
    jobs.task_done(0)
    assert jobs.unfinished_tasks == 2


def test_get_many_error_keeps_the_whole_batch(late_group):
    jobs = queue.Queue(name="jobs")
    for body in (encode_item(1), b"?", encode_item(2)):
        raw_call(jobs, "put", (False, body), queue_batches.PUT_NOWAIT)
    with pytest.raises(ItemUnreadable) as raised:
        jobs.get_many(3)
    assert (raised.value.payload, raised.value.items, len(raised.value.payloads)) == (b"?", [1, 2], 3)


def test_subclass_hooks_see_each_item(late_group):
    class Wrapping(queue.Queue):
        def __init__(self):
            super().__init__(name="jobs")
            self.failed = 0

        def _put(self, item):
            super()._put([item])

        def _get(self):
            (item,) = super()._get()
            return item

    jobs = Wrapping()
    jobs.put_many([1, 2, 3])
    assert fail(jobs.tasks(2)) == [1, 2]
    with jobs.tasks(2):
        assert jobs.get_many(5) == [3]
    assert (jobs.unfinished_tasks, jobs.failed) == (1, 0)


@KINDS
def test_history_of_batches_and_blocks_is_linearizable(late_group, background, kind):
    history = History()
    jobs = history.watch(getattr(queue, kind)(3, name="jobs", max_deliveries=4))

    def work():
        with suppress(queue.ShutDown):
            while True:
                with suppress(JobFailed), jobs.task() as item:
                    if item == 2:
                        raise JobFailed

    with pytest.raises(queue.Full):
        jobs.put_many([0, 1, 2, 3], block=False)
    fail(jobs.tasks(2))
    workers = [background(work) for _ in range(2)]
    jobs.put_many(range(3, 8))
    jobs.join()
    jobs.shutdown()
    for worker in workers:
        worker.result()
    history.check()
    assert jobs.failed.get_many(9) == [2]
