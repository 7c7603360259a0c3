# SPDX-License-Identifier: Apache-2.0
"""What a queue answers at its limits, after a shutdown or a restore, and to operators."""

from typing import Any

import pytest

from dthreading.errors import LimitExceeded, OutcomeUnknown, ShutDown
from dthreading.queue import Empty
from dthreading.wire.kinds.containers import pack_step_numbers as pack_numbers
from dthreading.wire.kinds.queue_items import BATCH_ITEMS_MAX, item_ref_of
from replicas.machine.core import Machine
from replicas.objects.base import Blockers
from replicas.objects.queues import contents, several_queues
from tests.replicas.machine.harness import Bench, Client, bench_of
from tests.replicas.machine.random_log import check
from tests.replicas.objects.harness import drain, queue_of
from tests.replicas.objects.queues.test_queue_batches import BLOCK, THREAD, batch, put
from tests.replicas.objects.queues.test_several_queues import attach

ITEM_REF = item_ref_of(bytes(16))


@pytest.fixture
def bench() -> Bench:
    return bench_of()


@pytest.mark.parametrize(
    ("kind", "call", "error"),
    [
        ("Queue", ("get_many", False, THREAD, 0, 0), LimitExceeded),
        ("Queue", ("get_many", False, THREAD, BATCH_ITEMS_MAX + 1, 0), LimitExceeded),
        ("SimpleQueue", ("get_many", False, THREAD, 1, BLOCK), TypeError),
        ("Queue", ("get_first", pack_numbers([1]), False, THREAD, 0, False), ValueError),
        ("Queue", ("tasks_done", THREAD, 0, 0), ValueError),
        ("Queue", ("add_part", b"no reference", 0, b"part"), ValueError),
        ("Queue", ("add_part", ITEM_REF, 1, b"part"), OutcomeUnknown),
    ],
)
def test_bad_call_changes_nothing(ann: Client, kind: str, call: tuple[Any, ...], error: type[Exception]) -> None:
    queue = queue_of(ann) if kind == "Queue" else ann.attach(kind, "q")
    put(queue, "a")
    with pytest.raises(error):
        getattr(queue, call[0])(*call[1:])
    assert drain(queue) == "a"


def test_part_is_not_added_to_an_item_of_another_session_or_to_one_that_is_put(ann: Client, bob: Client) -> None:
    queue, other = queue_of(ann), queue_of(bob)
    queue.add_part(ITEM_REF, 0, b"part")
    with pytest.raises(OutcomeUnknown):
        other.add_part(ITEM_REF, 1, b"more")
    queue.put(True, ITEM_REF)
    queue.get(False)
    with pytest.raises(OutcomeUnknown):
        queue.add_part(ITEM_REF, 1, b"more")


def test_batch_reports_how_many_items_were_put_before_an_error(ann: Client) -> None:
    queue = queue_of(ann, kind="PriorityQueue")
    assert queue.put_many(False, *batch("abc"), (1, 2, "text"), THREAD) == (2, "type")
    queue.shutdown(False)
    assert put(queue, "d") == (0, "shutdown")
    assert queue.qsize() == 2


