# SPDX-License-Identifier: Apache-2.0
"""A thread's transactions on the in-process group: steps, expectations, jobs and waits."""

import copy
import json
import math
import pickle
import random
import threading
from contextlib import suppress
from decimal import Decimal

import pytest

import dthreading
from dthreading import Conflict, Dict, LimitExceeded, List, LockLost, Set, Transaction, Value
from dthreading.queue import Full, LifoQueue, PriorityQueue, Queue, ShutDown, SimpleQueue
from dthreading.wire.kinds.containers import STEPS_MAX
from dthreading.wire.limits import ITEM_BYTES_MAX, KEY_BYTES_MAX

pytestmark = pytest.mark.usefixtures("group", "_quiet_names")


@pytest.fixture
def group(late_group):
    return late_group


@pytest.fixture
def data():
    return Dict(name="data")


@pytest.fixture
def jobs(placement):
    queue = Queue(**placement)
    queue.put_many("ab")
    return queue


def full_queue(name):
    queue = Queue(1, name=name)
    queue.put("first")
    return queue


class WithoutEquality:
    pass


class WithoutTruth:
    def __eq__(self, other):
        raise ValueError("ambiguous")

    __hash__ = None


class Wrapping(Queue):
    def _put(self, item):
        super()._put([item])


# --- steps


def write_at_once(data):
    data["call"] = 2


def test_steps_happen_at_end_of_block_and_calls_of_other_functions_at_once(data):
    seen, log, hits, out = Set(["old"]), List(), Value("d", 1), Queue()
    with Transaction() as t:
        t.set(data, "step", 1)
        t.add(seen, "new")
        t.discard(seen, "old")
        t.append(log, [1])
        t.increment(hits, "value", 2)
        t.put(out, "item")
        write_at_once(data)
        assert (data, seen, log, hits.value, out.peek(9)) == ({"call": 2}, {"old"}, [], 1, [])
    assert (data, seen, log, hits.value, out.peek(9)) == ({"call": 2, "step": 1}, {"new"}, [[1]], 3, ["item"])


def test_random_transactions_through_two_proxies_match_plain_dict(data):
    choose = random.Random(1).choice
    proxies = [data, Dict(name="data")]
    model = {}
    for _ in range(150):
        draft = dict(model)
        guard = choose("abc")
        is_met = guard not in model
        with suppress(Conflict), Transaction() as t:
            t.expect_missing(data, guard)
            for n in range(choose(range(8))):
                key, step = choose(["a", "b", 1, 1.0]), choose(["set", "increment", "discard"])
                if step == "discard":
                    t.discard(choose(proxies), key)
                    draft.pop(key, None)
                else:
                    getattr(t, step)(choose(proxies), key, n)
                    draft[key] = n if step == "set" else draft.get(key, 0) + n
        if is_met:
            model = draft
        assert data == model


def test_first_of_equal_keys_is_kept(data):
    with Transaction() as t:
        t.set(data, 1, "first")
        t.set(data, 1.0, "second")
    assert repr(data.copy()) == "{1: 'second'}"


def test_times_to_live_follow_dict_methods(group, data):
    for key in "incremented", "assigned":
        data.set(key, 0, ttl=10)
    data["permanent"] = 0
    with Transaction() as t:
        t.increment(data, "incremented")
        t.set(data, "assigned", 1)
        t.increment(data, "permanent", ttl=10)
        t.increment(data, "created", ttl=10)
        t.set(data, "both", 0, ttl=10)
        t.increment(data, "both")
    assert len(data) == 5
    group.clock.advance(11)
    assert data == {"assigned": 1, "permanent": 1}


@pytest.mark.parametrize(("kind", "order"), [(Queue, [2, 3, 1]), (LifoQueue, [1, 3, 2]), (PriorityQueue, [1, 2, 3])])
def test_puts_keep_order_of_queue_with_and_without_delay(group, kind, order):
    out = kind(name="out")
    with Transaction() as t:
        for item in 2, 3, 1:
            t.put(out, item)
            t.put(out, item, delay=10)
    assert out.get_many(9) == order
    group.clock.advance(11)
    assert out.get_many(9) == order


def test_incomparable_priority_goes_to_tail():
    out = PriorityQueue(name="out")
    out.put(5)
    with Transaction() as t:
        t.put(out, "text")
        t.put(out, 1)
    assert [out.get_nowait() for _ in range(3)] == [1, 5, "text"]


def test_serializer_encodes_values_and_items():
    data, out = Dict(name="data", serializer=json), Queue(name="out", serializer=json)
    data["row"] = [1]
    with Transaction() as t:
        t.expect(data, "row", (1.0,))
        t.set(data, "row", (2,))
        t.put(out, (3,))
    assert (data["row"], out.get()) == ([2], [3])


