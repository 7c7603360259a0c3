# SPDX-License-Identifier: Apache-2.0
"""What a call does at a deadline while the group does not answer it, in a thread and in a coroutine."""

import asyncio
import threading
from unittest import mock

import pytest

from dthreading._client.process.deadlines import deadline
from dthreading._client.session.calls import ACQUIRE, CALL, GET, GIVE_BACK, PUT, READ, RELEASE, Request
from dthreading._client.transport import event_loops, runtime
from dthreading.errors import DeadlineExceeded, GroupUnreachable, OutcomeUnknown
from dthreading.wire.messages import Call, Withdraw
from tests.call_helpers import said, target, until

ORDERS = target()


@pytest.fixture
def client(fake, make_client, monkeypatch):
    """Its lease is longer than any test, and it has attached to ORDERS."""
    client = make_client(fake, lease=600)
    client.call(ORDERS, "echo", (), READ)
    monkeypatch.setattr(runtime, "client", lambda *_: client)
    return client


@pytest.fixture(params=["thread", "awaited", "sent", "blocking"])
def call(request, client):
    """Makes a call in one of the four ways, with a deadline."""

    async def in_task(wanted):
        if request.param == "blocking":
            return event_loops.call_blocking(wanted)
        return await (
            event_loops.send_call(wanted, None) if request.param == "sent" else event_loops.await_call(wanted)
        )

    def make(operation, policy, *arguments, seconds=0.2):
        with deadline(seconds):
            if request.param == "thread":
                return client.call(ORDERS, operation, arguments, policy)
            return asyncio.run(in_task(Request(ORDERS, operation, arguments, policy)))

    return make


def set_deaf(fake, is_deaf):
    fake.order(lambda: setattr(fake, "deaf", is_deaf))


def disconnect(fake, client):
    set_deaf(fake, True)
    fake.cut()
    until(lambda: not client.service.session.ready)


@pytest.mark.parametrize("policy", [READ, ACQUIRE, GET], ids=["read", "acquire", "get"])
@pytest.mark.parametrize("call", ["thread", "awaited", "blocking"], indirect=True)  # only changes are "sent"
def test_unanswered_take_raises_unreachable_and_is_undone(fake, client, call, policy):
    session = client.session
    set_deaf(fake, True)
    with pytest.raises(GroupUnreachable, match="by the deadline"):
        call("acquire", policy, True, 1)
    set_deaf(fake, False)
    assert client.call(ORDERS, "acquire", (True, 2), ACQUIRE).session == session


def test_unsent_change_raises_unreachable_and_never_happens(fake, client, call):
    disconnect(fake, client)
    with pytest.raises(GroupUnreachable):
        call("put", CALL, 1)
    set_deaf(fake, False)
    client.call(ORDERS, "put", (2,), CALL)
    assert list(fake.state.lock(ORDERS.name).items) == [2]


def test_sent_change_is_withdrawn_by_its_caller_before_the_next_change(fake, client, call):
    fake.on_call = lambda sent: sent.arguments == (1,)
    with mock.patch.object(client.service, "_abandon"), mock.patch.object(client.service, "_fail"):  # a slow thread
        with pytest.raises(OutcomeUnknown, match="by the deadline"):
            call("put", CALL, 1)
        client.call(ORDERS, "put", (2,), CALL)
    *_, first, withdrawal, second = [it for it in fake.state.heard if isinstance(it, Call | Withdraw)]
    assert (first.arguments, withdrawal.undo, second.arguments) == ((1,), True, (2,))
    assert withdrawal.call_slot == first.call_slot
    until(lambda: not client.service.session.pending)
    client.close()  # the mocks have kept the call slot from being freed


def test_change_that_begins_too_late_is_not_sent(fake, client, call):
    with pytest.raises(DeadlineExceeded, match="has not happened"):
        call("put", CALL, 1, seconds=0)
    client.call(ORDERS, "echo", (), READ)
    assert [sent.operation for sent in said(fake, Call)] == ["echo", "echo"]


def test_waiting_put_has_an_unknown_outcome_if_its_withdrawal_is_not_answered(fake, client):
    fake._withdraw = lambda *_: None
    with pytest.raises(OutcomeUnknown), deadline(0.2):
        client.call(ORDERS, "wait", (), PUT)
    until(lambda: {withdraw.undo for withdraw in said(fake, Withdraw)} == {False, True})


@pytest.mark.parametrize("policy", [RELEASE, GIVE_BACK], ids=["release", "task's end"])
@pytest.mark.parametrize("seconds", [0, 0.05])
def test_release_goes_on_without_its_caller(fake, client, call, policy, seconds):
    client.call(ORDERS, "acquire", (True, 1), ACQUIRE)
    disconnect(fake, client)
    call("release", policy, 1, seconds=seconds)
    set_deaf(fake, False)
    until(lambda: fake.state.lock(ORDERS.name).holder is None)
    assert not said(fake, Withdraw)


def test_exit_waits_for_a_release_that_went_on(fake, client):
    client.call(ORDERS, "acquire", (True, 1), ACQUIRE)
    disconnect(fake, client)
    with deadline(0):
        client.call(ORDERS, "release", (1,), RELEASE)
    back = threading.Timer(0.1, set_deaf, (fake, False))
    back.start()
    client.waits.confirm()
    assert fake.state.lock(ORDERS.name).holder is None
    back.join()


def test_method_that_gives_back_is_still_sent_but_has_no_result(fake, client, call):
    disconnect(fake, client)
    with pytest.raises(OutcomeUnknown, match="still being sent"):
        call("call", GIVE_BACK, "release")
    set_deaf(fake, False)
    until(lambda: said(fake, Call)[-1].operation == "call")
