# SPDX-License-Identifier: Apache-2.0
"""The steps of a call that the real and the in-process client share, and the errors of a call whose session ended."""

import queue
from collections.abc import Callable
from threading import BrokenBarrierError
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import dthreading
from dthreading import asyncio
from dthreading._client.session.calls import (
    ACQUIRE,
    CHANGE,
    END_ACTION,
    GET,
    PUT,
    READ,
    REENTER,
    RELEASE,
    TRY_ACQUIRE,
    WAIT_BARRIER,
    WAIT_CONDITION,
    CallPolicy,
    Deadline,
    PendingCall,
)
from dthreading._client.transport.client import Client
from dthreading._client.transport.life_cycle import _LATE, AGAIN
from dthreading.errors import (
    GroupUnreachable,
    LockLost,
    OutcomeUnknown,
)
from dthreading.wire.messages import Attach, Status
from replicas.machine.log_commands import codec
from tests.call_helpers import target

ACQUIRING = ("acquire", (True, 1), ACQUIRE)


def is_locked(client):
    return client.call(target(), "locked", (), READ).value


def keep_first_attach_out_of_the_log(group, monkeypatch):
    """As a quota does, if its refusal is lost with the connection."""
    apply = group._leader.apply

    def apply_unless_attach(command, kind=None):
        if isinstance(codec.decode(command), Attach):
            monkeypatch.setattr(group._leader, "apply", apply)
        else:
            apply(command, kind)

    monkeypatch.setattr(group._leader, "apply", apply_unless_attach)


def test_call_on_a_handle_that_was_never_bound_is_repeated_once(group, monkeypatch):
    assert not is_locked(group.own)  # which opens the session
    keep_first_attach_out_of_the_log(group, monkeypatch)
    orders = dthreading.List(name="list")
    orders.append(1)
    assert list(orders) == [1]


def test_awaited_call_on_a_handle_that_was_never_bound_is_repeated(group, monkeypatch):
    assert not is_locked(group.own)
    keep_first_attach_out_of_the_log(group, monkeypatch)
    jobs = asyncio.Queue(name="jobs")
    asyncio.run(jobs.put(1))
    assert jobs.qsize() == 1


def test_end_returns_answer_once_begun_call_is_granted(group, other):
    lock = target()
    fence = other.call(lock, *ACQUIRING).value
    call, kept = group.own.begin(target(), *ACQUIRING), []
    other.call(lock, "release", (fence,), RELEASE)
    answer = group.own.end(call, on_answer=kept.append)
    assert answer.value > fence
    assert (answer.session, kept) == (group.own.session, [answer])


def test_leave_undoes_grant_unless_it_was_collected(group):
    client = group.own
    call = client.begin(target(), *ACQUIRING)
    assert is_locked(client)
    client.leave(call)
    assert not is_locked(client)
    call = client.begin(target(), *ACQUIRING)
    client.end(call)
    client.leave(call)
    assert is_locked(client)


def test_withdrawn_call_ends_with_false(group, other):
    other.call(target(), *ACQUIRING)
    call = group.own.begin(target(), *ACQUIRING)
    group.own.withdraw(call)
    assert group.own.end(call).value is False


def test_error_in_kept_callback_undoes_grant(group):
    def interrupt(_):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        group.own.end(group.own.begin(target(), *ACQUIRING), on_answer=interrupt)
    assert not is_locked(group.own)


def test_begun_call_is_not_retried_in_next_session(group, other):
    other.call(target(), *ACQUIRING)
    call = group.own.begin(target(), *ACQUIRING)
    group.lose(group.own)
    with pytest.raises(GroupUnreachable, match="its session has ended"):
        group.own.end(call)


def test_call_within_ended_session_raises_lock_lost(group):
    session = group.own.call(target(), *ACQUIRING).session
    group.lose(group.own)
    with pytest.raises(LockLost):
        group.own.call(target(), *ACQUIRING, within=session)
    assert not is_locked(group.own)


@pytest.mark.parametrize("method", ["call", "begin"])
def test_closed_client_raises_group_unreachable(client, method):
    client.close()
    with pytest.raises(GroupUnreachable, match="this client was closed"):
        getattr(client, method)(target(), *ACQUIRING)


MakeClient = Callable[..., Client]


