# SPDX-License-Identifier: Apache-2.0
"""Regression tests: each past difference from the standard library, as the shortest program that shows it."""

from collections.abc import Iterator

import pytest

from tests.faults.stateful.comparison import Comparison
from tests.faults.stateful.sharing import SharingComparison
from tests.faults.stateful.specs import LOCK, Operation, Spec, assign, call, conditions, queue, semaphore, within


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Iterator[object]:
    """Yield `play(spec, (thread, operation), ...)`, which compares both sides after each step."""
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    comparisons = []

    def run(spec: Spec, *steps: tuple[int, Operation]) -> Comparison:
        comparison = Comparison(2, 2, spec.make, spec.reads)
        comparisons.append(comparison)
        for thread, (text, work) in steps:
            comparison.step(thread, text, work)
        return comparison

    yield run
    for comparison in comparisons:
        comparison.end()


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
def test_queue_checks_shutdown_before_timeout_argument(play, kind):
    """The result is ShutDown rather than ValueError, except for get() while items remain."""
    play(
        queue(kind, 1),
        (0, call("it", "put", 1)),
        (0, call("it", "shutdown")),
        (1, call("it", "put", 2, timeout=-1)),
        (1, call("it", "get", timeout=-1)),
        (1, call("it", "get")),
        (1, call("it", "get", timeout=-1)),
    )


def test_negative_put_timeout_is_checked_against_current_maxsize(play):
    """Another process has set or removed the queue's bound."""
    play(
        queue("Queue", 0),
        (0, assign("it", "maxsize", 3)),
        (1, call("it", "put", 1, timeout=-1)),
        (1, assign("it", "maxsize", 0)),
        (0, call("it", "put", 1, timeout=-1)),
    )


@pytest.fixture
def private(monkeypatch: pytest.MonkeyPatch) -> Iterator[object]:
    """Yield `private(spec)`, which starts a comparison of three threads on an object that is still private.

    With two processes, the second thread is in the other process.
    """
    monkeypatch.setenv("DTHREADING_NAMING", "auto")
    comparisons = []

    def begin(spec: Spec, processes: int = 1) -> SharingComparison:
        comparisons.append(SharingComparison(3, processes, spec.make, spec.reads))
        return comparisons[-1]

    yield begin
    for comparison in comparisons:
        comparison.end()


BY_COPY = 0


def test_private_lock_waiter_survives_sharing(private):
    """The lock is shared while it is held, and another process releases it."""
    comparison = private(LOCK, processes=2)
    comparison.step(0, *call("it", "acquire"))
    comparison.step(2, *call("it", "acquire"))
    comparison.share(0, BY_COPY)
    comparison.hand_over(0)
    comparison.let_them_look()
    comparison.step(1, *call("it", "release"))


def test_interrupted_waiter_of_private_semaphore_leaves_the_others_in_order(private):
    """The first of three waiters is interrupted while no permit is free, so the second gets the next permit."""
    comparison = private(semaphore("BoundedSemaphore", 1))
    for thread in (0, 0, 1, 2):
        comparison.step(thread, *call("it", "acquire"))
    comparison.interrupt(0)
    comparison.step(0, *call("it", "release"))


def test_private_condition_waiters_survive_sharing(private):
    """So do the waiters of another condition on the same lock."""
    comparison = private(conditions("Lock"))
    comparison.step(0, *within("full", "wait"))
    comparison.step(1, *within("empty", "wait"))
    comparison.share(2, BY_COPY)
    comparison.step(2, *within("full", "notify"))
    comparison.step(2, *within("empty", "notify"))


def test_private_condition_notify_skips_timed_out_waiter(private):
    """By then the waiter is waiting for the lock."""
    comparison = private(conditions("RLock"))
    comparison.step(0, *within("full", "wait", 1))
    comparison.step(1, *within("full", "wait"))
    comparison.step(2, *call("it", "acquire"))
    comparison.pass_time(1)
    comparison.step(2, *call("full", "notify"))
    comparison.step(2, *call("it", "release"))


def test_private_semaphore_passes_on_permit_of_interrupted_waiter(private):
    """The interrupt comes just as the permit is handed over, so the next waiter gets it."""
    comparison = private(semaphore("Semaphore", 0))
    comparison.step(0, *call("it", "acquire"))
    comparison.step(1, *call("it", "acquire"))
    comparison.race_interrupt(0, 2, *call("it", "release"), on_the_way=False)


def test_task_done_before_get_survives_sharing(private):
    """The call makes no sense, but is still counted."""
    comparison = private(queue("LifoQueue", 0))
    comparison.step(0, *call("it", "put", 1))
    comparison.step(0, *call("it", "task_done"))
    comparison.share(0, BY_COPY)
    comparison.step(0, *call("it", "join"))


def test_waiter_keeps_remaining_timeout_after_sharing(private):
    """This holds even if it has waited several times because other threads were faster."""
    comparison = private(semaphore("Semaphore", 0))
    comparison.step(0, *call("it", "acquire", timeout=2.5))
    comparison.pass_time(1)
    comparison.step(2, "gives a permit and takes it again", lambda objects, _: faster(objects["it"]))
    comparison.pass_time(1)
    comparison.share(2, BY_COPY)
    comparison.pass_time(0.5)


def faster(permits):
    permits.release()
    return permits.acquire(blocking=False)
