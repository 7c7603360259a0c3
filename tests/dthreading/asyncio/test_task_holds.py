# SPDX-License-Identifier: Apache-2.0
"""The record of what each task has acquired, and which grant a release means."""

import asyncio
import itertools

import pytest

from dthreading._client.holds import async_grants
from dthreading._client.holds import grants as grants_module
from dthreading._client.holds.async_grants import (
    NO_SESSION,
    HoldingTask,
    TaskGrants,
    acting_as,
    new_ticket,
    releaser,
    task_token,
)
from dthreading._client.holds.grants import HeldGrant
from dthreading._client.holds.records import nonempty_records
from dthreading._client.holds.releases import ReleaseGuard
from dthreading._client.process.threads import thread_token
from tests.system.situations.interrupts import Interrupt

OURS, THEIRS, THIRD = -1, -2, -3
OLD, NEW = 1, 2


@pytest.fixture
def grants(monkeypatch):
    monkeypatch.setattr(grants_module, "is_own", lambda _: True)
    record = TaskGrants(outlives_proxies=True)
    yield record
    record.forget_all()


def note(grants, task, session=NEW):
    grants.note(grant := HeldGrant(task, new_ticket(), session))
    return grant


def give_back(grants, task, session=NO_SESSION):
    grants.remove(task, 1, removed := [], session)
    return removed[0][0] if removed else None


async def test_task_token_is_stable_and_differs_between_tasks():
    async def token():
        return task_token()

    assert task_token() == await token()
    assert len({task_token(), await asyncio.create_task(token()), thread_token()}) == 3


def test_task_token_outside_a_task_is_the_threads():
    assert task_token() == thread_token()


def test_give_back_takes_own_grants_of_latest_session_first(grants):
    theirs, lost, first, second = note(grants, THEIRS), note(grants, OURS, OLD), note(grants, OURS), note(grants, OURS)
    assert [give_back(grants, OURS) for _ in range(5)] == [first, second, lost, theirs, None]


def test_give_back_in_given_session_takes_no_other_grant(grants):
    lost, _ = note(grants, OURS, OLD), note(grants, OURS)
    assert [give_back(grants, OURS, OLD) for _ in range(2)] == [lost, None]
    assert (grants.is_held_by(OURS, OLD), grants.is_held_by(OURS, NEW)) == (False, True)


def test_restored_grants_regain_their_places(grants):
    lost, first, second = note(grants, OURS, OLD), note(grants, OURS), note(grants, OURS)
    for n in (1, 2, 3):
        for task, expected in ((OURS, [first, second, lost]), (THEIRS, [lost, first, second])):
            grants.remove(OURS, n, removed := [])
            grants.restore(removed)
            grants.remove(task, 9, removed := [])
            assert [grant for grant, _ in removed] == expected
            grants.restore(removed)


def test_latest_prefers_own_grant(grants):
    ours, theirs = note(grants, OURS, OLD), note(grants, THEIRS)
    assert [grants.hold_for(OURS), grants.hold_for(THIRD), grants.hold_for(THIRD, OLD)] == [ours, theirs, ours]
    assert [grants.session_of(task) for task in (OURS, THIRD)] == [OLD, 0]


def test_oldest_grant_is_dropped_at_limit(grants, monkeypatch):
    monkeypatch.setattr(async_grants, "GRANTS_MAX", 2)
    _, *newest = (note(grants, OURS) for _ in range(3))
    assert grants.takers(NEW) == {grant.token: 1 for grant in newest}


def test_record_outlives_proxies_while_it_has_grants(grants):
    grant = note(grants, OURS)
    assert (grants.has(NEW), grants in nonempty_records) == (True, True)
    for _ in range(2):
        grants.forget(grant)
    assert (grants.has(NEW), grants in nonempty_records) == (False, False)


def test_forking_thread_releases_no_grant_of_childs_tasks(grants):
    note(grants, OURS)
    grants.leave_to_parent(0)
    of_child = note(grants, THEIRS)
    assert give_back(grants, thread_token()) is None
    assert give_back(grants, THIRD) == of_child


def test_acting_as_applies_to_one_object_during_one_call(grants):
    holder, own, another = HoldingTask(THEIRS, OLD), HoldingTask(task_token()), TaskGrants(outlives_proxies=False)
    assert acting_as(grants, holder, lambda: (releaser(grants), releaser(another))) == (holder, own)
    assert releaser(grants) == own


@pytest.mark.parametrize("n", [1, 3])
def test_interrupted_release_takes_its_own_permits_off_the_record_or_none(grants, n):
    def release(record):
        with ReleaseGuard(record, OURS, n) as parts:
            parts[0].on_sent()

    for step in itertools.count(1):
        grants.forget_all()
        grants.note(HeldGrant(OURS, new_ticket(), NEW), 3)
        interrupt = Interrupt(KeyboardInterrupt, step, explored=set())
        interrupt.call(release, grants)
        if interrupt.left > 0:
            break
        assert grants.count(NEW) == grants.count(NEW, OURS) in {3, 3 - n}, str(interrupt)
    assert step > 1
