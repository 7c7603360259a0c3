# SPDX-License-Identifier: Apache-2.0
"""Opening a named object does not change it: an argument that is left out means "as it is"."""

import asyncio
import pickle

import pytest

import dthreading
import dthreading.asyncio
from dthreading import ObjectMismatch, queue
from tests.internals import target_of

SEMAPHORES = pytest.mark.parametrize("cls", [dthreading.Semaphore, dthreading.BoundedSemaphore])


def count_permits(semaphore):
    count = sum(semaphore.acquire(blocking=False) for _ in range(9))
    if count:
        semaphore.release(count)
    return count


@SEMAPHORES
def test_semaphore_without_value_keeps_a_resize(group, cls):
    cls(4, name="api").resize(0)
    assert repr(cls(name="api")).endswith("value=0>")
    assert count_permits(cls(4, name="api")) == 0


@SEMAPHORES
@pytest.mark.parametrize("is_monitor_first", [False, True])
def test_semaphore_without_value_has_the_given_one(group, cls, is_monitor_first):
    monitor, given = cls(name="api"), cls(4, name="api")
    assert count_permits(monitor if is_monitor_first else given) == (1 if is_monitor_first else 4)
    assert count_permits(given) == count_permits(monitor) == count_permits(pickle.loads(pickle.dumps(monitor))) == 4


def test_given_default_is_not_left_out(group):
    given = dthreading.Semaphore(4, name="api")
    assert count_permits(given) == 4
    with group.client():
        assert count_permits(dthreading.Semaphore(1, name="api")) == 1


def test_mismatch_of_barrier_names_parties(group):
    first = dthreading.Barrier(2, name="start")
    assert not first.broken
    with pytest.raises(ObjectMismatch, match="has parties=2, not 3"):
        dthreading.Barrier(3, name="start").reset()


@pytest.mark.parametrize("name", ["Semaphore", "BoundedSemaphore"])
def test_asyncio_semaphore_without_value_has_the_given_one(group, name):
    given = getattr(dthreading, name)(3, name="api")
    assert count_permits(given) == 3

    async def acquire_all():
        monitor = getattr(dthreading.asyncio, name)(name="api")
        return [await monitor.acquire(blocking=False) for _ in range(4)]

    assert asyncio.run(acquire_all()) == [True, True, True, False]


QUEUES = pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])


def leave(group, **arguments):
    """Makes a queue with a backlog, in a program that then ends."""
    earlier = group.client("earlier program")
    with earlier:
        queue.Queue(name="jobs", **arguments).put("job")
    earlier.close()


def in_force(group):
    found = group.machine.find(target_of(queue.Queue(name="jobs").failed).namespace, "jobs")
    return found.contents.maxsize, found.contents.options.redeliver, found.contents.options.max_deliveries or 0


@QUEUES
@pytest.mark.parametrize("module", [queue, dthreading.asyncio])
@pytest.mark.parametrize("is_monitor_first", [False, True])
def test_queue_without_arguments_has_the_given_ones(group, module, kind, is_monitor_first):
    monitor = getattr(module, kind)(name="jobs")
    if is_monitor_first:
        assert monitor.maxsize == 0
    given = getattr(module, kind)(100, name="jobs", redeliver=True, max_deliveries=5)
    given.put_nowait("job")
    assert (monitor.qsize(), monitor.maxsize) == (1, 100)
    assert in_force(group) == (100, True, 5)


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ({}, (100, True, 3)),
        ({"maxsize": 0}, (0, True, 3)),
        ({"redeliver": False}, (100, False, 3)),
        ({"max_deliveries": 5}, (100, True, 5)),
        ({"max_deliveries": None}, (100, True, 0)),
    ],
)
def test_given_argument_is_edited_with_a_backlog(group, arguments, expected):
    leave(group, maxsize=100, redeliver=True, max_deliveries=3)
    edited = queue.Queue(name="jobs", **arguments)
    edited.put("job")
    assert edited.qsize() == 2
    assert in_force(group) == expected


def test_mismatch_names_the_argument_that_is_in_use(group):
    worker = queue.Queue(0, name="jobs", redeliver=True, max_deliveries=3)
    worker.put("job")
    with pytest.raises(ObjectMismatch, match="has redeliver=True, not False: the new"):
        queue.Queue(7, name="jobs", redeliver=False, max_deliveries=5).qsize()
    assert in_force(group) == (0, True, 3)


def test_redeliver_setting_applies_only_to_a_new_queue(group, monkeypatch):
    leave(group)
    monkeypatch.setenv("DTHREADING_REDELIVER", "true")
    assert queue.Queue(name="jobs").qsize() == 1
    assert in_force(group) == (0, False, 0)


def test_private_queue_has_plain_maxsize():
    assert {type(cls(private=True).maxsize) for cls in (queue.Queue, dthreading.asyncio.Queue)} == {int}
