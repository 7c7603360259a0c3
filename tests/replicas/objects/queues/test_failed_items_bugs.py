# SPDX-License-Identifier: Apache-2.0
"""A bug that strikes while items move between a queue and its failed items takes none from the queue that survives."""

import itertools
from collections.abc import Callable, Iterator
from contextlib import suppress

import pytest

from dthreading.errors import InternalError
from dthreading.wire.kinds.queue_items import item_ref_of
from replicas.machine.core import Machine
from tests.replicas.machine.harness import PARKED, Handle
from tests.replicas.machine.random_logs.logs import raising_at_call
from tests.replicas.machine.test_core_quarantine import LoudBench
from tests.replicas.machine.test_quarantine import broken_names, loud_bench

pytestmark = pytest.mark.no_twins

LARGE = item_ref_of(bytes(16))
ITEMS = (b"first", b"parts of a large one", b"last")


def in_block(kind: str) -> tuple[LoudBench, Handle]:
    """A queue whose ITEMS are in block 1, for their last delivery."""
    bench = loud_bench()
    jobs = bench.open().attach(kind, "jobs", 0, False, 1)
    first, parts, last = ITEMS
    jobs.add_part(LARGE, 0, parts)
    for item in (first, LARGE, last):
        jobs.put(True, item)
        jobs.get_many(True, 1, 1, 1)
    return bench, jobs


def fail(jobs: Handle) -> None:
    jobs.fail_block(1, 0, "it failed")


def with_each_bug(kind: str, *steps: Callable[[Handle], object]) -> Iterator[LoudBench]:
    """Yields the state after the steps, once for each function call of the last step that a bug can strike."""
    *preparations, struck = steps
    for number in itertools.count(1):
        bench, jobs = in_block(kind)
        for step in preparations:
            step(jobs)
        with raising_at_call(number), suppress(InternalError):
            struck(jobs)
        if not bench.faults:
            return
        assert len(broken_names(bench)) <= 1  # none, if the emptied queue was being dropped
        bench.machine = Machine.restore([bench.machine.dump()])
        yield bench


def items_in(bench: LoudBench, name: str) -> list[bytes]:
    if (queue := bench.object(name)) is None:
        return []
    contents = queue.contents
    return [b"".join(contents.parts_of(entry.item)) for entry in contents.ready.peek(10)]


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
def test_item_stays_in_its_queue_unless_the_failed_queue_has_taken_it(kind: str) -> None:
    benches = [bench for bench in with_each_bug(kind, fail) if broken_names(bench) == {"jobs.failed"}]
    assert benches
    for bench in benches:
        kept = items_in(bench, "jobs")
        assert {*kept, *items_in(bench, "jobs.failed")} >= set(ITEMS)
        assert bench.object("jobs").contents.unfinished == len(kept)


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
def test_retried_item_stays_in_the_failed_queue_unless_its_queue_has_taken_it(kind: str) -> None:
    benches = list(with_each_bug(kind, fail, lambda jobs: jobs.retry_failed(-1)))
    assert {name for bench in benches for name in broken_names(bench)} == {"jobs", "jobs.failed"}
    for bench in benches:
        assert {*items_in(bench, "jobs"), *items_in(bench, "jobs.failed")} >= set(ITEMS)


def test_retry_does_not_count_items_that_a_bug_has_kept_from_moving() -> None:
    answers: list[object] = []
    for bench in with_each_bug("Queue", fail, lambda jobs: answers.append(jobs.retry_failed(-1))):
        moved = len(items_in(bench, "jobs"))
        assert answers in ([], [moved]) or (answers, moved) == ([PARKED], 0)
        answers.clear()
