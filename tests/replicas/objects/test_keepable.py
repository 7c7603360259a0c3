# SPDX-License-Identifier: Apache-2.0
"""Kept locks and semaphores: only the sole attached session may keep one, and others' calls wait for its return."""

import pytest

from dthreading.errors import LockLost
from dthreading.wire.kinds.primitives import HOLD
from dthreading.wire.messages import Call, Lifetime, Recall
from replicas.machine import call_checks, log_commands
from replicas.machine.core import Machine
from replicas.objects.base import Blockers
from tests.replicas.machine.harness import Bench, Client, new_machine

TOKEN = 77


@pytest.fixture
def bench() -> Bench:
    machine = new_machine()
    return Bench(machine)


def test_keep_requires_a_single_attached_session(ann: Client, bob: Client) -> None:
    """Several attachments of one session count as one."""
    lock, _, other = ann.attach("Lock", "a"), ann.attach("Lock", "a"), bob.attach("Lock", "a")
    assert lock.keep(TOKEN) is False
    other.detach()
    assert lock.keep(TOKEN) > 0


def test_pending_keep_fails_when_another_session_attaches(ann: Client, bob: Client) -> None:
    lock = ann.attach("Lock", "a")
    fence = lock.acquire(True, 1)
    keeping = lock.parked("keep", TOKEN)
    other = bob.attach("Lock", "a")
    lock.release(fence)
    assert (keeping.outcome(), other.locked()) == (False, False)


def test_keep_fails_while_condition_has_waiters(ann: Client) -> None:
    """This guarantees that `notify` has nothing to do while the lock is kept."""
    lock, told = ann.attach("Lock", "a"), ann.attach("Condition", "c", "n", "a", "Lock")
    fence = lock.acquire(True, 1)
    keeping = lock.parked("keep", TOKEN)
    told.parked("wait", lock.number, 1, fence)
    assert (keeping.outcome(), lock.keep(TOKEN)) == (False, False)


@pytest.mark.parametrize("kind", ["Lock", "RLock"])
@pytest.mark.parametrize("inside", [0, 5])
def test_calls_on_kept_lock_wait_for_give_back(bench: Bench, ann: Client, bob: Client, kind: str, inside: int) -> None:
    """They then run in order: a non-blocking acquire, a timed-out acquire and a read all find the lock free."""
    lock = ann.attach(kind, "a")
    fence = lock.keep(TOKEN)
    other = bob.attach(kind, "a")
    assert not call_checks.is_read(bench.machine, Call(bob.id, 9, 1, other.number, "locked", (), False))
    read, late, tried = other.parked("locked"), other.parked("acquire", True, 1), other.parked("acquire", False, 2)
    late.withdraw()
    assert ann.heard.count(Recall(TOKEN)) == 1
    bench.machine = Machine.restore([bench.machine.dump()])
    assert Recall(TOKEN) in bench.machine.sessions.answers(ann.id)
    lock.give_back(TOKEN, inside)
    assert (read.outcome(), bool(late.outcome()), tried.outcome()) == (bool(inside), not inside, False)
    assert other.holder() == ((ann.id, inside, fence, 1) if inside else (bob.id, 1, fence + 1, 1))


def test_kept_lock_is_freed_at_session_end(bench: Bench, ann: Client, bob: Client) -> None:
    fence = ann.attach("Lock", "a").keep(TOKEN)
    other = bob.attach("Lock", "a")
    released, tried = other.parked("release", fence), other.parked("acquire", False, 1)
    bench.expire(ann)
    with pytest.raises(LockLost):
        released.outcome()
    assert tried.outcome() > fence


def test_give_back_with_wrong_token_or_session_is_ignored(bench: Bench, ann: Client, bob: Client) -> None:
    lock = ann.attach("Lock", "a")
    lock.keep(TOKEN)
    lock.give_back(TOKEN - 1, 0)
    bob.attach("Lock", "a").give_back(TOKEN, 0)
    assert bench.object("a").summary()["kept"]


