# SPDX-License-Identifier: Apache-2.0
"""What a program learns about the end of its transaction: `committed`, and the errors for limits and outages."""

import tracemalloc
from contextlib import suppress
from types import SimpleNamespace

import pytest

from dthreading import Conflict, Dict, LimitExceeded, Lock, LockLost, OutcomeUnknown, Transaction, asyncio
from dthreading.queue import PriorityQueue, Queue
from dthreading.wire.limits import ELEMENTS_MAX, ITEM_BYTES_MAX

pytestmark = pytest.mark.usefixtures("group", "_quiet_names")


@pytest.fixture
def group(late_group):
    return late_group


@pytest.mark.parametrize("is_lost_first", [False, True])
def test_committed_tells_whether_lock_was_lost_after_commit(group, other, is_lost_first):
    t = Transaction()

    def work():
        with Lock(name="lock"):
            with t:
                t.set(Dict(name="data"), "key", 1)
                if is_lost_first:
                    group.lose(other)
            group.lose(other)

    with other, pytest.raises(LockLost):
        work()
    assert t.committed is bool(Dict(name="data")) is not is_lost_first


def test_empty_transaction_is_committed_at_its_end():
    with Transaction() as t:
        assert t.committed is False
    assert t.committed is True


@pytest.mark.parametrize("error", [OutcomeUnknown, KeyboardInterrupt, TimeoutError])
def test_committed_is_none_after_interrupted_call(group, monkeypatch, error):
    def interrupt(*_):
        raise error

    with suppress(error), monkeypatch.context() as patch, Transaction() as t:
        t.set(Dict(name="data"), "key", 1)
        patch.setattr(group.own, "_wait", interrupt)
    assert t.committed is None


def test_committed_hides_no_attribute_of_program():
    with Transaction() as plain:
        plain.committed = "assigned"
    assert plain.committed == "assigned"


def test_asyncio_has_conflict():
    assert asyncio.Conflict is Conflict


def test_second_expectation_of_key_is_told_to_combine_changes():
    data = Dict(name="data", n=1)
    with Transaction() as t:
        t.expect(data, "n", 1), t.set(data, "n", 2)
        with pytest.raises(ValueError, match="final value"):
            t.expect(data, "n", 1)


@pytest.mark.parametrize("step", [lambda t, v: t.put(Queue(name="out"), v), lambda t, v: t.set(Dict(name="d"), 1, v)])
@pytest.mark.parametrize("shape", [list, b"".join, lambda pieces: SimpleNamespace(pieces=pieces)])
def test_oversized_value_is_refused_before_it_is_copied(step, shape):
    value = shape([bytes(ITEM_BYTES_MAX // 200) for _ in range(1000)])
    tracemalloc.start()
    try:
        with pytest.raises(LimitExceeded, match=r"a transaction .*\(ITEM_BYTES_MAX"), Transaction() as t:
            step(t, value)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 2 * ITEM_BYTES_MAX


def put_together(queue, *items):
    with Transaction() as t:
        for item in items:
            t.put(queue, item)


LONGEST = (0,) * ELEMENTS_MAX


@pytest.mark.parametrize("put", [PriorityQueue.put, lambda queue, item: queue.put_many([item]), put_together])
@pytest.mark.parametrize("item", [(1, [*LONGEST, 0]), (*LONGEST, 0), (1, [LONGEST] * 17)])
def test_long_priority_is_refused_with_advice_that_works(put, item):
    with pytest.raises(LimitExceeded, match=r"ELEMENTS_\w*MAX.*key="):
        put(PriorityQueue(name="whole"), item)
    keyed = PriorityQueue(name="keyed", key=lambda item: item[0])
    put(keyed, item)
    assert keyed.get() == item


def test_priorities_of_transaction_are_limited_together():
    queue = PriorityQueue(name="whole")
    put_together(queue, LONGEST)
    with pytest.raises(LimitExceeded, match=r"ELEMENTS_PER_FRAME_MAX.*key="):
        put_together(queue, *[LONGEST] * 17)
    assert queue.qsize() == 1
