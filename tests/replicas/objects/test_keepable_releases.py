# SPDX-License-Identifier: Apache-2.0
"""Only a process that holds a named lock or semaphore may release it."""

import pytest

from dthreading.wire.kinds.primitives import UNOWNED
from dthreading.wire.messages import Lifetime
from tests.replicas.machine.harness import Bench, Client, bench_of

PARENT = "host:12"


def test_named_lock_of_another_session_is_not_released(ann: Client, bob: Client) -> None:
    ann.attach("Lock", "a").acquire(True, 1)
    lock = bob.attach("Lock", "a")
    with pytest.raises(RuntimeError, match="another process holds Lock 'a'"):
        lock.release(None)
    assert lock.holder()[0] == ann.id


def test_named_lock_of_another_session_is_not_released_by_a_wait(ann: Client, bob: Client) -> None:
    ann.attach("Lock", "a").acquire(True, 1)
    lock = bob.attach("Lock", "a")
    with pytest.raises(RuntimeError, match="cannot wait on un-acquired lock"):
        bob.attach("Condition", "c", "n", "a", "Lock").wait(lock.number, 1, None)
    assert lock.holder()[0] == ann.id


def test_version_11_lets_anybody_release() -> None:
    bench = bench_of(11)
    ann, bob = bench.open(), bench.open()
    ann.attach("Lock", "a").acquire(True, 1)
    assert bob.attach("Lock", "a").release(None) is None
    slots = bob.attach("Semaphore", "s", 1)
    slots.release(1, bob.id)
    assert slots.value() == 2
    with pytest.raises(TypeError, match="release_held"):
        slots.release_held(1, "")


@pytest.mark.parametrize("kind", ["Semaphore", "BoundedSemaphore"])
@pytest.mark.parametrize("parent", ["", "host:1", "2", "st:12"])
def test_permit_of_a_stranger_is_not_released(bench: Bench, bob: Client, kind: str, parent: str) -> None:
    holder = bench.open(f"job.py {PARENT}")
    holder.attach(kind, "s", 2).acquire(True)
    slots = bob.attach(kind, "s", 2)
    with pytest.raises(ValueError, match=f"{kind} 's'.*owned=False"):
        slots.release_held(1, parent)
    assert slots.value() == 1
    bench.expire(holder)
    assert slots.value() == 2


def test_child_releases_its_own_permits_and_then_its_parents(bench: Bench, bob: Client) -> None:
    parent = bench.open(f"job.py {PARENT}")
    theirs, slots = parent.attach("Semaphore", "s", 3), bob.attach("Semaphore", "s", 3)
    for semaphore in theirs, theirs, slots:
        semaphore.acquire(True)
    with pytest.raises(ValueError, match="does not hold 4 permits"):
        slots.release_held(4, PARENT)
    slots.release_held(2, PARENT)
    assert (slots.value(), bench.object("s").taken) == (2, {parent.id: 1})


def test_parent_cannot_release_what_its_child_has_returned(bench: Bench, bob: Client) -> None:
    parent = bench.open(f"job.py {PARENT}")
    slots = parent.attach("Semaphore", "s", 1)
    slots.acquire(True)
    bob.attach("Semaphore", "s", 1).release_held(1, PARENT)
    with pytest.raises(ValueError, match="owned=False"):
        slots.release(1, parent.id)
    assert slots.value() == 1


def test_anybody_releases_a_counter(ann: Client, bob: Client) -> None:
    ann.attach("Semaphore", "s", 2).acquire_permits(True, 1, 1, UNOWNED)
    slots = bob.attach("Semaphore", "s", 2)
    slots.release_held(2, "")
    assert slots.value() == 3


@pytest.mark.parametrize("lifetime", [Lifetime.AUTOMATIC, Lifetime.PRIVATE])
def test_semaphore_without_a_name_may_be_widened(ann: Client, lifetime: int) -> None:
    slots = ann.attach("Semaphore", "s", 1, lifetime=lifetime)
    slots.acquire(True)
    slots.release(3, ann.id)
    assert slots.value() == 3
