# SPDX-License-Identifier: Apache-2.0
"""Logs and snapshots of machine version 2, whose calls of users' classes are recorded for a worker to replay."""

import pytest

from dthreading.errors import OutcomeUnknown
from dthreading.wire.classes.program import Program
from dthreading.wire.versions import MACHINE_VERSION
from replicas.classes.worker_messages import Tag
from replicas.machine.core import Machine
from replicas.machine.log_commands import Define, Delete, Forget, Tick
from replicas.migration.versions import CLASSES_SINCE
from replicas.objects.machine_limits import Limits
from tests.replicas.machine.harness import Bench, Handle, bench_of
from tests.replicas.objects.test_user_object import CLASS, call, change, ran


@pytest.fixture
def bench() -> Bench:
    bench = bench_of(CLASSES_SINCE)
    bench.do(Define("n", 2, Program(CLASS, ()).encode(), replaces=False))
    return bench


@pytest.fixture
def cart(bench: Bench) -> Handle:
    return bench.open().attach("Object", "cart", CLASS, b"")


@pytest.fixture
def timers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets every class count as having an `@at` method."""
    monkeypatch.setattr("replicas.objects.class_catalogue._PACKED_AT", b"")


def tags(bench: Bench) -> list[int]:
    return [tag for tag, *_ in bench.object("cart").for_worker().journal]


def restore(bench: Bench) -> None:
    bench.machine = Machine.restore([bench.machine.dump()])


def upgrade(bench: Bench) -> None:
    bench.machine.set_limits(Limits(machine_version=MACHINE_VERSION).to_settings())


def test_journal_has_the_class_once_and_all_events_in_order(bench: Bench, cart: Handle) -> None:
    other = bench.open().attach("Object", "cart", CLASS, b"")
    assert not cart.is_made()
    pending = call(cart)
    restore(bench)
    call(other)
    with pytest.raises(OutcomeUnknown):
        pending.withdraw()
    other.client.close()
    cart.reset()
    calls = [Tag.TIME, Tag.CALL] * 2
    assert tags(bench) == [Tag.CLASS, *calls, Tag.GONE, Tag.GONE, Tag.LEFT, Tag.RESET]
    assert cart.is_made()


@pytest.mark.usefixtures("timers")
@pytest.mark.parametrize("is_restored", [False, True])
def test_ticks_are_recorded_for_a_class_with_timers(bench: Bench, cart: Handle, is_restored: bool) -> None:
    call(cart)
    if is_restored:
        restore(bench)
    for now_ms in 500, 400:
        bench.do(Tick(now_ms))
    assert bench.object("cart").for_worker().journal[-2:] == [(Tag.TIME, 500)] * 2


@pytest.mark.usefixtures("timers")
@pytest.mark.parametrize(("due_ms", "recorded"), [(None, []), (500, [Tag.CLASS, Tag.TIME])])
def test_restored_object_without_events_gets_ticks_only_if_a_timer_is_set(
    bench: Bench, cart: Handle, due_ms: int | None, recorded: list[int]
) -> None:
    bench.object("cart").due_ms = due_ms  # as a replica of that version has stored it
    restore(bench)
    bench.do(Tick(500))
    assert tags(bench) == recorded


def test_ticks_are_not_recorded_for_a_class_without_timers(bench: Bench, cart: Handle) -> None:
    call(cart)
    restore(bench)
    bench.do(Tick(500))
    assert tags(bench) == [Tag.CLASS, Tag.TIME, Tag.CALL]


def test_snapshot_loads_although_the_class_of_an_object_is_gone(bench: Bench, cart: Handle) -> None:
    call(cart)
    bench.do(Forget("n", CLASS))
    snapshot = bench.machine.dump()
    assert Machine.restore([snapshot]).dump() == snapshot


def test_rows_of_that_version_are_kept_for_the_worker(bench: Bench, cart: Handle) -> None:
    bench.object("cart").load_row(("attribute", b"value"))
    restore(bench)
    assert bench.object("cart").for_worker().rows == [("attribute", b"value")]
    assert cart.is_made()


def test_journal_outlasts_the_upgrade_until_a_worker_reports_a_state(bench: Bench, cart: Handle) -> None:
    pending = call(cart)
    upgrade(bench)
    loaded = bench.object("cart").state
    with pytest.raises(OutcomeUnknown):
        pending.withdraw()
    assert not ran(bench, after=loaded), "that worker's copy of the journal lacks the withdrawal"
    cart.reset()
    assert tags(bench) == [Tag.CLASS, Tag.TIME, Tag.CALL, Tag.GONE, Tag.RESET]
    assert ran(bench, change=change((0, 0, b"state")))
    assert tags(bench) == []


@pytest.mark.usefixtures("timers")
def test_object_that_is_restored_after_the_upgrade_is_not_registered_for_ticks(bench: Bench, cart: Handle) -> None:
    call(cart)
    upgrade(bench)
    restore(bench)
    assert not bench.machine.timed


@pytest.mark.usefixtures("timers")
def test_deleted_object_gets_no_more_ticks(bench: Bench, cart: Handle) -> None:
    call(cart)
    assert bench.machine.timed
    bench.do(Delete("n", "cart"))
    assert not bench.machine.timed


def test_reset_after_the_upgrade_discards_the_rows_of_that_version(bench: Bench, cart: Handle) -> None:
    upgrade(bench)
    bench.object("cart").load_row(("state", b"old"))
    assert cart.is_made()
    cart.reset()
    assert not cart.is_made()


def test_reset_is_recorded_as_the_first_event(bench: Bench, cart: Handle) -> None:
    cart.reset()
    assert tags(bench) == [Tag.CLASS, Tag.RESET]


def test_object_with_a_journal_outlasts_its_attachments(bench: Bench, cart: Handle) -> None:
    call(cart)
    cart.client.close()
    assert tags(bench) == [Tag.CLASS, Tag.TIME, Tag.CALL, Tag.GONE, Tag.LEFT]


def test_journal_begins_with_the_calls_that_waited_at_guards(bench: Bench, cart: Handle) -> None:
    pending = cart.parked("look", "total", b"")
    (waiter,) = bench.object("cart").waiting
    waiter.amend(("total", b""))  # as a replica of that version has stored it
    with pytest.raises(OutcomeUnknown):
        pending.withdraw()
    assert tags(bench) == [Tag.WAITING, Tag.CLASS, Tag.GONE]


def test_state_of_that_version_is_loaded_without_a_digest(bench: Bench, cart: Handle) -> None:
    bench.object("cart").load((2, False, (), None, "", ()))
    assert bench.object("cart").written_by == (2, "")
