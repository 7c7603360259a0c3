# SPDX-License-Identifier: Apache-2.0
"""`usage`, on a group inside the test's process."""

import threading
from unittest import mock

import pytest

import dthreading
import dthreading.asyncio
from dthreading._client.transport import runtime
from dthreading.coordination import Config, Election, Usage, follow, named, usage
from dthreading.objects import awaited, caller, replicated
from tests.dthreading.coordination.test_follow import pending
from tests.dthreading.objects.ready_helpers import group
from tests.dthreading.objects.test_leading import Counted, in_thread, rival, rivals
from tests.dthreading.objects.test_session_losses import waiting

__all__ = ["group"]

UNUSED = Usage([], [], 0, None)


@replicated
class Padded(Election):
    def __init__(self):
        self.notes = "x" * 5000
        super().__init__()


def test_semaphore_has_holders_waiters_and_free_permits(group):
    slots = dthreading.Semaphore(1, name="slots")
    assert usage(slots) == Usage([], [], 0, free=1)
    with group.client("holder"):
        slots.acquire()
    waiting(group, slots.acquire)
    assert usage(slots) == usage(dthreading.asyncio.Semaphore(1, name="slots")) == (["holder"], [group.own.label], 1, 0)


def test_private_lock_has_its_holder(group):
    with (lock := dthreading.Lock()):
        assert usage(lock).holders == [group.own.label]
    assert usage(lock) == UNUSED


@rivals
@pytest.mark.parametrize("cls", [Election, Counted])
def test_election_has_its_leader_and_standbys(group, cls, has_block):
    election = named("leader", cls)
    with rival(election, group.client("former"), has_block):
        pass
    with rival(election, group.client("present"), has_block):
        standby = waiting(group, lambda: in_thread(election, election.leader))
        assert usage(awaited(election)) == Usage(["present"], [group.own.label], 1, None)
    standby.result()
    assert usage(election) == UNUSED


@pytest.mark.parametrize("cls", [Election, Counted, Padded])
def test_follower_of_an_election_is_no_standby(group, cls):
    election = named("leader", cls)
    follower = follow(election.leader)
    next(follower)
    pending(group, follower)
    assert usage(election) == UNUSED


@replicated
class Signed(Config):
    def sign(self, name):
        self.set("author", {"_who": caller(), "_name": name})


def test_value_that_resembles_an_election_has_no_leader(group):
    named("it", Signed).sign("ann")
    (entry,) = runtime.client().describe("locks", ("it",))
    assert entry["holders"] == []
    assert [user["label"] for user in entry["used_by"]] == [group.own.label]


@rivals
def test_standby_is_no_holder_when_the_leader_is_not_found_in_the_state(group, has_block):
    election = named("leader", Padded)
    with rival(election, group.client("present"), has_block):
        standby = waiting(group, lambda: in_thread(election, election.leader))
        assert usage(election) == Usage(["present"] if has_block else [], [group.own.label], 1, None)
    standby.result()


def test_lock_is_found_among_many_similar_names(group, monkeypatch):
    monkeypatch.setattr("dthreading.coordination._usage.OBJECTS_LISTED_MAX", 2)
    with dthreading.Lock(name="order 1"), dthreading.Lock(name="order 2"):
        assert usage(dthreading.Lock(name="order")) == UNUSED


def test_other_objects_are_refused(group):
    for other in "orders", threading.Lock(), named("it", Config):
        with pytest.raises(TypeError, match=r"usage\(\) takes"):
            usage(other)


@pytest.mark.parametrize("module", [dthreading, dthreading.asyncio])
@pytest.mark.parametrize("options", [{"name": "it"}, {"private": True}])
def test_side_of_read_write_lock_is_refused_with_advice(group, module, options):
    with pytest.raises(TypeError, match="pass the lock itself"):
        usage(module.ReadWriteLock(**options).writer)


@pytest.mark.parametrize("make", [lambda: dthreading.asyncio.Lock(name="lock"), lambda: named("leader", Election)])
def test_usage_in_an_event_loop_waits_only_briefly_after_a_timeout(group, make):
    async def main():
        shared = make()
        with mock.patch.object(group.own, "call_ordered", side_effect=dthreading.GroupUnreachable) as call:
            for _ in range(2):
                with pytest.raises(dthreading.GroupUnreachable):
                    usage(shared)
        _request, seconds = call.call_args.args
        assert seconds == group.own.settings.patience / 2
        assert usage(shared) == UNUSED

    dthreading.asyncio.run(main())
