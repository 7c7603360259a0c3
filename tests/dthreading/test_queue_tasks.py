# SPDX-License-Identifier: Apache-2.0
"""`task()`, `tasks()`, batches, bad items and the warnings of `task_done()`, on private and shared queues."""

import copy
import dataclasses
import threading
from contextlib import suppress

import pytest

import dthreading
from dthreading import queue
from dthreading._client.primitives import queue_batches, queue_items, queue_warnings
from dthreading._client.proxies.local import Local
from dthreading.errors import ItemUnreadable, LockLost
from dthreading.testing.history import History
from dthreading.wire.kinds.batches import BATCH_ITEMS_MAX
from dthreading.wire.values import encode_item

pytestmark = pytest.mark.usefixtures("_quiet_names")

KINDS = pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])


class JobFailed(Exception):
    """What a job raises."""


@pytest.fixture
def group(late_group):
    return late_group


@pytest.fixture(params=["private", "shared", "redelivering"])
def make(request, group):
    """Makes a queue of each sort."""
    options = {"private": {}, "shared": {"name": "jobs"}, "redelivering": {"name": "jobs", "redeliver": True}}
    return lambda kind="Queue", maxsize=0: getattr(queue, kind)(maxsize, **options[request.param])


@pytest.fixture
def _large_from_100_bytes(monkeypatch):
    monkeypatch.setattr(queue_items, "ITEM_BYTES_MAX", 100)
    monkeypatch.setattr(queue_items, "PART_BYTES", 100)
    monkeypatch.setattr(queue_batches, "BATCH_BYTES_MAX", 100)


@pytest.fixture
def _old_group(group):
    group.machine.limits = dataclasses.replace(group.machine.limits, machine_version=3)


@pytest.fixture
def warnings(caplog, monkeypatch):
    """Returns the messages logged so far."""
    monkeypatch.setattr(queue_warnings, "_warned", set())
    return lambda: [record.getMessage() for record in caplog.records]


def fill(jobs, kind, items):
    """Puts the sorted items so that they come out in that order."""
    jobs.put_many(reversed(items) if kind == "LifoQueue" else items)


def fail(manager):
    """Runs a block that raises, and returns what it was given."""
    with suppress(JobFailed), manager as given:
        raise JobFailed
    return given


def drain(jobs):
    items = []
    with suppress(queue.Empty):
        while True:
            items += jobs.get_many(10_000, block=False)
    return items


# --- blocks


@KINDS
def test_task_acknowledges_its_own_item(make, kind):
    jobs = make(kind)
    fill(jobs, kind, [1, 2, 3])
    with pytest.raises(JobFailed), jobs.task() as outer:  # noqa: PT012
        with jobs.task() as inner:
            assert (outer, inner, jobs.qsize(), jobs.unfinished_tasks) == (1, 2, 1, 3)
        raise JobFailed
    assert jobs.unfinished_tasks == 2
    with jobs.tasks(5) as rest:
        assert rest == [1, 3]
    jobs.join()


@KINDS
def test_tasks_returns_all_items_in_order(make, kind):
    jobs = make(kind)
    fill(jobs, kind, [1, 2, 3])
    assert fail(jobs.tasks(2)) == [1, 2]
    assert drain(jobs) == [1, 2, 3]


@pytest.mark.parametrize("error", [KeyboardInterrupt, SystemExit])
def test_task_returns_item_on_interrupt(make, error):
    jobs = make()
    jobs.put(1)
    with pytest.raises(error), jobs.task():
        raise error
    assert drain(jobs) == [1]


def test_task_raises_like_get(make):
    jobs = make()
    for manager in (jobs.task(False), jobs.task(timeout=0.001), jobs.tasks(2, block=False)):
        with pytest.raises(queue.Empty):
            fail(manager)
    with pytest.raises(ValueError, match="non-negative"):
        fail(jobs.task(timeout=-1))
    with pytest.raises(ValueError, match="max_items"):
        jobs.tasks(0)
    jobs.shutdown()
    with pytest.raises(queue.ShutDown):
        fail(jobs.task())


