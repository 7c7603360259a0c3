# SPDX-License-Identifier: Apache-2.0
"""The record of a lock's holds in this process."""

import itertools
import sys

import pytest

from dthreading._client.holds import async_grants
from dthreading._client.holds.grants import HeldGrant
from dthreading._client.holds.lock_holds import LockHolds
from dthreading._client.holds.records import nonempty_records
from tests.system.situations.interrupts import Interrupt

# Threads get positive tokens, so these holds fence no real thread.
FIRST, SECOND, THIRD = -1, -2, -3


@pytest.fixture
def holds(group):
    record = LockHolds(outlives_proxies=True)
    yield record
    record.forget_all()


@pytest.fixture
def session(lock, group):
    lock.locked()
    return group.own.session


def test_of_anybody_prefers_own_hold_to_the_latest(holds, session):
    lost, latest = HeldGrant(FIRST, None, session, 1), HeldGrant(SECOND, None, session, 2)
    holds.note(latest)
    holds.note(lost)
    assert [holds.of_anybody(thread) for thread in (FIRST, THIRD)] == [lost, latest]
    assert holds.of(THIRD) is None


def test_record_outlives_proxies_until_last_hold_is_forgotten(holds, session):
    first, second = HeldGrant(FIRST, None, session, 1), HeldGrant(SECOND, None, session, 2)
    holds.note(first)
    holds.note(second)
    holds.forget(first)
    assert (holds.of(FIRST), holds.has(session), holds in nonempty_records) == (None, True, True)
    holds.forget(second)
    assert (holds.has(session), holds in nonempty_records) == (False, False)


def test_hold_whose_release_failed_stays_on_record_but_does_not_fence(holds, session):
    holds.note(hold := HeldGrant(FIRST, None, session, 1))
    assert holds.fences(FIRST, session)
    assert not holds.fences(FIRST, session + 1)
    holds.note_failed_release(hold)
    assert (holds.fences(FIRST, session), holds.of(FIRST).fence) == (False, 1)


@pytest.mark.parametrize("forker", [FIRST, SECOND])
def test_leave_to_parent_drops_holds_and_remembers_whether_forker_held(holds, session, forker):
    holds.note(HeldGrant(FIRST, None, session, 1))
    holds.leave_to_parent(forker)
    assert (holds.of(FIRST), holds.inherited, holds.forker_held) == (None, True, forker == FIRST)


def test_fence_is_0_for_a_thread_whose_hold_has_just_ended():
    assert LockHolds(outlives_proxies=False).fence_of(1) == 0


def test_new_hold_replaces_the_lost_one_of_the_same_side(holds, session):
    writer = HeldGrant(FIRST, None, session, 1, writes=True)
    lost, reader = HeldGrant(FIRST, None, session, 2), HeldGrant(FIRST, None, session, 3)
    for hold in (writer, lost, reader):
        holds.note(hold)
    assert holds.all_of(FIRST) == [writer, reader]


def test_no_hold_is_dropped_however_many_tasks_read(holds, session, monkeypatch):
    monkeypatch.setattr(async_grants, "GRANTS_MAX", 2)
    for fence, holder in enumerate((FIRST, SECOND, THIRD), start=1):
        holds.note(HeldGrant(holder, None, session, fence))
    assert len(holds.every_hold()) == 3


@pytest.mark.skipif(sys.platform == "win32", reason="the interrupt is SIGUSR1, which Windows lacks")
def test_signal_handler_never_runs_under_the_mutex(holds, session):
    """It may wait for the lock, whose holder needs the mutex to release it."""
    hold = HeldGrant(FIRST, None, session, 1)

    def use(_):
        holds.note(hold)
        holds.note(hold._replace(fence=2))
        holds.note_failed_release(holds.of_anybody(SECOND))
        holds.forget(holds.of(FIRST))
        holds.take_handover(iter([hold]))

    is_owned = []

    class Probe(Interrupt):
        def _raise(self, *_):
            is_owned.append(holds._updating._is_owned())

    for step in itertools.count(1):
        holds.forget_all()
        probe = Probe(KeyboardInterrupt, step, explored=set())
        probe.call(use, None)
        if probe.left > 0:
            break
    assert len(is_owned) > 20
    assert not any(is_owned)
