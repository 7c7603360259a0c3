# SPDX-License-Identifier: Apache-2.0
"""Turns for a key and for a whole container."""

from typing import Any

import pytest

from dthreading.wire.kinds.containers import pack_strings
from dthreading.wire.kinds.queue_items import item_ref_of
from dthreading.wire.messages import Call
from replicas.machine.core import Machine
from replicas.objects.containers.turns import KEY_TURN_TICKS, TICK_MS
from tests.replicas.machine.harness import Bench, bench_of
from tests.replicas.objects.containers.test_entries import at


def tick(bench: Bench, times: int) -> None:
    for _ in range(times):
        bench.machine = Machine.restore([bench.machine.dump()])
        at(bench, bench.machine.clock.now_us + TICK_MS * 1000)


@pytest.mark.parametrize("ending", ["write", "end_turn", "time"])
def test_turn_for_a_key_passes_to_one_rival_in_order(ending: str) -> None:
    bench = bench_of()
    shared = bench.open().attach("Dict", "x")
    assert shared.key_turn(b"key", 1) == shared.key_turn(b"other", 1) == (False, None)
    second, third = shared.parked("key_turn", b"key", 2), shared.parked("key_turn", b"key", 3)
    tick(bench, KEY_TURN_TICKS)
    assert second.waits
    if ending == "write":
        shared.store(b"key", b"value", 0)
    elif ending == "end_turn":
        shared.end_turn(b"key")
    else:
        tick(bench, 1)
    assert (second.outcome(), third.waits) == ((True, shared.entry(b"key", True)), True)
    tick(bench, 2 * KEY_TURN_TICKS + 1)
    assert (third.waits, bench.machine.clock.alarms.due) == (False, {})


