# SPDX-License-Identifier: Apache-2.0
"""Replicated Barrier: releasing the parties, running the action, and breaking."""

from threading import BrokenBarrierError

import pytest

from replicas.machine.core import Machine
from replicas.migration.versions import ACTING_THREADS_SINCE
from tests.replicas.machine.harness import PARKED, Bench, Handle, bench_of, client_of


def barriers(bench: Bench, parties: int, count: int | None = None) -> list[Handle]:
    return [bench.open(f"party {n}").attach("Barrier", "b", parties) for n in range(count or parties)]


def all_broken(*waiting: object) -> bool:
    for one in waiting:
        with pytest.raises(BrokenBarrierError):
            one.outcome()  # type: ignore[attr-defined]
    return True


def test_barrier_releases_all_parties_with_their_indexes(bench: Bench) -> None:
    """The barrier can be used for several rounds."""
    parties = barriers(bench, 3)
    for _ in range(3):
        first, second = parties[0].parked("wait", False), parties[1].parked("wait", False)
        assert parties[0].state() == (3, 2, False)
        assert parties[2].wait(False) == (2, False)
        assert (first.outcome(), second.outcome()) == ((0, False), (1, False))
        assert parties[0].state() == (3, 0, False)


def test_barrier_action_runs_in_one_party_while_others_wait(bench: Bench) -> None:
    """The barrier counts as still filling during the action."""
    one, two, three = barriers(bench, 3)
    waiting = [one.parked("wait", True), two.parked("wait", True)]
    assert three.wait(True) == (2, True)
    assert [w.outcome() for w in waiting] == [PARKED, PARKED]
    assert one.state() == (3, 3, False)
    three.action_done(True)
    assert [w.outcome() for w in waiting] == [(0, False), (1, False)]


def test_barrier_action_runs_when_last_party_has_none(bench: Bench) -> None:
    one, two = barriers(bench, 2)
    first = one.parked("wait", True)
    last = two.parked("wait", False)
    assert first.outcome() == (0, True)
    one.action_done(True)
    assert last.outcome() == (1, False)


def test_barrier_action_done_by_other_party_raises(bench: Bench) -> None:
    one, two = barriers(bench, 2)
    waiting = one.parked("wait", False)
    with pytest.raises(RuntimeError):
        two.action_done(True)
    two.wait(True)
    with pytest.raises(RuntimeError):
        one.action_done(True)
    assert waiting.outcome() is PARKED


def test_barrier_breaks_when_action_fails(bench: Bench) -> None:
    one, two = barriers(bench, 2)
    waiting = one.parked("wait", False)
    two.wait(True)
    assert two.action_done(False) is None
    assert all_broken(waiting)
    with pytest.raises(BrokenBarrierError):
        two.wait(False)
    assert one.state() == (2, 0, True)


@pytest.mark.parametrize("how", ["end", "undo"])
def test_barrier_breaks_when_action_runner_leaves(bench: Bench, how: str) -> None:
    """Otherwise the other parties would wait forever for the action."""
    one, two = barriers(bench, 2)
    waiting = one.parked("wait", False)
    two.wait(True)
    if how == "end":
        bench.expire(two.client)
    else:
        with pytest.raises(RuntimeError):
            two.client.withdraw(two.client.last, undo=True)
    assert all_broken(waiting)


@pytest.mark.parametrize("how", ["timeout", "undo", "end", "abort", "reset"])
def test_barrier_waiters_get_broken_barrier_error(bench: Bench, how: str) -> None:
    """A timeout breaks the barrier for all parties, including the one that timed out. A reset repairs it."""
    one, two, three, four = barriers(bench, 4)
    waiting, other = one.parked("wait", False), two.parked("wait", False)
    match how:
        case "timeout":
            with pytest.raises(BrokenBarrierError):
                other.withdraw()
        case "undo":
            with pytest.raises(RuntimeError):
                other.withdraw(undo=True)
        case "end":
            bench.expire(two.client)
        case "abort":
            three.abort()
        case _:
            three.reset()
    assert all_broken(waiting)
    assert four.state() == (4, 0, how != "reset")
    four.reset()
    assert four.state() == (4, 0, False)
    assert four.parked("wait", False).waits


