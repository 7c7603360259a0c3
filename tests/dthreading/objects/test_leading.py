# SPDX-License-Identifier: Apache-2.0
"""`Election.leading` is a hold like a lock's."""

import asyncio
import contextlib
from datetime import timedelta
from unittest import mock

import pytest

import dthreading
from dthreading._client.session.calls import RELEASE
from dthreading.errors import Busy, LockLost
from dthreading.objects import awaited, named, replicated, reset, when, within
from dthreading.objects.class_proxy import Shared
from dthreading.objects.ready import Election
from tests.dthreading.objects.ready_helpers import group
from tests.dthreading.objects.test_session_losses import until_waiting, wait_through_loss, waiting
from tests.internals import raw_call
from tests.replicas.classes.harness import module_of

__all__ = ["group"]


@pytest.fixture
def election(group):
    return named("leader", Election)


def in_thread(election, body, **options):
    with election.leading("me", **options) as fence:
        return fence, body()


def in_task(election, body, **options):
    async def main():
        async with awaited(election).leading("me", **options) as fence:
            return fence, body()

    return asyncio.run(main())


both = pytest.mark.parametrize("lead", [in_thread, in_task])
rivals = pytest.mark.parametrize("has_block", [True, False])


@contextlib.contextmanager
def rival(election, client, has_block):
    block = election.leading("rival")
    with client:
        block.__enter__() if has_block else election.lead("rival")
    yield
    with client:
        block.__exit__(None, None, None) if has_block else election.resign()


@both
def test_block_leads_and_resigns(group, election, lead):
    assert lead(election, election.leader) == (1, ("me", 1))
    with pytest.raises(ZeroDivisionError):
        lead(election, lambda: 1 / 0)
    assert election.leader() is None
    assert wait_through_loss(group) == 1


@both
def test_change_of_a_deposed_leader_is_refused(group, election, lead):
    plan = dthreading.Dict(name="plan", by="new")

    def body():
        group.lose(group.own)
        with pytest.raises(LockLost):
            plan["by"] = "old"

    with pytest.raises(LockLost):
        lead(election, body)
    assert plan["by"] == "new"
    assert lead(election, lambda: plan.pop("by")) == (2, "new")


def test_deposed_task_is_cancelled(group, election):
    async def main():
        async with election.leading():
            group.lose(group.own)
            await asyncio.Event().wait()

    with pytest.raises(LockLost):
        asyncio.run(main())


def test_end_of_a_lost_block_leaves_the_next_thread_leading(group, election):
    done = dthreading.Event(name="done")
    with contextlib.suppress(LockLost), election.leading("old"):
        group.lose(group.own)
        successor = waiting(group, lambda: in_thread(election, done.wait))
    assert election.leader() == ("me", 2)
    done.set()
    assert successor.result() == (2, True)


@both
@rivals
def test_standby_outlasts_lost_sessions(group, election, lead, has_block):
    with rival(election, group.client(), has_block):
        standby = waiting(group, lambda: lead(election, election.leader))
        for _ in range(2):
            group.lose(group.own)
            until_waiting(group, standby)
    assert standby.result() == (2, ("me", 2))


@both
@rivals
@pytest.mark.parametrize("timeout", [0, timedelta(milliseconds=10)])
@pytest.mark.parametrize("is_same_process", [True, False])
def test_timeout_raises_busy_and_changes_nothing(group, election, lead, has_block, timeout, is_same_process):
    with rival(election, contextlib.nullcontext() if is_same_process else group.client(), has_block):
        with pytest.raises(Busy, match="leadership of 'leader'"):
            lead(election, pytest.fail, timeout=timeout)
        assert election.leader() == ("rival", 1)
    assert lead(election, election.leader, timeout=60) == (2, ("me", 2))


def test_misuse_is_refused(election):
    with pytest.raises(ValueError, match="timeout"):
        election.leading(timeout=-1)
    with pytest.raises(TypeError, match="takes a timeout itself"):
        within(1, election.leading)
    with pytest.raises(TypeError, match="`with` statement"):
        bool(election.leading())


@replicated
class Counted(Election):
    resignations = 0

    def resign(self, count=1):
        self.resignations += count
        super().resign()


