# SPDX-License-Identifier: Apache-2.0
"""The attribute `queue`, compared with that of the standard library."""

import copy
import pickle
import queue as standard
import random
from operator import itemgetter, methodcaller

import pytest

from dthreading import queue
from dthreading._client.queues import private_backlog
from dthreading.wire.kinds.queue_items import BATCH_BYTES_MAX, BATCH_ITEMS_MAX
from dthreading.wire.kinds.queue_rules import BACKOFF_FAILURES
from tests.dthreading._client.queues.jobs import KINDS, drain, fail

pytestmark = pytest.mark.usefixtures("late_group")

READS = [
    *(list, len, bool, repr, copy.copy, copy.deepcopy, methodcaller("copy")),
    *(methodcaller(name, 2) for name in ("count", "index", "__contains__")),
    *map(itemgetter, [0, 1, -1, -2, 9, "a", slice(1, None)]),
    lambda items: list(reversed(items)),
    lambda items: items == [1, 2, 3],
]
CHANGES = [
    *map(methodcaller, ["pop", "popleft", "reverse", "rotate", "clear"]),
    *(methodcaller(name, n) for name in ("append", "appendleft", "remove", "pop", "__delitem__") for n in (0, 1, -1)),
    *(methodcaller(name, [7, 8]) for name in ("extend", "extendleft")),
    *(methodcaller(name, 1, 5) for name in ("insert", "__setitem__")),
    methodcaller("sort", reverse=True),
    methodcaller("__delitem__", slice(None)),
]


def outcome(use, subject):
    try:
        return use(subject)
    except Exception as error:
        return type(error)


@KINDS
@pytest.mark.parametrize("items", [[], [1, 2, 3]])
def test_reads_agree_with_standard_queue(make_queue, kind, items):
    ours, theirs = make_queue(kind), getattr(standard, kind)()
    for item in items:
        ours.put(item)
        theirs.put(item)
    expected = [outcome(read, theirs.queue) for read in READS]
    assert [outcome(read, ours.queue) for read in READS] == expected
    with ours.mutex:
        assert [outcome(read, ours.queue) for read in READS] == expected


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue"])
def test_changes_of_private_queue_agree_with_standard_queue(kind):
    chance = random.Random(0)
    ours, theirs = getattr(queue, kind)(private=True), getattr(standard, kind)()
    view = ours.queue
    for number in range(2000):
        change = chance.choice(CHANGES)
        assert outcome(change, view) == outcome(change, theirs.queue)
        call = chance.choice([methodcaller("put", number), methodcaller("get_nowait"), methodcaller("task_done")])
        assert outcome(call, ours) == outcome(call, theirs)
        assert (view, ours.unfinished_tasks) == (theirs.queue, theirs.unfinished_tasks)


def test_view_survives_move_with_its_changes():
    jobs = queue.Queue(private=True)
    view = jobs.queue
    view.append(1)
    pickle.loads(pickle.dumps(jobs)).put(2)
    assert (list(view), jobs.unfinished_tasks) == ([1, 2], 1)


def test_view_has_due_items_but_not_those_of_blocks(monkeypatch):
    jobs = queue.Queue(private=True)
    jobs.put_many([1, 2])
    jobs.put(3, delay=3600)
    with jobs.task():
        with jobs.mutex:
            monkeypatch.setattr(private_backlog, "monotonic", lambda: float("inf"))
            assert list(jobs.queue) == [2]
        assert list(jobs.queue) == [2, 3]


def test_stack_has_item_that_keeps_failing_at_its_bottom(advance_clocks):
    jobs = queue.LifoQueue(private=True)
    jobs.put_many([1, 2, 3])
    for _ in range(BACKOFF_FAILURES):
        fail(jobs.task())
    assert (list(jobs.queue), jobs.queue[0]) == ([3, 1, 2], 3)
    assert (jobs.queue.remove(3), drain(jobs)) == (None, [2, 1])


@KINDS
@pytest.mark.parametrize(("options", "tasks"), [({"private": True}, 1), ({"name": "jobs"}, 0)])
def test_clear_keeps_tasks_only_of_private_queue(kind, options, tasks):
    jobs = getattr(queue, kind)(**options)
    jobs.put(1)
    jobs.put(2, delay=3600)
    jobs.queue.clear()
    assert (jobs.qsize(), jobs.unfinished_tasks) == (0, tasks)


def test_clear_of_shared_queue_is_refused_for_proxy_that_listed_it():
    jobs = queue.Queue(name="jobs")
    assert list(jobs.queue) == []
    jobs.put("unseen")
    with pytest.raises(AttributeError, match="attribute has been read"):
        jobs.queue.clear()
    assert jobs.qsize() == 1
    copy.copy(jobs).queue.clear()
    assert jobs.empty()


def test_other_changes_of_shared_or_sorted_queue_are_refused():
    for jobs in (queue.Queue(name="jobs"), queue.PriorityQueue(private=True)):
        jobs.put(1)
        with pytest.raises(AttributeError, match=r"no queue\.pop"):
            jobs.queue.pop()
        with pytest.raises(AttributeError, match="cannot replace"):
            jobs.queue = []
        assert drain(jobs) == [1]


@pytest.mark.parametrize(("size", "count"), [(1, BATCH_ITEMS_MAX), (BATCH_BYTES_MAX // 10, 9)])
def test_shared_queue_beyond_one_answer_has_only_length_and_next_item(size, count):
    jobs = queue.Queue(name="jobs")
    jobs.put_many([bytes(size)] * count)
    assert len(list(jobs.queue)) == count
    jobs.put(bytes(size))
    with pytest.raises(AttributeError, match="4,096 items or 512 KiB"):
        list(jobs.queue)
    with jobs.mutex:
        assert (len(jobs.queue), jobs.queue[0]) == (count + 1, bytes(size))


def test_view_inside_put_hook_is_refused():
    class Unique(queue.Queue):
        def _put(self, item):
            if item not in self.queue:
                super()._put(item)

    with pytest.raises(AttributeError, match=r"derive it from the standard queue\.Queue"):
        Unique().put(1)