def test_returned_item_wakes_waiting_getter(make, background):
    jobs = make()
    jobs.put(1)
    with suppress(JobFailed), jobs.task():
        getter = background(jobs.get)
        raise JobFailed
    assert getter.result() == 1


@pytest.mark.parametrize("immediate", [False, True])
def test_item_returned_after_shutdown_is_kept_unless_immediate(make, immediate):
    jobs = make()
    jobs.put(1)
    with suppress(JobFailed), jobs.task():
        jobs.shutdown(immediate)
        raise JobFailed
    if not immediate:
        with jobs.task() as item:
            assert item == 1
    jobs.join()
    with pytest.raises(queue.ShutDown):
        jobs.get()


def test_task_done_inside_task_raises(make):
    jobs = make()
    jobs.put_many([1, 2, 3])
    with jobs.task():
        with pytest.raises(ValueError, match="inside `with task"):
            jobs.task_done()
        jobs.get()
        jobs.task_done()
    assert jobs.unfinished_tasks == 1


@pytest.mark.parametrize("redeliver", [False, True])
def test_task_item_returns_when_session_ends(group, redeliver):
    jobs = queue.Queue(name="jobs", redeliver=redeliver)
    jobs.put_many([1, 2])
    with pytest.raises(LockLost, match="delivered again"), jobs.task():
        group.lose(group.own)
    with pytest.raises(JobFailed), jobs.task():  # noqa: PT012
        group.lose(group.own)
        raise JobFailed
    assert (drain(jobs), jobs.unfinished_tasks) == ([1, 2], 2)


@KINDS
@pytest.mark.parametrize("fails", [False, True])
def test_open_block_survives_move_to_group(group, kind, fails):
    jobs = getattr(queue, kind)(2)
    fill(jobs, kind, [1, 2])
    with suppress(JobFailed), jobs.tasks(2):
        jobs.put(3)
        copy.copy(jobs)
        assert not isinstance(jobs, Local)
        assert (jobs.qsize(), jobs.unfinished_tasks, jobs.maxsize) == (1, 3, 2)
        if fails:
            raise JobFailed
    assert jobs.unfinished_tasks == (3 if fails else 1)
    assert sorted(drain(jobs)) == ([1, 2, 3] if fails else [3])


def test_private_queue_returns_the_very_object(group):
    jobs, lock = queue.Queue(), threading.Lock()
    jobs.put_many([lock])
    assert fail(jobs.task()) is lock is jobs.get_many(2)[0]
    assert not group.machine.registry.objects


# --- bad items


@KINDS
def test_item_goes_to_tail_after_three_returns(make, kind):
    jobs = make(kind)
    fill(jobs, kind, [1, 2, 3])
    assert [fail(jobs.task()) for _ in range(7)] == [1, 1, 1, 2, 2, 2, 3]
    assert jobs.qsize() == 3
    assert drain(jobs) == [3, 1, 2]


@KINDS
@pytest.mark.parametrize("name", [None, "jobs"])
def test_item_fails_after_max_deliveries(group, kind, name):
    jobs = getattr(queue, kind)(name=name, max_deliveries=2)
    fill(jobs, kind, [1, 2])
    assert fail(jobs.task()) == 1
    with pytest.raises(LockLost), group.client("worker") as worker, copy.copy(jobs).task():
        group.lose(worker)
    with jobs.task() as item:
        assert item == 2
    jobs.join()
    assert jobs.failed is jobs.failed
    assert (jobs.failed.name, jobs.failed.qsize()) == (jobs.name + ".failed", 1)
    with jobs.failed.task() as item:
        assert item == 1
    jobs.failed.join()


def test_failed_items_end_with_their_private_queue(group):
    jobs = queue.Queue(max_deliveries=1)
    jobs.put(1)
    fail(jobs.task())
    assert len(group.machine.registry.objects) == 2
    group.lose(group.own)
    assert not group.machine.registry.objects


