# SPDX-License-Identifier: Apache-2.0
"""The operation `transact`: what it refuses, where it waits, and what its answers tell the client."""

from __future__ import annotations

import pytest

from dthreading.errors import LimitExceeded, LockLost, is_too_old
from dthreading.wire.codec import pack
from dthreading.wire.kinds import transactions as verbs
from dthreading.wire.kinds.transactions import APPEND, EXPECT, FINISH, INCREMENT, PUT, SET, pack_numbers
from dthreading.wire.versions import MACHINE_VERSION, TRANSACTIONS_SINCE
from replicas.machine.core import Machine
from replicas.objects.clock import Time
from tests.replicas.machine.harness import PARKED, Pending, bench_of

DATA, LOG, OUT, SECOND = range(4)
WRITE = (DATA, SET, b"key", b"value", None)
PUT_OUT = (OUT, PUT, b"item", None, 0)


class Objects:
    """A Dict, a List and two queues with room for one item, attached by one session."""

    def __init__(self, version=TRANSACTIONS_SINCE):
        self.bench = bench_of(version)
        self.client = self.bench.open()
        self.data = self.client.attach("Dict", "data")
        self.log = self.client.attach("List", "log")
        self.out = self.client.attach("Queue", "out", 1, False)
        self.second = self.client.attach("Queue", "second", 1, False)
        self.handles = [1, 2, 3, 4]

    def transact(self, *steps, at=OUT, passed=()):
        arguments = pack_numbers(self.handles), pack(steps), pack_numbers(passed), True, 0
        return self.client.call(self.handles[at], "transact", *arguments)

    def parked(self, *steps, **how):
        assert self.transact(*steps, **how) is PARKED
        return Pending(self.client, self.client.last)

    def tick(self):
        self.bench.do(Time(self.bench.machine.clock.now_us + 1, 1, 0, 2, 0, 1, 1, is_leaders=True))


@pytest.fixture
def objects():
    return Objects()


def test_transact_is_unknown_to_earlier_machine_version():
    with pytest.raises(TypeError, match="no operation 'transact'"):
        Objects(TRANSACTIONS_SINCE - 1).transact(WRITE)


@pytest.mark.parametrize(
    "step",
    [
        None,
        (),
        (4, APPEND, b"x"),
        (-1, PUT, b"x", None, 0),
        (DATA, 99),
        (DATA, APPEND, b"x"),
        (DATA, SET, "key", b"x", None),
        (DATA, SET, b"key", b"x", -1),
        (DATA, EXPECT, 0, None),
        (LOG, SET, b"key", b"x", None),
        (LOG, EXPECT, b"key", None),
        (OUT, EXPECT, b"key", None),
        (OUT, PUT, b"x", None, -1),
        (OUT, FINISH, "block"),
    ],
    ids=repr,
)
def test_invalid_step_changes_nothing(objects, step):
    with pytest.raises(ValueError):
        objects.transact(WRITE, PUT_OUT, step)
    assert (objects.data.size(), objects.out.qsize()) == (0, 0)


def test_time_to_live_with_too_many_digits_breaks_no_object():
    with pytest.raises(ValueError, match="invalid"):
        Objects(MACHINE_VERSION).transact((DATA, SET, b"key", b"x", 10**5000))


def test_invalid_arguments_are_refused(objects):
    lock = objects.client.attach("Lock", "lock")
    for handles in b"", b"odd", pack_numbers([1, 1]), pack_numbers([2]), pack_numbers([1, lock.number]):
        with pytest.raises(ValueError, match="invalid"):
            objects.data.transact(handles, pack([WRITE]), b"", False, 0)
    for packed in b"", b"\xc1", pack(5):
        with pytest.raises(ValueError, match="invalid"):
            objects.data.transact(pack_numbers([1]), packed, b"", False, 0)
    with pytest.raises(LimitExceeded, match="STEPS_MAX"):
        objects.transact(*[WRITE] * (verbs.STEPS_MAX + 2))


