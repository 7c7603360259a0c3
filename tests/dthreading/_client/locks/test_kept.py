# SPDX-License-Identifier: Apache-2.0
"""A kept lock in isolation, on a fake clock: recall at each line of a thread, and a late service thread."""

import _thread
import itertools
import sys
import weakref
from collections import deque
from typing import Any
from unittest.mock import Mock

import pytest

import dthreading
from dthreading._client.handles.lifetimes import Pin
from dthreading._client.holds import caller_holds, grants, thread_grants
from dthreading._client.holds.grants import Grants
from dthreading._client.holds.lock_holds import KeptWaiter, LockHolds
from dthreading._client.locks import kept as module
from dthreading._client.locks.kept import KeptLock, KeptPrimitive, KeptSemaphore
from dthreading._client.process.threads import new_token, thread_token
from dthreading._client.session.calls import Target
from dthreading._client.session.core import ClientSession
from dthreading._client.session.replies import Marker
from dthreading._client.settings.config import Settings
from dthreading._client.transport.client import Client
from dthreading.wire.messages import Alive, Lifetime, Opened, Reply, Status
from dthreading.wire.shared_memory import MARKS_FILE_BYTES as FILE_BYTES
from dthreading.wire.shared_memory import Marks
from tests.internals import implementation_of, taken_record, target_of
from tests.system.situations.interrupts import Interrupt
from tests.tracing import calling_at

pytestmark = pytest.mark.usefixtures("_quiet_names")

FENCE, SESSION, THREAD = 7, 3, 1


def open_line(
    cls: type[KeptPrimitive], record: Grants, target: Target, now: list[float], file: memoryview | None = None
) -> Any:
    client = Client(Settings(servers=("nowhere:1",)), threaded=False)
    client._clock = lambda: now[0]
    client._service.session = session = ClientSession(namespace="", label="", ttl_ms=10_000)
    client.service.clock = client.waits._clock = client._clock
    session.connected(deque(), b"nonce", 0.0)
    if file is not None:
        session.on_promise(b"nonce", lambda _: Marker(file, client._clock))
    session.step(Opened(b"nonce", SESSION, 10_000), 0.0)
    local = cls(client, session, record, Pin(target))
    local.step(0.0)
    session.step(Reply(0, 1, Status.OK, FENCE), 0.0)
    local.release()
    return local


def kept(now: list[float]) -> tuple[KeptLock, LockHolds]:
    holds = LockHolds(outlives_proxies=False)
    return open_line(KeptLock, holds, Target("", "x", "Lock", (), Lifetime.NAMED), now), holds


def test_thread_detects_lease_expiry_without_service_thread() -> None:
    """A paused process resumes. Its hold is then recorded, so that the release raises LockLost."""
    now = [0.0]
    local, holds = kept(now)
    waiter = KeptWaiter(THREAD, _thread.allocate_lock(), 0)
    assert local.enter(waiter)
    now[0] = 10.0
    assert not local.leave(waiter)
    assert holds.of(THREAD) == grants.HeldGrant(THREAD, None, SESSION, FENCE)


def test_leave_during_recall_reports_whether_group_has_hold() -> None:
    """The closing thread may have seen the holder, and be paused before it removes the holder's entry."""
    for step in itertools.count(1):
        local, holds = kept([0.0])
        waiter, left = KeptWaiter(THREAD, _thread.allocate_lock(), 0), []
        assert local.enter(waiter)
        with calling_at(step, lambda _: left.append(local.leave(waiter)), [module.__file__]):
            local.close()
        if not left:
            break
        assert left == [holds.of(THREAD) is None], step
    assert step > 5


