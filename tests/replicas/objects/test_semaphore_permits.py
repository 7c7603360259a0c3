# SPDX-License-Identifier: Apache-2.0
"""A semaphore's `acquire_permits`: several permits, signals that pass on, and permits without an owner."""

import pytest

from dthreading.wire.kinds.primitives import HOLD, SIGNAL, UNOWNED
from dthreading.wire.messages import Call, Withdraw
from replicas.machine.core import Machine
from replicas.migration.versions import PERMITS_SINCE
from tests.replicas.machine.harness import PARKED, Bench, Client, Handle, Pending, bench_of, client_of

THREAD = 7


@pytest.fixture
def bench() -> Bench:
    return bench_of()


def take(semaphore: Handle, n: int, use: int = HOLD) -> object:
    return semaphore.acquire_permits(False, THREAD, n, use)


def wait(semaphore: Handle, n: int, use: int = HOLD) -> Pending:
    return semaphore.parked("acquire_permits", True, THREAD, n, use)


def attach(value: int, *clients: Client, kind: str = "Semaphore") -> list[Handle]:
    return [client.attach(kind, "s", value) for client in clients]


def test_large_request_is_not_overtaken(ann: Client, bob: Client) -> None:
    anns, bobs = attach(4, ann, bob)
    assert take(anns, 2) == (2, HOLD)
    large = wait(bobs, 4)
    assert anns.acquire(False) is False
    assert take(anns, 2) is False
    small = anns.parked("acquire", True)
    anns.release(1)
    assert (large.outcome(), small.outcome()) == (PARKED, PARKED)
    anns.release(1)
    assert (large.outcome(), small.outcome()) == ((4, HOLD), PARKED)


@pytest.mark.parametrize("how", ["timeout", "interrupt", "death"])
def test_large_request_that_leaves_lets_later_ones_go_on(bench: Bench, ann: Client, bob: Client, how: str) -> None:
    anns, bobs = attach(3, ann, bob)
    take(anns, 1)
    large, small = wait(bobs, 3), wait(anns, 2)
    if how == "death":
        bench.expire(bob)
    else:
        bench.do(Withdraw(bob.id, *large.call, undo=how == "interrupt"))
    assert small.outcome() == (2, HOLD)


def test_request_above_the_limit_is_refused_also_after_resize(ann: Client) -> None:
    (semaphore,) = attach(4, ann)
    with pytest.raises(ValueError, match="'s' has a limit of 4, so 5 permits"):
        take(semaphore, 5)
    take(semaphore, 1)
    large, small = wait(semaphore, 4), wait(semaphore, 2)
    semaphore.resize(0)
    assert large.waits
    semaphore.resize(3)
    with pytest.raises(ValueError, match="limit of 3"):
        large.outcome()
    assert small.outcome() == (2, HOLD)


def test_counter_has_a_limit_only_if_it_is_bounded(ann: Client) -> None:
    assert wait(ann.attach("Semaphore", "s", 2), 3, UNOWNED).waits
    with pytest.raises(ValueError, match="never free"):
        take(ann.attach("BoundedSemaphore", "b", 2), 3, UNOWNED)


@pytest.mark.parametrize(("n", "use"), [(0, UNOWNED), (-1, HOLD), (1, 3)])
def test_invalid_request_changes_nothing(bench: Bench, ann: Client, n: int, use: int) -> None:
    (semaphore,) = attach(2, ann)
    with pytest.raises(ValueError, match=r"one or more|not a use"):
        take(semaphore, n, use)
    assert bench.object("s").dump() == (2, False)


def test_older_group_refuses_the_operation() -> None:
    (semaphore,) = attach(2, client_of(PERMITS_SINCE - 1))
    with pytest.raises(TypeError):
        take(semaphore, 2)


@pytest.mark.parametrize("is_restored", [False, True])
@pytest.mark.parametrize(
    ("use", "is_acknowledged", "passes_on"),
    [(SIGNAL, False, True), (UNOWNED, False, True), (SIGNAL, True, False), (HOLD, False, False)],
)
def test_signal_passes_on_only_if_its_acknowledgement_is_missing(
    bench: Bench, use: int, is_acknowledged: bool, passes_on: bool, is_restored: bool
) -> None:
    ann, bob = bench.open(), bench.open()
    anns, bobs = attach(0, ann, bob)
    first, second = wait(anns, 3, use), wait(bobs, 3, SIGNAL)
    bobs.release(3)
    if is_acknowledged:
        ann.acknowledge(first.call)
    if is_restored:
        bench.machine = Machine.restore([bench.machine.dump()])
    bench.expire(ann)
    assert second.outcome() == ((3, SIGNAL) if passes_on else PARKED)
    assert bobs.value() == 0


