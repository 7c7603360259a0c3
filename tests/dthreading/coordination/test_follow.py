# SPDX-License-Identifier: Apache-2.0
"""`follow` in threads and tasks, on a group inside the test's process."""

import asyncio
import contextlib
import itertools
import time

import pytest

import dthreading
import dthreading.asyncio
from dthreading.coordination import Config, Election, Members, follow, named
from dthreading.errors import GroupUnreachable, LockLost, ObjectMismatch, OutcomeUnknown
from dthreading.objects import awaited, caller, left, reads, replicated, reset
from dthreading.objects.ready import Claim, Counter, RateLimiter
from dthreading.testing import local
from replicas.classes import results
from tests.dthreading.objects.ready_helpers import Picture, group, later
from tests.dthreading.objects.test_session_losses import parked_calls, until_waiting, waiting

__all__ = ["group"]

END = "end"


def in_thread(follower):
    return next(follower, END)


def in_task(follower):
    async def main():
        return await anext(follower, END)

    return asyncio.run(main())


both = pytest.mark.parametrize("take", [in_thread, in_task])


@pytest.fixture(params=[lambda: named("it", Config), lambda: dthreading.Dict(name="it")], ids=["Config", "Dict"])
def settings(request, group):
    return request.param()


def pending(group, follower, take=in_thread):
    """Returns the future of the next state, which must not be there yet."""
    future = waiting(group, lambda: take(follower))
    assert not future.done(), future.result()
    return future


@replicated
class Gauge:
    def __init__(self):
        self.divisor, self.leavers = 1, 0

    @reads
    def share(self, *, of):
        return of // self.divisor

    @reads
    def who(self):
        return caller()

    @reads
    def now(self):
        return time.time()

    @reads
    def itself(self):
        return self

    @left
    def _gone(self, who):
        self.leavers += 1


@both
def test_follower_gives_only_changes_under_its_prefix(group, settings, take):
    follower = follow(settings, "db/")
    assert take(follower) == {}
    settings.set("db/a", 1)
    settings.set("db/a", 2)
    assert take(follower) == {"db/a": 2}
    settings.set("db/a", 2)
    settings.set("web/a", 1)
    future = pending(group, follower, take)
    settings.set("db/b", Picture("b"))
    assert future.result() == {"db/a": 2, "db/b": Picture("b")}


def test_follower_makes_no_call_while_nothing_changes(group, settings):
    follower = follow(settings)
    next(follower)
    pending(group, follower)
    calls = parked_calls(group)
    later(group, 5)
    assert parked_calls(group) == calls


@both
def test_lost_session_gives_the_same_state_again(group, settings, take):
    follower = follow(settings)
    take(follower)
    group.lose(group.own)
    assert take(follower) == {}
    future = pending(group, follower, take)
    with contextlib.suppress(LockLost), dthreading.Lock(name="of another thread"):
        group.lose(group.own)
        assert future.result() == {}


@both
def test_close_ends_the_loop_and_its_call(group, settings, take):
    follower = follow(settings)
    take(follower)
    future = pending(group, follower, take)
    follower.close()
    follower.close()
    assert future.result() == take(follower) == END
    group.catch_up()
    assert not parked_calls(group)


@pytest.mark.parametrize(
    "wait",
    [
        lambda election: list(itertools.islice(follow(election.leader), 2)),
        lambda election: election.lead("standby"),
        lambda election: asyncio.run(awaited(election).lead("standby")),
        lambda election: election.leading("standby").__enter__(),
        lambda election: asyncio.run(awaited(election).leading("standby").__aenter__()),
    ],
    ids=["follow", "lead", "awaited lead", "leading", "awaited leading"],
)
def test_wait_that_outlasts_its_test_group_reaches_no_other(group, wait):
    with local.group() as inner:
        election = named("leader", Election)
        with inner.client():
            election.lead("rival")
        future = waiting(inner, lambda: wait(election))
    assert isinstance(future.exception(), GroupUnreachable | OutcomeUnknown | RuntimeError)  # the last from a release
    assert not group.machine.sessions


def test_cancelled_follower_goes_on_where_it_was(settings):
    async def main():
        follower = follow(settings)
        await anext(follower)
        for _ in range(2):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(follower), 0.01)
        settings.set("a", 1)
        return await anext(follower)

    assert asyncio.run(main()) == {"a": 1}


def lead_in_thread():
    with named("leader", Election).leading():
        for _ in follow(named("nodes", Members).here):
            pass