def test_item_stays_queued_if_name_of_failed_is_taken(group):
    jobs = queue.Queue(name="jobs", max_deliveries=1)
    jobs.put(1)
    event = dthreading.Event(name="jobs.failed")
    event.set()
    assert fail(jobs.task()) == fail(jobs.task()) == 1


@pytest.mark.parametrize(("limit", "error"), [(0, ValueError), (1.5, TypeError)])
def test_invalid_max_deliveries_raises(limit, error):
    with pytest.raises(error):
        queue.Queue(max_deliveries=limit)


def test_unreadable_item_of_task_fails_like_any_other(group):
    jobs = queue.Queue(name="jobs", max_deliveries=1)
    jobs._proxy_call("put", (False, b"?"), queue_items.PUT_NOWAIT)
    with pytest.raises(ItemUnreadable):
        fail(jobs.task())
    assert (jobs.unfinished_tasks, jobs.failed.qsize()) == (0, 1)


@pytest.mark.usefixtures("_large_from_100_bytes")
def test_large_item_in_batches_blocks_and_failed(group):
    jobs, large = queue.Queue(name="jobs", max_deliveries=2), bytes(250)
    jobs.put_many([large, 1, 2, large, 3])
    assert fail(jobs.tasks(9)) == fail(jobs.tasks(9)) == [large]
    assert jobs.get_many(9) == [1, 2]
    with jobs.task() as item:
        assert item == large
    assert drain(jobs) + drain(jobs.failed) == [3, large]
    assert not any(usage.bytes for usage in group.machine.registry.usages.values())


@pytest.mark.usefixtures("_large_from_100_bytes")
@pytest.mark.parametrize("operation", ["add_part", "part"])
@pytest.mark.parametrize("nth", [1, 3])
def test_large_item_transfer_continues_in_next_session(group, monkeypatch, operation, nth):
    jobs, call, seen = queue.Queue(name="jobs"), group.own.call, []

    def losing(target, name, *arguments, **options):
        answer = call(target, name, *arguments, **options)
        seen.append(name)
        if name == operation and seen.count(name) == nth:
            group.lose(group.own)
        return answer

    monkeypatch.setattr(group.own, "call", losing)
    jobs.put(bytes(250))
    assert (jobs.get(), jobs.qsize()) == (bytes(250), 0)
    assert seen.count(operation) > 3


# --- batches


def test_put_many_splits_long_lists(make):
    jobs, count = make(), BATCH_ITEMS_MAX + 10
    jobs.put_many(iter(range(count)))
    jobs.put_many([])
    assert drain(jobs) == list(range(count))
    jobs.task_done(count)
    jobs.join()


@pytest.mark.parametrize("options", [{"block": False}, {"timeout": 0.001}])
def test_put_many_error_says_how_many_were_put(make, options):
    jobs = make(maxsize=2)
    with pytest.raises(queue.Full) as raised:
        jobs.put_many("abc", **options)
    assert (raised.value.put, drain(jobs)) == (2, ["a", "b"])


def test_put_many_continues_as_room_comes(make, background):
    jobs = make(maxsize=2)
    putter = background(jobs.put_many, range(7))
    assert [jobs.get() for _ in range(7)] == list(range(7))
    putter.result()


def test_put_many_continues_after_move_to_group(group, background):
    jobs = queue.Queue(2)
    putter = background(jobs.put_many, range(7))
    assert jobs.get() == 0
    copy.copy(jobs)
    assert [jobs.get() for _ in range(6)] == list(range(1, 7))
    putter.result()


def test_put_many_stops_at_incomparable_priority(make):
    jobs = make("PriorityQueue")
    with pytest.raises(TypeError) as raised:
        jobs.put_many([2, 1, "a", 0])
    assert (raised.value.put, drain(jobs)) == (2, [1, 2])