def test_undo_of_keep_frees_lock(ann: Client) -> None:
    lock = ann.attach("RLock", "a")
    lock.keep(TOKEN)
    with pytest.raises(RuntimeError, match="withdrawn"):
        ann.withdraw(ann.last, undo=True)
    assert lock.locked() is False


def test_deleting_kept_lock_sends_recall(bench: Bench, ann: Client) -> None:
    ann.attach("Lock", "a").keep(TOKEN)
    bench.do(log_commands.Delete("n", "a"))
    assert Recall(TOKEN) in ann.heard


# --- semaphores


def test_semaphore_keep_waits_for_all_permits_without_blocking_others(ann: Client) -> None:
    permits = ann.attach("Semaphore", "a", 2)
    permits.acquire(True)
    keeping = permits.parked("keep", TOKEN)
    assert (permits.acquire(False), permits.release(1), permits.value()) == (True, None, 1)
    permits.release(1)
    assert keeping.outcome() == TOKEN


def test_pending_semaphore_keep_fails_with_waiter_behind_it(ann: Client) -> None:
    permits = ann.attach("Semaphore", "a", 2)
    permits.acquire(True), permits.acquire(True)
    keeping, waiting = permits.parked("keep", TOKEN), permits.parked("acquire", True)
    permits.release(1)
    assert (keeping.outcome(), waiting.outcome()) == (False, True)


def test_counter_semaphore_cannot_be_kept(ann: Client) -> None:
    """Its permits would have to outlive the session that keeps it."""
    none, more = ann.attach("Semaphore", "none", 0), ann.attach("Semaphore", "more", 1)
    more.acquire(True)
    keeping = more.parked("keep", TOKEN)
    more.release(2)
    assert (none.keep(TOKEN), keeping.outcome(), more.keep(TOKEN)) == (False, False, False)


@pytest.mark.parametrize("held", [0, 1, 3])
def test_permits_held_after_give_back_return_at_session_end(bench: Bench, ann: Client, bob: Client, held: int) -> None:
    permits = ann.attach("BoundedSemaphore", "a", 3)
    permits.keep(TOKEN)
    other = bob.attach("BoundedSemaphore", "a", 3)
    read = other.parked("value")
    bench.machine = Machine.restore([bench.machine.dump()])
    assert Recall(TOKEN) in bench.machine.sessions.answers(ann.id)
    permits.give_back(TOKEN, held)
    assert read.outcome() == 3 - held
    bench.expire(ann)
    assert other.value() == 3


def test_kept_semaphore_is_freed_at_session_end(bench: Bench, ann: Client, bob: Client) -> None:
    ann.attach("Semaphore", "a", 3).keep(TOKEN)
    other = bob.attach("Semaphore", "a", 3)
    tried = other.parked("acquire", False)
    bench.expire(ann)
    assert (tried.outcome(), other.value()) == (True, 2)


def test_release_of_kept_semaphore_is_not_answered_early(bench: Bench, ann: Client) -> None:
    """In the replicated state the keeping session has all permits, so this release may be an invalid one."""
    permits = ann.attach("BoundedSemaphore", "a", 3)
    permits.keep(TOKEN)
    assert bench.machine.predict_answer(Call(ann.id, 9, 1, permits.number, "release", (2, ann.id), True)) is None


@pytest.mark.parametrize("is_restored", [False, True])
def test_permit_that_is_undone_while_the_semaphore_is_kept_returns_with_it(
    bench: Bench, ann: Client, is_restored: bool
) -> None:
    permits = ann.attach("Semaphore", "s", 2)
    permits.acquire(True, 1)
    granted = ann.last
    permits.release(1)
    assert permits.keep(TOKEN) == TOKEN
    with pytest.raises(RuntimeError):
        ann.withdraw(granted, undo=True)
    assert Recall(TOKEN) in ann.heard
    if is_restored:
        bench.machine = Machine.restore([bench.machine.dump()])
    permits.give_back(TOKEN, 2)
    assert permits.value() == 1
    permits.release(1)
    assert permits.keep(TOKEN + 1) == TOKEN + 1
    permits.give_back(TOKEN + 1, 2)
    assert permits.value() == 0, "the permit returns only once"


