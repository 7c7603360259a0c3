# SPDX-License-Identifier: Apache-2.0
"""Logs for the old rules that random logs rarely meet.

They assert nothing: `recording` stores what each release makes of them, on both sides of the version that changed the
rule. The versions are written as numbers, since they are facts about those releases.
"""

import zlib
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final

from dthreading.wire.classes.program import CLAIM, RATE_LIMITER
from dthreading.wire.codec import pack
from dthreading.wire.identifiers import EDITS, TEMPORARY, left_out, next_handle
from dthreading.wire.kinds import containers
from dthreading.wire.kinds.containers import WITHOUT_TTL, pack_strings
from dthreading.wire.kinds.queue_items import item_ref_of, joined
from dthreading.wire.messages import Attach, Lifetime, Note, exit_note, leaving_note
from replicas.classes.worker_messages import CallOutcome, Change
from replicas.machine import lifetimes
from replicas.machine.call_checks import NO_CAPACITY
from replicas.machine.log_commands import Adopt, Define, RaiseFences, Ran, Revoke, SteadyClock, TakeBack
from replicas.objects.class_catalogue import former_namespace
from replicas.paxos.values import Configuration, EntryKind, encode_configuration
from tests.replicas.machine.harness import Bench, Client, Handle
from tests.replicas.machine.random_logs.drawing import time_after
from tests.replicas.machine.random_logs.themes import CLASS_NAME, PROGRAMS
from tests.replicas.migration.replayer import Entries, new_machine

BLOCK: Final = 11
"""The token of a `with task()` block."""

ITEM_REF: Final = item_ref_of(bytes(16))

BY_NAME_ALONE: Final = EDITS | sum(map(left_out, range(5)))
"""The flags of a program that gives a queue no arguments."""

_Writer = Callable[[Bench], None]

_WRITERS: Final[dict[_Writer, dict[int, int]]] = {}
"""For each function, the machine version at which its log begins, by that of the release."""


def directed_logs(version: int) -> Iterator[tuple[str, int, Entries]]:
    """Yields the name, the first machine version and the entries of each log for a release with that version."""
    for write, first_versions in _WRITERS.items():
        if version in first_versions:
            bench = Bench(new_machine(first_versions[version]))
            bench.leads()
            write(bench)
            yield write.__name__, first_versions[version], [(int(entry.kind), entry.value) for entry in bench.log]


def at_versions(first: int, last: int, *, begins_at: int = 0) -> Callable[[_Writer], _Writer]:
    def register(write: _Writer) -> _Writer:
        _WRITERS[write] = {version: begins_at or version for version in range(first, last + 1)}
        return write

    return register


class _Unchecked(Client):
    """Ignores its replies, since a call may be refused at one version and not at the next."""

    def outcome(self, call: tuple[int, int]) -> None:
        return None


def attach(
    bench: Bench, kind: str, *arguments: Any, name: str = "x", flags: int = 0, lifetime: int = Lifetime.NAMED
) -> Handle:
    """Opens a session, and attaches it to the object."""
    client = bench.open()
    handle = next_handle(0, flags)
    bench.do(Attach(client.id, handle, "n", name, kind, arguments, int(lifetime), True))
    return Handle(_Unchecked(bench, client.id, client.nonce), handle)


def configure(bench: Bench, **limits: int) -> None:
    settings = replace(bench.machine.limits, **limits).to_settings()
    configuration = Configuration("c", bench.machine.configuration_epoch + 1, (), settings)
    bench.apply(encode_configuration(configuration), EntryKind.CONFIGURATION)


def take_and_die(bench: Bench, kind: str, *arguments: Any) -> None:
    worker = attach(bench, kind, *arguments)
    worker.get(False, 1)
    worker.client.acknowledge(worker.client.last)
    bench.expire(worker.client)


def take_and_fail(queue: Handle, most: int = 1) -> None:
    """Takes up to `most` items in a `with task()` block that raises."""
    queue.get_many(False, 1, most, BLOCK)
    queue.client.acknowledge(queue.client.last)
    queue.fail_block(BLOCK, 0, "it raised")


def put_in_lane(queue: Handle, item: bytes, item_id: bytes) -> None:
    """Puts an item into a lane without a limit. It replaces any item with that id."""
    queue.put_labelled(False, item, None, 1, 0, (item_id, b"lane", 0, True))


# --- queues