async def lead_in_task():
    async with named("leader", Election).leading():
        async for _ in follow(named("nodes", Members).here):
            pass


@pytest.mark.parametrize("lead", [lead_in_thread, lambda: asyncio.run(lead_in_task())])
def test_deposed_leader_leaves_its_loop(group, lead, caplog):
    future = waiting(group, lead)
    group.lose(group.own)
    with pytest.raises(LockLost, match="the leadership of 'leader'"):
        future.result()
    assert not any(record.exc_info for record in caplog.records)


def test_reset_is_a_change(group):
    members = named("nodes", Members)
    members.join("a")
    follower = follow(members.here)
    next(follower)
    reset(members)
    members.join("b")
    assert next(follower) == ["b"]
    future = pending(group, follower)
    reset(members)
    assert future.result() == []


def test_objects_of_coroutines_can_be_followed(group):
    config = named("it", Config)
    config.set("a", 1)
    assert in_task(follow(awaited(config))) == in_task(follow(dthreading.asyncio.Dict(name="d", a=1))) == {"a": 1}
    assert in_task(follow(awaited(config).get, "a")) == in_task(follow(awaited(config.get), name="a")) == (1, 1)


@both
def test_error_of_the_method_takes_the_place_of_a_state(group, take):
    gauge = named("it", Gauge)
    follower = follow(gauge.share, of=6)
    assert take(follower) == 6
    gauge.divisor = 0
    with pytest.raises(ZeroDivisionError):
        take(follower)
    gauge.divisor = 1
    assert take(follower) == 6


def test_result_that_changes_with_the_clock_comes_once_a_second(group):
    follower = follow(named("it", Gauge).now)
    first = next(follower)
    future = waiting(group, lambda: next(follower))
    later(group, 2)
    assert future.result() - first >= 0.999  # by the group's clock, which counts milliseconds


def test_claim_counts_down(group):
    claim = named("it", Claim)
    claim.take(3600)
    follower = follow(claim.remaining)
    first = next(follower)
    future = waiting(group, lambda: next(follower))
    later(group, 2)
    assert 0 < future.result() <= first - 0.999


@replicated
class Visits:
    count = 0

    @reads
    def counted(self):
        self.count += 1
        return self.count


def test_method_runs_once_for_all_followers_and_does_not_wake_them(group, monkeypatch):
    monkeypatch.setattr("replicas.classes.instance.REUSE_MS", 3_600_000)
    followers = [follow(named("it", Visits).counted) for _ in range(3)]
    assert [*map(next, followers)] == [1, 1, 1]
    pending(group, followers[0])


def test_follower_is_a_caller_but_no_leaver(group):
    gauge = named("it", Gauge)
    for client in group.client(), group.client():
        with client:
            assert next(follow(gauge.who)) == str(client.session)
        group.lose(client)
    assert gauge.leavers == 0


def test_follower_of_a_rate_limiter_holds_up_no_caller(group):
    limiter = named("it", RateLimiter, 1, 3600)
    follower = follow(limiter.retry_after)
    assert next(follower) == 0
    future = pending(group, follower)
    assert limiter.try_spend()
    assert future.result() > 0


def test_followers_beyond_one_batch_are_all_answered(group, monkeypatch):
    monkeypatch.setattr(results, "BATCH_STEPS", 2)
    counter = named("it", Counter)
    followers = [follow(counter.value) for _ in range(7)]
    assert not any(map(next, followers))
    futures = [pending(group, follower) for follower in followers]
    while len(parked_calls(group)) < len(followers):
        until_waiting(group, futures[0])
    counter.add()
    assert [future.result() for future in futures] == [1] * 7


def test_misuse_is_refused(group):
    config = named("it", Config)
    for arguments in [None], [len], [named("e", Election)], [config.remove, "a"], [config.watch, "a", 0], [config, 1]:
        with pytest.raises(TypeError, match=r"follow\(\)"):
            follow(*arguments)
    with pytest.raises(TypeError, match="missing 1 required"):
        follow(config.get)
    with pytest.raises(TypeError, match="returns self"):
        next(follow(named("gauge", Gauge).itself))
    config.set("a", 1)
    with pytest.raises(ObjectMismatch):
        next(follow(dthreading.Dict(name="it")))


@pytest.mark.parametrize("module", [dthreading, dthreading.asyncio])
def test_method_of_dict_is_refused_with_advice(group, module):
    with pytest.raises(TypeError, match=r"follow\(d, prefix\)"):
        follow(module.Dict(name="it").get, "key")
