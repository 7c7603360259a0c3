# SPDX-License-Identifier: Apache-2.0
"""Operators' searches in a state with more objects than one slice has."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import Any
from unittest.mock import Mock

import pytest

from dthreading.wire.admin.listing import PROBLEMS
from dthreading.wire.admin.timeouts import COMMAND_TIMEOUT_S, MEMBER_TIMEOUT_S
from dthreading.wire.messages import MoveOn, Query, QueryAnswer
from replicas.machine import log_commands
from replicas.machine.reports import inspection
from replicas.objects.clock import HostClocks
from replicas.replica.admin import queries
from replicas.replica.core import Replica
from tests.replicas.machine.harness import Bench
from tests.replicas.replica.harness import Group

QUEUES = 30
SLICE = 5
OPERATOR = 7


@dataclass
class Clock:
    now_ms: int = 0
    slice_ms: int = 20
    fails_once: bool = False

    def read(self, life: int) -> HostClocks:
        return HostClocks(boot=life, steady_us=self.now_ms * 1000, host=0, wall_us=0)

    def search_objects(self, *arguments: Any) -> Iterator[object]:
        for result in inspection.search_objects(*arguments):
            self.now_ms += self.slice_ms
            if self.fails_once:
                self.fails_once = False
                raise KeyError
            yield result


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """The replica's clock, which each slice advances."""
    clock = Clock()
    monkeypatch.setattr(Replica, "_clocks_from_ticks", clock.read)
    monkeypatch.setattr(queries, "search_objects", clock.search_objects)
    return clock


@pytest.fixture
def replica(bench: Bench, clock: Clock, monkeypatch: pytest.MonkeyPatch) -> Replica:
    """A replica with the state of `bench`. Its fullest queues are in different slices."""
    for module in (inspection, queries):
        monkeypatch.setattr(module, "SEARCHED_AT_ONCE", SLICE)
    client = bench.open()
    for number in range(QUEUES):
        size = {3: 200, 14: 300, 28: 100}.get(number, 1)
        client.attach("Queue", f"q{number}", 0, False).put(False, bytes(size))
    core = Group().replicas[1]
    core.snapshot_installed(bench.machine.applied, core.paxos.configuration, 0, core.paxos.promised, bench.machine)
    core.take()
    return core


def ask(replica: Replica, *arguments: object, connection: int = OPERATOR) -> None:
    replica.on_client_message(connection, Query(1, "locks", arguments), b"")


def answers(replica: Replica) -> list[dict[int, Any]]:
    """Runs iterations while the replica wants them. Returns the answers of each, by connection."""
    iterations = []
    while replica.wants_iteration:
        assert replica.due
        iterations.append({connection: answer.value for connection, answer in replica.take().to_clients})
    return iterations


