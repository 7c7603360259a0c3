# SPDX-License-Identifier: Apache-2.0
"""`Condition.wait_for` goes on in the next session, unless something else was lost too. `wait` never does."""

import contextlib
import gc
import itertools
from unittest import mock

import pytest

import dthreading
from dthreading._client.holds import caller_holds, records
from dthreading._client.locks import shared_condition
from dthreading.errors import Deadlock, LockLost
from dthreading.objects import named
from dthreading.objects.ready import Election
from dthreading.queue import Queue
from dthreading.testing import local
from tests.call_helpers import until
from tests.internals import raw_read
from tests.system.situations.interrupts import Interrupt

pytestmark = pytest.mark.usefixtures("_quiet_names")


@pytest.fixture
def condition(group):
    return dthreading.Condition(name="changed")


@contextlib.contextmanager
def losing_first_wait(group, before_loss=lambda: None):
    """Ends the session once the first `Condition.wait` is parked. Gives a predicate that is true from then on."""
    wait, lost = group.own._wait, []

    def lose_and_wait(call, deadline):
        if call.operation == "wait" and not lost:
            lost.append(call)
            group.catch_up()
            before_loss()
            group.lose(group.own)
        return wait(call, deadline)

    with mock.patch.object(group.own, "_wait", lose_and_wait):
        yield lambda: bool(lost)


def acquire_as(client, condition):
    with client:
        condition.acquire()


@pytest.mark.parametrize("timeout", [None, 600])
@pytest.mark.parametrize(("over", "depth"), [(dthreading.Lock, 1), (dthreading.RLock, 1), (dthreading.RLock, 3)])
def test_wait_for_outlasts_sessions_at_its_depth(group, background, until_waiting, over, depth, timeout):
    condition, filled = dthreading.Condition(over(name="lock"), name="changed"), dthreading.Event(name="filled")

    def consume():
        for _ in range(depth):
            condition.acquire()
        assert condition.wait_for(filled.is_set, timeout)
        filled.clear()
        for _ in range(depth):
            assert condition.locked()
            condition.release()

    consumer = background(consume)
    until_waiting(condition)
    group.lose(group.own)
    until_waiting(condition)
    filled.set()  # without a notification, as if that had come during the outage
    group.lose(group.own)
    consumer.result()
    assert not condition.locked()


def test_wait_raises_lock_lost(group, condition):
    with losing_first_wait(group), pytest.raises(LockLost, match="wait"), condition:
        condition.wait()


@pytest.mark.parametrize("kind", [dthreading.Lock, dthreading.Semaphore])
def test_wait_for_raises_under_another_lost_hold(group, condition, kind):
    with losing_first_wait(group) as is_lost, pytest.raises(LockLost, match="wait"), kind(name="outer"), condition:
        condition.wait_for(is_lost)
    assert not condition.locked()


def test_wait_for_raises_if_the_process_has_lost_a_plain_leadership(group, condition):
    named("election", Election).lead("me")
    with losing_first_wait(group) as is_lost, pytest.raises(LockLost), condition:
        condition.wait_for(is_lost)


def test_wait_for_raises_if_the_threads_item_has_returned_to_its_queue(group, condition):
    jobs = Queue(name="jobs", redeliver=True)
    jobs.put("job")
    jobs.get()
    with losing_first_wait(group) as is_lost, pytest.raises(LockLost, match="wait"), condition:
        condition.wait_for(is_lost)
    assert jobs.qsize() == 1
    with pytest.raises(LockLost):
        jobs.task_done()


@pytest.mark.parametrize("redeliver", [False, True], ids=["not redelivered", "done"])
def test_wait_for_goes_on_if_no_item_has_returned(group, condition, redeliver):
    jobs = Queue(name="jobs", redeliver=redeliver)
    jobs.put("job")
    jobs.get()
    if redeliver:
        jobs.task_done()
    with losing_first_wait(group) as is_lost, condition:
        assert condition.wait_for(is_lost)


