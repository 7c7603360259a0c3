# SPDX-License-Identifier: Apache-2.0
"""Large queue items: each is delivered whole to one getter or requeued, and none of its parts leak."""

import random
from contextlib import suppress
from queue import Empty, Full

import pytest

from dthreading.errors import LimitExceeded, LockLost, OutcomeUnknown, ShutDown
from dthreading.wire.kinds.queue_items import item_ref_of
from dthreading.wire.limits import PART_BYTES
from replicas.machine.core import Machine
from replicas.migration.versions import LARGE_ITEMS_SINCE, STRICT_DELIVERIES_SINCE
from replicas.objects import large_items
from tests.replicas.machine.harness import Handle, bench_of
from tests.replicas.machine.random_log import check


def send(queue: Handle, number: int) -> bytes:
    item_ref = item_ref_of(b"%016d" % number)
    for index in range(2):
        queue.add_part(item_ref, index, b"%d of %s" % (index, item_ref))
    return item_ref


def test_large_item_is_requeued_until_getter_confirms_it() -> None:
    bench = bench_of()
    ann, bob, cid = (bench.open().attach("Queue", "q", 0, False) for _ in range(3))
    item_ref = send(ann, 1)
    ann.put(True, item_ref)
    ann.client.close()
    assert bob.get(False) == item_ref
    bob.client.acknowledge(bob.client.last)
    with pytest.raises(LockLost):
        cid.part(item_ref, 0)
    bench.expire(bob.client)
    assert cid.get(False) == item_ref
    assert [cid.part(item_ref, index) for index in range(3)] == [b"0 of " + item_ref, b"1 of " + item_ref, None]
    cid.arrived(item_ref)
    cid.task_done()
    assert bench.object("q").is_initial()


@pytest.mark.parametrize("redelivers", [False, True])
def test_task_done_skips_item_still_being_fetched(redelivers: bool) -> None:
    """The item is the session's oldest, and the calling thread has taken none, like a callback of a pool."""
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, redelivers)
    queue.put(True, item_ref := send(queue, 1))
    queue.put(True, b"small")
    assert [queue.get(False, 1), queue.get(False, 2)] == [item_ref, b"small"]
    queue.task_done(3)
    assert queue.part(item_ref, 0) == b"0 of " + item_ref
    queue.give_up(item_ref)
    assert queue.get(False) == item_ref


def test_task_done_for_other_session_skips_item_being_fetched() -> None:
    bench = bench_of()
    ann, bob = (bench.open().attach("Queue", "q", 0, True) for _ in range(2))
    ann.put(True, b"small")
    ann.put(True, item_ref := send(ann, 1))
    assert [ann.get(False), bob.get(False, 1)] == [b"small", item_ref]
    bob.task_done(2)
    assert bob.part(item_ref, 0) == b"0 of " + item_ref


def test_unknown_reference_oversized_part_and_old_version_are_refused() -> None:
    queue = bench_of().open().attach("SimpleQueue", "q")
    with pytest.raises(OutcomeUnknown, match="was not put"):
        queue.put(False, item_ref_of(bytes(16)))
    with pytest.raises(LimitExceeded):
        queue.add_part(item_ref_of(bytes(16)), 0, bytes(PART_BYTES + 1))
    with pytest.raises(TypeError, match="has no operation"):
        send(bench_of(2).open().attach("SimpleQueue", "q"), 1)