def test_searches_on_idle_replica_do_one_slice_in_each_iteration(replica: Replica) -> None:
    ask(replica, connection=1)
    ask(replica, connection=2)
    slices = [[]] * (QUEUES // SLICE)
    assert list(map(list, answers(replica))) == [*slices, [1], *slices, [2]]


@pytest.mark.parametrize(
    ("slice_ms", "other_work_ms", "search_ms"),
    [(20, 5, 20), (20, 60, 60), (1, 1, 10), (20, 500, 100), (150, 500, 150)],
)
def test_searches_on_busy_replica_take_as_long_as_other_work_within_limits(
    replica: Replica, clock: Clock, slice_ms: int, other_work_ms: int, search_ms: int
) -> None:
    clock.slice_ms = slice_ms
    for connection in range(5):
        ask(replica, connection=connection)
    for _ in range(3):
        clock.now_ms += other_work_ms
        began_ms = clock.now_ms
        replica.take()
        assert clock.now_ms - began_ms == search_ms


def test_slow_searches_keep_their_clients_from_timing_out(replica: Replica, clock: Clock) -> None:
    clock.slice_ms = 700
    arrivals: dict[int, dict[float, type]] = {1: {}, 2: {}}
    for connection in arrivals:
        ask(replica, connection=connection)
    while replica.wants_iteration:
        for connection, message in replica.take().to_clients:
            arrivals[connection][clock.now_ms / 1000] = type(message)
    for messages in arrivals.values():
        assert max(later - earlier for earlier, later in pairwise([0, *messages])) < COMMAND_TIMEOUT_S
        assert min(messages) >= MEMBER_TIMEOUT_S  # until then, the live page may be waiting, and refuses a `MoveOn`
        assert list(messages.values()) == [MoveOn] * (len(messages) - 1) + [QueryAnswer]


@pytest.mark.parametrize(
    ("arguments", "names"),
    [
        ((), [f"q{number}" for number in range(QUEUES)]),
        (("9",), ["q9", "q19", "q29"]),
        (("", 4), ["q14", "q3", "q28", "q0"]),
        (("q2", 2, ("n",)), ["q2", "q28"]),
        (("", 4, ("other*",)), []),
    ],
)
def test_search_selects_from_all_slices(replica: Replica, arguments: tuple[object, ...], names: list[str]) -> None:
    ask(replica, *arguments)
    listed = answers(replica)[-1][OPERATOR]
    assert [shown["name"] for shown in listed] == names
    assert all("oldest" in shown for shown in listed)


def test_search_shows_changes_between_slices(replica: Replica, bench: Bench) -> None:
    ask(replica)
    replica.take()
    for name in ("q3", "q23"):
        bench.do(log_commands.Delete("n", name))
    bench.open().attach("Lock", "lock 3").acquire(True, 1)
    remaining = [f"q{number}" for number in range(QUEUES) if number not in {3, 23}]
    assert [shown["name"] for shown in answers(replica)[-1][OPERATOR]] == [*remaining, "lock 3"]


def test_search_checks_no_further_empty_objects_once_its_list_is_full(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = bench.open()
    for number in range(10 * SLICE):
        client.attach("Event", f"e{number}")
    forbids_namespace = Mock(return_value=False)
    monkeypatch.setattr(inspection, "SEARCHED_AT_ONCE", SLICE)
    monkeypatch.setattr(inspection, "cache", lambda _: forbids_namespace)
    *_, listed = inspection.search_objects(bench.machine, "", 2)
    assert [shown["name"] for shown in listed] == ["e0", "e1"]
    assert 0 < forbids_namespace.call_count <= 2 * SLICE


def test_search_replaces_matches_that_were_deleted(replica: Replica, bench: Bench) -> None:
    client = bench.open()
    for number in range(3 * SLICE):
        client.attach("Event", f"e{number}")
    ask(replica, "e", 2)
    for _ in range(QUEUES // SLICE + 3):
        replica.take()
    for number in range(2 * SLICE):
        bench.do(log_commands.Delete("n", f"e{number}"))
    assert [shown["name"] for shown in answers(replica)[-1][OPERATOR]] == ["e10", "e11"]


def test_search_for_problems_examines_every_object_in_slices(
    replica: Replica, bench: Bench, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each description takes as long as an iteration may search. The state changes in between."""

    def slow_description(*arguments: Any) -> object:
        clock.now_ms += clock.slice_ms
        return inspection.describe_object(*arguments)

    monkeypatch.setattr(queries, "describe_object", slow_description)
    client = bench.open()
    for name in ("deleted.failed", "last.failed"):
        client.attach("Queue", name, 0, False).put(False, b"item")
    ask(replica, "", 1, (), PROBLEMS)
    assert replica.take().to_clients == []
    bench.do(log_commands.Delete("n", "deleted.failed"))
    *iterations, last = answers(replica)
    assert [shown["name"] for shown in last[OPERATOR]] == ["last.failed"]
    assert len(iterations) >= QUEUES - 1


def test_search_ends_with_its_connection(replica: Replica) -> None:
    ask(replica)
    ask(replica, "absent", connection=2)
    replica.take()
    replica.client_gone(OPERATOR)
    assert list(filter(None, answers(replica))) == [{2: []}]


def test_search_that_fails_is_logged_and_leaves_other_searches_alone(replica: Replica, clock: Clock) -> None:
    ask(replica)
    ask(replica, "absent", connection=2)
    clock.fails_once = True
    output = replica.take()
    assert [connection for connection, _ in output.disconnect] == [OPERATOR]
    assert [type(fault.__cause__) for fault in output.faults] == [KeyError]
    assert list(filter(None, answers(replica))) == [{2: []}]
