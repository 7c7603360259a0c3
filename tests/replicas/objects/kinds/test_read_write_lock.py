# SPDX-License-Identifier: Apache-2.0
"""Replicated ReadWriteLock: cases that the simulation does not reach. The simulation tests the order of grants."""

from __future__ import annotations

import pytest

from dthreading.errors import LimitExceeded, LockLost
from replicas.objects.kinds import read_write_lock
from tests.replicas.machine.harness import client_of

READS, WRITES = False, True


def test_kind_is_unknown_in_older_machine_version() -> None:
    with pytest.raises(TypeError, match=r"^'ReadWriteLock' is no kind of object that these replicas know$"):
        client_of(2).attach("ReadWriteLock", "x").state()


def test_release_of_another_sessions_hold_raises_lock_lost() -> None:
    ann = client_of()
    fence = ann.attach("ReadWriteLock", "x").acquire(True, 1, WRITES)
    with pytest.raises(LockLost):
        ann.bench.open().attach("ReadWriteLock", "x").release(fence)


def test_holds_per_session_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_write_lock, "HOLDS_MAX", 2)
    ann = client_of()
    lock = ann.attach("ReadWriteLock", "x")
    assert lock.acquire(True, 1, READS) < lock.acquire(True, 2, READS)
    with pytest.raises(LimitExceeded, match="HOLDS_MAX"):
        lock.acquire(True, 3, READS)
    assert ann.bench.open().attach("ReadWriteLock", "x").acquire(False, 1, READS)


def test_reader_is_blocked_by_queued_writer_and_writer_by_holders() -> None:
    ann = client_of()
    lock = ann.attach("ReadWriteLock", "x")
    fences = [lock.acquire(True, thread, READS) for thread in (1, 2)]
    for thread, writes in (3, WRITES), (4, READS), (5, READS):
        lock.parked("acquire", True, thread, writes)
    known = ann.bench.object("x")

    def blockers() -> list[list[int]]:
        return [[thread for _, thread in known.blockers(waiter).threads] for waiter in known.waiting]

    assert blockers() == [[1, 2], [3], [3]]
    for fence in fences:
        lock.release(fence)
    assert blockers() == [[3], [3]]
