# SPDX-License-Identifier: Apache-2.0
"""Replicated containers: limits, lifetimes, large values and bad input. The simulation tests their ordinary calls."""

from typing import Any

import pytest

from dthreading.errors import LimitExceeded, OutcomeUnknown
from dthreading.wire.codec import pack_state
from dthreading.wire.kinds.containers import pack_strings, unpack_strings
from dthreading.wire.kinds.queue_items import item_ref_of
from dthreading.wire.limits import KEY_BYTES_MAX, PART_BYTES
from replicas.machine.core import Machine
from replicas.objects.containers import container
from replicas.objects.containers import large_changes as container_batches
from replicas.objects.machine_limits import Limits
from tests.replicas.machine.harness import client_of
from tests.replicas.machine.random_log import check
from tests.replicas.replica.clients.test_quotas import ANN, BOB, Two

ITEM_REF = item_ref_of(bytes(16))


def test_kind_is_unknown_in_older_machine_version() -> None:
    with pytest.raises(TypeError, match="no kind of object"):
        client_of(3).attach("Dict", "x").size()


@pytest.mark.parametrize(("initial", "stays"), [((), False), (((pack_strings([b"key", b"value"]),),), True)])
def test_emptied_container_is_dropped_unless_it_had_initial_content(initial: tuple[Any, ...], stays: bool) -> None:
    ann = client_of()
    shared = ann.attach("Dict", "x", *initial)
    shared.store(b"key", b"other", None)
    shared.cut(None, None)
    shared.detach()
    assert (ann.bench.object("x") is not None) == stays


def test_versions_do_not_repeat_after_container_is_dropped() -> None:
    ann, versions = client_of(), []
    for _ in range(2):
        shared = ann.attach("Dict", "x")
        versions.append(shared.store(b"key", b"value", None)[1][-1])
        shared.cut(None, None)
        shared.detach()
    assert versions[0] < versions[1]


def test_late_initial_content_wakes_waiter() -> None:
    ann = client_of()
    waiting = ann.attach("Dict", "x").parked("changed", b"key", 0, 1)
    ann.attach("Dict", "x", (pack_strings([b"key", b"value"]),))
    assert waiting.outcome() is True


@pytest.mark.parametrize(
    ("kind", "operation", "arguments", "error"),
    [
        ("Dict", "update", (pack_strings([b"a", b"1", b"b"]), False), ValueError),
        ("Dict", "update", (b"\xff\xff\xff\xff", False), ValueError),
        ("Dict", "update", (pack_strings([b"a", b"1"]) + b"x", False), ValueError),
        ("Dict", "update", (pack_strings([b"a", b"1", bytes(KEY_BYTES_MAX + 1), b"2"]), False), LimitExceeded),
        ("Dict", "update", (pack_strings([b"a", b"1", b"b", b"2", b"c", b"3"]), False), LimitExceeded),
        ("Dict", "splice", (0, 0, pack_strings([b"1"]), None), TypeError),
        ("Dict", "store", (b"a", ITEM_REF, None), OutcomeUnknown),
        ("Dict", "stage", (b"a", 0, b"part"), ValueError),
        ("List", "splice", (0, 1, pack_strings([b"1", b"2", b"3"]), None), LimitExceeded),
    ],
)
def test_refused_write_changes_nothing(
    monkeypatch: pytest.MonkeyPatch, kind: str, operation: str, arguments: tuple[Any, ...], error: type[Exception]
) -> None:
    monkeypatch.setattr(container_batches, "ENTRIES_MAX", 3)
    shared = client_of().attach(kind, "x", (pack_strings([b"key", b"value"]),))
    before = shared.rows(None, None, 0, True)
    with pytest.raises(error):
        getattr(shared, operation)(*arguments)
    assert shared.rows(None, None, 0, True) == before


def test_page_ends_at_its_byte_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(container, "PAGE_BYTES_MAX", 300)
    shared = client_of().attach("List", "x", (pack_strings([bytes(100)] * 3),))
    *_, strings, order = shared.rows(None, None, 0, True)
    assert (len(unpack_strings(strings, 6)), order) == (4, None)


def test_snapshot_keeps_large_values_parts_and_waiters() -> None:
    ann = client_of()
    shared = ann.attach("Dict", "x")
    shared.store(b"large", value := bytes(range(256)) * (PART_BYTES // 100), None)
    shared.stage(ITEM_REF, 0, b"part")
    waiting = shared.parked("changed", b"late", 0, 1)
    assert max(len(pack_state(row)) for row in ann.bench.object("x").dump_rows()) < PART_BYTES + 100
    ann.bench.machine = Machine.restore([ann.bench.machine.dump()])
    shared.store(b"late", ITEM_REF, None)
    assert (shared.entry(b"large", True)[1], shared.entry(b"late", True)[1], waiting.outcome()) == (
        value,
        b"part",
        True,
    )
    check(ann.bench.machine)


def test_parts_end_with_their_session() -> None:
    ann = client_of()
    ann.attach("Dict", "x").stage(ITEM_REF, 0, b"part")
    with pytest.raises(OutcomeUnknown):
        (bob := ann.bench.open()).attach("Dict", "x").store(b"key", ITEM_REF, None)
    bob.close()
    ann.close()
    assert ann.bench.object("x") is None


def test_byte_quota_refuses_writes_and_initial_content_but_not_removal() -> None:
    two = Two(queued_bytes_per_namespace_max=1000)
    for replica in two.group.replicas.values():
        replica.machine.set_limits(Limits(machine_version=4).to_settings())
    two.attach(ANN, 2, "x", "Dict")
    assert two.call(ANN, 1, 2, "store", b"key", bytes(1000), None)[0] is True
    two.attach(BOB, 1, "y", "List", (pack_strings([b"value"]),))
    assert two.core.machine.find("test", "y") is None
    assert "queued_bytes_per_namespace_max" in two.call(ANN, 1, 2, "store", b"more", b"value", None)
    assert two.call(ANN, 1, 2, "remove", b"key", False, None) is not None
    assert two.call(ANN, 1, 2, "store", b"more", b"value", None)[0] is True


def test_value_that_follows_a_large_one_is_restored_without_its_pieces() -> None:
    ann = client_of()
    shared = ann.attach("List", "x", (pack_strings([bytes(PART_BYTES + 1), b"small"]),))
    ann.bench.machine = Machine.restore([ann.bench.machine.dump()])
    assert shared.entry(1, True)[1] == b"small"
