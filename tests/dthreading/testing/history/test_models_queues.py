# SPDX-License-Identifier: Apache-2.0
"""The queue models reject invalid histories and accept the closest valid ones, as in test_models.py."""

from __future__ import annotations

import math
from dataclasses import dataclass, field

import pytest


def fill(story, *items):
    for item in items:
        story.one("P", "put", item)


@pytest.mark.parametrize(
    ("kind", "expected"), [("Queue", 2), ("LifoQueue", 3), ("PriorityQueue", 1), ("SimpleQueue", 2)]
)
@pytest.mark.parametrize("item", [1, 2, 3])
def test_get_order_matches_queue_kind(tell, kind, expected, item):
    story = tell(kind)
    fill(story, 2, 1, 3)
    story.one("A", "get", gives=item)
    assert story.holds() is (item == expected)


@pytest.mark.parametrize("again", [True, False])
def test_item_is_delivered_once(tell, again):
    story = tell("Queue")
    fill(story, 1, 2)
    story.one("A", "get", gives=1)
    story.one("B", "get", gives=1 if again else 2)
    assert story.holds() is not again


def test_item_is_not_lost(tell):
    story = tell("Queue")
    fill(story, 1)
    story.one("A", "get", False, raises="Empty")
    assert not story.holds()


def test_get_returns_only_items_that_were_put(tell):
    story = tell("Queue")
    fill(story, 1)
    story.one("A", "get", gives=2)
    assert not story.holds()


@pytest.mark.parametrize("maxsize", [1, 2])
def test_put_respects_maxsize(tell, maxsize):
    story = tell("Queue", maxsize)
    fill(story, 1)
    story.one("P", "put", 2)
    assert story.holds() is (maxsize == 2)
    story = tell("Queue", maxsize)
    fill(story, 1)
    story.one("P", "put", 2, False, raises="Full")
    assert story.holds() is (maxsize == 1)


@pytest.mark.parametrize("done", [1, 2])
def test_join_waits_for_all_tasks(tell, done):
    story = tell("Queue")
    fill(story, 1, 2)
    for _ in range(done):
        story.one("A", "task_done")
    story.one("B", "join")
    assert story.holds() is (done == 2)


@pytest.mark.parametrize("done", [0, 1])
def test_extra_task_done_must_raise(tell, done):
    story = tell("Queue")
    fill(story, 1)
    for _ in range(done):
        story.one("A", "task_done")
    story.one("A", "task_done", raises="ValueError")
    assert story.holds() is (done == 1)


@pytest.mark.parametrize("immediate", [True, False])
def test_shutdown_drops_items_only_if_immediate(tell, immediate):
    story = tell("Queue")
    fill(story, 1)
    story.one("A", "shutdown", immediate)
    story.one("P", "put", 2, raises="ShutDown")
    story.one("A", "get", gives=1)
    assert story.holds() is not immediate
    story.one("A", "get", raises="ShutDown")
    assert story.holds() is not immediate


@pytest.mark.parametrize("lost", [True, False])
def test_item_of_lost_get_returns_to_head(tell, lost):
    story = tell("Queue")
    fill(story, 1, 2)
    taking = story("A", "get")
    if lost:
        story.history.lost(taking)
    else:
        story.done(taking, 1)
    story.one("B", "get", gives=1)
    story.one("B", "get", gives=2)
    assert story.holds() is lost


def test_lost_call_need_not_acknowledge_previous_item(tell):
    story = tell("Queue")
    fill(story, 1, 2)
    story.one("A", "get", gives=1)
    story.history.lost(story("A", "task_done"))  # it may never have come there, and the item comes back
    story.one("B", "get", gives=1)
    assert story.holds()


@pytest.mark.parametrize("redelivers", [True, False])
@pytest.mark.parametrize("done", [True, False])
def test_unfinished_tasks_return_if_queue_redelivers(tell, redelivers, done):
    """And elsewhere, as long as the group need not have heard that the item had arrived: a thread that says
    `task_done()` has all that it got before.
    """
    story = tell("Queue", 0, redelivers)
    fill(story, 1, 2, 3)
    story.one("A", "get", gives=1)
    story.one("A", "get", gives=2)
    if done:
        story.one("A", "task_done")
    story.history.session_lost("A")
    story.one("B", "get", gives=2 if done else 1)
    assert story.holds() is (redelivers or not done)


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue", "SimpleQueue"])
@pytest.mark.parametrize("back", [(), (1,), (2,), (1, 3), (2, 3), (1, 2, 3), (3, 1), (1, 1)])
def test_any_unacknowledged_item_may_return_in_order(tell, kind, back):
    """Call slots are shared by all threads of a session, so it need not be a thread's last."""
    story = tell(kind)
    fill(story, *((3, 2, 1) if kind == "LifoQueue" else (1, 2, 3)))
    for item, thread in ((1, "one"), (2, "other"), (3, "one")):
        story.done(story("A", "get", thread=thread), item)
    story.history.session_lost("A")
    for item in back:
        story.one("B", "get", gives=item)
    story.one("B", "get", False, raises="Empty")
    assert story.holds() is (back not in {(3, 1), (1, 1)})