@pytest.mark.parametrize("seed", range(40))
def test_random_transfers_deliver_each_item_once(seed: int) -> None:
    """Steps of puts and gets are interleaved with session ends, interrupts and snapshots."""
    rng, bench, redelivers = random.Random(seed), bench_of(), seed % 2 == 1
    kind = rng.choice(("Queue", "LifoQueue", "PriorityQueue"))
    users = [bench.open().attach(kind, "q", 2, redelivers) for _ in range(3)]
    item_refs, arrived = [send(users[0], 0)], []
    for step in range(1, 200):
        at, item_ref = rng.randrange(3), rng.choice(item_refs[-4:])
        user = users[at]
        with suppress(Empty, Full, RuntimeError, ShutDown, ValueError):
            match rng.choice("ssppoggguaaadec" + "x" * (seed % 4 > 1 and step > 150)):
                case "s":
                    item_refs.append(send(user, step))
                case "p":
                    user.put(rng.random() < 0.3, item_ref)
                case "o":
                    user.offer(item_ref, None, 0)
                    user.client.withdraw(user.client.last, undo=True)
                case "g":
                    user.get(rng.random() < 0.3)
                    if rng.random() < 0.2:
                        user.client.withdraw(user.client.last, undo=True)
                case "u":
                    user.give_up(item_ref)
                case "a":
                    assert user.part(item_ref, 1) == b"1 of " + item_ref
                    user.arrived(item_ref)
                    arrived.append(item_ref)
                case "d" if redelivers or arrived:
                    user.task_done()
                case "e":
                    bench.expire(user.client)
                    users[at] = bench.open().attach(kind, "q", 2, redelivers)
                case "c":
                    dumped = bench.machine.dump()
                    bench.machine = Machine.restore([dumped])
                    assert bench.machine.dump() == dumped
                case "x":
                    user.shutdown(True)
        check(bench.machine)
    assert redelivers or len(set(arrived)) == len(arrived)
    last = bench.open().attach(kind, "q", 2, redelivers)
    for user in users:
        bench.expire(user.client)
    while last.qsize():
        item_ref = last.get(False)
        assert last.part(item_ref, 0) == b"0 of " + item_ref
        last.arrived(item_ref)
        with suppress(ValueError):
            last.task_done()
    left = bench.object("q")
    assert set(left.contents.large_items) == {
        item for kept in left.contents.deliveries.retained() for _, _, item, _ in kept
    }, "those whose tasks count as done"
    assert left.contents.large_items or left.usage.bytes == 0


def test_item_has_at_most_the_largest_size_in_whole_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_items, "PART_BYTES", 4)
    monkeypatch.setattr(large_items, "LARGE_ITEM_BYTES_MAX", 8)
    jobs, item_ref = bench_of().open().attach("Queue", "q", 0, False), item_ref_of(bytes(16))
    for index in 0, 1:
        jobs.add_part(item_ref, index, b"part")
    with pytest.raises(LimitExceeded):
        jobs.add_part(item_ref, 2, b"x")


def test_queue_without_attachments_keeps_the_parts_that_a_session_is_sending() -> None:
    client = bench_of().open()
    jobs = client.attach("Queue", "q", 0, False)
    item_ref = send(jobs, 1)
    jobs.detach()
    assert client.attach("Queue", "q", 0, False).put(True, item_ref) is None


def test_task_done_of_another_thread_ends_a_large_item_that_has_arrived() -> None:
    bench = bench_of()
    jobs = bench.open().attach("Queue", "q", 0, True)
    for item in send(jobs, 1), b"next":
        jobs.put(True, item)
    jobs.arrived(jobs.get(False, 1))
    jobs.task_done(2)
    assert not bench.object("q").holders()
    bench.expire(jobs.client)
    assert bench.open().attach("Queue", "q", 0, True).get(False) == b"next"


def test_large_item_is_answered_alone_between_small_ones() -> None:
    queue = bench_of().open().attach("Queue", "q", 0, False)
    item_ref = send(queue, 1)
    for item in b"a", b"b", item_ref, b"c":
        queue.put(True, item)
    assert [queue.get_many(False, 1, 9, 0)[1] for _ in range(3)] == [b"ab", item_ref, b"c"]


def test_item_that_its_getter_has_given_up_outlasts_that_session() -> None:
    bench = bench_of()
    ann, bob = (bench.open().attach("Queue", "q", 0, False) for _ in range(2))
    ann.put(True, item_ref := send(ann, 1))
    bob.get(False)
    bob.give_up(item_ref)
    with pytest.raises(LockLost):
        bob.part(item_ref, 0)
    check(bench.machine)
    bob.client.close()
    assert (ann.get(False), ann.part(item_ref, 0)) == (item_ref, b"0 of " + item_ref)


