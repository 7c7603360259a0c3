# SPDX-License-Identifier: Apache-2.0
"""Items that a queue has delivered: acknowledgements, unfinished tasks, and requeueing when a getter goes away."""

import pytest

from dthreading.errors import LockLost, TasksLost
from replicas.machine.core import Machine
from tests.replicas.machine.harness import PARKED, Bench, Client, bench_of
from tests.replicas.objects.harness import drain, put, queue_of


def test_join_raises_tasks_lost_when_getter_session_ends(bench: Bench, ann: Client, bob: Client) -> None:
    """Tasks of a dead getter are lost, unless its client never acknowledged the items."""
    queue, other = queue_of(ann), queue_of(bob)
    put(queue, "a", "b", "c")
    for _ in range(3):
        other.get(True, call_slot=0)
    joining = queue.parked("join")
    bench.expire(bob)
    with pytest.raises(TasksLost) as caught:
        joining.outcome()
    assert caught.value.count == 2
    assert queue.state() == (1, 0, 1, False)
    assert drain(queue) == "c"


def test_task_done_by_another_session_is_not_lost(bench: Bench, ann: Client, bob: Client) -> None:
    queue, other = queue_of(ann), queue_of(bob)
    put(queue, "a", "b")
    other.get(True, call_slot=0)
    bob.acknowledge(bob.last)
    queue.task_done()
    joining = queue.parked("join")
    bench.expire(bob)
    assert joining.outcome() is PARKED
    assert queue.state()[2] == 1


@pytest.mark.parametrize("redeliver", [False, True])
def test_unacknowledged_items_are_requeued_at_head(bench: Bench, ann: Client, bob: Client, redeliver: bool) -> None:
    """They keep their order, and a getter that is already waiting receives them."""
    queue, other = queue_of(ann, 0, redeliver), queue_of(bob, 0, redeliver)
    put(queue, "a", "b", "c", "d")
    other.get(True)
    other.get(True)
    bench.expire(bob)
    assert drain(queue) == "abcd"
    third = queue_of(bench.open(), 0, redeliver)
    put(queue, "e")
    third.get(True)
    getting = queue.parked("get", True)
    third.client.close()
    assert getting.outcome() == b"e"


@pytest.mark.parametrize("kind", ["LifoQueue", "PriorityQueue"])
def test_requeued_items_keep_their_position(bench: Bench, ann: Client, bob: Client, kind: str) -> None:
    queue, other = queue_of(ann, kind=kind), queue_of(bob, kind=kind)
    for item in "abcd":
        queue.put(True, item.encode(), 1)
    other.get(True)
    other.get(True)
    bench.expire(bob)
    assert drain(queue) == ("dcba" if kind == "LifoQueue" else "abcd")


def test_directly_delivered_item_is_requeued_before_equal_priorities(bench: Bench, ann: Client, bob: Client) -> None:
    """An item that went straight to a waiting getter also has a position among equal priorities."""
    queue = queue_of(ann, kind="PriorityQueue")
    getting = queue_of(bob, kind="PriorityQueue").parked("get", True)
    for item in "cba":
        queue.put(True, item.encode(), 1)
    assert getting.outcome() == b"c"
    bench.expire(bob)
    assert drain(queue) == "cba"


@pytest.mark.parametrize("how", ["reuse", "acknowledge", "task_done"])
def test_acknowledged_item_is_not_requeued(bench: Bench, ann: Client, bob: Client, how: str) -> None:
    """An item is acknowledged explicitly, by the next call on its call slot, or by `task_done`."""
    queue, other = queue_of(ann), queue_of(bob)
    put(queue, "a")
    other.get(True, call_slot=0)
    match how:
        case "reuse":
            other.qsize(call_slot=0)
        case "acknowledge":
            bob.acknowledge(bob.last)
        case _:
            other.task_done(call_slot=1)
    bench.expire(bob)
    assert drain(queue) == ""
    assert queue.state()[2] == 0


def test_redelivery_requeues_unfinished_tasks(bench: Bench, ann: Client, bob: Client) -> None:
    """`task_done` ends a task of the calling thread. The other tasks go back to the head."""
    queue, other = queue_of(ann, 0, True), queue_of(bob, 0, True)
    put(queue, "a", "b", "c")
    for thread in (1, 2, 3):
        other.get(True, thread, call_slot=thread)
        bob.acknowledge(bob.last)
    other.task_done(2)
    joining = queue.parked("join")
    bench.expire(bob)
    assert joining.outcome() is PARKED
    assert drain(queue) == "ac"
    assert queue.state()[2] == 2


