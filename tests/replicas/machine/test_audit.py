# SPDX-License-Identifier: Apache-2.0
"""State digests: equal for equal histories, different if any field differs, at a cost independent of state size."""

import random
from collections.abc import Callable
from typing import Any

import pytest

from dthreading.wire.kinds.containers import pack_strings
from dthreading.wire.kinds.queue_items import joined
from dthreading.wire.versions import OLDEST_SERVED
from replicas.machine import log_commands
from replicas.machine.audit import FORM, HEAD, PIECE, AuditCursor, AuditDigester, digests
from replicas.machine.core import Machine
from tests.replicas.machine.harness import Bench, bench_of, client_of
from tests.replicas.machine.random_log import Chaos
from tests.replicas.machine.test_lifetimes import Process, finish, wait
from tests.tracing import step_ratio


def whole(machine: Machine) -> dict[int, bytes]:
    """The digests of all parts of the state."""
    audit = log_commands.Audit(
        tuple((id, tuple(session.handles)) for id, session in machine.sessions.items()),
        tuple(machine.registry.numbers),
    )
    inventory = AuditDigester(machine, audit)
    while not inventory.step(1 << 16):
        pass
    return digests(inventory.parts)


@pytest.mark.parametrize("seed", range(6))
def test_restored_state_has_same_digests(seed: int) -> None:
    """Otherwise a restarted replica would be reported as corrupt."""
    chaos = Chaos(seed)
    rng = random.Random(seed)
    copy = Machine()
    for entry in chaos.entries(1000):
        copy.apply(entry)
        if rng.random() < 0.02:
            copy = Machine.restore([copy.dump()])
        if rng.random() < 0.05:
            assert whole(copy) == whole(chaos.machine)
    assert len(whole(copy)) > 5


def corruptions(bench: Bench) -> dict[str, Any]:
    """Functions that each corrupt one field, by description, and a state that has all those fields."""
    ann, bob = bench.open("ann"), bench.open("bob")
    lock = ann.attach("Lock", "lock")
    lock.acquire(True, 1)
    bob.attach("Lock", "lock").parked("acquire", True, 1)
    queue = ann.attach("Queue", "queue", 0, False)
    for number in range(10):
        queue.put(True, b"%d" % number)
    permits = ann.attach("Semaphore", "permits", 3)
    permits.acquire(True)
    machine = bench.machine
    held, items = bench.object("lock"), bench.object("queue")

    def item() -> None:
        entries = items.contents.ready.store._blocks[0]
        entries[4] = entries[4]._replace(item=b"5")

    return {
        "a holder": lambda: setattr(held, "owner", bob.id),
        "a fence": lambda: setattr(held, "fence", held.fence ^ 64),
        "a waiter's thread": lambda: setattr(next(iter(held.waiting)), "thread", 7),
        "an item": item,
        "an unreadable field": lambda: setattr(held, "waiting", None) or setattr(held, "queues", None),
        "an unencodable field": lambda: setattr(held, "fence", {1, 2}),
        "a surplus unencodable record": lambda: machine.clock.alarms.due.update({held.number: {1, 2}}),
        "a count": lambda: setattr(bench.object("permits"), "available", 3),
        "a name": lambda: setattr(held, "name", "lick"),
        "attachments": lambda: setattr(held, "attached", 9),
        "a lease's epoch": lambda: setattr(machine.sessions[bob.id], "epoch", 9),
        "an answer": lambda: setattr(next(iter(machine.sessions[ann.id].call_slots.values())), "number", 77),
        "a handle's object": lambda: machine.sessions[ann.id].handles.__setitem__(1, items),
        "a holding": machine.sessions[ann.id].holdings.clear,
        "users of a namespace": lambda: setattr(machine.registry.owners["n"], "sessions", 1),
        "the counter of fences": lambda: setattr(machine, "fence", 0),
        "a learner": lambda: setattr(machine.roster, "top", 40),
        "an object that is gone": lambda: machine.registry.numbers.pop(items.number),
    }


@pytest.mark.parametrize("what", corruptions(Bench()))
def test_corrupted_field_changes_digest_of_its_part(what: str) -> None:
    """Only that part's digest changes, except that the head also covers the counters."""
    bench = Bench()
    corrupt = corruptions(bench)
    before = whole(bench.machine)
    corrupt[what]()
    after = whole(bench.machine)
    differ = {key for key in before if before[key] != after.get(key)}
    machine = bench.machine
    expected = {
        "a holder": "lock", "a fence": "lock", "a name": "lock", "attachments": "lock",
        "an unreadable field": "lock", "an unencodable field": "lock", "a surplus unencodable record": "lock",
        "an item": "queue", "an object that is gone": "queue", "a count": "permits",
    }.get(what)  # fmt: skip
    if expected is not None:
        number = next(known.number for (_, name), known in machine.registry.objects.items() if name == expected)
        assert number in differ
        assert all(key < 0 or key == number for key in differ), "the sessions' handles and waits may differ too"
    else:
        assert differ
        assert (HEAD in differ) == (what in {"the counter of fences", "a learner"})
        assert all(key <= 0 for key in differ)


