# SPDX-License-Identifier: Apache-2.0
"""Which waiting getters a queue refuses after a shutdown, and how many it looks at to find them."""

from unittest import mock

import pytest

from dthreading.errors import ShutDown
from dthreading.wire.identifiers import EDITS
from replicas.objects.queues.getters import Getters
from tests.replicas.machine.harness import bench_of
from tests.replicas.objects.test_resizable_arguments import attach

WORKERS = 50


@pytest.mark.no_twins
@pytest.mark.parametrize("is_done", [True, False])
def test_end_of_block_does_not_visit_every_getter(is_done: bool) -> None:
    queue = attach(bench_of().open(), EDITS, "Queue", 0, False)
    for block in range(1, WORKERS + 1):
        queue.put(False, b"job")
        queue.get_many(False, block, 1, block)
    for block in range(WORKERS + 1, 3 * WORKERS):
        last = queue.parked("get_many", True, block, 1, block)
    queue.shutdown(False)
    with mock.patch.object(Getters, "is_drained", autospec=True, side_effect=Getters.is_drained) as visit:
        for block in range(1, WORKERS):
            queue.end_block(block, 0, is_done)
    assert visit.call_count <= WORKERS
    assert last.waits
    for block in range(WORKERS, 2 * WORKERS):
        queue.end_block(block, 0, True)
    with pytest.raises(ShutDown):
        last.outcome()


def test_getter_of_release_0_3_is_refused_when_its_session_gets_a_block() -> None:
    bench = bench_of()
    first, second = (bench.open().attach("Queue", "x", 0, False) for _ in range(2))
    first.put(False, b"job")
    first.get_many(False, 1, 1, 1)
    second.parked("get_many", True, 1, 1, 1)
    waiting = second.parked("get", True, 2)
    first.shutdown(False)
    assert waiting.waits
    first.end_block(1, 0, False)
    with pytest.raises(ShutDown):
        waiting.outcome()


def test_getter_inside_block_is_refused_when_delayed_items_are_gone() -> None:
    queue = attach(bench_of().open(), EDITS, "Queue", 0, False, None, 60.0)
    for block in (1, 2):
        queue.put(False, b"job")
        queue.get_many(False, block, 1, block)
    queue.shutdown(False)
    queue.end_block(2, 0, False)
    inside, outside = queue.parked("get_in_block", True, 1, 1, 0), queue.parked("get", True, 2)
    queue.clear()
    assert (inside.waits, outside.waits) == (False, True)


def test_getter_inside_block_is_refused_at_a_shutdown_although_another_block_has_ended_before() -> None:
    queue = attach(bench_of().open(), EDITS, "Queue", 0, False)
    for block in (1, 2):
        queue.put(False, b"job")
        queue.get_many(False, block, 1, block)
    inside = queue.parked("get_in_block", True, 1, 1, 0)
    queue.end_block(2, 0, True)
    queue.shutdown(False)
    with pytest.raises(ShutDown):
        inside.outcome()


def test_getter_waits_for_an_open_block_until_the_shutdown_is_immediate() -> None:
    """Its own session, of release 0.3.0, has a task but no block."""
    bench = bench_of()
    worker, other = (bench.open().attach("Queue", "x", 0, False) for _ in range(2))
    for _ in range(2):
        worker.put(False, b"job")
    worker.get_many(False, 1, 1, 1)
    other.get(False)
    other.shutdown(False)
    waiting = other.parked("get", True)
    other.shutdown(True)
    with pytest.raises(ShutDown):
        waiting.outcome()