def test_plain_acquire_of_a_signal_is_final(bench: Bench, ann: Client, bob: Client) -> None:
    """Earlier releases acknowledge no grant, so the signal would come twice."""
    anns, bobs = attach(0, ann, bob)
    bobs.release(1)
    anns.acquire(True)
    bench.expire(ann)
    assert bobs.value() == 0


def test_undo_stays_within_the_bound(bench: Bench, ann: Client, bob: Client) -> None:
    anns, bobs = attach(3, ann, bob, kind="BoundedSemaphore")
    take(anns, 3, UNOWNED)
    bobs.release(1)
    bench.expire(ann)
    assert bobs.value() == 3


@pytest.mark.parametrize(("n", "use"), [(3, HOLD), (1, UNOWNED)])
def test_waiting_keep_gives_way(ann: Client, n: int, use: int) -> None:
    (semaphore,) = attach(3, ann)
    take(semaphore, 1)
    keep = semaphore.parked("keep", 5)
    semaphore.acquire_permits(True, THREAD, n, use)
    assert keep.outcome() is False


def test_deferred_request_shows_its_permits_and_times_out(bench: Bench, ann: Client) -> None:
    (semaphore,) = attach(3, ann)
    semaphore.keep(5)
    deferred = wait(semaphore, 3)
    kept = bench.object("s")
    assert [*map(kept.title, kept.waiting)] == ["Semaphore.acquire(n=3)"]
    deferred.withdraw()
    semaphore.give_back(5, 1)
    assert deferred.outcome() is False


def test_waiter_behind_a_large_request_is_blocked_by_it(bench: Bench, ann: Client, bob: Client) -> None:
    anns, bobs = attach(3, ann, bob)
    take(anns, 1)
    wait(bobs, 3)
    wait(anns, 1)
    semaphore = bench.object("s")
    assert [*map(semaphore.title, semaphore.waiting)] == ["Semaphore.acquire(n=3)", "Semaphore.acquire"]
    large, small = map(semaphore.blockers, semaphore.waiting)
    assert large.takers == {ann.id: 1}
    assert small.threads == ((bob.id, THREAD),)


@pytest.mark.parametrize(("waiters", "blocking", "would_park"), [(1, True, False), (2, True, True), (2, False, False)])
def test_acquire_may_be_delayed_only_if_it_would_join_a_line(
    ann: Client, waiters: int, blocking: bool, would_park: bool
) -> None:
    (semaphore,) = attach(0, ann)
    for _ in range(waiters):
        wait(semaphore, 1)
    call = Call(ann.id, 0, 1, semaphore.number, "acquire", (blocking,), False)
    assert ann.bench.machine.would_park(call) == would_park


def test_release_is_answered_early_only_for_the_sessions_own_permits(ann: Client, bob: Client) -> None:
    anns, _ = attach(4, ann, bob)
    anns.acquire_permits(False, THREAD, 2, HOLD, call_slot=0)

    def is_early(*arguments: int) -> bool:
        return ann.bench.machine.predict_answer(Call(ann.id, 0, 2, anns.number, "release", arguments, True)) is not None

    assert [is_early(n, ann.id) for n in range(4)] == [False, True, True, False]
    assert not is_early(1, bob.id)


def test_semaphore_counts_as_held_only_while_a_call_has_to_wait_for_a_holder(ann: Client, bob: Client) -> None:
    anns, bobs = attach(4, ann, bob)
    take(anns, 2)
    assert ann.bench.object("s").hold_id() is None
    wait(bobs, 4)
    assert ann.bench.object("s").hold_id() is not None


def test_permits_that_a_counter_has_granted_as_a_hold_do_not_pass_on(bench: Bench, ann: Client, bob: Client) -> None:
    anns, bobs = attach(0, ann, bob)
    anns.release(1)
    assert take(bobs, 1) == (1, HOLD)
    bench.expire(bob)
    assert anns.value() == 0


def test_acquire_is_not_answered_early_as_a_release(bench: Bench, ann: Client) -> None:
    (semaphore,) = attach(4, ann)
    take(semaphore, 2)
    assert bench.object("s").predict_answer(ann.id, "acquire", (True, ann.id)) is None


def test_permits_that_were_taken_before_it_became_a_counter_do_not_return(ann: Client, bob: Client) -> None:
    anns, bobs = attach(2, ann, bob)
    take(anns, 1)
    bobs.release(1)
    assert not ann.bench.object("s").holders()
    ann.close()
    assert bobs.value() == 2


def test_request_waits_at_a_bounded_semaphore_that_is_paused(ann: Client) -> None:
    (semaphore,) = attach(2, ann, kind="BoundedSemaphore")
    semaphore.resize(0)
    assert wait(semaphore, 2).waits
    assert ann.bench.object("s").hold_id() is None, "no holder blocks it"
