# SPDX-License-Identifier: Apache-2.0
"""A timed acquire, get or guarded method times out only if the group has told it to wait."""

import asyncio
import queue

import pytest

from dthreading._client.session.calls import ACQUIRE, CALL_GUARDED, GET, READ, Request
from dthreading._client.transport import event_loops, runtime
from dthreading.errors import GroupUnreachable
from dthreading.wire.messages import WITHDRAWN, Call, Reply, Status, Withdraw
from tests.call_helpers import said, target, until

each_policy = pytest.mark.parametrize("policy", [ACQUIRE, GET, CALL_GUARDED], ids=["acquire", "get", "guard"])


@pytest.fixture(params=["thread", "coroutine"])
def call(request, monkeypatch):
    """Makes a call with a short timeout."""

    def make(client, operation, policy):
        if request.param == "thread":
            return client.call(target(), operation, (True, 2), policy, 0.01)
        monkeypatch.setattr(runtime, "client", lambda *_: client)
        return asyncio.run(event_loops.await_call(Request(target(), operation, (True, 2), policy), seconds=0.01))

    return make


@each_policy
def test_timed_call_raises_unreachable_after_a_lease_without_a_replica(fake, make_client, call, policy):
    fake.deaf = True
    client = make_client(fake, lease=0.3, patience=0.01)
    began = client.clock()
    with pytest.raises(GroupUnreachable, match="one lease"):
        call(client, "acquire", policy)
    assert client.clock() >= began + 0.3
    until(lambda: not client.service.session.pending)


@each_policy
def test_timed_call_that_the_group_never_applies_raises_unreachable(fake, client, monkeypatch, call, policy):
    client.call(target(), "echo", (), READ)
    monkeypatch.setattr(client, "answer_s", lambda: 0.1)
    client.settings = client.settings._replace(patience=0.01)
    fake.on_call = lambda _: True
    fake._withdraw = lambda peer, it: peer.say(Reply(it.call_slot, it.number, Status.ERROR, WITHDRAWN))
    with pytest.raises(GroupUnreachable):
        call(client, "acquire", policy)
    until(lambda: said(fake, Withdraw))


@each_policy
def test_timed_call_gets_its_answer_from_a_group_that_returns_after_the_timeout(fake, make_client, call, policy):
    client = make_client(fake, lease=60, patience=0.01)
    client.call(target(), "echo", (), READ)

    def answer_late(_):
        answer_at = client.clock() + 0.1
        until(lambda: client.clock() > answer_at)

    fake.on_call = answer_late
    assert call(client, "acquire", policy).value == 1
    assert not said(fake, Withdraw)


def test_acquire_that_was_told_to_wait_times_out_although_the_group_falls_silent(fake, make_client, call):
    client = make_client(fake, lease=60, patience=0.01)
    client.call(target(), "acquire", (True, 1), ACQUIRE)
    fake._withdraw = lambda *_: None
    assert call(client, "acquire", ACQUIRE).value is False
    until(lambda: any(withdraw.undo for withdraw in said(fake, Withdraw)))


def test_get_that_was_told_to_wait_raises_empty(fake, client, call):
    fake._withdraw = lambda peer, it: peer.say(Reply(it.call_slot, it.number, Status.ERROR, ("empty", "", ())))
    with pytest.raises(queue.Empty):
        call(client, "wait", GET)
    assert len(said(fake, Call)) == 1