@at_versions(4, 5)
def batch_and_item_wait_at_full_queue(bench: Bench) -> None:
    queue = attach(bench, "Queue", 1, False)
    queue.put_many(True, *joined([b"a", b"b", b"c", b"d"]), (None,) * 4, 1)
    queue.put(True, b"X", None, 2)
    for _ in range(3):
        queue.get(False, 3)


@at_versions(4, 4)
def task_is_lost_before_a_join(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, False)
    queue.put(False, b"item")
    take_and_die(bench, "Queue", 0, False)
    queue.join(1)


@at_versions(1, 4)
def item_returns_often(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, True)
    queue.put(False, b"first")
    queue.put(False, b"second")
    for _ in range(5):
        take_and_die(bench, "Queue", 0, True)


@at_versions(1, 4)
def item_returns_among_priorities_of_another_type(bench: Bench) -> None:
    queue = attach(bench, "PriorityQueue", 0, True)
    queue.put(False, b"number", 1)
    worker = attach(bench, "PriorityQueue", 0, True)
    worker.get(False, 1)
    queue.put(False, b"text", "a")
    bench.expire(worker.client)
    queue.get(False, 1)


@at_versions(5, 9)
def urgent_item_is_retried_often(bench: Bench) -> None:
    arguments = (0, True, None, 0.5)
    queue = attach(bench, "PriorityQueue", *arguments)
    queue.put(False, b"urgent", 1)
    queue.put(False, b"other", 2)
    for _ in range(5):
        take_and_die(bench, "PriorityQueue", *arguments)
        for _ in range(2):
            bench.do(time_after(bench.machine, 10**9))


@at_versions(4, 5)
def getter_comes_after_shutdown_while_block_runs(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, False)
    queue.put(False, b"item")
    queue.get_many(False, 1, 1, BLOCK)
    queue.shutdown(False)
    attach(bench, "Queue", 0, False).get(True, 1)


@at_versions(5, 6)
def failed_item_outlasts_its_queue(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, True, 1)
    queue.put(False, b"item")
    take_and_die(bench, "Queue", 0, True, 1)
    queue.client.close()
    attach(bench, "Queue", 0, False, flags=BY_NAME_ALONE).retry_failed(-1)


@at_versions(5, 11)
def private_queue_with_failed_item_loses_its_limit(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, True, 1, lifetime=Lifetime.PRIVATE)
    queue.put(False, b"item")
    take_and_fail(queue)
    keeper = attach(bench, "Queue", 0, False, flags=BY_NAME_ALONE, lifetime=Lifetime.PRIVATE)
    queue.client.close()
    attach(bench, "Queue", 0, True, flags=EDITS, lifetime=Lifetime.PRIVATE).client.close()
    keeper.client.close()


@at_versions(1, 3)
def get_of_item_that_looks_like_reference_is_undone(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, False)
    queue.put(False, ITEM_REF)
    queue.get(False, 1)
    queue.client.withdraw(queue.client.last, undo=True)


@at_versions(10, 11)
def large_item_is_put_back_twice(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, False)
    queue.add_part(ITEM_REF, 0, b"part")
    queue.put_back(1, (ITEM_REF, ITEM_REF), (None, None))


@at_versions(11, 12)
def queue_is_shut_down_during_second_attempt(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, True)
    queue.put(False, b"item")
    take_and_fail(queue)
    queue.get_many(False, 1, 1, BLOCK)
    queue.shutdown(True)


@at_versions(11, 12)
def failed_item_is_read_after_private_queue_has_lost_its_limit(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, True, 1, lifetime=Lifetime.PRIVATE)
    queue.put(False, b"item")
    take_and_fail(queue)
    failed = attach(bench, "Queue", 0, False, name="x.failed", flags=BY_NAME_ALONE, lifetime=Lifetime.PRIVATE)
    queue.client.close()
    attach(bench, "Queue", 0, False, lifetime=Lifetime.PRIVATE)
    failed.peek(0, 1)
    failed.client.close()


@at_versions(11, 12)
def transaction_puts_items_into_lane(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, False)
    step = (0, containers.PUT, b"item", None, 0, (b"", b"lane", 0, False))
    for count in 1, containers.LABELLED_STEPS_MAX + 1:
        queue.transact(containers.pack_step_numbers([queue.number]), pack([step] * count), b"", False, 1)


@at_versions(12, 13)
def job_fails_three_times(bench: Bench) -> None:
    for kind, priorities in ("Queue", (None, None)), ("PriorityQueue", (1, 2)):
        queue = attach(bench, kind, 0, True, name=kind)
        queue.put_many(False, *joined([b"failing", b"other"]), priorities, 1)
        for _ in range(3):
            take_and_fail(queue)
        queue.get_many(False, 1, 2, BLOCK)