def test_peek_ends_with_the_room_of_one_answer_and_peek_all_then_answers_none(
    ann: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue = queue_of(ann)
    put(queue, "abc")
    assert queue.peek_all() == ((b"a", 1, None), (b"b", 1, None), (b"c", 1, None))
    for room, count in (2, 2), (0, 1):
        monkeypatch.setattr(contents, "BATCH_BYTES_MAX", room)
        assert (len(queue.peek(0, 9)), queue.peek_all()) == (count, None)


def test_restored_queue_discards_items_that_return_after_an_immediate_shutdown(bench: Bench, ann: Client) -> None:
    queue = queue_of(ann)
    put(queue, "a")
    queue.get_many(False, THREAD, 1, BLOCK)
    queue.shutdown(True)
    bench.machine = Machine.restore([bench.machine.dump()])
    queue.end_block(BLOCK, 0, False)
    assert queue.state() == (0, 0, 0, True)


def test_get_inside_a_block_does_not_wait_for_that_block_after_a_shutdown(ann: Client) -> None:
    queue = attach(ann, "q")
    put(queue, "a")
    queue.get_many(False, THREAD, 1, BLOCK)
    queue.shutdown(False)
    with pytest.raises(ShutDown):
        queue.get_in_block(True, THREAD, 1, 0)


def test_delayed_offer_waits_for_room_and_can_then_be_undone(ann: Client) -> None:
    queue = queue_of(ann, 1)
    put(queue, "a")
    offer = queue.parked("offer_later", b"b", None, THREAD, 10)
    queue.get(False)
    assert queue.state()[0] == 1
    with pytest.raises(RuntimeError):
        offer.withdraw(undo=True)
    assert queue.state()[0] == 0


def test_task_done_for_a_part_of_a_batch_leaves_the_rest_to_be_redelivered(
    bench: Bench, ann: Client, bob: Client
) -> None:
    queue, worker = queue_of(ann, 0, True), queue_of(bob, 0, True)
    put(queue, "abc")
    worker.get_many(False, THREAD, 3, 0)
    worker.tasks_done(THREAD, 0, 2)
    bob.close()
    assert drain(queue) == "c"
    check(bench.machine)


def test_put_back_without_a_get_changes_nothing_in_a_queue_that_redelivers(ann: Client) -> None:
    queue = queue_of(ann, 0, True)
    queue.put_back(THREAD, (b"a",), (None,))
    assert queue.state() == (0, 0, 0, False)


def test_join_is_blocked_by_the_takers_unless_others_end_tasks_too(bench: Bench, ann: Client, bob: Client) -> None:
    """Deadlock detection relies on this."""
    queue, worker = queue_of(ann), queue_of(bob)
    put(queue, "abc")
    for _ in range(3):
        worker.get(False, call_slot=0)
    queue.parked("get", True)
    queue.parked("join")
    known = bench.object("q")
    assert [known.blockers(waiter) for waiter in known.all_waiters()] == [Blockers(), Blockers(takers={bob.id: 3})]
    assert [known.title(waiter) for waiter in known.all_waiters()] == ["Queue.get", "Queue.join"]
    queue.task_done()
    assert [known.blockers(waiter) for waiter in known.joiners] == [Blockers()]


def test_summary_counts_failed_items_also_after_the_limit_of_deliveries_is_gone(bench: Bench, ann: Client) -> None:
    queue = ann.attach("Queue", "q", 0, False, 1)
    assert bench.object("q").summary()["failed"] == 0
    put(queue, "a")
    queue.get_many(False, THREAD, 1, BLOCK)
    queue.fail_block(BLOCK, 0, "why")
    ann.close()
    bob = bench.open()
    for name in "q", "other", "other.failed":
        bob.attach("Queue", name, 0, False)
    assert (bench.object("q").summary()["failed"], "max_deliveries" in bench.object("q").summary()) == (1, False)
    assert "failed" not in bench.object("other").summary()


def test_get_at_several_queues_raises_if_it_may_not_wait_or_all_are_shut_down(ann: Client) -> None:
    first, second = attach(ann, "x"), attach(ann, "y")
    handles = pack_numbers([first.number, second.number])
    first.shutdown(False)
    with pytest.raises(Empty):
        first.get_first(handles, False, THREAD, BLOCK, False)
    second.shutdown(False)
    with pytest.raises(ShutDown):
        first.get_first(handles, True, THREAD, BLOCK, False)


def test_title_of_a_get_at_several_queues_omits_other_namespaces_and_long_names(bench: Bench, ann: Client) -> None:
    long_name = "y" * several_queues.NAMES_SHOWN_CHARS_MAX
    queues = [attach(ann, "x"), attach(ann, "secret", namespace="other"), attach(ann, long_name), attach(ann, "z")]
    queues[0].parked("get_first", pack_numbers([queue.number for queue in queues]), True, THREAD, BLOCK, False)
    known = bench.object("x")
    assert [known.title(waiter) for waiter in known.getters] == ["task_from('x', 3 not shown)"]


def test_finished_block_leaves_no_record_of_its_items(bench: Bench, ann: Client) -> None:
    queue = queue_of(ann)
    queue.add_part(ITEM_REF, 0, b"part of a large item")
    queue.put(True, ITEM_REF)
    for is_done in False, True:
        assert b"part of a large item" in bench.machine.dump()
        queue.get_many(False, THREAD, 1, BLOCK)
        queue.end_block(BLOCK, 0, is_done)
    assert b"part of a large item" not in bench.machine.dump()
    check(bench.machine)
