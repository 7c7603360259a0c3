# SPDX-License-Identifier: Apache-2.0
"""A queue's waiter is named by the call that the program has made."""

import pytest

from dthreading.wire.kinds.queue_items import joined


@pytest.mark.parametrize("operation", ["get_many", "get_in_block"])
@pytest.mark.parametrize(
    ("most", "block", "method"), [(1, 7, "task"), (5, 7, "tasks"), (1, 0, "get"), (5, 0, "get_many")]
)
def test_getter_is_named_by_its_method(bench, ann, operation, most, block, method):
    ann.attach("Queue", "q", 0, False).parked(operation, True, 1, most, block)
    queue = bench.object("q")
    assert [queue.title(waiter) for waiter in queue.all_waiters()] == [f"Queue.{method}"]


def test_putter_is_named_by_its_method(bench, ann):
    jobs = ann.attach("Queue", "q", 1, False)
    jobs.parked("put_many", True, *joined([b"a", b"b"]), None, 1)
    jobs.parked("put_labelled", True, b"c", None, 2, 0, (b"id", b"", 1, False))
    queue = bench.object("q")
    assert [queue.title(waiter) for waiter in queue.all_waiters()] == ["Queue.put_many", "Queue.put"]