@pytest.mark.parametrize("redeliver", [True, False])
def test_task_of_ended_session_is_not_counted_done_twice(
    bench: Bench, ann: Client, bob: Client, redeliver: bool
) -> None:
    """The getter has a new session. Counting the task again would end a `join` too early."""
    queue, other = queue_of(ann, redeliver=redeliver), queue_of(bob, redeliver=redeliver)
    for item in (b"one", b"two"):
        queue.put(True, item)
    assert queue.get(True, 7) == b"one"
    assert other.task_done(7, ann.id) is None, "sent by another session while the getter's is alive"
    assert other.state()[2] == 1
    assert queue.get(True, 7) == b"two"
    ann.acknowledge(ann.last)
    bench.expire(ann)
    other.put(True, b"three")
    unfinished = other.state()[2]
    assert unfinished == 1 + redeliver
    with pytest.raises(LockLost, match=f"session {ann.id}"):
        other.task_done(7, ann.id)
    assert other.state()[2] == unfinished
    other.get(True, 7)
    other.task_done(7, bob.id)
    assert other.state()[2] == unfinished - 1


def test_redelivery_skips_task_done_by_another_session(bench: Bench, ann: Client, bob: Client) -> None:
    """The queue cannot know which task is meant, and assumes the oldest."""
    queue, other = queue_of(ann, 0, True), queue_of(bob, 0, True)
    put(queue, "a", "b")
    other.get(True, 1, call_slot=0)
    other.get(True, 1, call_slot=0)
    queue.task_done()
    bench.expire(bob)
    assert drain(queue) == "b"


def test_undo_of_get_after_task_done_for_older_item(ann: Client, bob: Client) -> None:
    """That `task_done` does not acknowledge the item that was never received."""
    queue, other = queue_of(ann, 0, True), queue_of(bob, 0, True)
    put(queue, "a", "b")
    queue.get(True, 7, call_slot=0)
    queue.get(True, 7, call_slot=0)
    got = ann.last
    queue.task_done(7, call_slot=1)
    with pytest.raises(RuntimeError):
        ann.withdraw(got, undo=True)
    assert other.get(False) == b"b"


def test_undo_of_get_requeues_item(ann: Client, bob: Client) -> None:
    queue, other = queue_of(ann), queue_of(bob)
    put(queue, "a", "b")
    other.get(True)
    with pytest.raises(RuntimeError):
        bob.withdraw(bob.last, undo=True)
    assert drain(queue) == "ab"
    getting = other.parked("get", True)
    with pytest.raises(RuntimeError):
        getting.withdraw(undo=True)
    put(queue, "c")
    assert drain(queue) == "c"


def test_task_done_shows_that_all_gets_of_its_thread_have_arrived(ann: Client, bob: Client) -> None:
    queue, other = queue_of(ann), queue_of(bob)
    put(queue, "a", "b")
    assert [queue.get(False, 1), queue.get(False, 1)] == [b"a", b"b"]
    queue.task_done(1)
    ann.bench.expire(ann)
    assert drain(other) == ""


def test_acknowledgement_after_the_last_task_done_changes_nothing(ann: Client) -> None:
    queue = queue_of(ann)
    put(queue, "a")
    queue.get(False)
    getting = ann.last
    queue.task_done()
    ann.acknowledge(getting)
    assert queue.join() is True


def test_returned_items_go_to_waiting_getters_in_the_order_of_their_first_delivery(ann: Client, bob: Client) -> None:
    """As at the replicas of earlier releases."""
    queue, other = queue_of(ann, kind="PriorityQueue"), queue_of(bob, kind="PriorityQueue")
    for item in b"b", b"a":
        queue.put(True, item, item)
        queue.get(False)
    getters = [other.parked("get", True) for _ in range(2)]
    ann.bench.expire(ann)
    assert [getter.outcome() for getter in getters] == [b"b", b"a"]


@pytest.mark.parametrize("redeliver", [False, True])
def test_task_done_of_another_thread_ends_an_unacknowledged_delivery(ann: Client, redeliver: bool) -> None:
    queue = queue_of(ann, 0, redeliver)
    put(queue, "a")
    queue.get(False, 1, call_slot=0)
    queue.task_done(2)
    assert ann.bench.object("q").is_initial()


def test_acknowledged_item_of_a_simple_queue_leaves_no_record_in_its_session(bench: Bench, ann: Client) -> None:
    queue = ann.attach("SimpleQueue", "q")
    put(queue, "a")
    queue.get(False)
    ann.acknowledge(ann.last)
    assert not bench.machine.sessions[ann.id].holdings


def test_item_that_may_be_redelivered_counts_as_stored_until_its_task_is_done(bench: Bench, ann: Client) -> None:
    queue = queue_of(ann, 0, True)
    queue.parked("get", True)
    put(queue, "item")
    restored = Machine.restore([bench.machine.dump()])
    assert bench.object("q").usage.bytes == restored.find("n", "q").usage.bytes == len("item")
    queue.task_done()
    assert bench.object("q").usage.bytes == 0


def test_snapshot_keeps_the_limits_of_resizes_and_the_lost_tasks_for_the_next_join() -> None:
    bench = bench_of()
    queue, worker = queue_of(bench.open()), queue_of(bench.open())
    queue.resize(5)
    put(queue, "a")
    worker.get(False)
    worker.client.acknowledge(worker.client.last)
    bench.expire(worker.client)
    bench.machine = Machine.restore([bench.machine.dump()])
    with pytest.raises(TasksLost):
        queue_of(queue.client, 5).join()
