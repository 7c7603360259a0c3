# SPDX-License-Identifier: Apache-2.0
"""What the errors of a lost hold say, and which private objects survive the end of their maker."""

import pickle
from unittest import mock

import pytest

import dthreading
from dthreading import queue
from dthreading._client.session.calls import RELEASE
from dthreading.errors import GroupUnreachable, LockLost, ObjectGone, OutcomeUnknown

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")


@pytest.mark.parametrize(
    "make", [dthreading.Lock, dthreading.RLock, lambda name: dthreading.ReadWriteLock(name=name).reader]
)
def test_release_after_lease_names_the_lease(group, make):
    with pytest.raises(LockLost, match=r"has ended \(its lease ran out\)"), make(name="guard"):
        group.lose(group.own)


def test_release_of_lock_freed_by_other_process_names_that(lock, other):
    with pytest.raises(LockLost, match="another process has released") as raised, lock:
        other.call(lock._proxy_target, "release", (None,), RELEASE)
    assert "operator" not in str(raised.value)


@pytest.mark.parametrize("error", [OutcomeUnknown, GroupUnreachable])
def test_permit_whose_session_ends_during_release_raises_lock_lost(group, error):
    def fail(*_, **__):
        group.lose(group.own)
        raise error

    permits = dthreading.Semaphore(name="permits")
    permits.acquire()
    with mock.patch.object(group.own, "call", fail), pytest.raises(LockLost, match="its permit"):
        permits.release()
    assert permits._value == 1


@pytest.mark.parametrize("make", [dthreading.Lock, dthreading.RLock, dthreading.Semaphore])
def test_failed_release_does_not_fence_later_changes(group, make):
    guard, event = make(name="guard"), dthreading.Event(name="event")
    guard.acquire()
    with mock.patch.object(group.own, "call", side_effect=GroupUnreachable), pytest.raises(GroupUnreachable):
        guard.release()
    group.lose(group.own)
    event.set()
    assert event.is_set()


@pytest.mark.parametrize("make", [dthreading.Lock, dthreading.RLock, dthreading.Condition])
def test_unused_proxy_reports_fence_of_the_hold(make):
    with (taken := make(name="guard")):
        assert make(name="guard").fence == taken.fence is not None


def pickled_by_ended_process(group, make):
    with group.client("maker") as maker:
        pickled = pickle.dumps(make())
    maker.close()
    return pickled


@pytest.mark.parametrize(
    "make",
    [
        dthreading.Lock,
        dthreading.RLock,
        dthreading.Condition,
        dthreading.BoundedSemaphore,
        lambda: dthreading.ReadWriteLock().writer,
    ],
)
def test_pickled_private_lock_is_usable_after_its_maker(group, background, make):
    pickled = pickled_by_ended_process(group, make)
    with pickle.loads(pickled):
        assert not background(lambda: pickle.loads(pickled).acquire(False)).result()


@pytest.mark.parametrize(
    ("make", "method"),
    [(dthreading.Event, "set"), (queue.Queue, "qsize"), (lambda: dthreading.Semaphore(0), "release")],
)
def test_pickled_private_object_with_state_is_gone_after_its_maker(group, make, method):
    received = pickle.loads(pickled_by_ended_process(group, make))
    with pytest.raises(ObjectGone):
        getattr(received, method)()
