# SPDX-License-Identifier: Apache-2.0
"""Shared Condition on an in-process group: its lock, the fence after a wait, interrupts and predicates."""

import asyncio
import itertools
import pickle
import threading

import pytest

import dthreading
import dthreading.asyncio
from dthreading._client.holds import interrupts, lock_holds
from dthreading._client.locks import shared as locks_shared
from dthreading._client.locks import shared_condition
from dthreading._client.process.threads import thread_token
from dthreading.errors import AmbiguousName, LockLost
from dthreading.wire.messages import Lifetime
from tests.internals import hold_record, raw_read, target_of
from tests.tracing import interrupted_at

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")

OVER = pytest.mark.parametrize("over", [dthreading.Lock, dthreading.RLock])


@OVER
def test_handler_that_interrupts_a_wait_gets_a_free_lock_although_its_timeout_is_spent(over, monkeypatch):
    lock = over(name="guard")
    assert lock.fence is None
    hold_record(lock).condition_waits[thread_token()] = lock_holds.ConditionWait(None)
    monkeypatch.setattr(locks_shared, "monotonic", itertools.count().__next__)
    assert lock.acquire(timeout=0.5)


@OVER
def test_wait_returns_with_new_fence(over, background, until_waiting):
    """Others may have held the lock meanwhile, so the old fence must not be used."""
    condition = dthreading.Condition(over())
    fences = []

    def wait():
        with condition:
            fences.append(condition.fence)
            assert condition.wait() is True
            fences.append(condition.fence)

    waiter = background(wait)
    until_waiting(condition)
    with condition:
        fences.append(condition.fence)
        condition.notify()
    waiter.result()
    assert fences == sorted(set(fences))


def test_wait_restores_rlock_depth(background, until_waiting):
    """A wait releases all levels, and reacquires as many."""
    condition = dthreading.Condition()

    def wait():
        with condition, condition, condition:
            assert condition.wait()
            return condition._recursion_count()

    waiter = background(wait)
    until_waiting(condition)
    with condition:
        condition.notify()
    assert waiter.result() == 3
    assert not condition.locked()


def test_interrupted_wait_reacquires_lock(background, until_waiting, interruptible):
    """The enclosing `with` can then release it by its new fence, and no notification is lost."""
    condition = dthreading.Condition()

    def interrupt():
        until_waiting(condition)
        interruptible()

    helper = background(interrupt)
    with condition:
        before = condition.fence
        with pytest.raises(KeyboardInterrupt):
            condition.wait()
        assert condition._is_owned()
        assert condition.fence > before
    helper.result()
    assert not condition.locked()


@OVER
def test_wait_interrupted_at_any_line_leaves_lock_releasable(over):
    """Just before sending and just after the answer, an interrupt could leave the lock held for ever."""
    files = {
        module.__file__
        for module in (shared_condition, lock_holds, interrupts, locks_shared, locks_shared, locks_shared)
    }
    condition = dthreading.Condition(over(name="held"), name="interrupted")
    step = place = 1
    while place:
        condition.acquire()
        place = interrupted_at(step, lambda: condition.wait(0), files)
        assert condition.fence is not None, place
        condition.release()
        assert not condition.locked(), place
        step += 1
    assert step > 20


@OVER
def test_wait_raises_lock_lost_on_session_loss(group, over, background, until_waiting):
    """It returns only with the lock held, or with LockLost, and a release after that is LockLost too."""
    condition = dthreading.Condition(over(name="guard"), name="ready")

    def wait():
        condition.acquire()
        with pytest.raises(LockLost):
            condition.wait()
        with pytest.raises(LockLost):
            condition.release()

    waiter = background(wait)
    until_waiting(condition)
    group.lose(group.own)
    waiter.result()


def test_wait_for_returns_predicate_value():
    """As in the standard library, it returns the predicate's value rather than True, and the last value after a
    timeout.
    """
    condition = dthreading.Condition()
    with condition:
        assert condition.wait_for(lambda: "yes") == "yes"
        assert condition.wait_for(list, timeout=0.01) == []


def test_wait_for_zero_timeout_waits_once():
    """As in the standard library. Otherwise a thread that polls with timeout 0 would never release the lock."""
    condition, asked = dthreading.Condition(), []
    with condition:
        assert condition.wait_for(lambda: asked.append("is it so?"), timeout=0) is None
    assert len(asked) == 2
    with pytest.raises(RuntimeError, match="un-acquired"):
        condition.wait_for(lambda: False, timeout=-1)


def test_wait_for_timeout_starts_at_first_wait(monkeypatch):
    """As in the standard library, a slow first call of the predicate does not count against the timeout."""
    clock, waits = [0.0], []

    class Recording(dthreading.Condition):
        def wait(self, timeout=None):
            waits.append(timeout)
            clock[0] += 2

    def slow():
        clock[0] += 3

    monkeypatch.setattr(dthreading._client.locks.public, "monotonic", lambda: clock[0])
    Recording().wait_for(slow, timeout=7)
    assert waits == [7, 2]


@pytest.mark.parametrize("use", ["wait", "notify", "notify_all"])
@OVER
def test_wait_and_notify_without_lock_raise(over, use):
    """The errors are those of the standard library."""
    with pytest.raises(RuntimeError, match=f"cannot {use.partition('_')[0]} on un-acquired lock"):
        getattr(dthreading.Condition(over()), use)()