def test_items_are_not_redelivered_while_session_lives(tell):
    story = tell("SimpleQueue")
    fill(story, 1, 2)
    story.one("A", "get", gives=1)
    story.one("B", "get", gives=1)
    assert not story.holds()


def test_redelivered_items_precede_untaken_items(tell):
    for first, right in ((1, True), (2, True), (3, True), (4, False)):
        story = tell("Queue")
        fill(story, 1, 2, 3, 4)
        story.one("A", "get", gives=1)
        story.one("A", "get", gives=2)
        story.history.session_lost("A")
        story.one("B", "get", gives=first)
        assert story.holds() is right


@pytest.mark.parametrize("size", [2, 3, 4])
def test_session_loss_after_many_gets_is_checked_quickly(tell, size):
    """Of sixty items that may come back it makes no difference which, until one is seen again: only how many."""
    story = tell("SimpleQueue")
    fill(story, *range(62))
    for item in range(60):
        story.one("A", "get", gives=item)
    story.history.session_lost("A")
    story.one("B", "get", gives=7)
    story.one("B", "qsize", gives=size)
    assert story.holds()
    story.one("B", "get", gives=62)
    assert not story.holds()


@pytest.mark.parametrize("size", [1, 2, 3])
def test_abandoned_get_returns_item_without_session_loss(tell, size):
    """Seen in the size of the queue: it had the item, and has it no more, sooner or later."""
    story = tell("Queue")
    fill(story, 1, 2)
    taking = story("A", "get")
    story.one("B", "qsize", gives=1)
    story.history.gave_up(taking)
    story.one("B", "qsize", gives=size)
    assert story.holds() is (size < 3)
    story.one("B", "get", gives=1 if size == 2 else 2)
    assert story.holds() is (size < 3)


def test_join_reports_lost_tasks_after_immediate_shutdown(tell):
    for lost, right in ((True, True), (False, False)):
        story = tell("Queue")
        fill(story, 1, 2)
        story.one("A", "get", gives=1)
        joining = story("B", "join")
        story.one("B", "shutdown", True)
        if lost:
            story.history.session_lost("A")
        story.failed(joining, "TasksLost")
        assert story.holds() is right


def test_join_raises_tasks_lost_only_after_session_loss(tell):
    story = tell("Queue")
    fill(story, 1)
    story.one("A", "get", gives=1)
    story.one("A", "qsize", gives=0)
    joining = story("B", "join")
    story.failed(joining, "TasksLost")
    assert not story.holds()
    story = tell("Queue")
    fill(story, 1)
    story.one("A", "get", gives=1)
    story.one("A", "qsize", gives=0)
    joining = story("B", "join")
    story.history.session_lost("A")
    story.failed(joining, "TasksLost")
    assert story.holds()
    story.one("B", "unfinished_tasks", gives=0)
    assert story.holds()


def test_priority_queue_ties_are_fifo(tell):
    for first, right in (("a", True), ("b", False)):
        story = tell("PriorityQueue")
        fill(story, (1, {"job": "a"}), (1, {"job": "b"}), (0, None))
        story.one("A", "get", gives=(0, None))
        story.one("A", "get", gives=(1, {"job": first}))
        assert story.holds() is right


@pytest.mark.parametrize("first", ["a", "b"])
def test_priority_queue_redelivered_item_keeps_position(tell, first):
    """Also behind its like that was there before it and had been taken, too."""
    story = tell("PriorityQueue", 0, True)
    fill(story, (1, ["a"]), (1, ["b"]))
    story.one("A", "get", gives=(1, ["a"]))
    story.one("B", "get", gives=(1, ["b"]))
    story.history.session_lost("A")
    story.one("C", "qsize", gives=1)
    story.history.session_lost("B")
    story.one("C", "qsize", gives=2)
    story.one("C", "get", gives=(1, [first]))
    assert story.holds() is (first == "a")