@pytest.mark.parametrize(
    ("policy", "sent", "error_when_late", "error_in_time"),
    [
        (ACQUIRE, True, _LATE, AGAIN),
        (TRY_ACQUIRE, True, GroupUnreachable, AGAIN),
        (RELEASE, True, LockLost, LockLost),
        (RELEASE, False, LockLost, LockLost),
        (WAIT_CONDITION, True, LockLost, LockLost),
        (PUT, True, OutcomeUnknown, OutcomeUnknown),
        (PUT, False, queue.Full, AGAIN),
        (CHANGE, True, OutcomeUnknown, OutcomeUnknown),
        (CHANGE, False, GroupUnreachable, AGAIN),
        (GET, True, queue.Empty, AGAIN),
        (WAIT_BARRIER, True, BrokenBarrierError, BrokenBarrierError),
        (WAIT_BARRIER, False, BrokenBarrierError, AGAIN),
        (END_ACTION, True, BrokenBarrierError, BrokenBarrierError),
        (END_ACTION, False, BrokenBarrierError, BrokenBarrierError),
        (REENTER, True, LockLost, LockLost),
        (REENTER, False, LockLost, LockLost),
    ],
)
def test_error_of_call_in_ended_session_depends_on_whether_sent(
    make_client: MakeClient, policy: CallPolicy, sent: bool, error_when_late: object, error_in_time: object
) -> None:
    """Only a call that was sent can have an unknown outcome. An unsent one is retried while there is time."""
    client = make_client("127.0.0.1:1")
    call = PendingCall(target(), "operation", (), policy)
    call.session, call.lost, call.sent = SimpleNamespace(id=1, why_over="it ended"), True, sent  # type: ignore[assignment]
    for timeout, expected in ((-1.0, error_when_late), (1000.0, error_in_time)):
        failure = client._lost(call, Deadline(timeout, 0.0, client._clock()))
        assert failure is expected or type(failure) is expected


def test_get_is_retried_if_session_ended_before_item_was_taken(make_client: MakeClient) -> None:
    """The process was paused after the answer came, and its session ended, so another consumer may have the item."""
    client = make_client("127.0.0.1:1")
    call = PendingCall(target(), "get", (True, 1), GET)
    call.record(int(Status.OK), b"item", 1000.0)
    ended = SimpleNamespace(why_over="", settle_lease=lambda _: False, runs=lambda _: False, in_doubt=lambda _: False)
    call.session = ended  # type: ignore[assignment]
    assert not client.waits.received(call)
    assert client._collect_failure(call, None) is AGAIN


def test_process_pause_does_not_count_as_group_silence(make_client: MakeClient) -> None:
    """After a long pause a read is retried with a new deadline, instead of raising GroupUnreachable."""
    client = make_client("127.0.0.1:1", lease=10.0)
    read = PendingCall(target(), "locked", (), READ)
    read.session, read.lost, read.sent = SimpleNamespace(why_over="it ended"), True, True  # type: ignore[assignment]
    slept = Deadline(10.0, 0.0, client._clock() - 100.0)
    assert client._lost(read, slept) is AGAIN
    assert client._clock() < slept.answer_by
    waited = Deadline(10.0, 0.0, client._clock() - 11.0)
    assert type(client._lost(read, waited)) is GroupUnreachable
    acquire = PendingCall(target(), "acquire", (True, 1), ACQUIRE)
    assert Deadline(10.0, 0.0, 1000.0).plan_wait(acquire, 1100.0) == -90.0, "a user's timeout is not extended"


@pytest.mark.parametrize(
    ("is_session_alive", "is_abandoned", "is_received"),
    [(False, False, True), (True, False, False), (False, True, False)],
)
def test_interrupted_call_passes_on_its_answer_only_if_nothing_can_undo_it(
    group, monkeypatch, is_session_alive, is_abandoned, is_received
):
    call = Mock(abandoned=is_abandoned, has_unread_answer=True, is_received=False, value="answer")
    with monkeypatch.context() as patch:
        patch.setattr(group.own, "waits", Mock(holds=lambda _: is_session_alive))
        group.own._receive_if_final(call)
    assert call.is_received is is_received
    assert [given.args[0].value for given in call.policy.receiver.call_args_list] == ["answer"] * is_received
