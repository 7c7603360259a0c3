# SPDX-License-Identifier: Apache-2.0
"""A large change is applied in parts, and no caller can tell."""

import random
from typing import Any

import pytest

from dthreading.errors import LimitExceeded
from dthreading.wire.kinds.containers import interleaved, pack_strings, spelled, unpack_numbers, unpack_strings
from dthreading.wire.messages import Status
from replicas.machine import alarms, call_checks, log_commands
from replicas.machine.core import Machine
from replicas.objects.containers import container
from replicas.objects.containers import large_changes as container_batches
from tests.replicas.machine.harness import Bench, Handle, Pending, bench_of
from tests.replicas.machine.random_log import check
from tests.replicas.objects.containers.test_entries import at, pairs


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """A part has four entries."""
    monkeypatch.setattr(container_batches, "AT_ONCE", 4)
    monkeypatch.setattr(alarms, "WORK_AT_ONCE", 4)
    monkeypatch.setattr(container_batches, "ENTRY_WEIGHT", 1)
    monkeypatch.setattr(container_batches, "ENTRY_WEIGHT", 1)


def finish(bench: Bench) -> int:
    """Applies all parts, each to a state that was just loaded from a snapshot. Returns their number."""
    parts = 0
    while bench.machine.clock.alarms.due:
        bench.machine = Machine.restore([bench.machine.dump()])
        at(bench, bench.machine.clock.now_us + 1)
        check(bench.machine)
        parts += 1
    return parts


def random_call(rng: random.Random, kind: str) -> tuple[Any, ...]:
    start, stop = (rng.choice((None, rng.randint(-30, 30))) for _ in range(2))
    keys = [b"%d" % rng.randrange(40) for _ in range(rng.randrange(30))]
    removals = [("cut", start, stop), ("thin", start, stop, rng.choice((1, 2, 3, -2)), None)]
    if kind == "List":
        return rng.choice(
            [*removals, ("update", pack_strings(keys), False), ("splice", start, stop, pack_strings(keys), None)]
        )
    mixed = pack_strings([string for key in keys for string in (key, rng.choice((b"", key)))])
    return rng.choice(
        [*removals, ("update", pairs(*keys), False), ("update", pairs(*keys), False), ("revise", mixed, None)]
    )