@dataclass(order=True, frozen=True)
class Job:
    urgency: int
    text: str = field(compare=False)


@pytest.mark.parametrize(
    ("less", "more"),
    [
        (9, 10),
        (-1, False),
        (b"a", b"b"),
        ((1, "x"), (1, "y")),
        ([1, 2], (1, 3)),  # a list is compared as a tuple is
        ((1, {"z": 0}), (2, {"a": 0})),
        ((1, [2, {"z": 0}]), (1, [3, {"a": 0}])),
        (Job(1, "z"), Job(2, "a")),
        ([], [0]),
    ],
)
def test_priority_queue_orders_as_python_does(tell, less, more):
    for first in (less, more):
        story = tell("PriorityQueue")
        fill(story, more, less)
        story.one("A", "get", gives=first)
        assert story.holds() is (first is less)


@pytest.mark.parametrize(
    ("item", "error"),
    [
        ("text", "TypeError"),  # beside a number
        ((1, 2), "TypeError"),
        ({"a": 1}, "TypeError"),  # it has nothing to be ordered by
        (None, "TypeError"),
        (({"a": 1}, 1), "TypeError"),
        (math.nan, "ValueError"),
        ((1, math.nan), "ValueError"),
        (2.5, ""),
    ],
)
def test_priority_queue_put_of_incomparable_item_must_raise(tell, item, error):
    for said in ("", error or "TypeError"):
        story = tell("PriorityQueue")
        fill(story, 1)
        story.one("P", "put", item, raises=said)
        story.one("A", "qsize", gives=1 if said else 2)
        story.one("A", "get", gives=1)
        assert story.holds() is (said == error)


def test_emptied_priority_queue_accepts_previously_incomparable_item(tell):
    for taken in (True, False):
        story = tell("PriorityQueue")
        fill(story, 1)
        if taken:
            story.one("A", "get", gives=1)
        story.one("P", "put", "text")
        assert story.holds() is taken


@pytest.mark.parametrize("got", [[1], [1, 2], [2], [1, 3], [], [1, 2, 3]])
def test_get_many_returns_first_items(tell, got):
    story = tell("Queue")
    story.one("P", "put_many", [1, 2, 3], gives=(3, None))
    story.one("A", "get_many", 2, gives=got)
    assert story.holds() is (got in ([1], [1, 2]))


@pytest.mark.parametrize("count", [1, 2])
def test_put_many_stops_only_when_full(tell, count):
    story = tell("Queue", 2)
    story.one("P", "put_many", [1, 2, 3], False, gives=(count, "Full"))
    assert story.holds() is (count == 2)


@pytest.mark.parametrize("got", [[1], [1, 2], [2]])
def test_lost_put_many_may_have_put_its_first_items(tell, got):
    story = tell("Queue")
    story.history.lost(story("P", "put_many", [1, 2]))
    story.one("A", "get_many", 2, gives=got)
    assert story.holds() is (got != [2])


@pytest.mark.parametrize("again", [1, 2])
@pytest.mark.parametrize("ending", ["error", "session"])
def test_only_item_of_unfinished_block_returns(tell, again, ending):
    story = tell("Queue")
    fill(story, 1, 2)
    story.one("A", "tasks", 1, True, None, 7, gives=[1])
    story.one("A", "tasks", 1, True, None, 8, gives=[2])
    story.one("A", "end_tasks", 8, True)
    if ending == "error":
        story.one("A", "end_tasks", 7, False)
    else:
        story.history.session_lost("A")
    story.one("B", "get", gives=again)
    assert story.holds() is (again == 1)


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
@pytest.mark.parametrize("failures", [2, 3])
@pytest.mark.parametrize("following", [1, 2])
def test_item_goes_to_tail_after_three_failures(tell, kind, failures, following):
    story = tell(kind)
    fill(story, *((2, 1) if kind == "LifoQueue" else (1, 2)))
    for number in range(failures):
        story.one("A", "tasks", 1, True, None, number, gives=[1])
        story.one("A", "end_tasks", number, False)
    story.one("B", "get", gives=following)
    assert story.holds() is (following == failures - 1)


@pytest.mark.parametrize("max_deliveries", [1, 2])
def test_join_does_not_wait_for_failed_item(tell, max_deliveries):
    story = tell("Queue", 0, False, max_deliveries)
    fill(story, 1)
    story.one("A", "tasks", 1, True, None, 1, gives=[1])
    story.one("A", "end_tasks", 1, False)
    story.one("B", "join")
    assert story.holds() is (max_deliveries == 1)