@at_versions(12, 13)
def batch_meets_last_attempt(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, True, 2)
    queue.put(False, b"failing")
    queue.put(False, b"other")
    take_and_fail(queue)
    take_and_fail(queue, most=2)


@at_versions(12, 13)
def replaced_item_of_lane_fails(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, True)
    put_in_lane(queue, b"open", b"a")
    put_in_lane(queue, b"close", b"b")
    queue.get_many(False, 1, 1, BLOCK)
    put_in_lane(queue, b"open again", b"a")
    queue.fail_block(BLOCK, 0, "it raised")
    queue.get_many(False, 1, 2, BLOCK)


@at_versions(12, 13)
def item_of_lane_comes_behind_waiting_replacement(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, True)
    put_in_lane(queue, b"running", b"a")
    queue.get_many(False, 1, 1, BLOCK)
    put_in_lane(queue, b"replacement", b"a")
    put_in_lane(queue, b"other", b"b")
    attach(bench, "Queue", 0, True).get_many(True, 1, 1, BLOCK)
    queue.end_block(BLOCK, 0, True)


@at_versions(12, 13)
def item_of_lane_is_replaced_during_retry_delay(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, True, None, 0.5)
    put_in_lane(queue, b"open", b"a")
    put_in_lane(queue, b"close", b"b")
    take_and_fail(queue)
    put_in_lane(queue, b"open again", b"a")
    queue.get_many(False, 1, 2, BLOCK)


@at_versions(12, 13)
def incomparable_item_has_id(bench: Bench) -> None:
    queue = attach(bench, "PriorityQueue", 0, False)
    queue.put(False, b"number", 1)
    queue.put_labelled(False, b"text", "a", 1, 0, (b"id", b"", 0, False))
    queue.get_many(False, 1, 2, 0)


@at_versions(12, 13)
def block_fails_with_token_of_plain_get(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, True)
    queue.put(False, b"item")
    queue.get(False, 1)
    queue.client.acknowledge(queue.client.last)
    queue.fail_block(1, 0, "it was interrupted")
    queue.get(False, 2)


# --- containers


@at_versions(4, 4)
def large_list_is_changed_at_once(bench: Bench) -> None:
    items = attach(bench, "List")
    items.splice(None, None, pack_strings([b"item"] * 9000), None)
    items.size()
    items.cut(1, None)


@at_versions(7, 8)
def transaction_has_too_long_expiry(bench: Bench) -> None:
    entries = attach(bench, "Dict")
    steps = pack([(0, containers.SET, b"key", b"value", 2**63)])
    entries.transact(containers.pack_step_numbers([entries.number]), steps, b"", False, 1)


@at_versions(11, 12)
def assignment_expects_no_time_to_live(bench: Bench) -> None:
    entries = attach(bench, "Dict")
    entries.store_for(b"expiring", 10**6, b"old", None)
    for key in b"expiring", b"missing":
        entries.store(key, b"new", WITHOUT_TTL)


# --- operations that an older version refuses


@at_versions(1, 8)
def operations_of_later_versions(bench: Bench) -> None:
    attach(bench, "Barrier", 2, name="barrier").meet(1)
    entries = attach(bench, "Dict", name="dict")
    entries.update(pack_strings([b"a", b"1", b"b", b"2"]), False)
    entries.entries_after(b"a", 1)
    entries.revise(pack_strings([b"c", b"3"]), None)
    entries.discard(pack_strings([b"b", b""]), None)
    entries.touch(b"a", 1000)
    entries.key_turn(b"a", 1)
    entries.whole_turn(500, 1)
    items = attach(bench, "List", name="list")
    items.splice(None, None, pack_strings([b"a", b"b", b"c"]), None)
    items.thin(None, None, 2, None)