@pytest.mark.parametrize("kind", ["Dict", "List"])
def test_change_in_parts_has_the_result_of_one_applied_at_once(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rng, whole, parted = (
        random.Random(0),
        bench_of().open().attach(kind, "x"),
        bench_of().open().attach(kind, "x"),
    )
    parts = 0
    for _ in range(100):
        operation, *arguments = random_call(rng, kind)
        with monkeypatch.context() as patch:
            patch.setattr(container_batches, "AT_ONCE", 10**6)
            answer = getattr(whole, operation)(*arguments)
        assert getattr(parted, operation)(*arguments) == answer
        parted.rows(None, None, 0, True)
        read = Pending(parted.client, parted.client.last)
        parts += finish(parted.client.bench)
        assert read.outcome() == whole.rows(None, None, 0, True)
    assert parts > 100


def test_batch_has_the_effect_of_single_writes() -> None:
    """Two writers use keys in several spellings, while a third session waits for changes and turns."""
    results = []
    for is_batch in True, False:
        rng, bench = random.Random(0), bench_of()
        *writers, watcher = (bench.open().attach("Dict", "x") for _ in range(3))
        seen = []
        for _ in range(100):
            identities = [b"%d" % number for number in rng.sample(range(12), rng.randint(2, 4))]
            keys = [rng.choice((identity, spelled(identity, rng.randbytes(2)))) for identity in identities]
            values = [b"x" * rng.randint(1, 9) for _ in keys]
            awaited, writer = rng.choice(identities), rng.choice(writers)
            watcher.changed(awaited, (watcher.entry(awaited, False) or (0,))[-1], 1)
            waits = [Pending(watcher.client, watcher.client.last)]
            contended = rng.choice(identities)
            writer.key_turn(contended, 1)
            watcher.key_turn(contended, 2)
            waits.append(Pending(watcher.client, watcher.client.last))
            if is_batch:
                writer.update(pack_strings(interleaved(keys, values)), False)
            else:
                for key, value in zip(keys, values, strict=True):
                    writer.store(key, value, None)
            writer.end_turn(contended)
            check(bench.machine)
            outcomes = [wait.outcome() for wait in waits]
            seen.append((outcomes, writer.rows(None, None, 0, True), bench.object("x").stored.copy()))
        results.append(seen)
    assert results[0] == results[1]


def busy() -> tuple[Bench, Handle]:
    bench = bench_of()
    shared = bench.open().attach("Dict", "x")
    shared.update(pairs(*range(20)), False)
    return bench, shared


def test_other_objects_are_served_between_the_parts() -> None:
    bench, shared = busy()
    at(bench, 1)
    assert bench.object("x").entries.order.size == 4
    assert shared.client.attach("Dict", "y").store(b"key", b"value", None)[0]


def test_read_is_left_to_the_log_and_told_that_it_waits() -> None:
    bench, shared = busy()
    size = shared.parked("size")
    assert shared.client.heard[-1].status == Status.PARKED
    assert call_checks.read(bench.machine, log_commands.codec.decode(bench.log[-1].value)) is None  # type: ignore[arg-type]
    finish(bench)
    assert size.outcome() == 20


def test_change_is_completed_after_its_caller_has_gone() -> None:
    bench, shared = busy()
    shared.client.close()
    finish(bench)
    assert bench.open().attach("Dict", "x").size() == 20


def test_withdrawn_call_does_not_happen() -> None:
    bench, shared = busy()
    with pytest.raises(RuntimeError, match="withdrawn"):
        shared.parked("cut", None, None).withdraw()
    finish(bench)
    assert shared.size() == 20


def test_initial_content_is_written_in_parts_and_once() -> None:
    bench = bench_of()
    first, _ = (bench.open().attach("List", "x", (pack_strings([b"0"] * 20),)) for _ in range(2))
    assert (finish(bench), first.size()) == (5, 20)


def test_clear_needs_no_parts_and_wakes_waiters() -> None:
    bench, shared = busy()
    finish(bench)
    waiters = [shared.parked("changed", b"7", shared.entry(b"7", False)[-1], 1)]
    waiters.append(shared.parked("changed", None, bench.object("x").entries.version, 2))
    shared.cut(None, None)
    assert (shared.size(), bench.object("x").stored, [waiter.outcome() for waiter in waiters]) == (0, {}, [True, True])


def test_version_4_applies_a_large_change_at_once() -> None:
    shared = bench_of(4).open().attach("Dict", "x")
    shared.update(pairs(*range(20)), False)
    assert shared.size() == 20


@pytest.mark.parametrize("outcome", ["fits", "too many", "withdrawn"])
def test_batch_near_the_limit_is_checked_before_anything_changes(monkeypatch: pytest.MonkeyPatch, outcome: str) -> None:
    monkeypatch.setattr(container_batches, "ENTRIES_MAX", 25)
    bench, shared = busy()
    finish(bench)
    update = shared.parked("update", pairs(*range(10, 26 if outcome == "too many" else 25)), False)
    if outcome == "withdrawn":
        with pytest.raises(RuntimeError, match="withdrawn"):
            update.withdraw()
    finish(bench)
    assert shared.size() == (25 if outcome == "fits" else 20)
    if outcome == "too many":
        with pytest.raises(LimitExceeded):
            update.outcome()
    assert outcome != "fits" or update.outcome() is None


@pytest.mark.parametrize("where", [slice(None), slice(3, -3), slice(20, 33)])
@pytest.mark.parametrize("changed", [0, 2, 30])
def test_pages_of_a_long_slice_have_each_newer_entry_once(
    monkeypatch: pytest.MonkeyPatch, where: slice, changed: int
) -> None:
    monkeypatch.setattr(container, "PAGE_ROWS_MAX", 4)
    bench = bench_of()
    shared = bench.open().attach("Dict", "x", (pairs(*range(40)),))
    finish(bench)
    after, keys = bench.object("x").entries.version, random.Random(0).sample(range(40), changed)
    shared.update(pairs(*keys), False)
    finish(bench)
    bench.machine = Machine.restore([bench.machine.dump()])
    found, order = [], None
    while order is None:
        _, numbers, strings, order = shared.rows(where.start, where.stop, after, False)
        found += unpack_strings(strings, 100)[::2]
        after = (after, *unpack_numbers(numbers))[-1]
    assert found == [b"%d" % key for key in keys if key in range(40)[where]]


def test_initial_content_is_ignored_while_the_first_large_change_has_not_begun() -> None:
    bench = bench_of()
    shared = bench.open().attach("Dict", "x")
    shared.update(pairs(*range(20)), False)
    bench.open().attach("Dict", "x", (pairs(b"initial"),))
    finish(bench)
    assert shared.size() == 20


def test_version_4_wakes_waiters_in_the_order_of_their_entries_at_a_large_clear() -> None:
    """So do the replicas of older releases, which may apply the same entry."""
    shared = bench_of(4).open().attach("Dict", "x", (pairs(*range(9)),))
    second, first = (shared.parked("changed", key, shared.entry(key, False)[3], 1) for key in (b"1", b"0"))
    shared.cut(None, None)
    assert [(reply.call_slot, reply.number) for reply in shared.client.heard[-3:-1]] == [first.call, second.call]


def test_removals_bring_the_next_snapshot_closer() -> None:
    """Their log entry is short, but slow to replay."""
    bench = bench_of()
    shared = bench.open().attach("Dict", "x", (pairs(*range(9)),))
    finish(bench)
    before = bench.machine.elements
    shared.cut(0, 3)
    assert bench.machine.elements - before == 3


def test_large_clear_wakes_a_waiter_for_the_whole_but_none_for_a_missing_key() -> None:
    bench, shared = busy()
    finish(bench)
    waiters = [
        shared.parked("changed", None, bench.object("x").entries.version, 1),
        shared.parked("changed", b"missing", 0, 2),
    ]
    shared.cut(None, None)
    assert [waiter.waits for waiter in waiters] == [False, True]
