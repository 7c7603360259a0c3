# SPDX-License-Identifier: Apache-2.0
"""The operation `transact`: what it refuses, where it waits, and what its answers tell the client."""

import pytest

from dthreading._client.containers.encoding import encode_key
from dthreading.errors import LimitExceeded, LockLost, ShutDown
from dthreading.wire.codec import pack
from dthreading.wire.kinds import containers as verbs
from dthreading.wire.kinds.containers import APPEND, EXPECT, FINISH, INCREMENT, PUT, SET
from dthreading.wire.kinds.containers import pack_step_numbers as pack_numbers
from dthreading.wire.kinds.queue_items import item_ref_of
from dthreading.wire.limits import DELAY_US_MAX, KEY_BYTES_MAX
from dthreading.wire.values import decode_item, encode_item
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine.core import Machine
from replicas.migration.versions import TRANSACTIONS_SINCE
from replicas.objects.clock import Time
from replicas.objects.containers import large_changes
from replicas.objects.machine_limits import Limits
from tests.replicas.machine.harness import PARKED, Pending, bench_of, settings_of
from tests.replicas.objects.containers.test_entries import pairs

DATA, LOG, OUT, SECOND = range(4)
WRITE = (DATA, SET, b"key", b"value", None)
PUT_OUT = (OUT, PUT, b"item", None, 0)


class Objects:
    """A Dict, a List and two queues with room for one item, attached by one session."""

    def __init__(self, version=MACHINE_VERSION):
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
    with pytest.raises(ValueError, match="invalid"):
        objects.log.transact(pack_numbers([1]), pack([WRITE]), b"", False, 0)
    for packed in b"", b"\xc1", pack(5):
        with pytest.raises(ValueError, match="invalid"):
            objects.data.transact(pack_numbers([1]), packed, b"", False, 0)
    with pytest.raises(LimitExceeded, match="STEPS_MAX"):
        objects.transact(*[WRITE] * (verbs.STEPS_MAX + 2))


def test_limit_of_entries_counts_removed_keys(objects, monkeypatch):
    monkeypatch.setattr("replicas.objects.containers.large_changes.ENTRIES_MAX", 1)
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
    monkeypatch.setattr("replicas.objects.transactions.ITEM_BYTES_MAX", 10)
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
    with pytest.raises(TypeError, match="cannot increment"):
        waiting.outcome()


def test_expectation_is_not_compared_with_half_of_a_large_update(monkeypatch):
    monkeypatch.setattr(large_changes, "AT_ONCE", 4)
    objects = Objects(MACHINE_VERSION)
    objects.data.update(pairs(*range(9)), False)
    assert objects.bench.object("data").batches.change is not None
    assert objects.transact((DATA, EXPECT, b"8", b"8"), PUT_OUT) == (verbs.WAIT_AT, DATA)
    waiting = objects.parked((DATA, EXPECT, b"8", b"8"), PUT_OUT, at=DATA)
    for _ in range(2):
        objects.tick()
    assert (waiting.outcome(), objects.out.qsize()) == (True, 1)


@pytest.mark.parametrize(
    ("key", "expected", "answer"),
    [
        (b"key", b"value", True),
        (b"missing", None, True),
        (b"key", b"other", (verbs.DIFFERS, ((0, b"value"),))),
        (b"key", None, (verbs.DIFFERS, ((0, verbs.OMITTED),))),
        (b"missing", b"value", (verbs.DIFFERS, ((0, None),))),
    ],
)
def test_steps_happen_only_if_the_expectation_holds(objects, key, expected, answer):
    objects.transact(WRITE)
    assert objects.transact((DATA, EXPECT, key, expected), PUT_OUT) == answer
    assert objects.out.qsize() == (answer is True)


def test_object_that_cannot_be_used_is_named(objects):
    objects.log.detach()
    assert objects.transact(WRITE) == (verbs.UNUSABLE, LOG)
    assert objects.data.size() == 0


def test_transaction_that_may_not_wait_for_room_changes_nothing(objects):
    objects.out.put(True, b"first")
    assert objects.out.transact(pack_numbers(objects.handles), pack([WRITE, PUT_OUT]), b"", False, 0) is False
    assert (objects.data.size(), objects.out.qsize()) == (0, 1)


def test_transaction_above_the_limit_of_items_is_refused(objects):
    objects.bench.machine.set_limits(settings_of(item_bytes_max=1024))
    with pytest.raises(LimitExceeded, match=r"a transaction of .*item_bytes_max"):
        objects.transact(*[(LOG, APPEND, bytes(600))] * 2)


def advance(objects, span_us):
    objects.tick()
    objects.bench.do(Time(objects.bench.machine.clock.now_us + span_us, 1, 0, 2, 0, 1, 1, is_leaders=True))


def increment(ttl_us):
    return DATA, INCREMENT, b"count", encode_item(1), ttl_us


@pytest.mark.parametrize(
    ("transactions", "expires"),
    [
        ([[increment(10), increment(None)]], True),
        ([[increment(10)], [increment(None)]], True),
        ([[increment(None)], [increment(10)]], False),
        ([[increment(10)], [(DATA, SET, b"count", encode_item(1), None), increment(10)]], False),
        ([[(DATA, SET, b"count", encode_item(1), 10), increment(None)]], True),
    ],
)
def test_increments_add_up_and_keep_the_time_to_live(objects, transactions, expires):
    for steps in transactions:
        assert objects.transact(*steps) is True
    assert decode_item(objects.data.entry(b"count", True)[1]) == 2
    advance(objects, 10)
    assert objects.data.size() == (not expires)


