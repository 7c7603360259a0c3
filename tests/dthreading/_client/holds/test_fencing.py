# SPDX-License-Identifier: Apache-2.0
"""Changes under a lock or permit happen in the session of that hold, or raise LockLost."""

import contextlib
import pickle
import threading
from unittest.mock import Mock

import pytest

import dthreading
from dthreading import queue
from dthreading._client.holds import caller_holds, fencing
from dthreading.errors import LockLost, OutcomeUnknown
from dthreading.objects import named
from dthreading.objects.ready import Config
from tests.internals import target_of

pytestmark = pytest.mark.usefixtures("_quiet_names")

LOCKS = {
    "Lock": lambda: dthreading.Lock(name="guard"),
    "RLock": lambda: dthreading.RLock(name="guard"),
    "Condition": lambda: dthreading.Condition(name="guard"),
    "Semaphore": lambda: dthreading.Semaphore(2, name="guard"),
    "BoundedSemaphore": lambda: dthreading.BoundedSemaphore(2, name="guard"),
    "reader": lambda: dthreading.ReadWriteLock(name="guard").reader,
    "writer": lambda: dthreading.ReadWriteLock(name="guard").writer,
}


@pytest.fixture(params=LOCKS)
def guard(request, group):
    return LOCKS[request.param]()


@pytest.fixture
def items():
    return queue.Queue(name="items")


@contextlib.contextmanager
def lost(group, guard):
    """Runs the block under a hold that is lost."""
    guard.acquire()
    group.lose(group.own)
    yield
    with pytest.raises(LockLost):
        guard.release()


def test_change_under_valid_hold_happens(guard, items):
    with guard:
        items.put(1)
    assert items.get_nowait() == 1


def test_change_is_refused_until_lost_hold_is_released(group, guard, items):
    with lost(group, guard):
        for _ in range(2):
            with pytest.raises(LockLost, match=r"put of Queue 'items' did not happen.*'guard"):
                items.put("late")
            assert items.empty()  # opens the next session
    items.put("afterwards")
    assert items.get_nowait() == "afterwards"


def test_every_kind_of_change_is_refused(group, items):
    event, config = dthreading.Event(name="event"), named("config", Config)
    items.put(1)
    with lost(group, dthreading.Lock(name="guard")):
        for change in (event.set, items.get, items.get_nowait, items.shutdown, lambda: config.set("key", 1)):
            with pytest.raises(LockLost):
                change()
    assert (event.is_set(), items.get_nowait(), config.get("key")[0]) == (False, 1, None)


def test_giving_back_is_not_refused(group, items):
    permits, inner = dthreading.Semaphore(0, name="permits"), dthreading.Lock(name="inner")
    items.put(1)
    with lost(group, dthreading.Lock(name="guard")):
        permits.release()
        items.task_done()
        with inner:
            pass
    assert (permits._value, items.unfinished_tasks, inner.locked()) == (1, 0, False)


def test_new_lock_inside_lost_one_does_not_allow_changes(group, guard, items):
    with lost(group, guard), dthreading.Lock(name="inner"), pytest.raises(LockLost, match="'guard"):
        items.put(1)


def test_other_threads_are_not_fenced(group, guard, items, background):
    with lost(group, guard):
        background(lambda: items.put(1)).result()
    assert items.qsize() == 1


def test_waiting_put_is_not_retried_in_next_session(group, background, until_waiting):
    items = queue.Queue(1, name="items")
    items.put(0)
    worker = background(dthreading.Lock(name="guard")(lambda: items.put(1)))
    until_waiting(items, "putters")
    group.lose(group.own)
    with pytest.raises(OutcomeUnknown):
        worker.result()


def test_rlock_fences_until_its_outermost_release(group, items):
    lock = dthreading.RLock(name="guard")
    lock.acquire()
    with lost(group, lock):
        pass
    with pytest.raises(LockLost):
        items.put(1)
    with pytest.raises(LockLost):
        lock.release()
    items.put(1)


