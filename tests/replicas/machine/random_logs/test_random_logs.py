# SPDX-License-Identifier: Apache-2.0
"""Random logs have all properties of `checking`, at every machine version, and use every command and operation."""

from collections.abc import Callable, Iterable, Iterator
from functools import cache
from typing import Final, get_args
from unittest.mock import patch

import pytest

from dthreading.wire.messages import Call, Reply, Status
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine import log_commands
from replicas.machine.core import Effects, Machine
from replicas.objects import KINDS
from replicas.objects.base import Replicated
from replicas.objects.events import Event
from replicas.paxos.values import EntryKind
from tests.replicas.machine.random_logs.checking import failures_of
from tests.replicas.machine.random_logs.drawing import draw, version_of
from tests.replicas.machine.random_logs.logs import Log
from tests.replicas.machine.random_logs.shrinking import lines_of, shrink

SEEDS: Final = range(120)
"""Each machine version is the first of several of these logs."""

SEEDS_SEARCHED_MAX: Final = 1000

ADVICE: Final = "run `python -m tests.replicas.machine.random_logs --shrink SEED`"


@cache
def log_of(seed: int) -> Log:
    return draw(seed)


@pytest.mark.parametrize("version", range(1, MACHINE_VERSION + 1))
def test_random_logs_pass(version: int) -> None:
    failures = {seed: failures_of(log_of(seed)) for seed in SEEDS if version_of(seed) == version}
    assert failures
    assert not any(failures.values()), ADVICE


@pytest.mark.parametrize("seed", [940826202, 123650515, 123651639])
def test_failed_items_of_queue_that_has_lost_max_deliveries_are_no_leak(seed: int) -> None:
    assert not failures_of(draw(seed))


def test_item_with_an_id_and_no_former_priority_can_be_retried_into_a_priority_queue() -> None:
    assert not failures_of(draw(796462648))


def test_trial_of_a_snapshot_loads_a_held_item_of_a_priority_queue_without_its_label() -> None:
    assert not failures_of(draw(415787466))


def test_old_leak_of_a_priority_queue_with_the_name_of_failed_items_is_recognised() -> None:
    assert not failures_of(draw(68946867))


def test_replacing_a_failed_item_keeps_the_bytes_of_its_former_lane_counted() -> None:
    assert not failures_of(draw(68944014))


def test_large_item_that_is_put_back_twice_in_one_call_keeps_its_parts() -> None:
    assert not failures_of(draw(720185214))


def test_broken_private_queue_of_failed_items_ends_with_its_queue() -> None:
    assert not failures_of(draw(784352724, has_bugs=True))


def test_contents_of_list_that_broke_halfway_through_a_change_can_be_queried() -> None:
    assert not failures_of(draw(784353828, has_bugs=True))


def test_bug_in_listing_the_holds_of_an_expired_session_stops_no_replica() -> None:
    assert not failures_of(draw(181020715, has_bugs=True))


def test_random_logs_with_planted_bugs_pass() -> None:
    logs = {seed: draw(seed, has_bugs=True) for seed in range(40)}
    assert sum(bool(log.replay().registry.broken) for log in logs.values()) > len(logs) / 4
    assert not {seed: failures for seed, log in logs.items() if (failures := failures_of(log))}, f"{ADVICE} --bugs"


def applied_commands(log: Log) -> Iterator[tuple[object, Replicated | None, Effects]]:
    """Yields each command or the kind of another entry, the object that it calls, and its effects."""
    machine = Machine(log.configuration)
    with log.thresholds():
        for entry in log.entries:
            command = log_commands.codec.decode(entry.value) if entry.kind == EntryKind.COMMAND else entry.kind
            target = None
            if type(command) is Call and command.session in machine.sessions:
                target = machine.sessions[command.session].handles.get(command.handle)
            yield command, target if isinstance(target, Replicated) else None, machine.apply(entry)


def never_drawn(wanted: set[object], found_in: Callable[[object, Replicated | None, Effects], Iterable[object]]) -> set:
    """Returns those of `wanted` that `found_in` yields for no entry. It stops as soon as none is missing."""
    for seed in range(SEEDS_SEARCHED_MAX):
        for applied in applied_commands(log_of(seed)):
            wanted.difference_update(found_in(*applied))
        if not wanted:
            break
    return wanted


def test_random_logs_have_every_command_and_kind_of_entry() -> None:
    wanted = {*get_args(log_commands.Logged), *EntryKind} - {EntryKind.COMMAND}
    missing = never_drawn(wanted, lambda command, *_: [command if isinstance(command, int) else type(command)])
    assert not missing, "add it to `Drawer`"


def test_random_logs_call_every_kind_and_operation_with_success() -> None:
    """An operation that several kinds inherit needs to succeed for one of them."""

    def successes(call: object, target: Replicated | None, effects: Effects) -> list[str]:
        if target is None or not isinstance(call, Call) or call.operation not in target.operations:
            return []
        replies = [reply for _, reply in effects.replies if isinstance(reply, Reply)]
        if any(reply.status == Status.ERROR for reply in replies):
            return []
        return [target.kind, target.operations[call.operation].function.__qualname__]

    operations = {each.function.__qualname__ for kind in KINDS.values() for each in kind.operations.values()}
    assert not never_drawn({*KINDS, *operations}, successes), "see `themes.FAMILIES` and `calls.py`"


def test_random_logs_adopt_a_state_and_have_calls_inside_ran_entries() -> None:
    def events(_: object, __: object, effects: Effects) -> Iterator[str]:
        if effects.is_adopted:
            yield "adopted"
        if effects.ran is not None:
            ran, took_effect = effects.ran
            if ran.calls:
                yield "answered" if took_effect else "rejected"

    assert not never_drawn({"adopted", "answered", "rejected"}, events)


def test_field_that_a_snapshot_omits_is_found_and_its_log_is_shrunk() -> None:
    with patch.object(Event, "load", lambda *_: None):
        log = next(log for log in map(log_of, SEEDS) if "restore: another snapshot" in failures_of(log))
        lines = list(lines_of(shrink(log, "restore: another snapshot")))
    assert len(lines) < 12
    assert any("operation='set'" in line for line in lines)
