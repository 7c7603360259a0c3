# SPDX-License-Identifier: Apache-2.0
"""The record of what each task has acquired, and which grant a release means."""

import asyncio

import pytest

from dthreading._client.process.thread_ids import thread_token
from dthreading._client.proxies.process_records import outliving
from dthreading.asyncio import task_holds
from dthreading.asyncio.task_holds import Grants, HoldingTask, TaskGrant, acting_as, new_ticket, releaser, task_token

OURS, THEIRS, THIRD = -1, -2, -3
OLD, NEW = 1, 2


@pytest.fixture
def grants(monkeypatch):
    monkeypatch.setattr(task_holds, "is_own", lambda _: True)
    record = Grants(outlives_proxies=True)
    yield record
    record.forget_all()


def note(grants, task, session=NEW):
    grants.note(grant := TaskGrant(task, new_ticket(), session))
    return grant


async def test_task_token_is_stable_and_differs_between_tasks():
    async def token():
        return task_token()

    assert task_token() == await token()
    assert len({task_token(), await asyncio.create_task(token()), thread_token()}) == 3


def test_task_token_outside_a_task_is_the_threads():
    assert task_token() == thread_token()


def test_give_back_takes_own_grants_of_latest_session_first(grants):
    theirs, lost, first, second = note(grants, THEIRS), note(grants, OURS, OLD), note(grants, OURS), note(grants, OURS)
    assert grants.releasable(OURS, 3) == [first, second, lost]
    assert [grants.give_back(OURS) for _ in range(5)] == [first, second, lost, theirs, None]


def test_give_back_in_given_session_takes_no_other_grant(grants):
    lost, _ = note(grants, OURS, OLD), note(grants, OURS)
    assert [grants.give_back(OURS, OLD) for _ in range(2)] == [lost, None]
    assert (grants.is_held_by(OURS, OLD), grants.is_held_by(OURS, NEW)) == (False, True)


def test_latest_prefers_own_grant(grants):
    ours, theirs = note(grants, OURS, OLD), note(grants, THEIRS)
    assert [grants.latest(OURS), grants.latest(THIRD), grants.latest(THIRD, OLD)] == [ours, theirs, ours]
    assert [grants.session_of(task) for task in (OURS, THIRD)] == [OLD, 0]


def test_oldest_grant_is_dropped_at_limit(grants, monkeypatch):
    monkeypatch.setattr(task_holds, "GRANTS_MAX", 2)
    _, *newest = (note(grants, OURS) for _ in range(3))
    assert grants.takers(NEW) == {grant.token: 1 for grant in newest}


def test_record_outlives_proxies_while_it_has_grants(grants):
    grant = note(grants, OURS)
    assert (grants.has(NEW), grants in outliving) == (True, True)
    for _ in range(2):
        grants.forget(grant)
    assert (grants.has(NEW), grants in outliving) == (False, False)


def test_forking_thread_releases_no_grant_of_childs_tasks(grants):
    note(grants, OURS)
    grants.leave_to_parent(0)
    of_child = note(grants, THEIRS)
    assert grants.give_back(thread_token()) is None
    assert grants.give_back(THIRD) == of_child


def test_acting_as_applies_to_one_object_during_one_call(grants):
    holder, own, another = HoldingTask(THEIRS, OLD), HoldingTask(task_token()), Grants(outlives_proxies=False)
    assert acting_as(grants, holder, lambda: (releaser(grants), releaser(another))) == (holder, own)
    assert releaser(grants) == own
