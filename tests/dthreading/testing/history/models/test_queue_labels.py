# SPDX-License-Identifier: Apache-2.0
"""The queue models know ids, lanes, Postpone and Fail: they accept what a queue does, and reject what it must not."""

import random
from contextlib import suppress

import pytest

from dthreading import queue
from dthreading.testing.history import History


def put(history, item, *, key=None, replace=False, lane=None, limit=1, delay=None, gives=True):
    history.call("P", "put", item, False, None, delay, (key, replace, lane, limit), gives=gives)


def take(history, block, *items):
    if items:
        history.call("A", "tasks", len(items), False, None, block, gives=list(items))
    else:
        history.call("A", "tasks", 1, False, None, block, raises="Empty")


@pytest.mark.parametrize("accepted", [True, False])
@pytest.mark.parametrize("stage", ["waiting", "delayed", "running", "failed", None])
def test_id_has_a_state_and_is_refused_until_its_job_ends(history_of, stage, accepted):
    history = history_of("Queue")
    put(history, "a", key=7, delay=60 if stage == "delayed" else None)
    if stage not in {"waiting", "delayed"}:
        take(history, 1, "a")
    if stage == "failed":
        history.call("A", "reject_tasks", 1)
    elif stage is None:
        history.call("A", "end_tasks", 1, True)
    history.call("P", "state", 7, gives=stage)
    put(history, "b", key="7", gives=accepted)
    assert history.is_valid() is (accepted == (stage in {"failed", None}))


@pytest.mark.parametrize("state", ["waiting", "delayed", "running", "failed", None])
def test_wrong_state_is_rejected(history_of, state):
    history = history_of("Queue")
    put(history, "a", key=7)
    history.call("P", "state", 7, gives=state)
    assert history.is_valid() is (state == "waiting")


@pytest.mark.parametrize("got", ["old", "new", "other"])
def test_replacement_takes_the_place_of_the_waiting_item(history_of, got):
    history = history_of("Queue")
    put(history, "old", key=1)
    history.fill("other")
    put(history, "new", key=1, replace=True)
    take(history, 1, got)
    assert history.is_valid() is (got == "new")


@pytest.mark.parametrize("has_ended", [True, False])
@pytest.mark.parametrize("got", ["old", "new"])
def test_replacement_waits_for_the_running_item_which_never_returns(history_of, has_ended, got):
    history = history_of("Queue")
    put(history, "old", key=1)
    take(history, 1, "old")
    put(history, "new", key=1, replace=True)
    if has_ended:
        history.call("A", "end_tasks", 1, False)
    take(history, 2, got)
    assert history.is_valid() is (has_ended and got == "new")


@pytest.mark.parametrize("is_running", [True, False])
@pytest.mark.parametrize("removed", [True, False])
def test_cancel_removes_only_an_item_that_does_not_run(history_of, is_running, removed):
    history = history_of("Queue")
    put(history, "a", key=1)
    if is_running:
        take(history, 1, "a")
    history.call("P", "cancel", 1, gives=removed)
    take(history, 2)
    assert history.is_valid() is (removed != is_running)


@pytest.mark.parametrize("limit", [1, 2, None])
@pytest.mark.parametrize("second", [(), ("b",), ("c",)])
@pytest.mark.parametrize("is_postponed", [True, False])
def test_lane_keeps_its_order_and_limit(history_of, limit, second, is_postponed):
    history = history_of("Queue")
    for item in "abc":
        put(history, item, lane="ann", limit=limit)
    take(history, 1, "a")
    if is_postponed:
        history.call("A", "postpone_tasks", 1, 60)
    take(history, 2, *second)
    assert history.is_valid() is (second == (() if limit == 1 else ("b",)))


@pytest.mark.parametrize("lane", ["ann", "bob"])
def test_batch_has_one_item_of_each_lane(history_of, lane):
    history = history_of("Queue")
    put(history, "a", lane="ann", limit=None)
    put(history, "b", lane=lane, limit=None)
    take(history, 1, "a", "b")
    assert history.is_valid() is (lane == "bob")


@pytest.mark.parametrize("redeliver", [True, False])
def test_get_takes_from_a_lane_only_with_redeliver(history_of, redeliver):
    history = history_of("Queue", 0, redeliver)
    put(history, "a", lane="ann")
    history.call("A", "get", gives="a")
    assert history.is_valid() is redeliver


