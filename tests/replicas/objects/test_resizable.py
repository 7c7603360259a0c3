# SPDX-License-Identifier: Apache-2.0
"""The limits of semaphores and queues on the replicas: programs that take over, `resize`, and refused handles."""

from dataclasses import replace

import pytest

from dthreading._system.modules.module_names import of_run
from dthreading.errors import ObjectMismatch
from dthreading.wire.messages import Attach, Lifetime
from replicas.machine.core import Machine
from replicas.objects.given_arguments import SEEN_MAX
from replicas.objects.resizable import is_unnamed
from tests.replicas.machine.harness import Bench, Client, Handle, bench_of

SEMAPHORES = pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])


def restart(bench: Bench) -> None:
    snapshot = bench.machine.dump()
    bench.machine = Machine.restore([snapshot])
    assert bench.machine.dump() == snapshot


def acquire_all(handle: Handle) -> int:
    return sum(handle.acquire(False) for _ in range(20))


@SEMAPHORES
def test_refused_handle_takes_over_when_old_users_are_gone_at_version_11(kind: str) -> None:
    bench = bench_of(11)
    ann, bob = bench.open(), bench.open()
    old, new = ann.attach(kind, "s", 2), bob.attach(kind, "s", 4)
    assert old.acquire(False)
    with pytest.raises(ObjectMismatch, match="when no process uses the old one"):
        new.acquire(False)
    restart(bench)
    old.detach()
    assert acquire_all(new) == 3
    ann.close()
    assert acquire_all(new) == 1
    with pytest.raises(ObjectMismatch):
        bench.open().attach(kind, "s", 2).value()


def test_refused_handle_of_other_kind_tries_again(ann: Client, bob: Client) -> None:
    ann.attach("Barrier", "b", 2)
    new = bob.attach("Event", "b")
    with pytest.raises(ObjectMismatch):
        new.is_set()
    ann.close()
    assert new.is_set() is False


@SEMAPHORES
def test_unnamed_semaphore_changes_at_once_at_version_11(kind: str) -> None:
    bench = bench_of(11)
    ann, bob = bench.open(), bench.open()
    old = ann.attach(kind, "s", 1, lifetime=Lifetime.AUTOMATIC)
    assert old.acquire(True)
    waiting = old.parked("acquire", True)
    new = bob.attach(kind, "s", 3, lifetime=Lifetime.AUTOMATIC)
    assert waiting.outcome() is True
    assert acquire_all(new) == 1


def test_unnamed_semaphore_changes_while_it_is_kept(bench: Bench, ann: Client, bob: Client) -> None:
    old = ann.attach("Semaphore", "s", 3, lifetime=Lifetime.AUTOMATIC)
    assert old.keep(7) == 7
    waiting = bob.attach("Semaphore", "s", 4, lifetime=Lifetime.AUTOMATIC).parked("acquire", True)
    lowered = bob.attach("Semaphore", "s", 2, lifetime=Lifetime.AUTOMATIC)
    restart(bench)
    old.give_back(7, 2)
    assert waiting.waits
    old.release(1)
    assert waiting.outcome() is True
    assert lowered.value() == 0


@SEMAPHORES
def test_lowered_limit_admits_nobody_until_enough_have_released(bench: Bench, ann: Client, kind: str) -> None:
    semaphore = ann.attach(kind, "s", 3)
    assert acquire_all(semaphore) == 3
    semaphore.resize(1)
    restart(bench)
    assert (semaphore.value(), acquire_all(semaphore)) == (0, 0)
    waiting = semaphore.parked("acquire", True)
    semaphore.release(2)
    assert waiting.waits
    semaphore.release(1)
    assert waiting.outcome() is True


def test_bound_follows_resize(ann: Client) -> None:
    semaphore = ann.attach("BoundedSemaphore", "s", 3)
    semaphore.resize(1)
    with pytest.raises(ValueError, match="too many"):
        semaphore.release(1)


def test_resized_limit_outlasts_its_users_and_both_values_are_accepted(bench: Bench, ann: Client, bob: Client) -> None:
    ann.attach("Semaphore", "s", 2).resize(5)
    ann.close()
    restart(bench)
    assert [bob.attach("Semaphore", "s", value).value() for value in (2, 5, 2)] == [5, 5, 5]
    assert bob.attach("Semaphore", "s", 3).value() == 3


def test_resized_semaphore_is_not_kept(ann: Client) -> None:
    semaphore = ann.attach("Semaphore", "s", 3)
    semaphore.resize(1)
    assert semaphore.keep(7) is False


@pytest.mark.parametrize("value", [0, 3])
def test_negative_value_changes_nothing(bench: Bench, ann: Client, value: int) -> None:
    semaphore = ann.attach("Semaphore", "s", value, lifetime=Lifetime.AUTOMATIC)
    with pytest.raises(ValueError, match=">= 0"):
        semaphore.resize(-1)
    with pytest.raises(ValueError, match=">= 0"):
        ann.attach("Semaphore", "s", -1, lifetime=Lifetime.AUTOMATIC).value()
    assert (semaphore.value(), bench.object("s").is_counter) == (value, value == 0)