def test_digest_covers_last_item_waiter_and_handle() -> None:
    bench = Bench()
    ann = bench.open("ann")
    queue, lock = ann.attach("Queue", "queue", 0, False), ann.attach("Lock", "lock")
    for number in range(2 * PIECE):
        ann.attach("Lock", f"l{number}")
        queue.put(True, b"%d" % number)
    lock.acquire(True, 1)
    for _ in range(PIECE):
        lock.parked("acquire", True, 1)
    machine, items, line = bench.machine, bench.object("queue"), bench.object("lock")
    session = machine.sessions[ann.id]
    before = whole(machine)
    *_, last = line.waiting
    last.leave()
    after = whole(machine)
    assert {key for key in before if before[key] != after[key]} == {line.number}
    line.waiting.park(last)
    assert whole(machine) == before
    entries = items.contents.ready.store._blocks[-1]
    entries[-1] = entries[-1]._replace(item=b"x")
    session.handles[max(session.handles)] = items
    after = whole(machine)
    assert {key for key in before if before[key] != after[key]} == {items.number, -ann.id}


def test_audit_round_covers_whole_state_in_bounded_pieces() -> None:
    """This holds for any number of objects, sessions and attachments, also while they change."""
    bench = Bench()
    crowd = bench.open("crowd")
    for number in range(3 * PIECE):
        crowd.attach("Lock", f"l{number}").acquire(True, 1, call_slot=1)
    for number in range(2 * PIECE):
        bench.open(f"client {number}")
    machine = bench.machine
    round = AuditCursor()
    seen: set[int] = set()
    handles: set[int] = set()
    for _ in range(8):
        audit = round.next(machine)
        assert len(audit.objects) <= PIECE
        assert sum(1 + len(some) for _, some in audit.sessions) <= 2 * PIECE
        seen.update(audit.objects, (-id for id, _ in audit.sessions))
        handles.update(handle for id, some in audit.sessions for handle in some if id == crowd.id)
        inventory = AuditDigester(machine, audit)
        while not inventory.step(1 << 16):
            pass
        bench.do(log_commands.Delete("n", f"l{len(seen)}"))
    assert seen >= set(machine.registry.numbers) | {-id for id in machine.sessions}
    assert handles == set(machine.sessions[crowd.id].handles)
    assert bench.do(round.next(machine)).audit is not None


def test_audit_round_is_followed_by_another_with_the_new_parts() -> None:
    bench, round = Bench(), AuditCursor()
    ann = bench.open()
    ann.attach("Lock", "first")
    assert round.next(bench.machine) == (((ann.id, (1,)),), (1,))
    ann.attach("Lock", "second")
    assert round.next(bench.machine) == (((ann.id, (1, 2)),), (1, 2))


@pytest.mark.parametrize(("objects", "is_whole"), [((1,), False), ((1, 2), True)])
def test_audit_is_whole_if_it_covers_all_objects(objects: tuple[int, ...], is_whole: bool) -> None:
    client = client_of()
    for name in "ab":
        client.attach("Lock", name)
    assert AuditDigester(client.bench.machine, log_commands.Audit((), objects)).is_whole == is_whole


def test_digest_covers_session_whose_audited_handle_has_been_detached() -> None:
    client = client_of()
    machine, lock = client.bench.machine, client.attach("Lock", "l")
    audit = AuditCursor().next(machine)
    lock.detach()
    before = AuditDigester(machine, audit)
    machine.sessions[client.id].epoch += 1
    after = AuditDigester(machine, audit)
    assert before.step(1 << 30)
    assert after.step(1 << 30)
    assert before.parts != after.parts


def test_head_and_labelled_session_have_names() -> None:
    bench = Bench()
    ann = bench.open("ann")
    digester = AuditDigester(bench.machine, AuditCursor().next(bench.machine))
    assert digester.name(HEAD).startswith("the counters")
    assert digester.name(-ann.id) == f"session {ann.id} (ann)"


def test_audit_cost_is_independent_of_object_count() -> None:
    """Sixteen times as many objects make a round longer, but no piece of it more expensive."""

    def piece_among(count: int) -> Callable[[], None]:
        bench = Bench()
        ann = bench.open()
        for number in range(count):
            ann.attach("Lock", f"l{number}").acquire(True, 1, call_slot=1)
        round = AuditCursor()
        round.next(bench.machine)

        def run() -> None:
            audit = round.next(bench.machine)
            inventory = AuditDigester(bench.machine, audit)
            assert inventory.step(1 << 30)

        return run

    assert step_ratio(piece_among, few=2 * PIECE, many=16 * 2 * PIECE) <= 1.2