@pytest.mark.parametrize("attempt", [1, 2])
@pytest.mark.parametrize(("end", "expected"), [(("end_tasks", 1, False), 2), (("postpone_tasks", 1, 0.1), 1)])
def test_only_an_error_uses_up_an_attempt(history_of, end, expected, attempt):
    history = history_of("Queue")
    history.fill("a")
    take(history, 1, "a")
    history.call("A", *end)
    take(history, 2, "a")
    history.call("A", "attempt", gives=attempt)
    assert history.is_valid() is (attempt == expected)


@pytest.mark.parametrize("got", ["new", "later"])
@pytest.mark.parametrize("former", ["is postponed", "raises", "succeeds"])
def test_replacement_inherits_the_place_of_an_item_that_does_not_succeed(history_of, former, got):
    history = history_of("Queue")
    put(history, "old", key=1, lane="ann")
    put(history, "later", lane="ann")
    take(history, 1, "old")
    if former == "is postponed":
        history.call("A", "postpone_tasks", 1, 60)
    put(history, "new", key=1, replace=True, lane="ann")
    if former != "is postponed":
        history.call("A", "end_tasks", 1, former == "succeeds")
    take(history, 2, got)
    assert history.is_valid() is ((got == "later") == (former == "succeeds"))


@pytest.mark.parametrize("got", [(), ("later",)])
def test_lane_with_room_passes_over_a_replacement(history_of, got):
    history = history_of("Queue")
    put(history, "old", key=1, lane="ann", limit=None)
    take(history, 1, "old")
    put(history, "new", key=1, replace=True, lane="ann", limit=None)
    put(history, "later", lane="ann", limit=None)
    take(history, 2, *got)
    assert history.is_valid() is bool(got)


@pytest.mark.parametrize("second", ["a", "ab"])
def test_last_attempt_comes_alone(history_of, second):
    history = history_of("Queue", 0, False, 2)
    history.fill("a", "b")
    take(history, 1, "a", "b")
    history.call("A", "end_tasks", 1, False)
    take(history, 2, *second)
    assert history.is_valid() is (second == "a")


@pytest.mark.parametrize("outcome", [{"gives": True}, {"raises": "TypeError"}])
def test_incomparable_item_with_an_id_is_refused(history_of, outcome):
    history = history_of("PriorityQueue")
    history.fill((1, "a"))
    history.call("P", "put", (1, 2), False, None, None, (7, False, None, 1), **outcome)
    assert history.is_valid() is ("raises" in outcome)


def use_at_random(jobs, rng, has_lanes, depth=0):
    """Makes a few calls, some of them inside blocks."""
    for _ in range(4 if depth else 25):
        key, drawn = rng.choice([1, "1", 2, 3]), rng.random()
        lane = {"lane": rng.choice("ab"), "lane_limit": rng.choice([1, 1, 2, None])} if has_lanes else {}
        with suppress(queue.Empty, queue.Full, KeyError):
            if drawn < 0.3:
                keywords = {"replace": rng.random() < 0.5, "delay": rng.choice([None, None, None, 0.001, 600])}
                jobs.put(rng.randrange(9), False, id=key, **keywords, **rng.choice([lane, {}]))
            elif drawn < 0.45:
                jobs.put_many([rng.randrange(9)] * 2, False, **rng.choice([lane, {}]))
            elif drawn < 0.6:
                rng.choice([jobs.state, jobs.state, jobs.cancel])(key)
            elif drawn < 0.65:
                with suppress(ValueError):
                    jobs.get(False)
                    jobs.task_done()
            elif depth < 2:
                with jobs.tasks(rng.choice([1, 2]), block=False):
                    use_at_random(jobs, rng, has_lanes, depth + 1)
                    jobs.attempt()
                    if rng.random() < 0.5:
                        raise rng.choice([KeyError(), KeyError(), queue.Postpone(0.001), queue.Fail("no")])
            jobs.qsize()


@pytest.mark.usefixtures("group")
@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
def test_histories_of_real_queues_are_accepted(kind):
    recorded = set()
    for seed in range(20):
        rng, history = random.Random(seed), History()
        options = {"redeliver": rng.random() < 0.3, "max_deliveries": rng.choice([None, 2])}
        jobs = history.watch(getattr(queue, kind)(rng.choice([0, 4]), name=f"jobs {seed}", **options))
        use_at_random(jobs, rng, has_lanes=kind == "Queue")
        history.check()
        recorded |= {call.operation for call in history.calls}
    assert recorded >= {"cancel", "state", "attempt", "postpone_tasks", "reject_tasks"}
