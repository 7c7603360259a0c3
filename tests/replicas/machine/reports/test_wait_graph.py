# SPDX-License-Identifier: Apache-2.0
"""The search for deadlocks in the wait-for graph."""

from collections.abc import Generator
from typing import Any

import pytest

from dthreading.wire.messages import Wait, Waits
from replicas.machine.reports.wait_graph import Graph, Node, parked
from replicas.objects.base import Waiter
from tests.replicas.machine.harness import Bench, Client, Pending

THREAD = 1


def finish(steps: Generator[None, None, Any]) -> Any:
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return stop.value


def hold(client: Client, name: str) -> None:
    client.attach("Lock", name).acquire(True, THREAD)


def wait_for(client: Client, name: str) -> Pending:
    return client.attach("Lock", name).parked("acquire", True, THREAD)


def ring(bench: Bench, size: int, name: str = "lock") -> list[Pending]:
    """The calls of `size` sessions, each of which holds one lock and waits for the next."""
    clients = [bench.open() for _ in range(size)]
    for index, client in enumerate(clients):
        hold(client, f"{name} {index}")
    return [wait_for(client, f"{name} {(index + 1) % size}") for index, client in enumerate(clients)]


def graph_of(
    bench: Bench,
    calls: list[Pending],
    *,
    may_signal: bool = False,
    takers: dict[Client, tuple[int, int, int]] | None = None,
) -> Graph:
    """The graph after clients have reported that these calls have no timeout."""
    graph = Graph(bench.machine)
    for call in calls:
        taken = (takers[call.client],) if takers and call.client in takers else ()
        finish(graph.add(Waits(call.client.id, (Wait(THREAD, *call.call, may_signal, False, ()),), taken), (0,)))
    return graph


def sessions_in(deadlock: list[Node]) -> list[int]:
    return sorted(node.session for node in deadlock if isinstance(node, Waiter))


def deadlocked(graph: Graph) -> list[list[int]]:
    return sorted(map(sessions_in, finish(graph.deadlocks())))


def sessions_of(calls: list[Pending]) -> list[int]:
    return [call.client.id for call in calls]


@pytest.mark.parametrize("size", [1, 2, 500])
@pytest.mark.no_twins
def test_cycle_of_any_length_is_a_deadlock(bench: Bench, size: int) -> None:
    calls = ring(bench, size)
    assert deadlocked(graph_of(bench, calls)) == [sessions_of(calls)]


def test_cycle_with_unreported_call_is_no_deadlock(bench: Bench) -> None:
    """A call that its client does not report may have a timeout."""
    assert deadlocked(graph_of(bench, ring(bench, 3)[1:])) == []


def test_separate_cycles_are_separate_deadlocks(bench: Bench) -> None:
    first, second = ring(bench, 2, "first"), ring(bench, 3, "second")
    assert deadlocked(graph_of(bench, first + second)) == [sessions_of(first), sessions_of(second)]


def test_waiter_behind_deadlock_is_not_part_of_it(bench: Bench, ann: Client) -> None:
    calls = ring(bench, 2)
    assert deadlocked(graph_of(bench, [*calls, wait_for(ann, "lock 0")])) == [sessions_of(calls)]


@pytest.mark.parametrize(("size", "count"), [(1, 0), (2, 1)])
def test_may_signal_excuses_only_a_wait_for_own_lock(bench: Bench, size: int, count: int) -> None:
    assert len(deadlocked(graph_of(bench, ring(bench, size), may_signal=True))) == count


@pytest.mark.parametrize("all_reported", [True, False])
def test_semaphore_is_deadlocked_only_if_all_holders_wait(
    bench: Bench, ann: Client, bob: Client, all_reported: bool
) -> None:
    semaphores = [client.attach("Semaphore", "s", 2) for client in (ann, bob)]
    for semaphore in semaphores:
        semaphore.acquire(True, THREAD)
    calls = [semaphore.parked("acquire", True, THREAD) for semaphore in semaphores]
    takers = dict.fromkeys((ann, bob), (bench.object("s").number, THREAD, 1))
    graph = graph_of(bench, calls if all_reported else calls[:1], takers=takers)
    assert deadlocked(graph) == ([[ann.id, bob.id]] if all_reported else [])


def test_waits_for_returns_next_call_in_cycle(bench: Bench) -> None:
    calls = ring(bench, 3)
    graph = graph_of(bench, calls)
    finish(graph.deadlocks())
    first, second, third = graph.members
    assert [list(graph.waits_for(waiter)) for waiter in (first, second, third)] == [[second], [third], [first]]


def test_deadlock_does_not_persist_after_withdraw(bench: Bench) -> None:
    calls = ring(bench, 2)
    graph = graph_of(bench, calls)
    (deadlock,) = finish(graph.deadlocks())
    assert graph.persists(deadlock)
    calls[0].withdraw()
    assert not graph.persists(deadlock)


def test_parked_ignores_other_call_number_and_ended_session(bench: Bench, ann: Client) -> None:
    call_slot, number = ann.attach("Event", "e").parked("wait").call
    wait = Wait(THREAD, call_slot, number, False, False, ())
    assert parked(bench.machine, ann.id, wait) is next(bench.object("e").all_waiters())
    assert parked(bench.machine, ann.id, wait._replace(number=number + 1)) is None
    ann.close()
    assert parked(bench.machine, ann.id, wait) is None