@pytest.mark.parametrize("kind", [("Lock",), ("Semaphore", 1)], ids=["Lock", "Semaphore"])
def test_kept_object_declines_another_keep_without_a_recall(ann: Client, kind: tuple[object, ...]) -> None:
    name, *arguments = kind
    kept = ann.attach(name, "a", *arguments)
    assert kept.keep(TOKEN)
    assert kept.keep(TOKEN + 1) is False
    assert Recall(TOKEN) not in ann.heard


def test_undo_of_a_keep_frees_the_permits_unless_another_keeping_has_begun(bench: Bench, ann: Client) -> None:
    permits, calls = ann.attach("Semaphore", "s", 2), {}
    for token in TOKEN, TOKEN + 1:
        permits.give_back(TOKEN, 0)
        assert permits.keep(token) == token
        calls[token] = ann.last
    for token, available in (TOKEN, 0), (TOKEN + 1, 2):
        with pytest.raises(RuntimeError):
            ann.withdraw(calls[token], undo=True)
        assert bench.object("s").available == available


def test_second_keep_of_a_semaphore_is_declined_while_the_first_waits(ann: Client) -> None:
    permits = ann.attach("Semaphore", "s", 2)
    permits.acquire(True, 1)
    keeping = permits.parked("keep", TOKEN)
    assert permits.keep(TOKEN + 1) is False
    permits.release(1)
    assert keeping.outcome() == TOKEN


def test_keep_that_had_to_wait_keeps_the_lock(ann: Client, bob: Client) -> None:
    """Otherwise another session would wait for a release that the keeper never sends."""
    lock = ann.attach("Lock", "a")
    fence = lock.acquire(True, 1)
    keeping = lock.parked("keep", TOKEN)
    lock.release(fence)
    assert keeping.outcome() > fence
    waiting = bob.attach("Lock", "a").parked("acquire", True, 1)
    assert ann.heard[-1] == Recall(TOKEN)
    lock.give_back(TOKEN, 0)
    assert not waiting.waits


@pytest.mark.parametrize("kind", [("Lock", "a"), ("Semaphore", "a", 2)], ids=["lock", "semaphore"])
def test_keep_without_a_token_is_declined(ann: Client, kind: tuple[object, ...]) -> None:
    """It could never be recalled."""
    obj = ann.attach(*kind)
    assert obj.keep(0) is False
    assert not ann.bench.object("a").holders()


def test_kept_semaphore_is_shown_without_a_count_and_blocks_nobody(ann: Client, bob: Client) -> None:
    """Only the keeper knows how many permits its threads have, so a report could only invent a deadlock."""
    ann.attach("Semaphore", "s", 2).keep(TOKEN)
    bob.attach("Semaphore", "s", 2).parked("acquire", True)
    semaphore = ann.bench.object("s")
    assert semaphore.summary()["kept"] is True
    assert [(holder["session"], "permits" in holder) for holder in semaphore.shown_holders()] == [(ann.id, False)]
    assert [semaphore.blockers(waiter) for waiter in semaphore.all_waiters()] == [Blockers()]


def test_acquire_of_a_kept_semaphore_is_not_delayed(bench: Bench, ann: Client) -> None:
    """Its waiters wait only for the recall, and all permits may turn out to be free."""
    semaphore = ann.attach("Semaphore", "s", 3)
    semaphore.keep(TOKEN)
    for _ in range(2):
        semaphore.parked("acquire", True)
    assert not bench.machine.would_park(Call(ann.id, 0, 1, semaphore.number, "acquire", (True,), False))