def one_waits(background, until_waiting):
    """A condition, and the one thread that waits for it."""
    condition = dthreading.Condition()

    def wait():
        with condition:
            return condition.wait()

    waiter = background(wait)
    until_waiting(condition)
    return condition, waiter


@pytest.mark.parametrize("n", [-1, 0])
def test_notify_nonpositive_count_wakes_nobody(n, background, until_waiting):
    """`notify(-1)` wakes nobody, as in the standard library; on the wire -1 means all."""
    condition, waiter = one_waits(background, until_waiting)
    with condition:
        condition.notify(n)
        assert raw_read(condition, "waiters") == 1
        condition.notify_all()
    assert waiter.result() is True


def test_notify_accepts_index_types_only(background, until_waiting):
    """`notify(True)` wakes one, as in the standard library. It is sent as an int."""
    condition, waiter = one_waits(background, until_waiting)
    with condition:
        with pytest.raises(TypeError, match="'float' object cannot be interpreted as an integer"):
            condition.notify(1.5)
        condition.notify(True)
    assert waiter.result() is True


@pytest.mark.parametrize("lock", [threading.Lock(), threading.RLock(), dthreading.Event(name="no lock"), 1])
def test_foreign_lock_type_raises(lock):
    """The replicas cannot release a lock that exists in only one process."""
    with pytest.raises(TypeError, match="distributed Condition"):
        dthreading.Condition(lock)


def test_conditions_share_one_lock(background, until_waiting):
    """As in the textbook's bounded buffer."""
    lock = dthreading.Lock(name="buffer")
    not_empty, not_full = dthreading.Condition(lock), dthreading.Condition(lock)

    def wait():
        with not_empty:
            return not_empty.wait()

    waiter = background(wait)
    until_waiting(not_empty)
    with not_full:
        assert lock.locked()
        not_full.notify_all()
        not_empty.notify()
    assert waiter.result() is True


def test_default_lock_is_named_after_condition():
    condition = dthreading.Condition(name="ready")
    assert condition._lock.name == "ready.lock"
    assert target_of(condition._lock).lifetime == Lifetime.NAMED


def test_unnamed_lock_is_named_after_condition(monkeypatch):
    """Otherwise two processes would have one condition over two locks. The unnamed lock causes no warning."""
    monkeypatch.setenv("DTHREADING_NAMING", "strict")
    condition = dthreading.Condition(dthreading.Lock(), name="ready")
    with condition:
        assert condition._lock.name == "ready.lock"


def test_used_lock_keeps_its_name(monkeypatch):
    """A lock that was used cannot become another object."""
    lock = dthreading.Lock()
    name = lock.name
    lock.locked()
    assert dthreading.Condition(lock, name="ready")._lock.name == name
    monkeypatch.setenv("DTHREADING_NAMING", "strict")
    with pytest.raises(AmbiguousName):
        [dthreading.Lock()][0].locked()


def test_same_name_with_different_lock_raises():
    """The error names both."""
    first = dthreading.Condition(dthreading.Lock(name="one"), name="ready")
    raw_read(first, "waiters")
    condition = dthreading.Condition(dthreading.Lock(name="two"), name="ready")
    with pytest.raises(dthreading.ObjectMismatch, match=r"(?s)one.*two|two.*one"), condition:
        condition.notify()


def test_pickled_condition_keeps_its_lock():
    """It carries its lock's name, as it carries its own."""
    condition = dthreading.Condition(dthreading.Lock(name="guard"), name="ready")
    copied = pickle.loads(pickle.dumps(condition))
    with condition:
        assert copied.locked()
        copied.notify()
    assert repr(copied).startswith("<Condition(<unlocked dthreading.Lock object at ")


def test_notify_all_camel_case_alias_is_deprecated():
    """notifyAll() is there and says that it is deprecated."""
    condition = dthreading.Condition()
    with condition, pytest.warns(DeprecationWarning, match="notify_all"):
        condition.notifyAll()


def noting(base, counts):
    class Noting(base):
        def notify(self, n=1):
            counts.append(n)
            super().notify(n)

    return Noting


@pytest.mark.parametrize("options", [{"name": "changed"}, {"private": True}])
def test_notify_all_calls_the_notify_of_a_subclass(options):
    counts, entered = [], threading.Semaphore(0)
    condition = noting(dthreading.Condition, counts)(**options)

    def wait():
        with condition:
            entered.release()
            condition.wait()

    waiters = [threading.Thread(target=wait) for _ in range(2)]
    for waiter in waiters:
        waiter.start()
        entered.acquire()
    with condition:
        condition.notify_all()
    for waiter in waiters:
        waiter.join()
    assert counts == [2]


@pytest.mark.parametrize("options", [{"name": "changed"}, {"private": True}])
def test_notify_all_of_coroutines_calls_the_notify_of_a_subclass(options):
    counts = []

    async def main():
        condition, entered = noting(dthreading.asyncio.Condition, counts)(**options), asyncio.Semaphore(0)

        async def wait():
            async with condition:
                entered.release()
                await condition.wait()

        async with asyncio.TaskGroup() as waiters:
            for _ in range(2):
                waiters.create_task(wait())
                await entered.acquire()
            async with condition:
                await condition.notify_all()

    asyncio.run(main())
    assert len(counts) == 1
