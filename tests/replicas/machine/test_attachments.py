# SPDX-License-Identifier: Apache-2.0
"""What binding and ending a handle does to its object."""

import pytest

from dthreading.errors import ObjectMismatch
from dthreading.wire.identifiers import EDITS, left_out, next_handle
from dthreading.wire.messages import Attach, Lifetime
from dthreading.wire.versions import CARRIED_DETACHES_SINCE
from replicas.machine.core import Machine
from tests.replicas.machine.harness import Bench, Client, Handle, bench_of


def semaphore(bench: Bench, value: int, flags: int = 0) -> Handle:
    client, handle = bench.open(), next_handle(0, EDITS | flags)
    bench.do(Attach(client.id, handle, "n", "s", "Semaphore", (value,), Lifetime.NAMED, create=True))
    return Handle(client, handle)


def test_object_without_data_is_dropped_with_its_last_handle(bench: Bench, ann: Client) -> None:
    first, second = ann.attach("Lock", "l"), ann.attach("Lock", "l")
    first.detach()
    assert bench.object("l") is not None
    second.detach()
    assert bench.object("l") is None


def test_attach_ends_the_handle_that_it_carries(bench: Bench, ann: Client) -> None:
    first = ann.attach("Lock", "first")
    attach = Attach(ann.id, next_handle(first.number, 0), "n", "second", "Lock", (), 0, True, detaches=first.number)
    for _ in range(2):  # a duplicate is harmless
        bench.do(attach)
        assert bench.object("first") is None
        assert list(bench.machine.sessions[ann.id].handles) == [attach.handle]


def test_attach_that_carries_a_detach_is_ignored_below_its_machine_version() -> None:
    """A replica of the previous release cannot decode that entry."""
    bench = bench_of(CARRIED_DETACHES_SINCE - 1)
    client = bench.open()
    first = client.attach("Lock", "first")
    bench.do(Attach(client.id, next_handle(first.number, 0), "n", "second", "Lock", (), 0, True, first.number))
    assert list(bench.machine.sessions[client.id].handles) == [first.number]


@pytest.mark.parametrize("is_restored", [False, True])
def test_handle_that_leaves_out_an_argument_lets_it_change(is_restored: bool) -> None:
    bench = bench_of()
    maker = semaphore(bench, 2)
    semaphore(bench, 1, left_out(0))
    maker.detach()
    if is_restored:
        bench.machine = Machine.restore([bench.machine.dump()])
    assert semaphore(bench, 0).value() == 0


def test_argument_stays_in_use_when_a_handle_that_left_it_out_ends() -> None:
    bench = bench_of()
    semaphore(bench, 2)
    semaphore(bench, 1, left_out(0)).detach()
    with pytest.raises(ObjectMismatch):
        semaphore(bench, 0).value()
