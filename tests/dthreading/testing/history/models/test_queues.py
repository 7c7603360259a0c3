# SPDX-License-Identifier: Apache-2.0
"""The queue models reject invalid histories and accept the closest valid ones, as in test_locks.py."""

import pytest


@pytest.mark.parametrize(
    ("kind", "expected"), [("Queue", 2), ("LifoQueue", 3), ("PriorityQueue", 1), ("SimpleQueue", 2)]
)
@pytest.mark.parametrize("item", [1, 2, 3])
def test_get_order_matches_queue_kind(history_of, kind, expected, item):
    history = history_of(kind)
    history.fill(2, 1, 3)
    history.call("A", "get", gives=item)
    assert history.is_valid() is (item == expected)


@pytest.mark.parametrize("again", [True, False])
def test_item_is_delivered_once(history_of, again):
    history = history_of("Queue")
    history.fill(1, 2)
    history.call("A", "get", gives=1)
    history.call("B", "get", gives=1 if again else 2)
    assert history.is_valid() is not again


def test_item_is_not_lost(history_of):
    history = history_of("Queue")
    history.fill(1)
    history.call("A", "get", False, raises="Empty")
    assert not history.is_valid()


def test_get_returns_only_items_that_were_put(history_of):
    history = history_of("Queue")
    history.fill(1)
    history.call("A", "get", gives=2)
    assert not history.is_valid()


@pytest.mark.parametrize("maxsize", [1, 2])
def test_put_respects_maxsize(history_of, maxsize):
    history = history_of("Queue", maxsize)
    history.fill(1)
    history.call("P", "put", 2)
    assert history.is_valid() is (maxsize == 2)
    history = history_of("Queue", maxsize)
    history.fill(1)
    history.call("P", "put", 2, False, raises="Full")
    assert history.is_valid() is (maxsize == 1)


@pytest.mark.parametrize("done", [1, 2])
def test_join_waits_for_all_tasks(history_of, done):
    history = history_of("Queue")
    history.fill(1, 2)
    for _ in range(done):
        history.call("A", "task_done")
    history.call("B", "join")
    assert history.is_valid() is (done == 2)


@pytest.mark.parametrize("done", [0, 1])
def test_extra_task_done_must_raise(history_of, done):
    history = history_of("Queue")
    history.fill(1)
    for _ in range(done):
        history.call("A", "task_done")
    history.call("A", "task_done", raises="ValueError")
    assert history.is_valid() is (done == 1)


@pytest.mark.parametrize("immediate", [True, False])
def test_shutdown_drops_items_only_if_immediate(history_of, immediate):
    history = history_of("Queue")
    history.fill(1)
    history.call("A", "shutdown", immediate)
    history.call("P", "put", 2, raises="ShutDown")
    history.call("A", "get", gives=1)
    assert history.is_valid() is not immediate
    history.call("A", "get", raises="ShutDown")
    assert history.is_valid() is not immediate


@pytest.mark.parametrize("lost", [True, False])
def test_item_of_lost_get_returns_to_head(history_of, lost):
    history = history_of("Queue")
    history.fill(1, 2)
    taking = history.begin("A", "get")
    if lost:
        history.lost(taking)
    else:
        history.returned(taking, 1)
    history.call("B", "get", gives=1)
    history.call("B", "get", gives=2)
    assert history.is_valid() is lost


def test_lost_call_need_not_acknowledge_previous_item(history_of):
    history = history_of("Queue")
    history.fill(1, 2)
    history.call("A", "get", gives=1)
    history.lost(history.begin("A", "task_done"))  # it may never have come there, and the item comes back
    history.call("B", "get", gives=1)
    assert history.is_valid()


@pytest.mark.parametrize("redelivers", [True, False])
@pytest.mark.parametrize("done", [True, False])
def test_unfinished_tasks_return_if_queue_redelivers(history_of, redelivers, done):
    """Without `redeliver` only unacknowledged items return. `task_done()` acknowledges the thread's earlier items."""
    history = history_of("Queue", 0, redelivers)
    history.fill(1, 2, 3)
    history.call("A", "get", gives=1)
    history.call("A", "get", gives=2)
    if done:
        history.call("A", "task_done")
    history.session_lost("A")
    history.call("B", "get", gives=2 if done else 1)
    assert history.is_valid() is (redelivers or not done)


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue", "SimpleQueue"])
@pytest.mark.parametrize("back", [(), (1,), (2,), (1, 3), (2, 3), (1, 2, 3), (3, 1), (1, 1)])
def test_any_unacknowledged_item_may_return_in_order(history_of, kind, back):
    """All threads of a session share its call slots, so the item need not be a thread's last one."""
    history = history_of(kind)
    history.fill(*((3, 2, 1) if kind == "LifoQueue" else (1, 2, 3)))
    for item, thread in ((1, "one"), (2, "other"), (3, "one")):
        history.returned(history.begin("A", "get", thread=thread), item)
    history.session_lost("A")
    for item in back:
        history.call("B", "get", gives=item)
    history.call("B", "get", False, raises="Empty")
    assert history.is_valid() is (back not in {(3, 1), (1, 1)})


