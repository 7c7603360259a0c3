# SPDX-License-Identifier: Apache-2.0
"""A plain `Election.lead()` fences its thread or task."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import dthreading.asyncio
from dthreading.errors import LockLost
from dthreading.objects import awaited, named, replicated, session_losses, when, within
from dthreading.objects.ready import Election
from tests.dthreading.objects.ready_helpers import group

__all__ = ["group"]


@replicated
class Announced(Election):
    @when(lambda self: not self._who)
    def lead(self, name=None):
        return super().lead(f"{name}!")


@pytest.fixture
def election(group):
    return named("leader", Election)


@pytest.fixture
def plan(group):
    return dthreading.Dict(name="plan")


def is_fenced(plan):
    plan_before = plan.get("count", 0)
    try:
        plan["count"] = plan_before + 1
    except LockLost as error:
        message = str(error)
    else:
        return False
    assert "the leadership of 'leader'" in message
    assert "call resign()" in message
    assert plan.get("count", 0) == plan_before
    return True


@pytest.mark.parametrize("cls", [Election, Announced])
@pytest.mark.parametrize("method", ["resign", "lead"])
def test_deposed_thread_is_fenced_until_it_resigns_or_leads(group, plan, cls, method):
    named("leader", cls).lead("me")
    assert not is_fenced(plan)
    group.lose(group.own)
    assert is_fenced(plan)
    assert is_fenced(plan)
    getattr(named("leader", cls), method)()
    assert not is_fenced(plan)
    group.lose(group.own)
    assert is_fenced(plan) is (method == "lead")


def test_other_threads_and_processes_are_not_fenced(group, election, plan):
    election.lead()
    group.lose(group.own)
    with ThreadPoolExecutor(1) as pool:
        assert not pool.submit(is_fenced, plan).result()
    with group.client():
        assert not is_fenced(plan)
        election.resign()
    assert is_fenced(plan)


def test_any_thread_may_resign(group, election, plan):
    election.lead()
    group.lose(group.own)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(election.resign).result()
    assert not is_fenced(plan)


def test_failed_attempt_frees_only_its_own_thread(group, election, plan):
    election.lead()
    group.lose(group.own)
    with group.client():
        election.lead("rival")
    with ThreadPoolExecutor(1) as pool, pytest.raises(TimeoutError):
        pool.submit(within, 0, election.lead).result()
    assert is_fenced(plan)
    for _ in range(3):
        with pytest.raises(TimeoutError):
            within(0, election.lead)
        assert not is_fenced(plan)
    assert len(session_losses._thread_terms.terms) <= 2


def test_failed_attempt_of_the_leader_leaves_its_term(group, election, plan):
    election.lead()
    with pytest.raises(TimeoutError):
        within(0, election.lead)
    group.lose(group.own)
    assert is_fenced(plan)


def test_block_replaces_a_lost_term(group, election, plan):
    election.lead()
    group.lose(group.own)
    with election.leading():
        assert not is_fenced(plan)
    group.lose(group.own)
    assert not is_fenced(plan)


@pytest.mark.parametrize("run", [lambda call: call, asyncio.ensure_future], ids=["directly", "in a task"])
def test_deposed_task_and_its_work_are_fenced(group, election, plan, run):
    async def check():
        return is_fenced(plan)

    async def leader():
        await run(awaited(election).lead("me"))
        group.lose(group.own)
        seen = [is_fenced(plan), await asyncio.create_task(check())]
        with pytest.raises(LockLost, match="resign"):
            await dthreading.asyncio.Queue(name="jobs").put(1)
        await awaited(election).resign()
        return [*seen, is_fenced(plan)]

    assert asyncio.run(leader()) == [True, True, False]


def test_other_task_is_not_fenced(group, election, plan):
    async def leader():
        await awaited(election).lead("me")

    async def main():
        await asyncio.create_task(leader())
        group.lose(group.own)
        return is_fenced(plan)

    assert not asyncio.run(main())


def test_work_of_a_lost_term_stays_fenced_while_its_task_stands_again(group, election, plan):
    async def work(go):
        await go.wait()
        return is_fenced(plan)

    async def main():
        await awaited(election).lead("me")
        working = asyncio.create_task(work(go := asyncio.Event()))
        group.lose(group.own)
        with group.client():
            election.lead("rival")
        with pytest.raises(TimeoutError):
            await within(0, awaited(election).lead)
        go.set()
        return is_fenced(plan), await working

    assert asyncio.run(main()) == (False, True)
