# SPDX-License-Identifier: Apache-2.0
"""The cost of a call is independent of the size of the state. Measured in interpreter steps, not in seconds."""

from collections.abc import Callable
from typing import Any

import pytest

from dthreading.wire import messages as wire
from replicas.machine.core import Machine
from replicas.objects.owners import process_key
from replicas.objects.queues.entries import ROW_BYTES_MAX
from tests.replicas.machine.harness import Bench, Client
from tests.tracing import step_ratio

pytestmark = pytest.mark.no_twins


def pair(client: Client, handle: Any) -> Callable[[], None]:
    def run() -> None:
        handle.release(handle.acquire(True, 1, call_slot=0), call_slot=0)

    return run


def test_call_cost_is_independent_of_lock_count() -> None:
    def pair_among(others: int) -> Callable[[], None]:
        ann = Bench().open()
        for number in range(others):
            ann.attach("Lock", f"l{number}").acquire(True, 1, call_slot=1)
        return pair(ann, ann.attach("Lock", "last"))

    assert step_ratio(pair_among, few=0, many=1000) <= 1.2


def test_call_cost_is_independent_of_session_count() -> None:
    def pair_among(others: int) -> Callable[[], None]:
        bench = Bench()
        ann = bench.open()
        lock = ann.attach("Lock", "l")
        for number in range(others):
            bench.open(f"client {number}").attach("Lock", "l").locked()
        return pair(ann, lock)

    assert step_ratio(pair_among, few=0, many=1000) <= 1.2


@pytest.mark.parametrize("kind", ["Lock", "Semaphore", "Condition", "Queue"])
def test_call_cost_is_independent_of_waiter_count(kind: str) -> None:
    """Handing over, joining the wait queue and leaving its middle cost the same for 10 waiters as for 10,000."""

    def handover_among(waiters: int) -> Callable[[], None]:
        bench = Bench()
        clients = [bench.open(f"client {number}") for number in range(10)]
        if kind == "Lock":
            handles = [client.attach("Lock", "l") for client in clients]
            handles[0].acquire(True, 1)
            park: tuple[Any, ...] = ("acquire", True, 1)
            wake: tuple[Any, ...] = ("release", None)
        elif kind == "Semaphore":
            handles = [client.attach("Semaphore", "l", 0) for client in clients]
            park, wake = ("acquire", True), ("release", 1)
        elif kind == "Queue":
            handles = [client.attach("Queue", "l", 0, False) for client in clients]
            park, wake = ("get", True), ("put", True, b"x")
        else:
            locks = [client.attach("Lock", "lock", lifetime=wire.Lifetime.AUTOMATIC) for client in clients]
            handles = [client.attach("Condition", "l", "n", "lock", "Lock") for client in clients]
            park = ("wait", locks[0].number, 1, None)
            wake = ("notify", locks[0].number, 1, 1, None)
            assert len({lock.number for lock in locks}) == 1

        def wait_in_line(number: int) -> Any:
            if kind == "Condition":
                locks[0].acquire(True, 1)
            return handles[number % 10].parked(*park)

        parked = [wait_in_line(number) for number in range(waiters)]

        def handover() -> None:
            if kind == "Condition":
                locks[0].acquire(True, 1)
            clients[0].call(handles[0].number, *wake)
            if kind == "Condition":
                locks[0].release(None)
                locks[0].release(None)
            last = wait_in_line(9)
            middle = parked[len(parked) // 2]
            for one in (last, middle):
                bench.do(wire.Withdraw(one.client.id, *one.call, True))

        return handover

    assert step_ratio(handover_among, few=10, many=10_000) <= 1.2


def test_session_end_cost_is_independent_of_other_objects() -> None:
    """Neither other sessions' holds nor its own former attachments add to the cost."""

    def end_among(others: int) -> Callable[[], Any]:
        bench = Bench()
        bench.leads()
        crowd = bench.open()
        for number in range(others):
            crowd.attach("Lock", f"other {number}").acquire(True, 1)
        ann = bench.open()
        for number in range(10):
            ann.attach("Lock", f"mine {number}").acquire(True, 1)
        return lambda: bench.expire(ann)

    assert step_ratio(end_among, few=10, many=2000) <= 1.2


def test_snapshot_step_respects_its_budget() -> None:
    """A step stays near its budget: one row may exceed it, but a million small items are split."""
    bench = Bench()
    ann = bench.open()
    queue = ann.attach("Queue", "q", 0, False)
    for _ in range(5000):
        queue.put(True, b"x" * 1000)
    writer = bench.machine.snapshot()
    sizes = []
    while chunk := writer.step(4096):
        sizes.append(len(chunk))
        queue.get(True, call_slot=0)
    assert max(sizes) < 4096 + 2 * ROW_BYTES_MAX
    assert len(sizes) > 30
    assert Machine.restore([bench.machine.dump()]).dump() == bench.machine.dump()


def test_cost_of_forgetting_a_keeper_is_independent_of_keeper_count() -> None:
    def forget_one_among(others: int) -> Callable[[], None]:
        bench = Bench()
        bench.open().attach("Lock", "l", lifetime=wire.Lifetime.AUTOMATIC)
        registry = bench.machine.registry
        for process in map(process_key, map(str, range(others + 1))):
            registry.owners.join(process, slot=1)
            registry.keep(process, bench.object("l"))
            registry.owners.leave(process)
        return lambda: registry.end_owner(process_key("0"), "it was unused")

    assert step_ratio(forget_one_among, few=1, many=1000) <= 1.2
