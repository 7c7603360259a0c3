# SPDX-License-Identifier: Apache-2.0
"""The call that deletes an object: its outcomes, and which queue of failed items goes with it."""

import pytest

from dthreading.errors import ObjectGone, ProtocolError
from dthreading.wire.kinds.primitives import DELETE, NO_HANDLE, Deletion, DeletionOutcome
from replicas.migration.versions import DELETE_ONCE_SINCE
from tests.replicas.machine.harness import Bench, bench_of
from tests.replicas.machine.test_lifetimes import Process, died, took_a_task
from tests.replicas.objects.queues.test_failed_items import fail_many


@pytest.fixture
def bench() -> Bench:
    return bench_of()


def delete(bench: Bench, name: str, *, only_unused: bool = False) -> DeletionOutcome:
    return bench.open().call(NO_HANDLE, DELETE, *Deletion("n", name, only_unused=only_unused))


def test_object_that_is_attached_or_held_counts_as_in_use(bench: Bench) -> None:
    lock = bench.open().attach("Lock", "lock")
    assert delete(bench, "lock", only_unused=True) == DeletionOutcome.IN_USE
    lock.acquire(True, 1)
    lock.detach()
    assert delete(bench, "lock", only_unused=True) == DeletionOutcome.IN_USE
    assert [delete(bench, "lock") for _ in range(2)] == [DeletionOutcome.DELETED, DeletionOutcome.ABSENT]


@pytest.mark.parametrize(
    ("successor", "is_deleted"), [(None, True), (("Queue", "q", 0, False), True), (("Event", "q"), False)]
)
def test_failed_items_of_a_dropped_queue_go_with_its_name_unless_another_kind_has_it(
    bench: Bench, successor: tuple[object, ...] | None, is_deleted: bool
) -> None:
    fail_many(bench, 1).client.close()
    assert bench.object("q") is None
    if successor:
        bench.open().attach(*successor)
    assert delete(bench, "q") == DeletionOutcome.DELETED
    assert (bench.object("q.failed") is None) == is_deleted


def test_queue_that_is_only_named_like_failed_items_stays(bench: Bench) -> None:
    bench.open().attach("Queue", "q.failed", 0, False)
    assert delete(bench, "q") == DeletionOutcome.ABSENT


def test_object_that_only_has_data_counts_as_unused(bench: Bench) -> None:
    queue = bench.open().attach("Queue", "q", 0, False)
    queue.put(False, b"item")
    queue.detach()
    assert delete(bench, "q", only_unused=True) == DeletionOutcome.DELETED


def test_quarantined_queue_that_is_only_named_like_failed_items_stays(bench: Bench) -> None:
    for name in "q", "q.failed":
        bench.open().attach("Queue", name, 0, False)
    bench.mark_broken("q.failed")
    assert delete(bench, "q") == DeletionOutcome.DELETED
    assert bench.object("q.failed") is not None


def test_deletion_is_refused_at_an_earlier_machine_version() -> None:
    bench = bench_of(DELETE_ONCE_SINCE - 1)
    bench.open().attach("Event", "e")
    with pytest.raises(ProtocolError):
        delete(bench, "e")
    assert bench.object("e") is not None


def test_absent_process_is_told_that_its_object_was_deleted(bench: Bench) -> None:
    paused = Process(bench, "paused")
    paused.unnamed().put(False, b"item")
    bench.expire(paused.client)
    delete(bench, "crawl.pages")
    paused.wake()
    with pytest.raises(ObjectGone, match="had no session: it was deleted"):
        paused.unnamed().qsize()


def test_deletion_of_a_named_queue_with_lost_tasks_records_no_loss(bench: Bench) -> None:
    died(took_a_task(bench))
    assert delete(bench, "jobs") == DeletionOutcome.DELETED
    assert not bench.machine.registry.owners.losses
