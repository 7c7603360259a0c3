# SPDX-License-Identifier: Apache-2.0
"""Entries that expire, and `increment`, on the replicas."""

from typing import Any

import pytest

from dthreading.wire.kinds.containers import pack_strings, unpack_strings
from dthreading.wire.values import decode_item, encode_item
from replicas.machine import alarms
from replicas.machine.core import Machine
from replicas.machine.log_commands import Time
from replicas.objects.containers.large_changes import ENTRY_WEIGHT
from tests.replicas.machine.harness import Bench, Handle, bench_of
from tests.replicas.machine.random_log import check


def at(bench: Bench, now_us: int) -> None:
    bench.do(Time(now_us, 1, 0, 2, 0, 1, 1, is_leaders=True))


def pairs(*keys: int | bytes) -> bytes:
    return pack_strings([key if isinstance(key, bytes) else b"%d" % key for key in keys for _ in range(2)])


@pytest.fixture
def shared() -> Handle:
    return bench_of().open().attach("Dict", "x")


def test_time_to_live_begins_at_the_next_reading_of_the_clock_and_survives_snapshots(shared: Handle) -> None:
    bench, sizes = shared.client.bench, []
    shared.store_for(b"key", 10, b"value", None)
    for now_us in (500, 509, 510):
        bench.machine = Machine.restore([bench.machine.dump()])
        at(bench, now_us)
        sizes.append(shared.size())
    assert sizes == [1, 1, 0]
    assert (bench.object("x").stored, bench.machine.clock.alarms.due) == ({}, {})


def test_container_without_clients_is_dropped_with_its_last_entry(shared: Handle) -> None:
    bench = shared.client.bench
    shared.store_for(b"key", 10, b"value", None)
    shared.client.close()
    at(bench, 0)
    at(bench, 10)
    assert bench.object("x") is None


def test_expired_entries_are_invisible_while_they_are_removed_in_parts(
    shared: Handle, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = shared.client.bench
    shared.store(b"lasting", b"value", None)
    for key in range(10):
        shared.store_for(b"%d" % key, 10, encode_item(5), None)
    at(bench, 0)
    monkeypatch.setattr(alarms, "WORK_AT_ONCE", 2 * ENTRY_WEIGHT)
    at(bench, 10)
    assert bench.object("x").entries.order.size == 9
    assert (shared.size(), shared.entry(b"9", True), shared.touch(b"9", 10)) == (1, None, False)
    assert shared.remove(b"9", True, None) is None
    assert not bench.object("x").entries_after(None, b"lasting", 9)
    assert shared.store(b"9", b"again", 0)[0]
    assert decode_item(shared.increment(b"8", encode_item(1), None)) == 1
    rows, last = shared.parked("rows", None, None, 0, False), shared.parked("entry", -1, False)
    while bench.machine.clock.alarms.due:
        bench.machine = Machine.restore([bench.machine.dump()])
        at(bench, 10)
    assert (unpack_strings(rows.outcome()[2], 10)[::2], last.outcome()[0]) == ([b"lasting", b"9", b"8"], b"8")
    check(bench.machine)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"m",
        b"m\xc1",
        b"m\xd4\x09\x00",
        b"p\x80",
        b"\x01",
        *map(encode_item, ("1", None, True, [1], 1 << 600, float("nan"))),
    ],
)
def test_increment_leaves_anything_but_a_plain_number_to_the_client(shared: Handle, body: bytes) -> None:
    shared.store(b"key", body, None)
    assert shared.increment(b"key", encode_item(1), None) is None
    assert shared.increment(b"other", body, None) is None
    assert (shared.entry(b"key", True)[1], shared.size()) == (body, 1)


@pytest.mark.parametrize(
    ("kind", "call", "error"),
    [
        ("Dict", ("store_for", b"key", -1, b"value", None), ValueError),
        ("Dict", ("touch", b"key", 1 << 63), ValueError),
        ("Dict", ("discard", pairs(1), None), ValueError),
        ("List", ("thin", None, None, 0, None), ValueError),
        ("List", ("store_for", b"key", 1, b"value", None), TypeError),
        ("List", ("increment", b"key", b"m\1", None), TypeError),
        ("List", ("revise", pairs(1), None), TypeError),
    ],
)
def test_bad_arguments_are_refused(kind: str, call: tuple[Any, ...], error: type[Exception]) -> None:
    shared = bench_of().open().attach(kind, "x")
    with pytest.raises(error):
        getattr(shared, call[0])(*call[1:])
    assert shared.size() == 0


def test_store_replaces_an_expired_entry_that_is_not_removed_yet(
    shared: Handle, monkeypatch: pytest.MonkeyPatch
) -> None:
    bench = shared.client.bench
    for key in b"a", b"b":
        shared.store_for(key, 10, b"old", None)
    at(bench, 1)
    monkeypatch.setattr(alarms, "WORK_AT_ONCE", ENTRY_WEIGHT)
    at(bench, 20)
    shared.store(b"b", b"new", None)
    at(bench, 21)
    assert (shared.size(), shared.entry(b"b", True)[1]) == (1, b"new")