@pytest.mark.parametrize("ending", ["write", "end_turn", "time", "session"])
def test_turn_for_the_whole_defers_other_writes_but_no_reads(ending: str) -> None:
    bench = bench_of()
    sorter, writer = (bench.open().attach("List", "x") for _ in range(2))
    assert sorter.whole_turn(1000, 1) is True
    append = writer.parked("update", pack_strings([b"last"]), False)
    writer.end_turn(None)
    tick(bench, 1000 // TICK_MS + 2)
    assert (append.waits, writer.size()) == (True, 0)
    if ending == "write":
        assert sorter.splice(None, None, pack_strings([b"first"]), bench.object("x").entries.version)
    elif ending == "end_turn":
        sorter.end_turn(None)
    elif ending == "session":
        sorter.client.close()
    at(bench, bench.machine.clock.now_us + (TICK_MS * 1000 if ending == "time" else 1))
    assert (append.outcome(), writer.entry(-1, True)[1]) == (None, b"last")
    assert not any(session.holdings for session in bench.machine.sessions.values())


def test_large_clear_passes_turns_on_alike_after_a_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replicas.objects.containers.large_changes.AT_ONCE", 1)
    bench = bench_of()
    leaver, shared = (bench.open().attach("Dict", "x") for _ in range(2))
    versions = {key: shared.store(key, b"value", None)[1][3] for key in (b"a", b"b")}
    leaver.parked("changed", b"a", versions[b"a"], 1)
    for key in b"b", b"a":
        shared.parked("changed", key, versions[key], 1)
        shared.key_turn(key, 2)
        shared.parked("key_turn", key, 3)
    leaver.client.close()
    before = bench.machine.dump()
    shared.cut(None, None)
    turns = list(bench.object("x").turns.ticks_left)
    bench.machine = Machine.restore([before])
    restored = bench.object("x")
    restored.entries.remove_all(restored.waiting)
    assert list(restored.turns.ticks_left) == turns


def test_leader_may_delay_only_a_request_for_a_turn_that_is_taken() -> None:
    bench = bench_of()
    bench.open().attach("Dict", "x").key_turn(b"key", 1)
    (session,) = bench.machine.sessions.values()
    (handle,) = session.handles

    def would_park(operation: str, *arguments: object) -> bool:
        return bench.machine.would_park(Call(session.id, 9, 1, handle, operation, arguments, False))

    assert would_park("key_turn", b"key", 2)
    assert not would_park("key_turn", b"other", 2)
    assert not would_park("store", b"key", b"value", None)
    assert not would_park("key_turn")
    assert not would_park("key_turn", 1, 2)


def test_turn_for_the_whole_ends_with_its_session_although_that_has_dropped_a_large_value() -> None:
    bench = bench_of()
    shared, other = (bench.open().attach("Dict", "x") for _ in range(2))
    shared.stage(item_ref_of(bytes(16)), 0, b"part")
    shared.whole_turn(60_000, 1)
    shared.unstage(item_ref_of(bytes(16)))
    waiting = other.parked("store", b"key", b"value", 0)
    shared.client.close()
    tick(bench, 1)
    assert not waiting.waits


@pytest.mark.parametrize(
    ("kind", "call"),
    [
        ("List", ("splice", None, None, pack_strings([b"item"]))),
        ("List", ("thin", None, None, 2)),
        ("Dict", ("revise", pack_strings([b"key", b"value"]))),
        ("Dict", ("discard", pack_strings([b"key", b""]))),
    ],
    ids=["splice", "thin", "revise", "discard"],
)
def test_turn_for_the_whole_defers_a_write_that_expects_no_version_or_another(kind: str, call: tuple[Any, ...]) -> None:
    bench = bench_of()
    rewriter, writer = (bench.open().attach(kind, "x") for _ in range(2))
    rewriter.whole_turn(1000, 1)
    unconditional, outdated = writer.parked(*call, None), writer.parked(*call, 99)
    rewriter.end_turn(None)
    tick(bench, 1)
    assert (unconditional.outcome(), outdated.outcome()) == (True, False)


def test_turn_for_a_key_times_out_after_a_deferred_call_has_removed_the_last_time_to_live() -> None:
    bench = bench_of()
    shared = bench.open().attach("Dict", "x")
    shared.store_for(b"brief", 60_000_000, b"value", None)
    shared.key_turn(b"key", 1)
    rival = shared.parked("key_turn", b"key", 2)
    shared.whole_turn(1000, 1)
    touch = shared.parked("touch", b"brief", None)
    shared.end_turn(None)
    tick(bench, 1)
    assert (touch.outcome(), rival.waits) == (True, True)
    tick(bench, KEY_TURN_TICKS)
    assert not rival.waits


def test_turn_for_the_whole_defers_a_write_whose_last_argument_only_equals_the_version() -> None:
    bench = bench_of()
    rewriter, writer = (bench.open().attach("Dict", "x") for _ in range(2))
    rewriter.whole_turn(1000, 1)
    assert writer.parked("store", b"key", b"value", bench.object("x").entries.version).waits


def test_turn_for_the_whole_ends_with_a_write_that_changes_nothing() -> None:
    bench = bench_of()
    shared = bench.open().attach("Dict", "x")
    shared.whole_turn(1000, 1)
    assert shared.discard(pack_strings([b"missing", b""]), bench.object("x").entries.version)
    assert not bench.object("x").deferred.is_busy


def test_turn_for_the_whole_defers_writes_if_it_begins_before_the_tick_of_an_earlier_turn() -> None:
    bench = bench_of()
    shared = bench.open().attach("Dict", "x")
    shared.whole_turn(1000, 1)
    at(bench, 1)
    shared.end_turn(None)
    at(bench, 2)
    shared.whole_turn(1000, 1)
    assert shared.parked("store", b"key", b"value", None).waits


def test_restored_container_knows_the_sessions_whose_end_concerns_it() -> None:
    bench = bench_of()
    sender, rewriter = (bench.open().attach("Dict", "x") for _ in range(2))
    sender.stage(item_ref_of(bytes(16)), 0, b"part")
    rewriter.whole_turn(1000, 1)
    assert Machine.restore([bench.machine.dump()]).find("n", "x").holders() == (sender.client.id, rewriter.client.id)


def test_turn_for_the_whole_ends_when_an_entry_expires() -> None:
    """The version has changed, so the write of its holder would fail."""
    bench = bench_of()
    shared = bench.open().attach("Dict", "x")
    shared.store_for(b"brief", 10, b"value", None)
    shared.whole_turn(1000, 1)
    waiting = shared.parked("store", b"key", b"value", None)
    for now_us in 0, 10:
        at(bench, now_us)
    assert not waiting.waits


def test_turn_is_not_shortened_by_other_timed_work() -> None:
    bench = bench_of()
    shared = bench.open().attach("Dict", "x")
    shared.key_turn(b"key", 1)
    rival = shared.parked("key_turn", b"key", 2)
    for now_us in range(KEY_TURN_TICKS + 1):
        shared.store_for(b"brief", 10, b"value", None)
        at(bench, now_us)
    assert rival.waits