@at_versions(11, 12)
def operations_of_version_12(bench: Bench) -> None:
    queue = attach(bench, "Queue", 0, True, name="queue")
    put_in_lane(queue, b"a", b"id")
    queue.put_many_labelled(False, *joined([b"b", b"c"]), 1, 0, (b"", b"other lane", 0, False))
    queue.peek_from(1, 2)
    queue.item_state(b"id")
    queue.cancel_item(b"id")
    queue.get_many(False, 1, 1, BLOCK)
    queue.attempt(BLOCK)
    queue.reject_block(BLOCK, 0, "it is invalid")
    queue.get_many(False, 1, 1, BLOCK)
    queue.postpone_block(BLOCK, 0, 1000)
    queue.latest_takers()
    semaphore = attach(bench, "Semaphore", 1, name="semaphore")
    semaphore.acquire(False, 1)
    semaphore.release_held(1, "")
    lock = attach(bench, "Lock", name="lock")
    condition = Handle(lock.client, next_handle(lock.number, 0))
    arguments = ("n", "lock", "Lock")
    bench.do(Attach(lock.client.id, condition.number, "n", "x", "Condition", arguments, int(Lifetime.NAMED), True))
    condition.resume_wait(lock.number, 1, 1, True)


# --- users' classes


def define(bench: Bench, version: int = 1, *, program: int = 0) -> None:
    bench.do(Define("n", version, PROGRAMS[program].encode(), replaces=True))


def answer(bench: Bench, handle: Handle, value: bytes, last_error: str = "", change: bytes = b"") -> None:
    """Logs a worker's answer to the handle's last call."""
    obj = bench.object("x")
    steps = ((int(CallOutcome.ANSWERED), (handle.client.id, *handle.client.last), value),)
    name = (1, 1, bench.machine.applied)
    bench.do(Ran(obj.number, obj.state, name, (), steps, change, 0, True, 9, 5000, False, last_error))


def run_without_caller(bench: Bench, number: int, after: tuple[int, ...]) -> None:
    """Logs a worker's results that answer no call, so only `number` and the state `after` identify their object."""
    bench.do(Ran(number, after, (1, 1, bench.machine.applied), (), (), b"", 0, True, 9, 5000, False, ""))


@at_versions(3, 6)
def method_call_is_repeated(bench: Bench) -> None:
    define(bench)
    cart = attach(bench, "Object", CLASS_NAME, b"")
    cart.call("add", b"")
    cart.client.again(cart.number, "call", "add", b"", call=cart.client.last)


@at_versions(3, 7)
def class_with_error_gets_other_constants(bench: Bench) -> None:
    define(bench)
    cart = attach(bench, "Object", CLASS_NAME, b"")
    cart.call("add", b"")
    answer(bench, cart, pack(True), last_error="an error")
    attach(bench, "Object", CLASS_NAME, b"").call("take", b"")
    define(bench, program=1)


@at_versions(3, 7)
def object_is_asked_for_its_arguments(bench: Bench) -> None:
    define(bench)
    cart = attach(bench, "Object", CLASS_NAME, b"")
    cart.machine_version()
    cart.made_of()
    attach(bench, "Object", CLASS_NAME, None).is_made()


@at_versions(6, 7)
def class_returns_after_failed_upgrade(bench: Bench) -> None:
    define(bench)
    first = bench.machine.classes.find("n", CLASS_NAME)
    cart = attach(bench, "Object", CLASS_NAME, b"")
    cart.call("add", b"")
    answer(bench, cart, pack(True), change=pack(tuple(Change(first.writer, False, [(0, 0, b"image")], {}))))
    bench.do(Define(former_namespace("n", first.writer), 1, first.data, replaces=True))
    define(bench, 2, program=1)
    cart = attach(bench, "Object", CLASS_NAME, b"")
    cart.call("add", b"")
    answer(bench, cart, pack(True), last_error="it cannot be loaded")
    define(bench)


@at_versions(11, 12)
def class_of_notebook_is_edited(bench: Bench) -> None:
    name = "__main__.Cart"
    first, edited = (program._replace(name=name).encode() for program in PROGRAMS[:2])
    bench.do(Define("n", 1, first, replaces=True))
    arguments = (name, b"", *bench.machine.classes.find("n", name).writer)
    cart = attach(bench, "Object", *arguments)
    bench.do(Define("n", 1, edited, replaces=True))
    cart.call("add", b"")
    attach(bench, "Object", *arguments, name="made after the edit").call("add", b"")


@at_versions(3, 5)
def claim_is_taken(bench: Bench) -> None:
    claim = attach(bench, "Object", CLAIM, b"", 1, "")
    claim.call("take", b"")
    answer(bench, claim, pack(7))


@at_versions(3, 4)
def rate_limiter_gets_another_limit(bench: Bench) -> None:
    limiter = attach(bench, "Object", RATE_LIMITER, pack([[1], {}]), 1, "")
    limiter.call("acquire", b"")
    limiter.detach()
    attach(bench, "Object", RATE_LIMITER, pack([[2], {}]), 1, "").is_made()


# --- lifetimes