def test_accepted_limits_are_bounded(bench: Bench, ann: Client) -> None:
    semaphore = ann.attach("Semaphore", "s", 1)
    for value in range(2 * SEEN_MAX):
        semaphore.resize(value)
    assert len(bench.object("s").resized) == SEEN_MAX


@pytest.mark.parametrize("kind", ["Queue", "LifoQueue", "PriorityQueue"])
def test_queue_keeps_its_items_under_new_maxsize(bench: Bench, ann: Client, bob: Client, kind: str) -> None:
    ann.attach(kind, "q", 1, False).put(False, b"a")
    ann.close()
    with pytest.raises(ObjectMismatch):
        bob.attach(kind, "q", 2, True).qsize()
    new = bob.attach(kind, "q", 2, False)
    new.put(False, b"b")
    waiting = new.parked("put", True, b"c")
    new.resize(3)
    assert not waiting.waits
    restart(bench)
    assert bob.attach(kind, "q", 3, False).state()[:2] == (3, 3)


def test_limit_is_fixed_below_machine_version_4(bench: Bench, ann: Client, bob: Client) -> None:
    bench.machine.limits = replace(bench.machine.limits, machine_version=3)
    ann.attach("Semaphore", "s", 2, lifetime=Lifetime.AUTOMATIC)
    new = bob.attach("Semaphore", "s", 4, lifetime=Lifetime.AUTOMATIC)
    ann.close()
    with pytest.raises(ObjectMismatch, match=r"not a Semaphore\(4\)$"):
        new.value()


def test_named_object_of_test_run_does_not_count_as_unnamed() -> None:
    project = of_run("/shop", "17")
    wanted = Attach(1, 1, project, "s", "Semaphore", (1,), Lifetime.AUTOMATIC, create=True)
    assert not is_unnamed(wanted)
    assert is_unnamed(wanted._replace(namespace=f"{project}: /shop/app.py"))


@pytest.mark.parametrize("is_restarted", [False, True])
def test_empty_queue_is_dropped_after_a_program_has_given_it_a_new_maxsize(
    bench: Bench, ann: Client, bob: Client, is_restarted: bool
) -> None:
    """Release 0.3.0 has dropped it, and the numbers of the later objects in its logs depend on that."""
    ann.attach("Queue", "q", 1, False).put(False, b"a")
    ann.close()
    queue = bob.attach("Queue", "q", 2, False)
    queue.get(False)
    queue.task_done()
    if is_restarted:
        restart(bench)
    queue.detach()
    assert bench.object("q") is None


def test_operator_attaches_without_arguments_to_a_semaphore_in_use(bench: Bench, ann: Client) -> None:
    semaphore = ann.attach("Semaphore", "s", 2)
    bench.open().attach("Semaphore", "s").resize(3)
    assert acquire_all(semaphore) == 3


@pytest.mark.parametrize(("first", "second", "returned"), [(0, 1, 1), (1, 0, 0)])
def test_unused_semaphore_is_a_counter_by_its_new_value(bench: Bench, first: int, second: int, returned: int) -> None:
    """Only the permits of one that is no counter return when their holder dies."""
    old, new = (bench.open().attach("Semaphore", "s", value, lifetime=Lifetime.AUTOMATIC) for value in (first, second))
    assert bench.object("s").is_counter == (not second)
    if not second:
        new.release(1)
    assert new.acquire(False)
    bench.expire(new.client)
    assert old.value() == returned


def test_limit_that_was_taken_over_replaces_those_of_earlier_resizes_at_version_11() -> None:
    bench = bench_of(11)
    ann, bob = bench.open(), bench.open()
    ann.attach("Semaphore", "s", 2).resize(5)
    ann.close()
    new = bob.attach("Semaphore", "s", 3)
    restart(bench)
    assert acquire_all(new) == 3
    with pytest.raises(ObjectMismatch):
        bob.attach("Semaphore", "s", 5).value()


def test_limit_of_another_type_is_refused(ann: Client) -> None:
    semaphore = ann.attach("Semaphore", "s", 2, lifetime=Lifetime.AUTOMATIC)
    with pytest.raises(TypeError, match="initial value"):
        ann.attach("Semaphore", "s", "3", lifetime=Lifetime.AUTOMATIC).value()
    assert semaphore.value() == 2


def test_object_in_quarantine_keeps_its_limit(bench: Bench, ann: Client, bob: Client) -> None:
    ann.attach("Semaphore", "s", 2, lifetime=Lifetime.AUTOMATIC)
    bench.mark_broken("s")
    bob.attach("Semaphore", "s", 3, lifetime=Lifetime.AUTOMATIC)
    assert bench.object("s").arguments == (2,)


def test_counter_with_produced_permits_stays_one_under_a_new_value(bench: Bench, ann: Client, bob: Client) -> None:
    """What a consumer has taken must not come back when it ends."""
    ann.attach("Semaphore", "s", 0).release(2)
    ann.close()
    assert acquire_all(bob.attach("Semaphore", "s", 1)) == 3
    bob.close()
    assert bench.open().attach("Semaphore", "s", 1).value() == 0
