# SPDX-License-Identifier: Apache-2.0
"""Counting permits and tasks by session and thread, so that a release names the session in which they were taken."""

import pytest

from dthreading._client.holds import grants, thread_grants
from dthreading._client.holds.grants import HeldGrant
from dthreading._client.holds.records import nonempty_records
from dthreading._client.holds.releases import ReleaseGuard
from dthreading._client.holds.thread_grants import ThreadGrants
from dthreading._client.process.threads import new_token, thread_token
from dthreading.errors import GroupUnreachable, LockLost
from tests.tracing import signalled_at

OLD, NEW = 1, 2
OTHER = -2


@pytest.fixture
def taken(monkeypatch):
    monkeypatch.setattr(grants, "is_own", lambda _: True)
    record = ThreadGrants(outlives_proxies=True)
    yield record
    record.forget_all()


def remove(taken, n):
    taken.remove(thread_token(), n, removed := [])
    return {grant.session: amount for grant, amount in removed}


def test_given_back_takes_own_latest_then_others_earliest(taken, background):
    for session in (OLD, NEW):
        taken.note(session)
        background(taken.note, session).result()
    assert [taken.count(OLD, thread_token()), taken.count(OLD)] == [1, 2]
    assert [remove(taken, 1) for _ in range(5)] == [{NEW: 1}, {OLD: 1}, {OLD: 1}, {NEW: 1}, {}]


def test_record_outlives_proxies_until_all_is_given_back(taken):
    taken.note(OLD, 2)
    remove(taken, 1)
    assert (taken.has(OLD), taken.has_own(), taken in nonempty_records) == (True, True, True)
    taken.forget_lost(thread_token(), OLD, 1)
    assert (taken.has(OLD), taken.has_own(), taken in nonempty_records) == (False, False, False)


def test_only_latest_permits_of_thread_fence(taken):
    taken.note(OLD)
    taken.note(NEW)
    assert [taken.fences(thread_token(), session) for session in (OLD, NEW)] == [False, True]


def test_takers_are_unknown_after_release_by_another_thread(taken, background):
    taken.note(NEW, 2)
    assert taken.takers(NEW) == {thread_token(): 2}
    background(remove, taken, 1).result()
    assert taken.takers(NEW) == {}


def test_disowned_permits_have_no_taker_and_do_not_fence(taken):
    taken.note(NEW)
    taken.note_unknown_takers()
    assert (taken.takers(NEW), taken.fences(thread_token(), NEW)) == ({}, False)


def test_giving_adds_unknown_permits_to_latest_session_and_sends_that_first(taken):
    taken.note(OLD)
    taken.note(NEW)
    with ReleaseGuard(taken, thread_token(), 5) as parts:
        assert [(part.session, part.amount) for part in parts] == [(NEW, 4), (OLD, 1)]


def test_failed_release_goes_back_on_record_without_fencing(taken):
    taken.note(NEW, 2)
    with pytest.raises(GroupUnreachable), ReleaseGuard(taken, thread_token(), 2):
        raise GroupUnreachable
    assert not taken.fences(thread_token(), NEW)
    assert remove(taken, 2) == {NEW: 2}


def test_permit_of_failed_release_does_not_fence_after_another_is_released(taken):
    taken.note(NEW)
    with pytest.raises(GroupUnreachable), ReleaseGuard(taken, thread_token(), 1):
        raise GroupUnreachable
    taken.note(NEW)
    assert taken.fences(thread_token(), NEW)
    remove(taken, 1)
    assert not taken.fences(thread_token(), NEW)


def test_settled_part_stays_off_the_record_after_an_interrupt(taken):
    taken.note(OLD)
    taken.note(NEW)
    giving = ReleaseGuard(taken, thread_token(), 2)

    def release_first_part():
        with giving:
            giving.settle()
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        release_first_part()
    assert (taken.has(NEW), taken.has(OLD)) == (False, True)


def test_part_that_raised_lock_lost_leaves_the_record(taken):
    taken.note(OLD)
    taken.note(NEW)
    with pytest.raises(LockLost), ReleaseGuard(taken, thread_token(), 2):
        raise LockLost
    assert (taken.has(NEW), taken.has(OLD)) == (False, True)


def test_thread_stays_fenced_if_its_permit_may_not_be_the_one_that_another_thread_has_released(taken, background):
    taken.note(NEW)
    taken.take_handover(iter([HeldGrant(OTHER, None, NEW)]))
    background(remove, taken, 1).result()
    assert taken.fences(thread_token(), NEW)
    assert taken.has_own()
    remove(taken, 1)
    taken.note(OLD)
    assert not taken.fences(thread_token(), NEW)


def test_refused_surplus_goes_back_on_record_although_it_was_sent(taken):
    taken.note(NEW)

    def release_too_many():
        with ReleaseGuard(taken, thread_token(), 2) as parts:
            parts[0].on_sent()
            raise ValueError("too many")

    with pytest.raises(ValueError, match="too many"):
        release_too_many()
    assert taken.count(NEW) == 1


def test_grants_of_ended_threads_are_merged(taken, monkeypatch):
    monkeypatch.setattr(thread_grants, "_HOLDERS_MIN", 2)
    taken._holders_max = 2
    for _ in range(20):
        taken.take_handover(iter([HeldGrant(new_token(), None, NEW)]))
        taken.note(NEW)
    assert len(taken.by_holder) < 6
    assert (taken.count(NEW), taken.takers(NEW)) == (40, {thread_token(): 20})


def test_interrupted_merge_of_ended_threads_keeps_their_amount(taken):
    step, place = 0, "somewhere"
    while place:
        step += 1
        taken.forget_all()
        taken.take_handover(iter([HeldGrant(new_token(), None, NEW)]))
        taken.note(NEW)
        place = signalled_at(step, taken._merge_ended, {thread_grants.__file__})
        assert taken.count(NEW) == 2, place
    assert step > 5