def test_wait_for_goes_on_with_an_item_of_a_queue_that_has_replaced_one_that_redelivered():
    with local.group():
        former = Queue(name="jobs", redeliver=True)
        former.put("job")
        former.get()
        former.task_done()
    with local.group() as group:
        jobs, condition = Queue(name="jobs"), dthreading.Condition(name="changed")
        jobs.put("job")
        jobs.get()
        with losing_first_wait(group) as is_lost, condition:
            assert condition.wait_for(is_lost)


def test_wait_for_raises_if_the_lock_is_lost_while_held(group, condition):
    with pytest.raises(LockLost), condition:
        condition.wait_for(lambda: group.lose(group.own))


def test_wait_for_raises_if_its_wait_has_not_arrived(group, condition):
    """A notification just before it may then be lost too."""
    condition.acquire()
    outage = mock.patch.object(group._leader, "apply")
    outage.start()
    with losing_first_wait(group, outage.stop) as is_lost, pytest.raises(LockLost):
        condition.wait_for(is_lost)


def test_wait_for_raises_if_its_time_ends_before_it_has_the_lock(group, other, condition):
    group.own.settings = group.own.settings._replace(patience=0.01)
    taken = losing_first_wait(group, lambda: acquire_as(other, condition))
    with taken as is_lost, pytest.raises(LockLost, match="wait"), condition:
        condition.wait_for(is_lost, 0.01)
    assert condition.locked()


def test_wait_for_raises_lock_lost_if_the_lock_is_refused(group, condition):
    condition.acquire()
    refusal = mock.patch.object(dthreading.RLock._dthreading_proxy, "ask_to_acquire", side_effect=Deadlock)
    with losing_first_wait(group) as is_lost, refusal, pytest.raises(LockLost) as raised:
        condition.wait_for(is_lost)
    assert isinstance(raised.value.__cause__, Deadlock)


def test_ctrl_c_ends_the_wait_for_the_lock(group, other, condition, background, until_waiting, interruptible):
    background(lambda: (until_waiting(condition._lock), interruptible()))
    taken = losing_first_wait(group, lambda: acquire_as(other, condition))
    with taken as is_lost, pytest.raises(KeyboardInterrupt), condition:
        condition.wait_for(is_lost)
    with other:
        condition.release()
    assert condition.acquire(timeout=60)
    assert condition._recursion_count() == 1


def forget_earlier_holds():
    """Their remains add a varying number of steps to an acquire, so a count of steps would skip places."""
    records.forget_all()
    gc.collect()
    caller_holds._own.index._sweep()


@pytest.mark.slow
@pytest.mark.parametrize(("over", "depth"), [(dthreading.Lock, 1), (dthreading.RLock, 2)])
def test_interrupt_at_any_step_of_the_new_acquire_leaves_all_levels_held_or_lost(group, over, depth):
    replace_hold = shared_condition._replace_lost_hold
    outcomes = set()

    def interrupted(*arguments):
        interrupt.call(lambda _: replace_hold(*arguments), None)
        return True

    for step in itertools.count(1):
        forget_earlier_holds()
        interrupt = Interrupt(KeyboardInterrupt, step, explored={"acquire"})
        condition = dthreading.Condition(over(name=f"lock {step}"), name=f"changed {step}")
        for _ in range(depth):
            condition.acquire()
        with (
            losing_first_wait(group) as is_lost,
            mock.patch.object(shared_condition, "_replace_lost_hold", interrupted),
        ):
            condition.wait_for(is_lost)
        if interrupt.left > 0:
            break
        assert interrupt.is_discarded or interrupt.raised[0] is KeyboardInterrupt, interrupt
        is_held = condition.locked()
        outcomes.add(is_held)
        for _ in range(depth):
            with contextlib.nullcontext() if is_held else pytest.raises(LockLost):
                condition.release()
        assert not condition.locked(), interrupt
    assert outcomes == {False, True}


def test_waiter_that_a_test_leaves_behind_does_not_reach_the_next_group(group, background):
    with local.group():
        condition = dthreading.Condition(name="changed")
        waiter = background(lambda: condition.acquire() and condition.wait_for(bool))
        until(lambda: raw_read(condition, "waiters"))
    with pytest.raises(LockLost):
        waiter.result()