def test_holder_is_fenced_before_and_after_recall() -> None:
    (local, holds), waiter = kept([0.0]), KeptWaiter(thread_token(), _thread.allocate_lock(), 0)
    assert local.enter(waiter)
    caller_holds.note_kept(local, waiter.thread)
    assert local.leave(waiter)
    assert caller_holds._oldest_of_thread() is None
    assert local.enter(waiter)
    for _ in range(2):
        assert caller_holds._oldest_of_thread() == caller_holds.FencingHold(SESSION, "")
        local.close()
    holds.forget_all()
    assert caller_holds._oldest_of_thread() is None


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="the interrupt is SIGUSR1, which Windows lacks")
@pytest.mark.usefixtures("group")  # an interrupted acquire may make a call to release its permit
def test_interrupted_acquire_leaves_no_lost_permit_on_record(monkeypatch: pytest.MonkeyPatch) -> None:
    """The process is paused beyond its lease just after the thread has joined the line, beside another holder."""
    monkeypatch.setattr(grants, "is_own", lambda _: True)
    semaphore = dthreading.Semaphore(2, name="x")

    def acquire_with_pause(step: int) -> Interrupt:
        now = [0.0]
        taken = thread_grants.ThreadGrants(outlives_proxies=False)
        line = open_line(KeptSemaphore, taken, target_of(semaphore), now)
        assert line.enter(KeptWaiter(new_token(), _thread.allocate_lock(), 0))

        def enter_and_pause(waiter: KeptWaiter) -> bool:
            KeptSemaphore.enter(line, waiter)
            now[0] = 10.0
            return False

        line.enter = enter_and_pause
        interrupt = Interrupt(KeyboardInterrupt, step, explored=set())
        interrupt.call(lambda line: implementation_of(semaphore)._acquire_kept(line, thread_token(), 0, True, -1), line)
        if now[0]:
            line.close()
            assert taken.takers(SESSION) == {}, str(interrupt)
            assert (taken.count(SESSION, thread_token()), taken.count(SESSION)) == (0, 1), str(interrupt)
        return interrupt

    monkeypatch.setattr(dthreading.Semaphore._dthreading_proxy, "ask_to_acquire", lambda *_: False)
    for step in itertools.count(1):
        if acquire_with_pause(step).left > 0:
            break
    assert step > 1


def test_lock_stays_attached_while_a_hold_outlasts_its_keeping() -> None:
    """`dthreading release --force` reaches only a holder that is attached."""
    local, holds = kept([0.0])
    pin = weakref.ref(local._pin)
    assert local.enter(KeptWaiter(THREAD, _thread.allocate_lock(), 0))
    local.close()
    local.step(0.0)
    assert local._pin is None, "the keeping has ended"
    assert holds.of(THREAD) is not None
    assert pin() is not None


def test_line_is_full_only_while_it_is_open_and_held() -> None:
    local, _ = kept([0.0])
    assert not local.is_full()
    assert local.enter(KeptWaiter(THREAD, _thread.allocate_lock(), 0))
    assert local.is_full()
    local.close()
    assert not local.is_full()


def test_hold_that_is_no_longer_in_the_line_must_be_released_in_the_group() -> None:
    local, _ = kept([0.0])
    waiter = KeptWaiter(THREAD, _thread.allocate_lock(), 0)
    assert local.enter(waiter)
    assert local.leave(waiter)
    assert not local.is_closed
    assert not local.leave(waiter)


@pytest.mark.usefixtures("group")
def test_hold_from_the_line_is_known_to_fence_the_changes_of_its_thread() -> None:
    local, holds = kept([0.0])
    assert implementation_of(dthreading.Lock(name="x"))._acquire_kept(local, thread_token(), 0, True, -1)
    try:
        assert holds in [hold.record for hold in caller_holds.own_holds()]
    finally:
        assert local.leave(local.holder(thread_token()))
    assert holds not in [hold.record for hold in caller_holds.own_holds()]


@pytest.mark.usefixtures("group")
def test_several_permits_come_from_the_group_although_the_semaphore_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    """The line would grant only one."""
    semaphore, line = dthreading.Semaphore(3, name="x"), Mock(is_crowded=lambda: False)
    with semaphore:
        pass
    with monkeypatch.context() as patch:
        patch.setattr(taken_record(semaphore), "kept", line)
        line.close.side_effect = patch.undo
        assert semaphore.acquire(n=2)
    assert [semaphore.acquire(False) for _ in range(2)] == [True, False]


def kept_with_marks(now: list[float]) -> tuple[KeptLock, Marks]:
    file, target = memoryview(bytearray(FILE_BYTES)), Target("", "x", "Lock", (), Lifetime.NAMED)
    return open_line(KeptLock, LockHolds(outlives_proxies=False), target, now, file), Marks(file)


def test_marks_show_whether_a_thread_is_inside() -> None:
    local, marks = kept_with_marks([0.0])
    waiter = KeptWaiter(THREAD, _thread.allocate_lock(), 0, local.free_cells.pop())
    assert marks.is_outside(local._token)
    assert local.enter(waiter)
    assert not marks.is_outside(local._token)
    assert local.leave(waiter)
    assert marks.is_outside(local._token)
    local.give_up_cells()
    assert not marks.is_outside(local._token)


def test_line_closes_after_a_pause_although_the_lease_is_renewed() -> None:
    """The embedded group may have freed the lock meanwhile."""
    now = [0.0]
    local, _ = kept_with_marks(now)
    now[0] = 30.0
    session = local._session
    session.tick(now[0])
    session.step(Alive(SESSION, session.next_beat - 1), now[0])
    assert session.runs(now[0])
    assert not local.enter(KeptWaiter(THREAD, _thread.allocate_lock(), 0))
