# SPDX-License-Identifier: Apache-2.0
"""Items that are too large for one call, and travel in parts."""

import pytest

from dthreading import queue
from dthreading._client.queues import batches as queue_batches
from dthreading._client.queues import items as queue_items
from tests.dthreading._client.queues.jobs import drain, fail

pytestmark = pytest.mark.usefixtures("_quiet_names")


@pytest.fixture
def _large_from_100_bytes(monkeypatch):
    monkeypatch.setattr(queue_items, "ITEM_BYTES_MAX", 100)
    monkeypatch.setattr(queue_items, "PART_BYTES", 100)
    monkeypatch.setattr(queue_batches, "BATCH_BYTES_MAX", 100)


@pytest.mark.usefixtures("_large_from_100_bytes")
def test_large_item_in_batches_blocks_and_failed(late_group):
    jobs, large = queue.Queue(name="jobs", max_deliveries=2), bytes(250)
    jobs.put_many([large, 1, 2, large, 3])
    assert fail(jobs.tasks(9)) == fail(jobs.tasks(9)) == [large]
    assert jobs.get_many(9) == [1, 2]
    with jobs.task() as item:
        assert item == large
    assert drain(jobs) + drain(jobs.failed) == [3, large]
    assert not any(usage.bytes for usage in late_group.machine.registry.usages.values())


@pytest.mark.usefixtures("_large_from_100_bytes")
@pytest.mark.parametrize("operation", ["add_part", "part"])
@pytest.mark.parametrize("nth", [1, 3])
def test_large_item_transfer_continues_in_next_session(late_group, monkeypatch, operation, nth):
    jobs, call, seen = queue.Queue(name="jobs"), late_group.own.call, []

    def losing(target, name, *arguments, **options):
        answer = call(target, name, *arguments, **options)
        seen.append(name)
        if name == operation and seen.count(name) == nth:
            late_group.lose(late_group.own)
        return answer

    monkeypatch.setattr(late_group.own, "call", losing)
    jobs.put(bytes(250))
    assert (jobs.get(), jobs.qsize()) == (bytes(250), 0)
    assert seen.count(operation) > 3
