# SPDX-License-Identifier: Apache-2.0
"""Operations added in machine version 3: `offer` (an undoable put) and `meet` (a cancellable barrier wait)."""

from __future__ import annotations

import pytest

from replicas.machine.core import Machine
from replicas.objects.kinds import stores
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Configuration
from tests.replicas.machine.harness import Bench, Client


def client(version: int = 3) -> Client:
    return Bench(Machine(Configuration("c", 0, (), Limits(machine_version=version).to_settings()))).open()


@pytest.mark.parametrize("arguments", [(b"item", None, 1), ()])
def test_offer_and_meet_are_unknown_before_version_3(arguments: tuple) -> None:
    """Otherwise the replicas would diverge during a rolling upgrade."""
    ann = client(2)
    with pytest.raises(TypeError, match=r"^a Queue has no operation 'offer'$"):
        ann.attach("Queue", "queue", 0, False).offer(*arguments)
    with pytest.raises(TypeError, match=r"^a Barrier has no operation 'meet'$"):
        ann.attach("Barrier", "barrier", 2).meet(*arguments[2:])


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
def test_undo_of_offer_finds_item_in_any_block(kind: str) -> None:
    ann, count = client(), 3 * stores.BLOCK_MAX
    queue, undone = ann.attach(kind, "queue", 0, False), []
    for number in range(count):
        queue.offer(b"%d" % number, number % 7, 1)
        undone += [ann.last] * (number % 100 == 0)
    for call in undone:
        with pytest.raises(RuntimeError, match="undone"):
            ann.withdraw(call, undo=True)
    left = {int(queue.get(False)) for _ in range(queue.qsize())}
    assert left == {number for number in range(count) if number % 100}
    assert queue.state()[2] == len(left)


def test_undo_of_consumed_offer_compares_no_priorities() -> None:
    ann = client()
    queue = ann.attach("PriorityQueue", "queue", 0, False)
    queue.offer(b"number", 1, 1)
    offer = ann.last
    queue.get(False)
    queue.put(False, b"text", "a")
    with pytest.raises(RuntimeError, match="undone"):
        ann.withdraw(offer, undo=True)
    assert queue.get(False) == b"text"


def test_barrier_meet_survives_withdraw_but_not_session_end() -> None:
    ann = client()
    barrier = ann.attach("Barrier", "barrier", 3)
    first, second = barrier.parked("meet", 1), barrier.parked("meet", 2)
    assert first.withdraw() is False
    third = barrier.parked("wait", False, 3)
    assert [barrier.meet(4), second.outcome(), third.outcome()] == [(2, False), (0, False), (1, False)]
    bob = ann.bench.open()
    bob.attach("Barrier", "barrier", 3).parked("meet", 1)
    bob.close()
    assert barrier.state() == (3, 0, True)