def test_pending_writes_go_first_and_replaced_values_become_local(data):
    data["row"] = {}
    held = data["row"]
    held["items"] = items = []
    items.append(1)
    with Transaction() as t:
        t.expect(data, "row", {"items": [1]})
        t.set(data, "row", {})
    held["late"] = 1
    assert data == {"row": {}}


REFUSED = {
    "other value": (Conflict, lambda t, d: t.expect(d, "text", "b")),
    "missing key": (Conflict, lambda t, d: t.expect(d, "missing", None)),
    "existing key": (Conflict, lambda t, d: t.expect_missing(d, "text")),
    "written key": (ValueError, lambda t, d: t.expect_missing(Dict(name="data"), "new")),
    "nan": (TypeError, lambda t, d: t.expect(d, "text", [math.nan])),
    "no equality": (TypeError, lambda t, d: t.expect(d, "text", WithoutEquality())),
    "no truth": (TypeError, lambda t, d: t.expect(d, "text", WithoutTruth())),
    "nested value": (TypeError, lambda t, d: t.set(d, "row", d["row"])),
    "sum of text": (TypeError, lambda t, d: t.increment(d, "text")),
    "sum too large": (TypeError, lambda t, d: t.increment(d, "new", 2**64 - 1)),
    "decimal": (TypeError, lambda t, d: t.increment(d, "new", Decimal(1))),
    "plain dict": (TypeError, lambda t, d: t.set({}, "key", 1)),
    "other kind": (TypeError, lambda t, d: t.add(d, "key")),
    "key of value": (TypeError, lambda t, d: t.set(Value(0), "key", 1)),
    "simple queue": (TypeError, lambda t, d: t.put(SimpleQueue(), 1)),
    "overridden put": (TypeError, lambda t, d: t.put(Wrapping(), 1)),
    "full queue": (Full, lambda t, d: t.put(full_queue("out"), 1)),
    "long key": (LimitExceeded, lambda t, d: t.discard(d, bytes(KEY_BYTES_MAX))),
    "pickled": (TypeError, lambda t, d: pickle.dumps(t)),
    "copied": (TypeError, lambda t, d: copy.copy(t)),
    "entered again": (RuntimeError, lambda t, d: t.__enter__()),
    "negative timeout": (ValueError, lambda t, d: Transaction(timeout=-1)),
}


@pytest.mark.parametrize("case", REFUSED)
def test_refused_transaction_changes_nothing_and_returns_job(data, jobs, case):
    error, step = REFUSED[case]
    data.update(text="a", row={})

    t = Transaction(finish=jobs, timeout=0)

    def work():
        with jobs.task(), t:
            t.set(data, "new", 1)
            t.put(jobs, "c")
            step(t, data)

    with pytest.raises(error, match="transaction"):
        work()
    assert t.committed is False
    assert (data, jobs.peek(9)) == ({"text": "a", "row": {}}, ["a", "b"])


def test_step_outside_block_raises(data):
    t = Transaction()
    with pytest.raises(RuntimeError, match="only inside"):
        t.set(data, "key", 1)
    with t:
        pass
    with pytest.raises(RuntimeError, match="only inside"):
        t.put(Queue(), 1)


def test_limit_of_steps_does_not_count_finish(data, jobs):
    with jobs.task(), Transaction(finish=jobs) as t:
        for _ in range(STEPS_MAX):
            t.increment(data, "n")
        with pytest.raises(LimitExceeded, match="STEPS_MAX"):
            t.increment(data, "n")
    assert data["n"] == STEPS_MAX


@pytest.mark.parametrize("size", [ITEM_BYTES_MAX - 8, ITEM_BYTES_MAX])
def test_oversized_transaction_is_not_sent(group, size):
    with pytest.raises(LimitExceeded, match="ITEM_BYTES_MAX"), Transaction() as t:
        t.append(List(name="log"), bytes(size))
    group.catch_up()
    assert not group.machine.registry.objects


def test_steps_of_several_threads_on_many_objects_all_happen(background):
    counters = [Dict(name=f"counter {n}") for n in range(40)]
    with Transaction() as t:
        for thread in [background(lambda: [t.increment(counter, "n") for counter in counters]) for _ in range(3)]:
            thread.result()
    assert counters == [{"n": 3}] * 40


def test_unusable_object_raises_its_own_error(data):
    List(name="taken").append(1)
    with pytest.raises(dthreading.ObjectMismatch), Transaction() as t:
        t.set(data, "key", 1), t.add(Set(name="taken"), 1)
    assert not data


@pytest.mark.parametrize("module", ["dthreading", "dthreading.asyncio"])
def test_star_import_keeps_programs_own_names(module):
    names = {"Transaction": threading.Thread, "Conflict": KeyError}
    exec(f"from {module} import *", names)
    assert (names["Transaction"], names["Conflict"]) == (threading.Thread, KeyError)


