# SPDX-License-Identifier: Apache-2.0
"""Compares the memory that queues and containers take with the footprint that the quota counts for them.

The quota can refuse only the calls that store something. So each test fills an object, notes the footprint that was
*admitted*, and then applies calls that are never refused to all its items. The memory is measured before and after
those calls, during a snapshot, and in a machine that has loaded that snapshot.
"""

import gc
import sys
from collections.abc import Callable, Iterator
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

import pytest

from dthreading.wire.codec import pack_state
from dthreading.wire.kinds.containers import SPELLED, pack_strings
from dthreading.wire.kinds.queue_items import SIZE_BYTES, is_item_ref, item_ref_of, joined
from dthreading.wire.kinds.queue_rules import BACKOFF_FAILURES, REASON_CHARS_MAX
from replicas.machine.core import Machine
from replicas.objects import KINDS
from replicas.objects.clock import WORK_AT_ONCE, Time
from replicas.objects.containers.large_changes import AT_ONCE
from replicas.objects.queues.sorted_store import BLOCK_MAX
from tests.replicas.machine.harness import Bench, Handle, new_machine

pytestmark = pytest.mark.no_twins

ITEMS = 700
"""A dict doubles its table at 683 entries, so it wastes the most memory just above that number."""

FIRST = 1_000_000
"""The first serial and token. Python shares small ints, which a long queue does not have."""

THREAD, SLOT = 1, 1
HOUR_US = 3_600_000_000
SNAPSHOT_FACTOR = 2
"""While a snapshot is written, it keeps the former version of all that changes."""

TOLERANCE = 1.15
"""A footprint is an estimate. A dict, for example, shrinks only after it has lost most of its items."""

ALLOWANCE_BYTES = 20_000
"""Covers a second session, the queue of failed items with one reason, and tables that are too small to shrink."""

REASON = "\N{COLLISION SYMBOL}" * REASON_CHARS_MAX
"""No reason takes more memory."""


