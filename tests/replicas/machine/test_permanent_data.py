# SPDX-License-Identifier: Apache-2.0
"""Which entries count as changes of permanent data."""

from collections.abc import Callable
from typing import Any

import pytest

from dthreading.wire.identifiers import TEMPORARY, next_handle
from dthreading.wire.messages import Attach, Lifetime, Withdraw
from replicas.machine import log_commands
from replicas.machine.permanent_data import PermanentData
from tests.replicas.machine.harness import Bench, bench_of


@pytest.fixture
def bench() -> Bench:
    return bench_of()


def is_permanent(bench: Bench, action: Callable[[], object]) -> bool:
    data, before = PermanentData(bench.machine), len(bench.log)
    action()
    is_affected = data.is_affected_by(bench.log[before:])
    assert not data.is_affected_by([])
    return is_affected


def log_time(bench: Bench) -> None:
    bench.do(log_commands.Time(1, 1, 1, 2, 1, *bench.machine.ballot_in_force, is_leaders=True))


@pytest.mark.parametrize("lifetime", Lifetime)
@pytest.mark.parametrize(
    ("kind", "arguments", "call"),
    [
        ("Dict", (), ("store", b"key", b"value", None)),
        ("SimpleQueue", (), ("put", True, b"item")),
        ("Event", (), ("set",)),
        ("Barrier", (2,), ("abort",)),
        ("Semaphore", (0,), ("release", 1)),
        ("Semaphore", (1,), ("release", 1)),
        ("BoundedSemaphore", (1,), ("resize", 2)),
    ],
)
def test_data_is_permanent_only_under_a_name(
    bench: Bench, lifetime: Lifetime, kind: str, arguments: tuple[Any, ...], call: tuple[Any, ...]
) -> None:
    client = bench.open()
    handle = client.attach(kind, "x", *arguments, lifetime=lifetime)
    assert is_permanent(bench, lambda: client.call(handle.number, *call)) == (lifetime is Lifetime.NAMED)


@pytest.mark.parametrize(("kind", "arguments"), [("Lock", ()), ("RLock", ()), ("Semaphore", (1,))])
def test_sessions_holds_and_waits_are_not_permanent(bench: Bench, kind: str, arguments: tuple[Any, ...]) -> None:
    def contend() -> None:
        holder, waiter = bench.open(), bench.open()
        holder.attach(kind, "x", *arguments).acquire(True, 1)
        waiter.attach(kind, "x", *arguments).parked("acquire", True, 1)
        bench.expire(holder)
        waiter.close()

    assert not is_permanent(bench, contend)


@pytest.mark.parametrize("end", ["acknowledge", "undo", "expire"])
def test_delivery_from_a_named_queue_is_permanent_to_its_end(bench: Bench, end: str) -> None:
    client = bench.open()
    queue = client.attach("SimpleQueue", "x")
    queue.put(True, b"item")
    assert is_permanent(bench, lambda: queue.get(True))
    ends = {
        "acknowledge": lambda: client.acknowledge(client.last),
        "undo": lambda: bench.do(Withdraw(client.id, *client.last, True)),
        "expire": lambda: bench.expire(client),
    }
    assert is_permanent(bench, ends[end])


def test_time_is_permanent_only_if_it_reaches_named_data(bench: Bench) -> None:
    bench.open().attach("Dict", "x").store_for(b"key", 1000, b"value", None)
    assert is_permanent(bench, lambda: log_time(bench))
    assert not is_permanent(bench, lambda: log_time(bench))


def test_naming_an_unnamed_object_is_permanent(bench: Bench) -> None:
    client = bench.open()
    client.attach("Event", "x", lifetime=Lifetime.AUTOMATIC).set()
    assert is_permanent(bench, lambda: client.attach("Event", "x"))


def test_making_an_object_temporary_is_its_last_permanent_change(bench: Bench) -> None:
    client = bench.open()
    event = client.attach("Event", "x")
    attach = Attach(
        client.id, next_handle(event.number, TEMPORARY), "n", "x", "Event", (), int(Lifetime.AUTOMATIC), True
    )
    assert is_permanent(bench, lambda: bench.do(attach))
    assert not is_permanent(bench, event.set)


def test_other_entries_are_permanent(bench: Bench) -> None:
    assert is_permanent(bench, lambda: bench.do(log_commands.Forget("n", "Class")))
    assert is_permanent(bench, lambda: bench.leads(2))
