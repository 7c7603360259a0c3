# SPDX-License-Identifier: Apache-2.0
"""A kept lock whose service thread is late: its threads do not rely on that one."""

from __future__ import annotations

import _thread
from collections import deque

from dthreading.config import Settings
from dthreading.connection.client import Client
from dthreading.primitives.holds import Hold, Holds
from dthreading.primitives.lifetimes import Leash
from dthreading.primitives.local import LocalLock
from dthreading.session import ClientSession, Target
from dthreading.wire.messages import Lifetime, Opened, Reply, Status

FENCE, SESSION, THREAD = 7, 3, 1


def test_a_thread_sees_the_end_of_the_lease_by_itself() -> None:
    """As when a stopped process goes on. Its hold is on record then, so that the release hears LockLost."""
    now = [0.0]
    client = Client(Settings(servers=("nowhere:1",)), threaded=False)
    client._clock = lambda: now[0]
    session = ClientSession(namespace="", label="", ttl_ms=10_000)
    session.connected(deque(), b"nonce", 0.0)
    session.step(Opened(b"nonce", SESSION, 10_000), 0.0)
    holds = Holds(outlives_proxies=False)
    local = LocalLock(client, session, holds, Leash(Target("", "x", "Lock", (), Lifetime.NAMED)))
    local.look(0.0)
    session.step(Reply(0, 1, Status.OK, FENCE), 0.0)
    local.release()
    turn = (THREAD, _thread.allocate_lock(), 0)
    assert local.enter(turn, True, -1)
    now[0] = 10.0
    assert not local.leave(turn)
    assert holds.of(THREAD) == Hold(FENCE, SESSION, 1)