def test_limit_of_entries_counts_removed_keys(objects, monkeypatch):
    monkeypatch.setattr("replicas.objects.kinds.containers.batches.ENTRIES_MAX", 1)
    assert objects.transact(WRITE, (LOG, APPEND, b"x")) is True
    another = (DATA, SET, b"another", b"x", None)
    for step in another, (LOG, APPEND, b"y"):
        with pytest.raises(LimitExceeded, match="ENTRIES_MAX"):
            objects.transact(PUT_OUT, step)
    assert objects.out.qsize() == 0
    assert objects.transact(another, (DATA, SET, b"key", None, None)) is True


def test_finish_of_returned_block_is_refused(objects):
    objects.out.put(True, b"job")
    objects.out.get_many(True, 1, 1, 77)
    objects.out.end_block(77, 0, False)
    with pytest.raises(LockLost, match="the transaction did not happen"):
        objects.transact(WRITE, (OUT, FINISH, 77))
    assert objects.data.size() == 0


def test_join_waits_for_successor_of_finished_job(objects):
    objects.out.put(True, b"job")
    objects.out.get_many(True, 1, 1, 77)
    joiner = objects.out.parked("join")
    assert objects.transact((OUT, FINISH, 77), PUT_OUT) is True
    assert joiner.waits


def test_differences_are_limited_to_one_answer(objects, monkeypatch):
    monkeypatch.setattr("replicas.objects.kinds.transactions.ITEM_BYTES_MAX", 10)
    objects.transact(WRITE, (DATA, SET, b"large", bytes(11), None))
    assert objects.transact(*[(DATA, EXPECT, b"key", b"x")] * 3) == (verbs.DIFFERS, ((0, b"value"), (1, b"value")))
    assert objects.transact((DATA, EXPECT, b"large", b"x")) == (verbs.DIFFERS, ((0, verbs.OMITTED),))


def test_another_full_queue_is_named_unless_it_had_room(objects):
    objects.second.put(True, b"first")
    steps = PUT_OUT, (SECOND, PUT, b"item", None, 0)
    assert objects.transact(*steps) == (verbs.WAIT_AT, SECOND)
    assert objects.transact(*steps, passed=[SECOND]) is True
    assert (objects.out.qsize(), objects.second.qsize()) == (1, 2)


def test_turn_for_whole_container_defers_transaction(objects):
    objects.data.whole_turn(1000, 0)
    assert objects.transact(WRITE, PUT_OUT) == (verbs.WAIT_AT, DATA)
    waiting = objects.parked(WRITE, PUT_OUT, at=DATA)
    objects.data.end_turn(None)
    objects.tick()
    assert (waiting.outcome(), objects.out.qsize()) == (True, 1)


def test_large_deferred_transactions_run_in_separate_entries(objects):
    objects.data.whole_turn(1000, 0)
    both = [objects.parked(*[WRITE] * verbs.STEPS_MAX, at=DATA) for _ in range(2)]
    objects.data.end_turn(None)
    for expected in [True, PARKED], [True, True]:
        objects.tick()
        assert [waiting.outcome() for waiting in both] == expected


def test_waiting_transaction_survives_snapshot(objects):
    objects.out.put(True, b"first")
    waiting = objects.parked(WRITE, PUT_OUT)
    objects.bench.machine = Machine.restore([objects.bench.machine.dump()])
    assert objects.data.size() == 0
    assert [objects.out.get(False), objects.out.get(False)] == [b"first", b"item"]
    assert (waiting.outcome(), objects.data.size()) == (True, 1)
    assert not objects.bench.object("out").stored


def test_type_error_after_wait_does_not_blame_version(objects):
    objects.out.put(True, b"first")
    waiting = objects.parked((DATA, INCREMENT, b"key", b"m\x01", None), PUT_OUT)
    objects.transact(WRITE)
    objects.out.get(False)
    with pytest.raises(TypeError, match="cannot increment") as raised:
        waiting.outcome()
    assert not is_too_old(raised.value, TRANSACTIONS_SINCE)