def test_barrier_defers_calls_until_action_ends(bench: Bench) -> None:
    """A timeout has no effect by then. An abort, a reset and a party of the next round are handled afterwards."""
    one, two, three, four = barriers(bench, 2, 4)
    first = one.parked("wait", False)
    two.wait(True)
    assert first.withdraw() is PARKED
    third = three.parked("wait", False)
    aborting = four.parked("abort")
    resetting = four.parked("reset")
    fourth = four.parked("wait", False)
    two.action_done(True)
    assert first.outcome() == (0, False)
    assert all_broken(third)  # admitted, then broken by the later abort
    assert (aborting.outcome(), resetting.outcome()) == (None, None)
    assert fourth.waits
    assert one.state() == (2, 1, False)


def test_barrier_timeout_during_action_breaks_next_round(bench: Bench) -> None:
    one, two, three, four = barriers(bench, 2, 4)
    one.parked("wait", False)
    two.wait(True)
    third = three.parked("wait", False)
    assert third.withdraw() is PARKED
    assert third.withdraw() is PARKED, "its caller says so again after a reconnect"
    fourth = four.parked("wait", False)
    two.action_done(True)
    assert all_broken(third, fourth)


def test_barrier_deferred_caller_leaves_without_breaking_it(bench: Bench) -> None:
    """It had not entered the barrier yet."""
    one, two, three, four = barriers(bench, 2, 4)
    one.parked("wait", False)
    two.wait(True)
    three.parked("wait", False)
    resetting = four.parked("reset")
    assert resetting.withdraw() is False
    bench.expire(three.client)
    two.action_done(True)
    assert one.state() == (2, 0, False)


def test_barrier_defers_calls_again_during_next_action(bench: Bench) -> None:
    one, two, three, four = barriers(bench, 2, 4)
    one.parked("wait", False)
    two.wait(True)
    third, fourth = three.parked("wait", False), four.parked("wait", True)
    later = one.parked("wait", False)
    two.action_done(True)
    assert fourth.outcome() == (1, True)
    four.action_done(True)
    assert third.outcome() == (0, False)
    assert later.waits


def test_barrier_breaks_after_action_if_party_died_during_it(bench: Bench) -> None:
    """Breaking it earlier would let the next round's action run concurrently with this one."""
    one, two, three = barriers(bench, 3)
    first = one.parked("wait", False)
    two.parked("wait", False)
    three.wait(True)
    bench.expire(two.client)
    assert first.outcome() is PARKED
    with pytest.raises(BrokenBarrierError):
        three.action_done(True)
    assert all_broken(first)
    # The next round is unaffected.
    one.reset()
    waiting = [one.parked("wait", False), one.parked("wait", False)]
    three.wait(True)
    three.action_done(True)
    assert [w.outcome() for w in waiting] == [(0, False), (1, False)]


def test_barrier_withdraw_after_release_keeps_index(bench: Bench) -> None:
    one, two = barriers(bench, 2)
    first = one.parked("wait", False)
    two.wait(False)
    assert first.withdraw() == (0, False)
    with pytest.raises(RuntimeError):
        first.withdraw(undo=True)
    assert one.state() == (2, 0, False)


def test_barrier_undo_of_earlier_wait_leaves_action_running(bench: Bench) -> None:
    """The running action belongs to another thread and a later round."""
    one, two = barriers(bench, 2)
    first = one.parked("wait", False)
    two.wait(False)
    waiting = two.parked("wait", False)
    assert one.wait(True) == (1, True)
    with pytest.raises(RuntimeError):
        first.withdraw(undo=True)
    assert waiting.outcome() is PARKED
    one.action_done(True)
    assert waiting.outcome() == (0, False)