# --- expectations


def test_equal_values_with_other_bytes_cost_one_more_call(group, data):
    data.update({n: {"x": n, "y": 0} for n in range(50)})
    before = group.machine.applied
    with Transaction() as t:
        for n in range(50):
            t.expect(data, n, {"y": 0.0, "x": n})
        t.set(data, "met", True)
    assert group.machine.applied - before == 2
    assert data["met"]


def test_unset_value_equals_none():
    owner = Value(name="owner")
    for name in "first", "second":
        with suppress(Conflict), Transaction() as t:
            t.expect(owner, "value", None)
            t.set(owner, "value", name)
    assert owner.value == "first"


# --- jobs


def test_finished_batch_stays_done_if_its_block_raises(data, jobs):
    with suppress(KeyError), jobs.tasks(2) as batch:
        with Transaction(finish=jobs) as t:
            t.increment(data, "n", len(batch))
        raise KeyError
    assert (data["n"], jobs.unfinished_tasks) == (2, 0)


def test_finish_means_innermost_block_once(jobs):
    with suppress(KeyError), jobs.task(), jobs.task():
        with Transaction(finish=jobs):
            pass
        with pytest.raises(RuntimeError, match="unfinished task"), Transaction(finish=jobs):
            pass
        raise KeyError
    assert jobs.peek(9) == ["a"]


def test_task_done_for_finished_job_raises(jobs):
    with jobs.task():
        with Transaction(finish=jobs):
            pass
        with pytest.raises(ValueError, match="inside `with task"):
            jobs.task_done()
    assert jobs.unfinished_tasks == 1


def test_conflict_caught_inside_task_lets_job_finish(data, jobs):
    with jobs.task(), suppress(Conflict), Transaction(finish=jobs) as t:
        t.expect(data, "missing", 1)
    assert (jobs.peek(9), jobs.unfinished_tasks) == (["b"], 1)


@pytest.mark.parametrize("hold", ["job", "lock"])
def test_lost_hold_fences_transaction(group, other, hold):
    with other:
        data, jobs = Dict(name="data"), Queue(name="jobs")
        jobs.put("job")
        with suppress(LockLost), jobs.task() if hold == "job" else dthreading.Lock(name="lock"):
            t = Transaction(finish=jobs if hold == "job" else None).__enter__()
            t.set(data, "key", 1)
            group.lose(other)
            with pytest.raises(LockLost, match=r"the transaction .* did not happen"):
                t.__exit__(None, None, None)
        assert (data, jobs.peek(9)) == ({}, ["job"])


def test_finished_block_no_longer_fences(group, other):
    with other:
        jobs = Queue(name="jobs")
        jobs.put("job")
        with jobs.task():
            with Transaction(finish=jobs):
                pass
            group.lose(other)
            jobs.put("later")
        assert jobs.peek(9) == ["later"]


# --- waiting


def enqueue(data, *queues, timeout=None):
    with Transaction(timeout=timeout) as t:
        t.expect_missing(data, "key")
        t.set(data, "key", "queued")
        for queue in queues:
            t.put(queue, "item")


@pytest.mark.parametrize("timeout", [None, 600])
def test_transaction_waits_once_for_each_full_queue(data, background, until_waiting, timeout):
    first, second = full_queue("first"), full_queue("second")
    waiting = background(lambda: enqueue(data, first, second, second, timeout=timeout))
    until_waiting(first, "putters")
    first.get()
    until_waiting(second, "putters")
    first.put_nowait("plain")
    assert not data
    second.get()
    waiting.result()
    assert (first.peek(9), second.peek(9)) == (["plain", "item"], ["item", "item"])


@pytest.mark.parametrize(("ending", "error"), [("get", Conflict), ("shutdown", ShutDown)])
def test_waiting_transaction_is_checked_again(data, background, until_waiting, ending, error):
    out = full_queue("out")
    waiting = background(enqueue, data, out)
    until_waiting(out, "putters")
    data["key"] = "taken"
    getattr(out, ending)()
    with pytest.raises(error):
        waiting.result()
    assert "item" not in out.peek(9)


def test_timed_out_transaction_never_happens(data):
    out = full_queue("out")
    with pytest.raises(Full, match="Queue 'out' had no free space"):
        enqueue(data, out, timeout=0.01)
    assert (out.get(), out.qsize(), data) == ("first", 0, {})


def test_shut_down_queue_refuses_puts_and_allows_finish(data, jobs):
    jobs.shutdown()
    with pytest.raises(ShutDown, match="transaction"):
        enqueue(data, jobs)
    with jobs.task(), Transaction(finish=jobs) as t:
        t.increment(data, "n")
    assert (data, jobs.unfinished_tasks) == ({"n": 1}, 1)