def measured(machine: Machine, *others: object) -> int:
    """Returns the bytes of all Python objects that the machine refers to, rounded up as the allocator does."""
    seen: dict[int, object] = {}
    found: list[object] = [machine, *others]
    while found:
        code = type | ModuleType | FunctionType | BuiltinFunctionType
        new = {id(one): one for one in found if id(one) not in seen and not isinstance(one, code)}
        seen |= new
        found = gc.get_referents(*new.values())
        found += [key for one in new.values() if type(one) is dict for key in one]  # the collector skips str keys
    return sum(-(-sys.getsizeof(one) // 16) * 16 for one in seen.values())


class Replica:
    """A machine with one client, which has the object "x"."""

    def __init__(self, kind: str, *arguments: object) -> None:
        self.bench = Bench(new_machine())
        self.bench.leads()
        self.machine = self.bench.machine
        self._attachment = (kind, "x", *arguments)
        self.connect()
        self._empty_bytes = measured(self.machine) - self.counted

    def connect(self) -> None:
        self.client = self.bench.open("worker.py on a host with a long name (pid 123456)")
        self.handle: Handle = self.client.attach(*self._attachment)

    def call(self, operation: str, *arguments: object) -> Any:
        """Makes a call as a thread does, which uses one call slot again and again."""
        return self.client.call(self.handle.number, operation, *arguments, call_slot=SLOT)

    def advance(self, microseconds: int = 1) -> None:
        """Moves the clock, and lets the object finish the work that it does in parts."""
        now_us = self.machine.clock.now_us + microseconds
        for _ in range(1 + 16 * ITEMS // WORK_AT_ONCE):
            self.bench.do(Time(now_us, 1, 0, 2, 1 << 50, 1, 1, is_leaders=True))

    @property
    def counted(self) -> int:
        return self.machine.registry.total.bytes

    def check(self, *steps: Callable[[Replica], object], may_grow: bool = False, times: float = TOLERANCE) -> None:
        """Applies each step while a snapshot is written, and compares the measured bytes with the counted ones.

        The count must not rise unless it `may_grow`. The measured bytes may be `times` the count.
        """
        admitted = self.counted
        assert self._used(self.machine) <= times * admitted
        for step in steps:
            writer = self.machine.snapshot()
            step(self)
            self.client.acknowledge(self.client.last)
            self.advance()
            if may_grow:
                admitted = max(admitted, self.counted)
            assert self._used(self.machine, writer) <= max(SNAPSHOT_FACTOR, times) * admitted
            writer.close()
            assert self._used(self.machine) <= times * self.counted + ALLOWANCE_BYTES
            assert self.counted <= admitted + ALLOWANCE_BYTES
            loaded = Machine.restore([self.machine.dump()])
            assert loaded.registry.total.bytes == self.counted
            assert self._used(loaded) <= times * self.counted + ALLOWANCE_BYTES

    def _used(self, machine: Machine, *others: object) -> int:
        return measured(machine, *others) - self._empty_bytes


# --- queues


def small(number: int) -> bytes:
    return pack_state(FIRST + number)


def put_plain(queue: Replica) -> None:
    queue.call("put_many", False, *joined([small(n) for n in range(ITEMS)]), None, THREAD)


def put_delayed(queue: Replica) -> None:
    for n in range(ITEMS):
        queue.call("put_later", False, small(n), None, THREAD, HOUR_US)


def put_with_priorities(queue: Replica) -> None:
    priorities = tuple((n % 7 + 0.5, f"job {n}") for n in range(ITEMS))
    queue.call("put_many", False, *joined([pack_state(one) for one in priorities]), priorities, THREAD)


def put_with_long_priorities(queue: Replica) -> None:
    """Each priority takes ten times the size of its item. Half of the items have an id."""
    for n in range(ITEMS // 5):
        priority = (n % 7, tuple(f"{word}" for word in range(10, 200 + n % 2)))
        if n % 2:
            queue.call("put", False, pack_state(priority), priority, THREAD)
        else:
            queue.call("put_labelled", False, pack_state(priority), priority, THREAD, 0, (small(n), b"", 1, False))


def labelled(id_bytes: int, lane_bytes: int) -> Callable[[Replica], None]:
    """Each item gets an id and a lane of its own, if their lengths are not 0."""

    def put(queue: Replica) -> None:
        for n in range(ITEMS):
            item_id, lane = (n.to_bytes(size) if size else b"" for size in (id_bytes, lane_bytes))
            queue.call("put_labelled", False, small(n), None, THREAD, 0, (item_id, lane, 1, False))

    return put


def put_in_parts(queue: Replica) -> None:
    for n in range(ITEMS // 10):
        item_ref = item_ref_of(n.to_bytes(16))
        queue.call("add_part", item_ref, 0, bytes(20_000))
        queue.call("put", False, item_ref, None, THREAD)


def blocks(queue: Replica, most: int) -> Iterator[int]:
    """Takes all items, after any delay, and yields the token of each block."""
    queue.advance()
    queue.advance(1000 * HOUR_US)
    left = queue.call("qsize")
    while left:
        block = FIRST + left
        sizes, items = queue.call("get_many", False, THREAD, min(most, left), block)
        if is_item_ref(items):
            queue.call("arrived", items)
        left -= len(sizes) // SIZE_BYTES
        yield block


def ending(operation: str, argument: object) -> Callable[[Replica], object]:
    return lambda queue: [queue.call(operation, block, 0, argument) for block in list(blocks(queue, 100))]


retry = ending("fail_block", REASON)
postpone = ending("postpone_block", HOUR_US)
fail = ending("reject_block", REASON)
interrupt = ending("end_block", False)
finish = ending("end_block", True)


def retry_failed(queue: Replica) -> None:
    queue.call("retry_failed", -1)


def take_into_one_block(queue: Replica) -> None:
    list(blocks(queue, ITEMS))


def crash(queue: Replica) -> None:
    queue.bench.expire(queue.client)
    queue.connect()
    queue.call("state")


def queue_of(kind: str, *retry_options: object) -> Replica:
    queue = Replica(kind, 0, True, *retry_options)
    queue.bench.object("x").contents.serial = FIRST
    return queue


def deep(*values: object) -> object:
    return pytest.param(*values, marks=pytest.mark.deep)


FILLINGS = {
    "plain": ("Queue", put_plain),
    "priorities": ("PriorityQueue", put_with_priorities),
    "ids and lanes": ("Queue", labelled(8, 8)),
    "long priorities": ("PriorityQueue", put_with_long_priorities),
    "stack": ("LifoQueue", put_plain),
    "delayed": ("Queue", put_delayed),
    "large": ("Queue", put_in_parts),
    "ids": ("Queue", labelled(8, 0)),
    "long ids": ("Queue", labelled(1000, 0)),
    "long lanes": ("Queue", labelled(0, 1000)),
}
fillings = pytest.mark.parametrize("filling", ["plain", *map(deep, list(FILLINGS)[1:])])


def filled(filling: str, *retry_options: object) -> Replica:
    kind, fill = FILLINGS[filling]
    queue = queue_of(kind, *retry_options)
    fill(queue)
    return queue


@fillings
def test_items_that_are_delayed_or_fail_fit_what_was_admitted(filling: str) -> None:
    filled(filling, None, 60.0).check(retry, postpone, fail, retry_failed, take_into_one_block, crash, finish)


@fillings
def test_items_that_return_at_once_fit_what_was_admitted(filling: str) -> None:
    filled(filling, 3).check(take_into_one_block, crash, interrupt, retry)


def test_packed_priorities_count_the_same_after_a_snapshot() -> None:
    queue = queue_of("PriorityQueue")
    priorities = tuple((n, *range(50)) for n in range(3 * BLOCK_MAX))
    queue.call("put_many", False, *joined([b"x"] * len(priorities)), priorities, THREAD)
    assert Machine.restore([queue.machine.dump()]).registry.total.bytes == queue.counted
    finish(queue)
    assert queue.bench.object("x").data_footprint == 0


def test_items_that_keep_failing_and_wait_for_a_backoff_fit_what_was_admitted() -> None:
    queue = filled("plain")
    queue.check(*[retry] * BACKOFF_FAILURES)
    assert queue.bench.object("x").contents.backoffs.size == ITEMS


def test_failed_items_that_are_postponed_fit_what_was_admitted() -> None:
    def postpone_failed(queue: Replica) -> None:
        queue.handle = queue.client.attach("Queue", "x.failed", 0, False)
        postpone(queue)

    filled("plain").check(fail, postpone_failed)


def test_different_reasons_are_counted_until_their_items_are_gone() -> None:
    def fail_each(queue: Replica) -> None:
        for block in blocks(queue, 1):
            queue.call("reject_block", block, 0, f"{block}{REASON}")

    queue = filled("plain")
    queue.check(fail_each, retry_failed, fail_each, may_grow=True)
    queue.client.attach("Queue", "x.failed", 0, False).clear()
    assert queue.bench.object("x.failed").data_footprint == 0


def get_each(queue: Replica) -> None:
    for _ in range(ITEMS):
        queue.call("get", False, THREAD)


def open_a_block_for_each(queue: Replica) -> None:
    list(blocks(queue, 1))


@pytest.mark.parametrize(("take", "times"), [(get_each, 1.3), (open_a_block_for_each, 2.1)])
def test_unfinished_deliveries_of_single_items_stay_near_the_count(
    take: Callable[[Replica], None], times: float
) -> None:
    """A program rarely holds a whole queue item by item, so that is left to the multiple that a replica allows."""
    filled("plain").check(take, crash, times=times)


@pytest.mark.parametrize("filling", ["plain", "ids and lanes"])
def test_last_items_of_a_long_queue_do_not_keep_its_tables(filling: str) -> None:
    def finish_most(queue: Replica) -> None:
        for block in blocks(queue, 1):
            if block % 100:
                queue.call("end_block", block, 0, True)
            else:
                queue.call("postpone_block", block, 0, HOUR_US)

    filled(filling, None, 60.0).check(retry, finish_most)


# --- containers


def dict_of(key: Callable[[int], bytes]) -> Replica:
    entries = Replica("Dict")
    entries.call("update", pack_strings([part for n in range(ITEMS) for part in (key(n), small(n))]), False)
    return entries


def spelled(number: int) -> bytes:
    """Returns a long key whose identity is a part of it. The index has a copy of that part, which is not counted."""
    return SPELLED + (500).to_bytes(4) + number.to_bytes(500) + bytes(500)


@pytest.mark.parametrize(("key", "times"), [(small, TOLERANCE), (spelled, 1.4)])
def test_entries_that_get_a_time_to_live_fit_what_was_admitted(key: Callable[[int], bytes], times: float) -> None:
    def touch(entries: Replica) -> None:
        for n in range(ITEMS):
            assert entries.call("touch", key(n), HOUR_US)

    def remove_most(entries: Replica) -> None:
        for n in range(ITEMS - 10):
            entries.call("remove", key(n), False, None)

    dict_of(key).check(touch, touch, remove_most, times=times)


def test_elements_of_a_list_fit_what_was_admitted() -> None:
    elements = Replica("List")
    elements.call("update", pack_strings([small(n) for n in range(ITEMS)]), False)
    elements.check(lambda _: elements.call("thin", None, None, 2, None), lambda _: elements.call("cut", 10, None))


@pytest.mark.parametrize("kind", ["List", "Dict"])
def test_change_that_is_applied_in_parts_is_counted_from_its_start(kind: str) -> None:
    container = Replica(kind)
    container.call("update", pack_strings([small(n) for n in range(2 * AT_ONCE + 2)]), False)
    admitted = container.counted
    assert Machine.restore([container.machine.dump()]).registry.total.bytes == admitted
    while container.bench.object("x").batches.change is not None:
        container.advance()
        assert container.counted <= TOLERANCE * admitted


# --- all operations

MEASURED = {
    "arrived", "end_block", "fail_block", "get", "get_many", "postpone_block", "reject_block", "retry_failed",
    "cut", "remove", "thin", "touch",
}  # fmt: skip
FOR_ONE_JOB = {"fail_item", "retry_item", "stop_block"}
"""These move items as `reject_block`, `retry_failed` and `fail_block` do. STOPPED_BLOCKS_MAX bounds what they add."""

LIKE_GET_MANY = {"get_first", "get_in_block"}
ONLY_FREE = {"cancel_item", "clear", "give_up", "shutdown", "task_done", "tasks_done", "discard", "unstage"}
KEEP_NOTHING_FOR_AN_ITEM = {"resize", "set_maxsize", "end_turn", "whole_turn"}


@pytest.mark.parametrize("kind", ["Queue", "Dict"])
def test_each_operation_that_is_never_refused_has_been_considered(kind: str) -> None:
    """If a new operation can make an object grow, give it a step above, or let the quota refuse it with `stores`."""
    never_refused = {name for name, one in KINDS[kind].operations.items() if not one.takes and not one.reads}
    assert never_refused <= MEASURED | LIKE_GET_MANY | FOR_ONE_JOB | ONLY_FREE | KEEP_NOTHING_FOR_AN_ITEM
