# SPDX-License-Identifier: Apache-2.0
"""What the errors of a lost hold say, and which private objects survive the end of their maker."""

import pickle
from unittest import mock

import pytest

import dthreading
from dthreading import asyncio, queue
from dthreading._client.session.calls import RELEASE
from dthreading.errors import GroupUnreachable, LockLost, ObjectGone, OutcomeUnknown
from tests.internals import target_of

pytestmark = pytest.mark.usefixtures("_quiet_names", "group")


@pytest.mark.parametrize(
    "make", [dthreading.Lock, dthreading.RLock, lambda name: dthreading.ReadWriteLock(name=name).reader]
)
def test_release_after_lease_names_the_lease(group, make):
    with pytest.raises(LockLost, match=r"has ended \(its lease ran out\)"), make(name="guard"):
        group.lose(group.own)


def test_release_of_lock_freed_by_other_process_names_that(lock, other):
    with pytest.raises(LockLost, match="another process has released") as raised, lock:
        other.call(target_of(lock), "release", (None,), RELEASE)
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


@pytest.mark.parametrize(
    "make",
    [dthreading.Lock, dthreading.Semaphore, lambda name: queue.Queue(name="jobs").task()],
    ids=["lock", "permit", "task"],
)
def test_end_of_a_lost_block_says_why_the_session_has_ended(group, make):
    queue.Queue(name="jobs").put(1)
    with pytest.raises(LockLost, match="its lease ran out"), make(name="guard"):
        group.lose(group.own)


@pytest.mark.parametrize(("error", "lines"), [(LockLost, 0), (OutcomeUnknown, 0), (KeyError, 1)])
@pytest.mark.parametrize("kind", ["Lock", "Semaphore", "Condition"])
@pytest.mark.parametrize("is_async", [False, True])
def test_lost_block_that_ends_with_an_error_logs_no_traceback(group, caplog, is_async, kind, error, lines):
    def in_thread():
        with getattr(dthreading, kind)(name="guard"):
            group.lose(group.own)
            raise error

    async def in_task():
        async with getattr(asyncio, kind)(name="guard"):
            group.lose(group.own)
            raise error

    with pytest.raises(error):
        asyncio.run(in_task()) if is_async else in_thread()
    assert [record.exc_info for record in caplog.records] == [None] * lines


@pytest.mark.parametrize("error", [OutcomeUnknown, GroupUnreachable])
@pytest.mark.parametrize("owned", [True, False])
def test_task_whose_permit_is_lost_during_release_gets_lock_lost_and_the_former_error(group, monkeypatch, error, owned):
    def fail(_call, on_outcome):
        group.lose(group.own)
        on_outcome(error("no answer"))

    async def main():
        async with asyncio.Semaphore(2, name="permits", owned=owned):
            monkeypatch.setattr("dthreading._client.transport.async_call.AsyncCall.run", fail)

    with pytest.raises(error) as raised:
        asyncio.run(main())
    assert isinstance(raised.value, LockLost) is owned
    assert isinstance(pickle.loads(pickle.dumps(raised.value)), error)