def test_item_that_looks_like_a_reference_is_an_ordinary_one_in_older_logs() -> None:
    queue = bench_of(LARGE_ITEMS_SINCE - 1).open().attach("Queue", "q", 0, False)
    queue.put(True, item := item_ref_of(bytes(16)))
    assert queue.get(False) == item
    with pytest.raises(RuntimeError, match="withdrawn"):
        queue.client.withdraw(queue.client.last, undo=True)
    assert queue.get(False) == item


@pytest.mark.parametrize("call", [("get", False), ("get_many", False, 1, 9, 0)], ids=["get", "get_many"])
def test_undo_of_a_get_returns_a_large_item(call: tuple[object, ...]) -> None:
    queue = bench_of().open().attach("Queue", "q", 0, False)
    queue.put(True, item_ref := send(queue, 1))
    queue.client.call(queue.number, *call)
    with pytest.raises(RuntimeError, match="withdrawn"):
        queue.client.withdraw(queue.client.last, undo=True)
    assert queue.get(False) == item_ref


def test_parts_end_with_their_session_although_that_has_put_another_large_item() -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False)
    complete, _unfinished = send(queue, 1), send(queue, 2)
    queue.put(True, complete)
    queue.client.close()
    assert list(bench.object("q").contents.large_items) == [complete]


def test_sender_that_gives_up_leaves_no_parts() -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False)
    queue.give_up(send(queue, 1))
    assert bench.object("q").is_initial()
    check(bench.machine)


def test_part_is_refused_after_a_shutdown() -> None:
    queue = bench_of().open().attach("Queue", "q", 0, False)
    queue.shutdown(False)
    with pytest.raises(ShutDown):
        send(queue, 1)


def test_reference_without_parts_is_not_put_back() -> None:
    queue = bench_of().open().attach("Queue", "q", 0, False)
    with pytest.raises(OutcomeUnknown, match="was not put"):
        queue.put_back(1, (item_ref_of(bytes(16)),), (None,))
    assert queue.qsize() == 0


def test_reference_is_not_put_back_twice_in_one_call() -> None:
    queue = bench_of().open().attach("Queue", "q", 0, False)
    item_ref = send(queue, 1)
    with pytest.raises(ValueError, match="only once"):
        queue.put_back(1, (item_ref, b"small", item_ref), (None, None, None))
    assert queue.qsize() == 0
    queue.put_back(1, (b"small", item_ref, b"small", send(queue, 2)), (None, None, None, None))
    assert queue.qsize() == 4


def test_repeated_reference_is_put_back_at_an_earlier_version() -> None:
    queue = bench_of(STRICT_DELIVERIES_SINCE - 1).open().attach("Queue", "q", 0, False)
    item_ref = send(queue, 1)
    queue.put_back(1, (item_ref, item_ref), (None, None))
    assert queue.qsize() == 2


def test_only_the_getter_of_an_item_reads_or_confirms_it() -> None:
    bench = bench_of()
    ann, bob = (bench.open().attach("Queue", "q", 0, False) for _ in range(2))
    item_ref = send(ann, 1)
    with pytest.raises(LockLost):
        ann.part(item_ref, 0)
    ann.put(True, item_ref)
    bob.get(False)
    with pytest.raises(LockLost):
        ann.arrived(item_ref)
    assert bob.part(item_ref, 0) == b"0 of " + item_ref


def test_parts_end_with_their_session_after_a_restore() -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False)
    send(queue, 1)
    bench.machine = Machine.restore([bench.machine.dump()])
    check(bench.machine)
    queue.client.close()
    assert bench.object("q") is None


def test_queue_that_redelivers_drops_the_copy_of_an_item_that_is_put_back() -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, True)
    queue.put(True, item_ref := send(queue, 1))
    queue.arrived(queue.get(False, 1))
    queue.put_back(1, (send(queue, 2),), (None,))
    assert list(bench.object("q").contents.large_items) == [item_ref]


def test_item_that_returns_after_an_immediate_shutdown_leaves_no_parts() -> None:
    bench = bench_of()
    queue = bench.open().attach("Queue", "q", 0, False)
    queue.put(True, item_ref := send(queue, 1))
    queue.get(False)
    queue.shutdown(True)
    queue.give_up(item_ref)
    assert not bench.object("q").contents.large_items
