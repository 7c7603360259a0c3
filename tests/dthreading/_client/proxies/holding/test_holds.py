# SPDX-License-Identifier: Apache-2.0
"""The record of a lock's holds in this process."""

import pytest

from dthreading._client.proxies.holding.holds import Hold, Holds
from dthreading._client.proxies.process_records import outliving

# Threads get positive tokens, so these holds fence no real thread.
FIRST, SECOND, THIRD = -1, -2, -3


@pytest.fixture
def holds(group):
    record = Holds(outlives_proxies=True)
    yield record
    record.forget_all()


@pytest.fixture
def session(lock, group):
    lock.locked()
    return group.own.session


def test_of_anybody_prefers_own_hold_to_the_latest(holds, session):
    lost, latest = Hold(1, session, 1), Hold(2, session, 1)
    holds.note(SECOND, latest)
    holds.note(FIRST, lost)
    assert [holds.of_anybody(thread) for thread in (FIRST, THIRD)] == [lost, latest]
    assert holds.of(THIRD) is None


def test_record_outlives_proxies_until_last_hold_is_forgotten(holds, session):
    first, second = Hold(1, session, 1), Hold(2, session, 1)
    holds.note(FIRST, first)
    holds.note(SECOND, second)
    holds.forget(first)
    assert (holds.of(FIRST), holds.has(session), holds in outliving) == (None, True, True)
    holds.forget(second)
    assert (holds.has(session), holds in outliving) == (False, False)


def test_hold_whose_release_failed_stays_on_record_but_does_not_fence(holds, session):
    holds.note(FIRST, hold := Hold(1, session, 1))
    assert holds.fences(FIRST, session)
    assert not holds.fences(FIRST, session + 1)
    holds.note_left(hold)
    assert (holds.fences(FIRST, session), holds.of(FIRST).fence) == (False, 1)


@pytest.mark.parametrize("forker", [FIRST, SECOND])
def test_leave_to_parent_drops_holds_and_remembers_whether_forker_held(holds, session, forker):
    holds.note(FIRST, Hold(1, session, 1))
    holds.leave_to_parent(forker)
    assert (holds.of(FIRST), holds.inherited, holds.forker_held) == (None, True, forker == FIRST)


def test_fence_is_0_for_a_thread_whose_hold_has_just_ended():
    assert Holds(outlives_proxies=False).fence_of(1) == 0