@at_versions(11, 11, begins_at=9)
def waiter_at_dropped_object_meets_two_upgrades(bench: Bench) -> None:
    event = attach(bench, "Event")
    event.wait(1)
    event.detach()
    client = bench.open()
    bench.do(Note("process", "").about(client.id, "n", "x", Lifetime.AUTOMATIC))
    bench.do(Attach(client.id, next_handle(0, TEMPORARY), "n", "x", "Event", (), int(Lifetime.AUTOMATIC), True))
    client.close()
    bench.do(lifetimes.ending(bench.machine, bench.object("x").run))
    bench.do(Note("next process", "").about(bench.open().id, "n", "x", Lifetime.AUTOMATIC))
    configure(bench, machine_version=10)
    configure(bench, machine_version=11)


@at_versions(11, 12)
def process_leaves_run_of_temporary_object(bench: Bench) -> None:
    client = bench.open()
    event = Handle(client, next_handle(0, TEMPORARY))
    bench.do(Note("process", "").about(client.id, "n", "x", Lifetime.AUTOMATIC))
    bench.do(Attach(client.id, event.number, "n", "x", "Event", (), int(Lifetime.AUTOMATIC), True))
    event.set()
    event.detach()
    bench.do(leaving_note(client.id, "n", "x", event.number))


@at_versions(11, 12)
def process_exits_with_permit_of_private_semaphore(bench: Bench) -> None:
    producer = attach(bench, "Semaphore", 1, lifetime=Lifetime.PRIVATE)
    producer.acquire(False, 1)
    attach(bench, "Semaphore", 1, lifetime=Lifetime.PRIVATE).acquire(True, 1)
    bench.do(exit_note(producer.client.id))
    producer.client.close()


# --- the group


@at_versions(11, 12)
def commands_of_version_12(bench: Bench) -> None:
    configure(bench, fence_floor=100)
    bench.do(RaiseFences(1000))
    bench.do(SteadyClock(5, 7, *bench.machine.ballot_in_force))
    bench.do(Revoke("grant"))
    holder, waiter = attach(bench, "Lock"), attach(bench, "Lock")
    holder.acquire(True, 1)
    waiter.acquire(True, 1)
    bench.do(TakeBack(waiter.client.id, (waiter.client.last,), (), *bench.machine.ballot_in_force))
    holder.client.call(holder.number, NO_CAPACITY, "the group is full")


@at_versions(12, 12, begins_at=11)
def program_stays_attached_during_upgrade(bench: Bench) -> None:
    queue = attach(bench, "Queue", 1, False)
    configure(bench, machine_version=12)
    attach(bench, "Queue", 2, False, flags=EDITS).put(False, b"first")
    queue.put(False, b"second")


@at_versions(12, 12, begins_at=10)
def replica_adopts_state_of_leader(bench: Bench) -> None:
    leader = Bench(new_machine(10))
    leader.leads()
    attach(leader, "Event").set()
    event = attach(bench, "Event")
    event.is_set()  # It takes the slot of the leader's call, so the two states differ at the same slot.
    bench.do(Adopt(leader.machine.applied, zlib.compress(leader.machine.dump())))
    event.is_set()


@at_versions(12, 12, begins_at=10)
def results_come_for_dropped_object(bench: Bench) -> None:
    define(bench)
    dropped = attach(bench, "Object", CLASS_NAME, b"", name="dropped")
    number = bench.object("dropped").number
    dropped.client.close()
    attach(bench, "Object", CLASS_NAME, b"")
    run_without_caller(bench, number, after=())


@at_versions(12, 12, begins_at=4)
def results_name_object_by_number_of_another_release(bench: Bench) -> None:
    """Some releases keep a queue whose `maxsize` has changed, so their later objects have lower numbers than ours.

    Here the lower number is that of a dropped object, whose results would be ignored in any other log.
    """
    first = attach(bench, "Queue", 1, False, name="jobs")
    first.put(False, b"item")
    first.client.close()
    second = attach(bench, "Queue", 2, False, name="jobs")
    second.get(False, 1)
    second.task_done(1)
    second.client.close()
    attach(bench, "Queue", 2, False, name="jobs")
    define(bench)
    attach(bench, "Object", CLASS_NAME, b"", name="dropped").client.close()
    attach(bench, "Object", CLASS_NAME, b"")
    obj = bench.object("x")
    for version in 11, 12:
        run_without_caller(bench, obj.number - 1, after=obj.state)
        configure(bench, machine_version=version)