@pytest.mark.parametrize("cls", [Election, Counted])
def test_fence_rises_after_a_reset(group, cls):
    election, fences = named("leader", cls), []
    for _ in range(3):
        for _ in range(10):
            fences.append(election.lead())
            election.resign()
        reset(election)
    assert fences[:3] == [1, 2, 3]
    assert fences == sorted(set(fences))
    fence, leader = in_thread(election, election.leader)
    assert leader == ("me", fence)
    assert named("another", cls).lead() == 1


@both
def test_lost_leadership_is_reported_without_fence_or_traceback(group, election, lead, caplog):
    with pytest.raises(LockLost, match="the leadership of 'leader'") as raised:
        lead(election, lambda: group.lose(group.own))
    with pytest.raises(ZeroDivisionError):
        lead(election, lambda: group.lose(group.own) or 1 / 0)
    assert "the leadership of 'leader'" in caplog.text
    assert "with fence" not in f"{raised.value} {caplog.text}"
    assert not any(record.exc_info for record in caplog.records)


@both
def test_block_calls_the_override_of_a_subclass(group, lead):
    election = named("leader", Counted)
    lead(election, election.leader)
    assert election.resignations == 1


@both
def test_block_resigns_after_a_plain_term_that_an_override_has_ended(group, lead):
    election = named("leader", Counted)
    election.lead()
    election.resign()
    lead(election, election.leader)
    assert election.leader() is None


@replicated
class Titled(Election):
    @when(lambda self: not self._who)
    def lead(self, name=None):
        return super().lead(name.title())


@both
@pytest.mark.parametrize("timeout", [0, 0.01])
def test_attempt_that_times_out_leaves_its_process_leading(group, lead, timeout):
    election = named("leader", Titled)
    election.lead("plain")
    with pytest.raises(Busy):
        lead(election, pytest.fail, timeout=timeout)
    assert election.leader() == ("Plain", 1)


def test_cancelled_attempt_leaves_its_process_leading(group):
    election = named("leader", Titled)
    election.lead("plain")

    async def main():
        task = asyncio.create_task(election.leading("me").__aenter__())
        await asyncio.to_thread(until_waiting, group, task)
        task.cancel()
        await task

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    assert election.leader() == ("Plain", 1)


@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError])
@pytest.mark.parametrize("leads", [False, True])
def test_interrupted_attempt_gives_up_only_its_own_leadership(election, error, leads):
    if leads:
        election.lead("plain")
    with mock.patch.object(Shared, "_shared_finish", side_effect=[error, None]), pytest.raises(error) as raised:
        in_thread(election, pytest.fail, timeout=0)
    assert raised.type is error
    assert election.leader() == (("plain", 1) if leads else None)


@both
def test_block_whose_lock_was_taken_away_leads_until_its_end(group, election, lead):
    seen = []

    def body():
        lock = dthreading.Lock(name="leader (leading)")
        raw_call(lock, "release", (None,), RELEASE)  # as an operator does, on the holder's behalf
        attempt = waiting(group, lambda: in_thread(election, list, timeout=0))
        seen.extend([type(attempt.exception()), election.leader()])

    with pytest.raises(RuntimeError):
        lead(election, body)
    assert seen == [Busy, ("me", 1)]
    assert lead(election, election.leader, timeout=0) == (2, ("me", 2))


@pytest.mark.parametrize(
    ("bases", "body", "use"),
    [
        ("Election", "def leading(self): return 7", "x.leading()"),
        ("Election", "leading = 7", "x.leading"),
        ("Election", "def __init__(self): self.leading = 7", "x.leading"),
        ("Election", "def __init__(self): setattr(self, 'lead' + 'ing', 7)", "x.leading"),
        ("Election, Mixin", "pass", "x.leading()"),
    ],
)
def test_subclass_keeps_its_own_leading(group, bases, body, use, tmp_path):
    text = "from dthreading.objects.ready import Election\nclass Mixin:\n def leading(self): return 7\n"
    module = module_of(f"{text}class Mine({bases}):\n {body}\ndef use(x): return {use}", tmp_path)
    assert module.use(named("mine", replicated(module.Mine))) == 7