def test_sliced_digest_ignores_later_changes() -> None:
    bench = Bench()
    ann = bench.open()
    queue = ann.attach("Queue", "q", 0, False)
    for number in range(2000):
        queue.put(True, b"%d" % number)
    audit = AuditCursor().next(bench.machine)
    at_once, slowly = AuditDigester(bench.machine, audit), AuditDigester(bench.machine, audit)
    assert at_once.step(1 << 30)
    slices = 1
    while not slowly.step(1024):
        slices += 1
        queue.get(True)
        ann.attach("Lock", f"l{slices}").acquire(True, 1)
    assert slices > 20
    assert slowly.parts == at_once.parts
    assert slowly.name(bench.object("q").number) == "Queue 'q' of namespace 'n'"
    assert slowly.name(-ann.id) == f"session {ann.id}"
    assert slowly.name(10**6) == "object number 1000000"
    assert slowly.name(-(10**6)) == "session 1000000"


def test_digest_format_is_pinned() -> None:
    """If this fails, the digested data has changed shape: raise FORM, and record the new digests here. Otherwise,
    during a rolling upgrade, the first upgraded replica would differ from the majority and stop.
    """
    bench = bench_of(OLDEST_SERVED)
    corruptions(bench)
    found = {key: digest.hex() for key, digest in whole(bench.machine).items()}
    assert FORM == 3
    assert found == {
        0: "3e77978cd46af7a8", -2: "1062933f77ea688c", -3: "3c6c0458cfaa9b93",
        1: "f22ed7b67dbdc2e4", 2: "3c32c6b750b88be3", 3: "c48e3505c68b7144",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("kind", "digest"),
    [("Queue", "3533714207e830c1"), ("LifoQueue", "754a953648661ca4"), ("PriorityQueue", "d9febbb84a8373ce")],
)
def test_digest_format_of_long_queue_is_pinned(kind: str, digest: str) -> None:
    """See `test_digest_format_is_pinned`. A queue's rows depend on its kind."""
    client = client_of(OLDEST_SERVED)
    queue = client.attach(kind, "queue", 0, False)
    for number in range(3000):
        queue.put(True, b"%d" % number, number * 7 % 100, call_slot=0)
    assert whole(client.bench.machine)[client.bench.object("queue").number].hex() == digest


def test_digest_format_of_runs_failures_and_containers_is_pinned() -> None:
    """These are the digests that the previous release computes."""
    bench, thread, hour_us = bench_of(OLDEST_SERVED), 1, 3600 * 10**6
    corruptions(bench)
    gone = Process(bench, "gone")
    gone.temporary().put(False, b"item")
    bench.expire(gone.client)
    finish(bench)
    process = Process(bench, "running")
    process.unnamed().put(False, b"item")
    process.private(create=True, owner="manager").put(False, b"item")
    client = process.client
    for name, options in {"fails": (1,), "retries": (5, 100.0, 500.0)}.items():
        jobs = bench.open(name).attach("Queue", name, 0, False, *options)
        jobs.put_many(False, *joined([b"a", b"b"]), None, thread)
        jobs.put_later(False, b"later", None, thread, hour_us)
        jobs.get_in_block(False, thread, 1, -1)
        jobs.fail_block(-1, 0, "why")
        jobs.get_in_block(False, thread, 1, -2)
        jobs.shutdown(False)
        jobs.parked("get_in_block", True, thread + 1, 1, -3)
    cache = client.attach("Dict", "cache")
    cache.store_for(b"key", hour_us, b"value", None)
    client.attach("Set", "seen").update(pack_strings([b"member", b""]), False)
    wait(bench, 1)
    cache.key_turn(b"key", thread)
    found = {key: digest.hex() for key, digest in whole(bench.machine).items()}
    assert found == {
        0: "6f9d2fc38dda778b", -2: "45f8f6e05cee8229", -3: "743fa8db1a479ee9", -29: "39b88d4a5065b176",
        -36: "fff336cfaf53efa3", -45: "2fe3ea1d959f21a1", 1: "f22ed7b67dbdc2e4", 2: "3c32c6b750b88be3",
        3: "c48e3505c68b7144", 4: "2715b31ee230bccb", 5: "85cfcb192efc7b8d", 6: "34b991caedd69245",
        7: "c6eca15839ce885d", 8: "3e43c0d1e2bab786", 9: "dd7a8e421790ecda", 10: "2ec84288df18e64f",
        11: "786d4f86324d24e9",
    }  # fmt: skip