def test_barrier_with_zero_parties_blocks_and_with_one_passes(bench: Bench) -> None:
    """Barrier(0), on Python versions that allow it, blocks forever."""
    (one,) = barriers(bench, 0, 1)
    assert one.parked("wait", False).waits
    (single,) = [bench.open().attach("Barrier", "single", 1)]
    assert single.wait(False) == (0, False)
    assert single.wait(True) == (0, True)


def test_barrier_meet_survives_withdraw_but_not_session_end() -> None:
    ann = client_of()
    barrier = ann.attach("Barrier", "barrier", 3)
    first, second = barrier.parked("meet", 1), barrier.parked("meet", 2)
    assert first.withdraw() is False
    third = barrier.parked("wait", False, 3)
    assert [barrier.meet(4), second.outcome(), third.outcome()] == [(2, False), (0, False), (1, False)]
    bob = ann.bench.open()
    bob.attach("Barrier", "barrier", 3).parked("meet", 1)
    bob.close()
    assert barrier.state() == (3, 0, True)


def test_snapshot_remembers_that_a_party_ended_during_the_action(bench: Bench) -> None:
    leaving, runner = barriers(bench, 2)
    leaving.parked("wait", False)
    assert runner.wait(True) == (1, True)
    leaving.client.close()
    bench.machine = Machine.restore([bench.machine.dump()])
    with pytest.raises(BrokenBarrierError):
        runner.action_done(True)


def test_restored_barrier_knows_who_runs_its_action(bench: Bench) -> None:
    waiting, runner = barriers(bench, 2)
    pending = waiting.parked("wait", False)
    runner.wait(True)
    bench.machine = Machine.restore([bench.machine.dump()])
    runner.action_done(True)
    assert pending.outcome() == (0, False)


@pytest.mark.parametrize(
    ("operation", "arguments", "title"), [("meet", (1,), "Barrier.wait"), ("abort", (), "Barrier.abort")]
)
def test_call_that_leaves_during_the_action_has_no_effect_and_is_shown_by_its_public_name(
    operation: str, arguments: tuple[int, ...], title: str
) -> None:
    bench = bench_of()
    runner, late = barriers(bench, 1, 2)
    runner.wait(True)
    pending = late.parked(operation, *arguments)
    barrier = bench.object("b")
    assert [barrier.title(waiter) for waiter in barrier.all_waiters()] == [title]
    assert pending.withdraw() is False
    runner.action_done(True)
    assert runner.state() == (1, 0, False)


def test_barrier_abort_during_the_action_breaks_the_next_round(bench: Bench) -> None:
    runner, other = barriers(bench, 1, 2)
    runner.wait(True)
    aborting = other.parked("abort")
    runner.action_done(True)
    assert (aborting.outcome(), runner.state()) == (None, (1, 0, True))


def test_failure_of_an_earlier_round_does_not_end_another_threads_action() -> None:
    barrier = client_of().attach("Barrier", "b", 1)
    barrier.wait(True, 1)
    next_round = barrier.parked("wait", True, 2)
    barrier.action_done(True)
    assert next_round.outcome() == (0, True)
    with pytest.raises(RuntimeError, match="runs no action"):
        barrier.fail_action(1)
    barrier.fail_action(2)
    assert barrier.state() == (1, 0, True)


def test_any_thread_may_fail_an_action_that_began_before_the_upgrade() -> None:
    bench = bench_of(ACTING_THREADS_SINCE - 1)
    barrier = bench.open().attach("Barrier", "b", 1)
    barrier.wait(True, 1)
    assert bench.object("b").dump() == (1, barrier.client.id, False), "the form that the previous release loads"
    with pytest.raises(TypeError):
        barrier.fail_action(1)
    bench.machine.limits = bench_of(ACTING_THREADS_SINCE).machine.limits
    barrier.fail_action(1)
    assert barrier.state() == (1, 0, True)