def test_items_are_not_redelivered_while_session_lives(history_of):
    history = history_of("SimpleQueue")
    history.fill(1, 2)
    history.call("A", "get", gives=1)
    history.call("B", "get", gives=1)
    assert not history.is_valid()


def test_redelivered_items_precede_untaken_items(history_of):
    for first, right in ((1, True), (2, True), (3, True), (4, False)):
        history = history_of("Queue")
        history.fill(1, 2, 3, 4)
        history.call("A", "get", gives=1)
        history.call("A", "get", gives=2)
        history.session_lost("A")
        history.call("B", "get", gives=first)
        assert history.is_valid() is right


@pytest.mark.parametrize("size", [2, 3, 4])
def test_session_loss_after_many_gets_is_checked_quickly(history_of, size):
    """Sixty items may return. Until one is seen again, the search must track only how many have."""
    history = history_of("SimpleQueue")
    history.fill(*range(62))
    for item in range(60):
        history.call("A", "get", gives=item)
    history.session_lost("A")
    history.call("B", "get", gives=7)
    history.call("B", "qsize", gives=size)
    assert history.is_valid()
    history.call("B", "get", gives=62)
    assert not history.is_valid()


@pytest.mark.parametrize("size", [1, 2, 3])
def test_abandoned_get_returns_item_without_session_loss(history_of, size):
    """The size of the queue shows that the item was taken, and that it is given back at some later moment."""
    history = history_of("Queue")
    history.fill(1, 2)
    taking = history.begin("A", "get")
    history.call("B", "qsize", gives=1)
    history.gave_up(taking)
    history.call("B", "qsize", gives=size)
    assert history.is_valid() is (size < 3)
    history.call("B", "get", gives=1 if size == 2 else 2)
    assert history.is_valid() is (size < 3)


def test_join_reports_lost_tasks_after_immediate_shutdown(history_of):
    for lost, right in ((True, True), (False, False)):
        history = history_of("Queue")
        history.fill(1, 2)
        history.call("A", "get", gives=1)
        joining = history.begin("B", "join")
        history.call("B", "shutdown", True)
        if lost:
            history.session_lost("A")
        history.raised(joining, "TasksLost")
        assert history.is_valid() is right


def test_join_raises_tasks_lost_only_after_session_loss(history_of):
    history = history_of("Queue")
    history.fill(1)
    history.call("A", "get", gives=1)
    history.call("A", "qsize", gives=0)
    joining = history.begin("B", "join")
    history.raised(joining, "TasksLost")
    assert not history.is_valid()
    history = history_of("Queue")
    history.fill(1)
    history.call("A", "get", gives=1)
    history.call("A", "qsize", gives=0)
    joining = history.begin("B", "join")
    history.session_lost("A")
    history.raised(joining, "TasksLost")
    assert history.is_valid()
    history.call("B", "unfinished_tasks", gives=0)
    assert history.is_valid()


@pytest.mark.parametrize("first", ["a", "b"])
def test_priority_queue_redelivered_item_keeps_position(history_of, first):
    """It also stays behind an earlier item of equal priority that was redelivered too."""
    history = history_of("PriorityQueue", 0, True)
    history.fill((1, ["a"]), (1, ["b"]))
    history.call("A", "get", gives=(1, ["a"]))
    history.call("B", "get", gives=(1, ["b"]))
    history.session_lost("A")
    history.call("C", "qsize", gives=1)
    history.session_lost("B")
    history.call("C", "qsize", gives=2)
    history.call("C", "get", gives=(1, [first]))
    assert history.is_valid() is (first == "a")


@pytest.mark.parametrize("got", [[1], [1, 2], [2], [1, 3], [], [1, 2, 3]])
def test_get_many_returns_first_items(history_of, got):
    history = history_of("Queue")
    history.call("P", "put_many", [1, 2, 3], gives=(3, None))
    history.call("A", "get_many", 2, gives=got)
    assert history.is_valid() is (got in ([1], [1, 2]))


@pytest.mark.parametrize("count", [1, 2])
def test_put_many_stops_only_when_full(history_of, count):
    history = history_of("Queue", 2)
    history.call("P", "put_many", [1, 2, 3], False, gives=(count, "Full"))
    assert history.is_valid() is (count == 2)


@pytest.mark.parametrize("got", [[1], [1, 2], [2]])
def test_lost_put_many_may_have_put_its_first_items(history_of, got):
    history = history_of("Queue")
    history.lost(history.begin("P", "put_many", [1, 2]))
    history.call("A", "get_many", 2, gives=got)
    assert history.is_valid() is (got != [2])