def test_put_many_with_unpicklable_item_puts_nothing(group):
    jobs = queue.Queue(name="jobs")
    with pytest.raises(TypeError) as raised:
        jobs.put_many([1, threading.Lock()])
    assert raised.value.put == jobs.qsize() == 0


def test_task_done_of_too_many_changes_nothing(make):
    jobs = make()
    jobs.put_many([1, 2])
    jobs.get_many(2)
    for n in (3, -1):
        with pytest.raises(ValueError, match=r"too many|at least"):
            jobs.task_done(n)
    jobs.task_done(0)
    assert jobs.unfinished_tasks == 2


def test_get_many_error_keeps_the_whole_batch(group):
    jobs = queue.Queue(name="jobs")
    for body in (encode_item(1), b"?", encode_item(2)):
        jobs._proxy_call("put", (False, body), queue_items.PUT_NOWAIT)
    with pytest.raises(ItemUnreadable) as raised:
        jobs.get_many(3)
    assert (raised.value.payload, raised.value.items, len(raised.value.payloads)) == (b"?", [1, 2], 3)


def test_subclass_hooks_see_each_item(group):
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
def test_history_of_batches_and_blocks_is_linearizable(group, background, kind):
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


# --- a group that is too old


@pytest.mark.usefixtures("_old_group")
def test_batches_fall_back_to_single_calls():
    jobs = queue.Queue(3, name="jobs")
    with pytest.raises(queue.Full) as raised:
        jobs.put_many("abcd", block=False)
    assert (raised.value.put, jobs.get_many(2), jobs.get_many(2)) == (3, ["a", "b"], ["c"])
    jobs.task_done(3)
    jobs.join()


@pytest.mark.usefixtures("_old_group")
def test_task_and_max_deliveries_say_what_to_upgrade():
    with pytest.raises(TypeError, match=r"task\(\) needs replicas .* upgrade"):
        fail(queue.Queue(name="jobs").task())
    with pytest.raises(TypeError, match=r"max_deliveries needs replicas .* upgrade"):
        queue.Queue(name="limited", max_deliveries=2).put_many([1, 2])


# --- warnings


def test_task_done_warns_once_when_it_guesses(group, warnings):
    jobs = queue.Queue(name="jobs", redeliver=True)
    jobs.put_many(range(3))
    jobs.get_many(3)
    for _ in range(3):
        jobs.task_done()
    (message,) = warnings()
    assert message.startswith(f"{__file__}:")
    assert "guess which of 3" in message


def test_task_done_warns_during_interrupt(group, warnings):
    jobs = queue.Queue(name="jobs", redeliver=True)
    jobs.put(1)
    with suppress(KeyboardInterrupt):
        try:
            jobs.get()
            raise KeyboardInterrupt
        finally:
            jobs.task_done()
    (message,) = warnings()
    assert "during a cancellation" in message


def test_thread_that_ends_with_item_warns(group, monkeypatch):
    jobs, warned = queue.Queue(name="jobs", redeliver=True), []
    monkeypatch.setattr(queue_warnings, "warn_of_ended_taker", lambda *arguments: warned.append(arguments))
    jobs.put_many([1, 2])
    for work in (lambda: (jobs.get(), jobs.task_done()), lambda: [jobs.get()]):
        assert not warned
        thread = threading.Thread(target=work)
        thread.start()
        thread.join()
    ((_, place, _),) = warned
    assert place.startswith(f"{__file__}:")


@pytest.mark.parametrize("redeliver", [False, True])
def test_unambiguous_task_done_does_not_warn(group, warnings, background, redeliver):
    jobs = queue.Queue(name="jobs", redeliver=redeliver)
    jobs.put_many(range(5))
    jobs.get()
    background(lambda: jobs.task_done(len(jobs.get_many(2)))).result()
    jobs.task_done()
    if not redeliver:
        jobs.get_many(2)
        jobs.task_done()
    assert not warnings()