def test_delayed_put_enters_its_queue_when_it_is_due(objects):
    getting = objects.out.parked("get", True)
    assert objects.transact((OUT, PUT, b"item", None, 10)) is True
    advance(objects, 9)
    assert getting.waits
    objects.tick()
    assert getting.outcome() == b"item"


def test_put_serves_a_waiting_getter(objects):
    getting = objects.out.parked("get", True)
    objects.transact(PUT_OUT)
    assert getting.outcome() == b"item"


def test_put_of_an_item_reference_or_after_a_shutdown_changes_nothing(objects):
    with pytest.raises(ValueError, match="invalid"):
        objects.transact(WRITE, (OUT, PUT, item_ref_of(bytes(16)), None, 0))
    objects.out.shutdown(False)
    with pytest.raises(ShutDown, match="did not happen"):
        objects.transact(WRITE, PUT_OUT)
    assert objects.data.size() == 0


def test_wait_for_room_answers_false_at_a_timeout_and_raises_at_a_shutdown(objects):
    objects.out.put(True, b"first")
    timed, waiting = objects.parked(WRITE, PUT_OUT), objects.parked(WRITE, PUT_OUT)
    objects.out.parked("put_many", True, b"\0\0\0\0", b"", None, 0)
    out = objects.bench.object("out")
    assert [out.title(waiter) for waiter in out.putters] == ["a transaction", "a transaction", "Queue.put_many"]
    assert timed.withdraw() is False
    objects.out.shutdown(False)
    with pytest.raises(ShutDown):
        waiting.outcome()
    assert objects.data.size() == 0


def test_set_without_a_value_removes_the_key(objects):
    objects.transact(WRITE)
    assert objects.transact((DATA, SET, b"key", None, None), (DATA, SET, b"missing", None, None)) is True
    assert objects.data.size() == 0


@pytest.mark.parametrize(("first_value", "kept"), [(b"value", 1), (None, 1.0)])
def test_equal_keys_are_stored_as_by_a_dict(objects, first_value, kept):
    one, equal = encode_key(1), encode_key(1.0)
    objects.transact((DATA, SET, one, first_value, None), (DATA, SET, equal, b"new", None))
    assert objects.data.entry(one, True)[:2] == (encode_key(kept), b"new")


def test_largest_transaction_has_room_for_the_end_of_its_block(objects, monkeypatch):
    monkeypatch.setattr("replicas.objects.transactions.STEPS_MAX", 2)
    assert objects.transact(*[WRITE] * 3) is True
    with pytest.raises(LimitExceeded, match="STEPS_MAX"):
        objects.transact(*[WRITE] * 4)


def test_finish_ends_the_task_of_its_block(objects):
    objects.out.put(True, b"job")
    objects.out.get_many(True, 1, 1, 77)
    assert objects.transact(WRITE, (OUT, FINISH, 77)) is True
    assert objects.out.join() is True


def test_key_that_is_too_long_is_refused(objects):
    with pytest.raises(LimitExceeded, match="KEY_BYTES_MAX"):
        objects.transact(WRITE, (DATA, SET, b"k" * (KEY_BYTES_MAX + 1), b"value", None))
    assert objects.data.size() == 0


def test_step_with_a_huge_time_to_live_is_invalid():
    with pytest.raises(ValueError, match="invalid steps"):
        Objects().transact(increment(2**63))


def test_error_other_than_a_type_error_has_no_version_among_its_details(objects):
    with pytest.raises(ValueError, match="invalid"):
        objects.transact((DATA, APPEND, b"x"))
    _code, _message, details = objects.client.heard[-1].value
    assert details == ()


def test_longest_time_to_live_and_delay_are_accepted():
    assert Objects(MACHINE_VERSION).transact(increment(DELAY_US_MAX), (OUT, PUT, b"item", None, DELAY_US_MAX)) is True


def test_transaction_of_the_greatest_size_is_accepted(objects):
    limits = Limits(machine_version=MACHINE_VERSION, item_bytes_max=len(pack([WRITE])))
    objects.bench.machine.set_limits(limits.to_settings())
    assert objects.transact(WRITE) is True


def test_difference_of_the_greatest_size_is_answered(objects, monkeypatch):
    monkeypatch.setattr("replicas.objects.transactions.ITEM_BYTES_MAX", len(b"value"))
    objects.transact(WRITE)
    assert objects.transact((DATA, EXPECT, b"key", b"x")) == (verbs.DIFFERS, ((0, b"value"),))


def test_step_is_not_refused_for_a_value_that_a_busy_container_may_still_change(objects):
    objects.transact((DATA, SET, b"count", b"no number", None))
    objects.data.whole_turn(1000, 0)
    assert objects.transact(increment(None), PUT_OUT) == (verbs.WAIT_AT, DATA)


def test_steps_bring_the_next_snapshot_closer(objects):
    before = objects.bench.machine.elements
    objects.transact(WRITE, PUT_OUT)
    assert objects.bench.machine.elements - before == 2
