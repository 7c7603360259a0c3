# SPDX-License-Identifier: Apache-2.0
"""Locks that a session keeps: only while it alone knows them, and nobody hears of them what only the keeper knows."""

from __future__ import annotations

import pytest

from dthreading.errors import LockLost
from dthreading.wire.messages import Call, Recall
from replicas.machine import log_commands
from replicas.machine.core import Machine
from replicas.objects.machine_limits import MACHINE_VERSION, Limits
from tests.machine.harness import Bench, Client

TOKEN = 77


@pytest.fixture
def bench() -> Bench:
    machine = Machine()
    machine.set_limits(Limits(machine_version=MACHINE_VERSION).to_settings())
    return Bench(machine)


def test_a_lock_is_kept_only_by_who_alone_knows_it(ann: Client, bob: Client) -> None:
    """Sessions count, not their attachments."""
    lock, _, other = ann.attach("Lock", "a"), ann.attach("Lock", "a"), bob.attach("Lock", "a")
    assert lock.keep(TOKEN) is False
    other.detach()
    assert lock.keep(TOKEN) > 0


def test_who_comes_while_the_keeper_waits_for_his_turn_prevents_it(ann: Client, bob: Client) -> None:
    lock = ann.attach("Lock", "a")
    fence = lock.acquire(True, 1)
    keeping = lock.parked("keep", TOKEN)
    other = bob.attach("Lock", "a")
    lock.release(fence)
    assert (keeping.outcome(), other.locked()) == (False, False)


def test_it_is_not_kept_while_somebody_waits_to_be_notified(ann: Client) -> None:
    """So the keeper's `notify` has nothing to do."""
    lock, told = ann.attach("Lock", "a"), ann.attach("Condition", "c", "n", "a", "Lock")
    fence = lock.acquire(True, 1)
    keeping = lock.parked("keep", TOKEN)
    told.parked("wait", lock.number, 1, fence)
    assert (keeping.outcome(), lock.keep(TOKEN)) == (False, False)


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
@pytest.mark.parametrize("inside", [0, 5])
def test_calls_wait_for_the_keepers_word(bench: Bench, ann: Client, bob: Client, kind: str, inside: int) -> None:
    """Then they happen in their order: a try, a wait whose time is up, and a read all find a free lock free."""
    lock = ann.attach(kind, "a")
    fence = lock.keep(TOKEN)
    other = bob.attach(kind, "a")
    assert not bench.machine.is_read(Call(bob.id, 9, 1, other.number, "locked", (), False))
    read, late, tried = other.parked("locked"), other.parked("acquire", True, 1), other.parked("acquire", False, 2)
    late.withdraw()
    assert ann.heard.count(Recall(TOKEN)) == 1
    bench.machine = Machine.restore([bench.machine.dump()])
    assert Recall(TOKEN) in bench.machine.answers(ann.id)
    lock.give_back(TOKEN, inside)
    assert (read.outcome(), bool(late.outcome()), tried.outcome()) == (bool(inside), not inside, False)
    assert other.holder() == ((ann.id, inside, fence, 1) if inside else (bob.id, 1, fence + 1, 1))


def test_the_keepers_end_frees_it(bench: Bench, ann: Client, bob: Client) -> None:
    fence = ann.attach("Lock", "a").keep(TOKEN)
    other = bob.attach("Lock", "a")
    released, tried = other.parked("release", fence), other.parked("acquire", False, 1)
    bench.expire(ann)
    with pytest.raises(LockLost):
        released.outcome()
    assert tried.outcome() > fence


def test_only_the_present_keeping_is_given_back(bench: Bench, ann: Client, bob: Client) -> None:
    lock = ann.attach("Lock", "a")
    lock.keep(TOKEN)
    lock.give_back(TOKEN - 1, 0)
    bob.attach("Lock", "a").give_back(TOKEN, 0)
    assert bench.object("a").sight()["kept"]


def test_an_undone_keep_frees_it(ann: Client) -> None:
    lock = ann.attach("RLock", "a")
    lock.keep(TOKEN)
    with pytest.raises(RuntimeError, match="withdrawn"):
        ann.withdraw(ann.last, undo=True)
    assert lock.locked() is False


def test_the_keeper_of_a_deleted_lock_is_told(bench: Bench, ann: Client) -> None:
    ann.attach("Lock", "a").keep(TOKEN)
    bench.do(log_commands.Delete("n", "a"))
    assert Recall(TOKEN) in ann.heard