@pytest.mark.parametrize("again", [1, 2])
@pytest.mark.parametrize("ending", ["error", "session"])
def test_only_item_of_unfinished_block_returns(history_of, again, ending):
    history = history_of("Queue")
    history.fill(1, 2)
    history.call("A", "tasks", 1, True, None, 7, gives=[1])
    history.call("A", "tasks", 1, True, None, 8, gives=[2])
    history.call("A", "end_tasks", 8, True)
    if ending == "error":
        history.call("A", "end_tasks", 7, False)
    else:
        history.session_lost("A")
    history.call("B", "get", gives=again)
    assert history.is_valid() is (again == 1)


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
@pytest.mark.parametrize("failures", [2, 3])
@pytest.mark.parametrize("following", [1, 2])
def test_item_may_be_overtaken_after_three_failures(history_of, kind, failures, following):
    history = history_of(kind)
    history.fill(*((2, 1) if kind == "LifoQueue" else (1, 2)))
    for number in range(failures):
        history.call("A", "tasks", 1, True, None, number, gives=[1])
        history.call("A", "end_tasks", number, False)
    history.call("B", "get", gives=following)
    assert history.is_valid() is (following == 1 or failures == 3)


@pytest.mark.parametrize(
    ("call", "outcome", "is_valid"),
    [
        (("qsize",), {"gives": 1}, True),
        (("qsize",), {"gives": 0}, False),
        (("empty",), {"gives": True}, False),
        (("get", False), {"gives": 1}, True),
        (("get", False), {"raises": "Empty"}, False),
    ],
)
def test_item_in_its_backoff_counts_as_queued(history_of, call, outcome, is_valid):
    history = history_of("Queue")
    history.fill(1)
    for number in range(3):
        history.call("A", "tasks", 1, True, None, number, gives=[1])
        history.call("A", "end_tasks", number, False)
    history.call("B", *call, **outcome)
    assert history.is_valid() is is_valid


@pytest.mark.parametrize("max_deliveries", [1, 2])
def test_join_does_not_wait_for_failed_item(history_of, max_deliveries):
    history = history_of("Queue", 0, False, max_deliveries)
    history.fill(1)
    history.call("A", "tasks", 1, True, None, 1, gives=[1])
    history.call("A", "end_tasks", 1, False)
    history.call("B", "join")
    assert history.is_valid() is (max_deliveries == 1)


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
@pytest.mark.parametrize(("getter", "at", "is_valid"), [("P", 14.0, False), ("P", 15.0, True), ("other", 0.5, True)])
def test_delayed_item_is_not_early_by_its_putters_clock(history_of, kind, getter, at, is_valid):
    history = history_of(kind)
    history.returned(history.invoke("P", "it", "put", (1, True, None, 5), 10.0))
    history.returned(history.begin(getter, "get"), 1, at)
    assert history.is_valid() is is_valid


@pytest.mark.parametrize(("at", "is_valid"), [(14.0, False), (15.0, True)])
def test_retry_is_not_early(history_of, at, is_valid):
    history = history_of("Queue", 0, False, None, 5.0)
    history.fill(1)
    history.call("A", "tasks", 1, True, None, 7, gives=[1])
    history.returned(history.invoke("A", "it", "end_tasks", (7, False), 10.0))
    history.call("B", "get", False, raises="Empty")
    history.returned(history.begin("A", "get_many", 2), [1], at)
    assert history.is_valid() is is_valid


@pytest.mark.parametrize(
    ("call", "outcome", "is_valid"),
    [
        (("qsize",), {"gives": 0}, True),
        (("qsize",), {"gives": 2}, False),
        (("full",), {"gives": False}, False),
        (("join",), {}, False),
        (("get", False), {"raises": "Empty"}, True),
        (("get", False), {"raises": "ShutDown"}, False),
        (("get_many", 2), {"gives": [1, 1]}, False),
    ],
)
def test_delayed_item_takes_room_and_outlasts_shutdown(history_of, call, outcome, is_valid):
    history = history_of("Queue", 1)
    history.call("P", "put", 1, True, None, 5)
    history.call("P", "shutdown")
    history.call("A", *call, **outcome)
    assert history.is_valid() is is_valid


@pytest.mark.parametrize("is_open", [True, False])
def test_get_may_find_queue_empty_after_shutdown_only_beside_open_block(history_of, is_open):
    history = history_of("Queue")
    history.fill(1)
    history.call("A", "tasks", 1, True, None, 7, gives=[1])
    history.call("B", "shutdown", False)
    if not is_open:
        history.call("A", "end_tasks", 7, True)
    history.call("B", "get", False, raises="Empty")
    assert history.is_valid() is is_open


@pytest.mark.parametrize("count", [1, 2])
def test_clear_answers_how_many_items_it_discards(history_of, count):
    history = history_of("Queue")
    history.fill(1, 2)
    history.call("A", "clear", gives=count)
    history.call("A", "join")
    assert history.is_valid() is (count == 2)
