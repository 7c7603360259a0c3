# SPDX-License-Identifier: Apache-2.0
"""A get that is interrupted after its items were acknowledged puts them back."""

import pickle

import pytest

from dthreading import asyncio, queue
from dthreading._client.queues import calls as queue_items
from dthreading._client.queues import gets
from tests.dthreading._client.queues.jobs import KINDS, drain, fill

pytestmark = pytest.mark.usefixtures("_quiet_names", "late_group")


class InterruptedOnce:
    """A serializer whose first `loads` is interrupted."""

    dumps = staticmethod(pickle.dumps)

    def __init__(self, kind=KeyboardInterrupt):
        self.interrupts = [kind]

    def loads(self, body):
        if self.interrupts:
            raise self.interrupts.pop()
        return pickle.loads(body)


@KINDS
@pytest.mark.parametrize("redeliver", [False, True])
@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, TimeoutError])
@pytest.mark.parametrize("most", [1, 2])
def test_items_go_back_to_their_places(late_group, kind, redeliver, interrupt, most):
    jobs = getattr(queue, kind)(3, name="jobs", redeliver=redeliver, serializer=InterruptedOnce(interrupt))
    fill(jobs, kind, [1, 2, 3])
    jobs.shutdown()
    with pytest.raises(interrupt):
        jobs.get_many(most)
    late_group.lose(late_group.own)
    assert (jobs.unfinished_tasks, jobs.get_many(9)) == (3, [1, 2, 3])


@pytest.mark.parametrize("redeliver", [False, True])
def test_large_item_goes_back(late_group, monkeypatch, redeliver):
    monkeypatch.setattr(queue_items, "ITEM_BYTES_MAX", 100)
    monkeypatch.setattr(queue_items, "PART_BYTES", 100)
    jobs = queue.Queue(name="jobs", redeliver=redeliver, serializer=InterruptedOnce())
    jobs.put(bytes(250))
    with pytest.raises(KeyboardInterrupt):
        jobs.get()
    assert drain(jobs) == [bytes(250)]
    jobs.task_done()
    assert not any(usage.bytes for usage in late_group.machine.registry.usages.values())


def test_large_item_that_cannot_go_back_leaves_no_parts(late_group, monkeypatch, caplog):
    class InterruptedAfterLoss(InterruptedOnce):
        def loads(self, body):
            late_group.lose(late_group.own)
            return super().loads(body)

    monkeypatch.setattr(queue_items, "ITEM_BYTES_MAX", 100)
    monkeypatch.setattr(queue_items, "PART_BYTES", 100)
    jobs = queue.Queue(name="jobs", serializer=InterruptedAfterLoss())
    jobs.put(bytes(250))
    with pytest.raises(KeyboardInterrupt):
        jobs.get()
    assert "could not put its items back" in caplog.text
    assert not any(usage.bytes for usage in late_group.machine.registry.usages.values())


def test_item_of_coroutine_goes_back():
    async def main():
        jobs = asyncio.Queue(name="jobs", serializer=InterruptedOnce(TimeoutError))
        await jobs.put_many([1, 2])
        with pytest.raises(TimeoutError):
            await jobs.get()
        assert await jobs.get_many(9) == [1, 2]
        await jobs.task_done(2)
        await jobs.join()

    asyncio.run(main())


def test_large_item_whose_confirmation_is_interrupted_goes_back_and_leaves_no_parts(late_group, monkeypatch):
    def interrupt_once(*_):
        monkeypatch.setattr(gets, "confirm", confirm)
        raise KeyboardInterrupt

    confirm = gets.confirm
    monkeypatch.setattr(gets, "confirm", interrupt_once)
    monkeypatch.setattr(queue_items, "ITEM_BYTES_MAX", 100)
    monkeypatch.setattr(queue_items, "PART_BYTES", 100)
    jobs = queue.Queue(name="jobs")
    jobs.put(bytes(250))
    with pytest.raises(KeyboardInterrupt):
        jobs.get()
    assert drain(jobs) == [bytes(250)]
    jobs.task_done()
    assert not any(usage.bytes for usage in late_group.machine.registry.usages.values())