def test_undo_of_a_keep_spares_another_session_that_has_chosen_the_same_token(
    bench: Bench, ann: Client, bob: Client
) -> None:
    first = ann.attach("Semaphore", "s", 2)
    first.keep(TOKEN)
    keeping = ann.last
    first.give_back(TOKEN, 0)
    second = bob.attach("Semaphore", "s", 2)
    first.detach()
    assert second.keep(TOKEN) == TOKEN
    with pytest.raises(RuntimeError, match="withdrawn"):
        ann.withdraw(keeping, undo=True)
    assert bench.object("s").kept == TOKEN


def test_deferred_calls_stay_deferred_when_another_leaves_after_the_limit_was_raised(
    bench: Bench, ann: Client, bob: Client
) -> None:
    kept = ann.attach("Semaphore", "s", 2, lifetime=Lifetime.AUTOMATIC)
    kept.keep(TOKEN)
    other = bob.attach("Semaphore", "s", 3, lifetime=Lifetime.AUTOMATIC)
    reading, taking = other.parked("value"), other.parked("acquire_permits", True, 1, 3, HOLD)
    leaving = bench.open().attach("Semaphore", "s", 3, lifetime=Lifetime.AUTOMATIC)
    leaving.parked("acquire_permits", True, 1, 1, HOLD)
    leaving.client.close()
    kept.give_back(TOKEN, 0)
    assert (reading.outcome(), taking.outcome()) == (3, (3, HOLD))


def test_keep_that_had_to_wait_gives_way_to_a_thread_behind_it(ann: Client) -> None:
    lock = ann.attach("Lock", "a")
    fence = lock.acquire(True, 1)
    keeping, acquiring = lock.parked("keep", TOKEN), lock.parked("acquire", True, 2)
    lock.release(fence)
    assert (keeping.outcome(), acquiring.waits) == (False, False)


def test_give_back_without_a_token_does_not_free_a_lock_that_is_held(ann: Client) -> None:
    lock = ann.attach("Lock", "a")
    lock.acquire(True, 1)
    lock.give_back(0, 0)
    assert lock.locked()


def test_token_of_a_kept_rlock_does_not_count_as_a_thread_that_holds_it(ann: Client) -> None:
    lock, condition = ann.attach("RLock", "a"), ann.attach("Condition", "c", "n", "a", "RLock")
    lock.keep(TOKEN)
    with pytest.raises(RuntimeError, match="un-acquired"):
        condition.wait(lock.number, TOKEN, None)


def test_semaphore_keep_waits_behind_earlier_calls_for_permits(ann: Client) -> None:
    permits = ann.attach("Semaphore", "s", 1)
    permits.acquire(True)
    waiting, keeping = permits.parked("acquire", True), permits.parked("keep", TOKEN)
    for _ in range(2):
        permits.release(1)
    assert (waiting.outcome(), keeping.outcome()) == (True, TOKEN)


def test_undo_of_a_declined_keep_leaves_the_permits_of_its_session(ann: Client, bob: Client) -> None:
    permits, other = (client.attach("Semaphore", "s", 1) for client in (ann, bob))
    permits.acquire(True)
    assert permits.keep(TOKEN) is False
    with pytest.raises(RuntimeError, match="withdrawn"):
        ann.withdraw(ann.last, undo=True)
    assert other.value() == 0


def test_waiting_keep_is_blocked_by_the_holders_of_permits(ann: Client) -> None:
    permits = ann.attach("Semaphore", "s", 2)
    permits.acquire(True)
    permits.parked("keep", TOKEN)
    semaphore = ann.bench.object("s")
    assert [*map(semaphore.blockers, semaphore.waiting)] == [Blockers(takers={ann.id: 1}, one_will_do=True)]


@pytest.mark.no_twins
def test_lock_that_broke_before_it_had_a_keeper_is_deleted_without_a_recall(bench: Bench, ann: Client) -> None:
    ann.attach("Lock", "a")
    bench.object("a").kept = TOKEN
    bench.mark_broken("a")
    bench.do(log_commands.Delete("n", "a"))
    assert bench.object("a") is None
    assert Recall(TOKEN) not in ann.heard