@pytest.mark.parametrize("kind", ["Lock", "Semaphore"])
def test_hold_released_by_another_thread_does_not_fence(group, items, background, kind):
    guard = LOCKS[kind]()
    guard.acquire()
    background(guard.release).result()
    group.lose(group.own)
    items.put(1)


def test_semaphore_that_begins_at_zero_does_not_fence(group, other, items):
    with other:
        dthreading.Semaphore(0, name="ready").release()
    dthreading.Semaphore(0, name="ready").acquire()
    group.lose(group.own)
    items.put(1)


def test_producer_goes_on_with_its_next_permit(group, other, items):
    """Its permits are released by the consumer, so it never releases the ones of the lost session."""
    room = dthreading.Semaphore(2, name="room")
    room.acquire()
    with other:
        dthreading.Semaphore(2, name="room", owned=False).release()
    group.lose(group.own)
    room.acquire()
    items.put(1)


def test_lock_fences_again_after_condition_wait(group, items):
    condition = dthreading.Condition(name="guard")
    with pytest.raises(LockLost, match="did not happen"), condition:  # noqa: PT012
        condition.wait(0)
        group.lose(group.own)
        items.put(1)


@pytest.mark.parametrize("make", [dthreading.RLock, lambda: dthreading.ReadWriteLock().writer])
def test_private_lock_fences_its_holder_once_another_thread_has_shared_it(late_group, background, items, make):
    guard = make()
    guard.acquire()
    background(lambda: pickle.dumps(guard)).result()
    late_group.lose(late_group.own)
    with pytest.raises(LockLost, match="did not happen"):
        items.put(1)


def test_private_object_can_be_shared_under_lost_lock(late_group):
    event = dthreading.Event()
    event.set()
    with lost(late_group, dthreading.Lock(name="guard")):
        assert pickle.loads(pickle.dumps(event)).is_set()


def test_index_drops_ended_holds_and_keeps_the_others(group, items):
    sizes = []

    def work():
        dthreading.Lock(name="guard").acquire()
        for number in range(3 * caller_holds.SWEEP_MIN):
            with dthreading.Lock(name=str(number)):
                sizes.append(sum(map(len, caller_holds._own.index.records.values())))
        group.lose(group.own)
        with contextlib.suppress(LockLost):
            items.put(1)

    worker = threading.Thread(target=work)
    worker.start()
    worker.join()
    assert max(sizes) < 2 * caller_holds.SWEEP_MIN
    assert items.empty()


def test_change_is_not_made_in_next_session_if_hold_is_lost_on_its_way(group, guard, items, monkeypatch):
    """The hold is still valid when the change begins."""
    submit = group.own._submit

    def lose_first(call):
        monkeypatch.undo()
        group.lose(group.own)
        submit(call)

    assert items.empty()
    guard.acquire()
    monkeypatch.setattr(group.own, "_submit", lose_first)
    with pytest.raises(LockLost):
        items.put("late")
    with pytest.raises(LockLost):
        guard.release()
    assert items.empty()


@pytest.mark.parametrize(
    ("kind", "group_key", "fence", "is_refused"),
    [
        pytest.param("Lock", "", 7, True, id="the forced lock"),
        pytest.param("Lock", "", 8, False, id="another hold"),
        pytest.param("Lock", "eu", 7, False, id="the same fence in another group"),
        pytest.param("Semaphore", "", 7, False, id="a permit, whose number is no fence"),
    ],
)
def test_forced_release_refuses_changes_only_under_that_hold(monkeypatch, items, kind, group_key, fence, is_refused):
    hold = caller_holds.OwnHold(Mock(kind=kind, group=group_key), f"{kind} 'guard'", fence)
    monkeypatch.setattr(fencing, "own_holds", lambda **_: [hold])
    monkeypatch.setattr(fencing, "runtime", Mock(client=lambda _: Mock(forced_fences={7})))
    with pytest.raises(LockLost, match="release --force") if is_refused else contextlib.nullcontext():
        fencing.check_not_forced(target_of(items), "put", "")
