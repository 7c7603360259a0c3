# SPDX-License-Identifier: Apache-2.0
"""A kept lock in isolation, on a fake clock: recall at each line of a thread, and a late service thread."""

from __future__ import annotations

import _thread
import itertools
from collections import deque

import pytest

from dthreading._client.calls.client import Client
from dthreading._client.primitives import kept_locks as module
from dthreading._client.primitives.kept_locks import KeptLock
from dthreading._client.process.thread_ids import thread_token
from dthreading._client.proxies.holding import fencing
from dthreading._client.proxies.holding.holds import Hold, Holds, KeptWaiter
from dthreading._client.proxies.lifetimes import Pin
from dthreading._client.session.calls import Target
from dthreading._client.session.core import ClientSession
from dthreading._client.settings.config import Settings
from dthreading.wire.messages import Lifetime, Opened, Reply, Status
from tests.tracing import calling_at

pytestmark = pytest.mark.usefixtures("_quiet_names")

FENCE, SESSION, THREAD = 7, 3, 1


def kept(now: list[float]) -> tuple[KeptLock, Holds]:
    client = Client(Settings(servers=("nowhere:1",)), threaded=False)
    client._clock = lambda: now[0]
    client._service.session = session = ClientSession(namespace="", label="", ttl_ms=10_000)
    client._service._clock = client._clock
    session.connected(deque(), b"nonce", 0.0)
    session.step(Opened(b"nonce", SESSION, 10_000), 0.0)
    holds = Holds(outlives_proxies=False)
    local = KeptLock(client, session, holds, Pin(Target("", "x", "Lock", (), Lifetime.NAMED)))
    local.step(0.0)
    session.step(Reply(0, 1, Status.OK, FENCE), 0.0)
    local.release()
    return local, holds


def test_thread_detects_lease_expiry_without_service_thread() -> None:
    """A paused process resumes. Its hold is then recorded, so that the release raises LockLost."""
    now = [0.0]
    local, holds = kept(now)
    waiter = KeptWaiter(THREAD, _thread.allocate_lock(), 0)
    assert local.enter(waiter)
    now[0] = 10.0
    assert not local.leave(waiter)
    assert holds.of(THREAD) == Hold(FENCE, SESSION, 1)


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
    fencing.note_kept(local, waiter.thread)
    assert local.leave(waiter)
    assert fencing._oldest_of_thread() is None
    assert local.enter(waiter)
    for _ in range(2):
        assert fencing._oldest_of_thread() == fencing.Held(SESSION, "")
        local.close()
    holds.forget_all()
    assert fencing._oldest_of_thread() is None
