# SPDX-License-Identifier: Apache-2.0
"""The sans-IO session, message by message: at-most-once calls, withdrawal and the lease."""

from __future__ import annotations

from typing import Any

import pytest

from dthreading._client.session.calls import (
    ACQUIRE,
    CALL_GUARDED,
    CHANGE,
    GET,
    PUT,
    READ,
    WAIT_CONDITION,
    CallPolicy,
    PendingCall,
    Target,
)
from dthreading._client.session.lease import State
from dthreading.errors import LimitExceeded, NotAuthenticated
from dthreading.wire import codec, limits
from dthreading.wire.messages import (
    WITHDRAWN,
    Acknowledge,
    Alive,
    Attach,
    Call,
    Close,
    CloseAtEnd,
    Detach,
    Ended,
    Keepalive,
    Lifetime,
    Open,
    Opened,
    Reply,
    Resumed,
    Status,
    Withdraw,
)
from tests.dthreading._client.session.harness import LEASE_S, TTL_S, Script, opened, settled, target

# --- opening ---


def test_open_sends_nonce_then_immediate_keepalive() -> None:
    """The first keepalive leaves with the first call: until one is acknowledged the lease counts from the Open."""
    script = Script()
    script.connect(b"x" * 16)
    assert script.said() == [Open(b"x" * 16, 10_000, "test", "a test")]
    script.hear(Opened(b"x" * 16, 7, 10_000))
    assert script.said() == [Keepalive(7, 1)]
    assert script.session.state is State.CONNECTED


def test_lost_open_is_resent_with_same_nonce() -> None:
    """The same nonce is the same session, so a lost answer costs no second session."""
    script = Script()
    script.connect(b"x" * 16)
    script.session.disconnected()
    script.now += 1
    script.connect(b"y" * 16)
    assert script.said()[-1] == Open(b"x" * 16, 10_000, "test", "a test")


def test_stale_open_is_replaced_with_new_nonce() -> None:
    """The lease counts from the first Open with that nonce: after half a lease a session would be born in jeopardy."""
    script = Script()
    script.connect(b"x" * 16)
    script.session.disconnected()
    script.now += TTL_S / 2 + 0.1
    script.connect(b"y" * 16)
    assert script.said()[-1] == Open(b"y" * 16, 10_000, "test", "a test")
    script.hear(Opened(b"x" * 16, 6, 10_000))
    assert script.session.id == 0
    script.hear(Opened(b"y" * 16, 7, 10_000))
    assert script.session.id == 7


def test_calls_are_queued_until_session_opens() -> None:
    script = Script()
    script.connect()
    call = script.call(target())
    script.said()
    script.hear(Opened(b"n" * 16, 7, 10_000))
    assert script.said() == [
        Keepalive(7, 1),
        Attach(7, 1, "test", "orders", "Lock", (), 0, True),
        Call(7, 0, 1, 1, "acquire", (), False),
    ]
    assert call.sent


def test_refusal_fails_calls_only_before_session_opens() -> None:
    script = Script()
    call = script.call(target())
    script.session.refuse(NotAuthenticated("no"))
    assert isinstance(call.error, NotAuthenticated)
    assert call.completed
    script = opened()
    call = script.call(target())
    script.session.refuse(NotAuthenticated("no"))
    assert not call.completed, "there is a session to save"


# --- call slots and numbers ---


def test_call_slot_is_reused_with_increasing_numbers() -> None:
    """At-most-once memory is one answer for each call at a time, not for each call."""
    script = opened()
    orders = target()
    for number in (1, 2, 3):
        call = settled(script, orders, 0, number)
        script.session.finish(call)
    assert [message.number for message in script.said() if isinstance(message, Call)] == [1, 2, 3]


def test_concurrent_calls_get_own_call_slots_reused_lifo() -> None:
    script = opened()
    orders = target()
    first, second = script.call(orders), script.call(orders)
    assert first.call_slot is not None
    assert second.call_slot is not None
    assert (first.call_slot.index, second.call_slot.index) == (0, 1)
    for call in (first, second):
        script.hear(Reply(call.call_slot.index, 1, Status.OK, 1))  # type: ignore[union-attr]
        script.session.finish(call)
    settled(script, orders, 1, 2)


def test_call_slot_limit_raises(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dthreading._client.session.call_slots.LANES_PER_SESSION_MAX", 2)
    script = opened()
    orders = target()
    script.call(orders)
    script.call(orders)
    with pytest.raises(LimitExceeded, match="LANES_PER_SESSION_MAX"):
        script.session.begin(PendingCall(orders, "acquire", (), ACQUIRE))


def test_unencodable_call_raises_and_leaks_no_call_slot() -> None:
    script = opened()
    orders = target()
    script.session.finish(settled(script, orders, 0, 1))
    with pytest.raises(TypeError):
        script.session.begin(PendingCall(orders, "put", (object(),), PUT))
    with pytest.raises(LimitExceeded, match="COMMAND_BYTES_MAX"):
        script.session.begin(PendingCall(orders, "put", (b"x" * limits.FRAME_BYTES_MAX,), PUT))
    settled(script, orders, 0, 2)
    call = PendingCall(target("fresh"), "put", (object(),), PUT)
    script.session.submit(call)
    assert isinstance(call.error, TypeError)
    assert call.completed


@pytest.mark.parametrize("struck", [TimeoutError, KeyboardInterrupt])
def test_signal_error_during_size_check_propagates(
    monkeypatch: pytest.MonkeyPatch, struck: type[BaseException]
) -> None:
    """A signal handler may raise anything anywhere: an alarm's TimeoutError in the middle of the look at a large call
    says nothing of the call, and must reach the code that set the alarm.
    """
    script = opened()
    orders = target()
    script.session.finish(settled(script, orders, 0, 1))
    alarm = struck("of a signal handler")
    real = codec.unpackb

    def rings(*arguments: Any, **named: Any) -> Any:
        monkeypatch.setattr(codec, "unpackb", real)
        raise alarm

    monkeypatch.setattr(codec, "unpackb", rings)
    with pytest.raises(struck) as raised:
        script.session.begin(PendingCall(orders, "put", (b"x" * limits.ELEMENTS_MAX,), PUT))
    assert raised.value is alarm
    assert script.session.begin(PendingCall(orders, "put", (b"x" * limits.ELEMENTS_MAX,), PUT))
    assert script.session._call_slots.get(1) is None, "the call slot that was borrowed for the first is free again"


def test_late_and_duplicate_replies_are_ignored() -> None:
    """A copy of an answer, or the answer of a former call on the call slot, must not pass for the present call's."""
    script = opened()
    orders = target()
    script.session.finish(settled(script, orders, 0, 1))
    call = script.call(orders)
    script.hear(Reply(0, 1, Status.OK, "old"))
    script.hear(Reply(5, 1, Status.OK, "no such call slot"))
    assert not call.completed
    script.hear(Reply(0, 2, Status.OK, "new"))
    script.hear(Reply(0, 2, Status.OK, "copy"))
    assert call.value == "new"
    assert script.session.news.count(call) == 1


# --- attachments ---


def test_object_is_attached_once_before_first_call() -> None:
    script = opened()
    orders = target()
    script.call(orders)
    script.call(orders)
    assert [type(message) for message in script.said()] == [Attach, Call, Call]


def test_target_argument_is_replaced_by_its_handle() -> None:
    script = opened()
    lock, condition = target("lock"), target("condition")
    script.call(condition, "wait", lock, 5, None, policy=WAIT_CONDITION, others=(lock,))
    attached_condition, attached_lock, call = script.said()
    assert call.handle == attached_condition.handle
    assert call.arguments == (attached_lock.handle, 5, None)


def test_unconfirmed_attachments_are_resent_in_order() -> None:
    script = opened()
    first, second, third = target("first"), target("second"), target("third")
    for name in (first, second, third):
        script.call(name)
    script.said()
    script.hear(Reply(1, 1, Status.OK, 1))
    again = [message for message in script.reconnect() if isinstance(message, Attach)]
    assert [(message.handle, message.name) for message in again] == [(1, "first"), (3, "third")]


def test_detach_sends_handle_and_new_target_gets_new_handle() -> None:
    script = opened()
    former = target()
    script.session.finish(settled(script, former, 0, 1))
    script.said()
    script.session.detach(former)
    script.session.detach(former)
    assert script.said() == [Detach(7, 1)]
    script.call(target())
    assert script.said()[0].handle == 2


def test_detach_is_resent_until_later_keepalive_is_acknowledged() -> None:
    script = opened()
    former = target()
    script.session.finish(settled(script, former, 0, 1))
    script.session.detach(former)
    script.said()
    script.hear(Alive(7, 1))
    assert Detach(7, 1) in script.reconnect(), "beat 1 was sent before the Detach"
    script.hear(Alive(7, 2))
    assert Detach(7, 1) not in script.reconnect(), "beat 2 was sent after it"


def test_private_object_is_not_recreated_once_known() -> None:
    """Its name is never made anew: whoever used it would find another object, unlocked and empty."""
    private = target(lifetime=Lifetime.PRIVATE)
    script = opened()
    script.call(private)
    assert script.said()[0].create is True
    fresh = opened()
    fresh.call(private)
    assert fresh.said()[0].create is True, "nobody has ever heard that it was made"
    fresh.hear(Reply(0, 1, Status.OK, 1))
    third = opened()
    third.call(private)
    assert third.said()[0].create is False


# --- sending again ---


def test_reconnect_resends_pending_calls_unchanged() -> None:
    """The same call slot and number: the replicas answer a copy, they do not do it again."""
    script = opened()
    orders = target()
    script.session.finish(settled(script, orders, 0, 1))
    waiting = [script.call(orders), script.call(orders)]
    before = [message for message in script.said() if isinstance(message, Call)][1:]
    after = [message for message in script.reconnect() if isinstance(message, Call)]
    assert after == before
    assert not any(call.completed for call in waiting)


def test_call_begun_while_disconnected_is_sent_on_reconnect() -> None:
    script = opened()
    orders = target()
    script.session.finish(settled(script, orders, 0, 1))
    script.session.disconnected()
    call = script.call(orders)
    assert not call.sent
    script.connect()
    script.said()
    assert not script.outbox, "nothing is said before the group has taken the session up"
    script.hear(Resumed(7))
    assert Call(7, 0, 2, 1, "acquire", (), False) in script.said()
    assert call.sent


def test_outbox_of_old_connection_gets_no_new_calls() -> None:
    script = opened()
    former = script.outbox
    script.session.disconnected()
    script.connect()
    script.hear(Resumed(7))
    script.call(target())
    assert not any(isinstance(codec.decode(body[4:]), Call) for body in former)


# --- withdrawing ---


def test_withdraw_waits_for_outcome() -> None:
    script = opened()
    call = script.call(target(), tell=True)
    script.hear(Reply(0, 1, Status.PARKED, None))
    assert call.parked_at == script.now
    script.said()
    script.session.withdraw(call)
    script.session.withdraw(call)
    assert script.said() == [Withdraw(7, 0, 1, False)]
    assert not call.completed
    script.hear(Reply(0, 1, Status.OK, 12))
    assert call.value == 12, "granted after all"


def test_guarded_call_withdrawn_from_worker_returns_false() -> None:
    script = opened()
    call = script.call(target(), policy=CALL_GUARDED, tell=True)
    script.said()
    script.session.withdraw(call)
    script.hear(Reply(0, 1, Status.ERROR, WITHDRAWN))
    assert (call.status, call.value) == (Status.OK, False)


def test_withdrawn_call_is_resent_before_its_withdraw() -> None:
    """A Condition.wait that was never seen must be seen first, or the outcome would speak of a lock that it never gave
    up.
    """
    script = opened()
    call = script.call(target(), "wait", policy=WAIT_CONDITION)
    script.session.withdraw(call)
    again = [message for message in script.reconnect() if isinstance(message, Call | Withdraw)]
    assert [type(message) for message in again] == [Call, Withdraw]


def test_withdrawing_unsent_call_completes_it_locally() -> None:
    script = Script()
    waiting, queued = script.call(target()), script.call(target("jobs"), "put", 1, policy=PUT)
    script.session.withdraw(waiting)
    script.session.withdraw(queued, "full")
    assert (waiting.completed, waiting.status, waiting.value) == (True, Status.OK, False)
    assert (queued.status, queued.value) == (Status.ERROR, ("full", "", ()))
    assert not any(isinstance(message, Call) for message in script.open())


def test_abandon_sends_undo_and_forgets_call() -> None:
    script = opened()
    call = script.call(target())
    script.said()
    script.session.abandon(call)
    assert script.said() == [Withdraw(7, 0, 1, True)]
    assert script.session.pending == []


def test_call_slot_is_not_reused_until_undo_is_confirmed() -> None:
    """A new call on a call slot acknowledges what was granted there: an undo that comes after it would find nothing."""
    script = opened()
    orders = target()
    script.session.abandon(script.call(orders))
    second = script.call(orders)
    assert second.call_slot is not None
    assert second.call_slot.index == 1
    script.hear(Reply(0, 1, Status.PARKED, None))
    third = script.call(orders)
    assert third.call_slot is not None
    assert third.call_slot.index == 2
    script.hear(Reply(0, 1, Status.ERROR, ("withdrawn", "", ())))
    settled(script, orders, 0, 2)


def test_double_abandon_frees_call_slot_once() -> None:
    """Ctrl-C strikes a caller that is just leaving because its time is up: it leaves twice."""
    script = opened()
    orders = target()
    call = script.call(orders)
    script.session.abandon(call)
    script.session.abandon(call)
    second = script.call(orders)
    assert second.call_slot is not None
    assert second.call_slot.index == 1
    script.hear(Reply(0, 1, Status.ERROR, ("withdrawn", "", ())))
    script.session.abandon(call)
    assert {script.call(orders).number, script.call(orders).number} == {1, 2}


def test_undo_is_resent_until_answered() -> None:
    script = opened()
    script.session.abandon(script.call(target()))
    assert Withdraw(7, 0, 1, True) in script.reconnect()
    script.hear(Reply(0, 1, Status.ERROR, ("runtime", "withdrawn", ())))
    assert Withdraw(7, 0, 1, True) not in script.reconnect()


def test_undo_is_resent_before_threads_next_call() -> None:
    """The release after an interrupted inner acquire may have an earlier call slot: said first, it would return while
    the lock is still held.
    """
    script = opened()
    orders = target()
    outer, inner = script.call(orders), script.call(orders)
    script.hear(Reply(0, 1, Status.OK, (5, 1)))
    script.session.finish(outer)
    script.session.abandon(inner)
    release = script.call(orders, "release", 5)
    said = script.reconnect()
    assert release.call_slot is not None
    assert release.call_slot.index == 0
    assert said.index(Withdraw(7, 1, 1, True)) < said.index(Call(7, 0, 2, 1, "release", (5,), False))


def test_unawaited_call_is_resent_first_and_any_reader_completes_it() -> None:
    """Its thread goes on at once, and what it asks for next may build on it."""
    script, orders = opened(), target()
    proved(script, orders)
    waiting = script.call(orders)
    ahead = PendingCall(orders, "set", (), CHANGE)
    ahead.unwaited = True
    assert script.session.begin(ahead)
    assert [word.operation for word in script.reconnect() if isinstance(word, Call)] == ["set", "acquire"]
    assert not answered(script, waiting, Reply(1, 1, Status.ERROR, ("runtime", "no", ()))), "somebody has to tell of it"
    assert answered(script, waiting, Reply(1, 1, Status.OK, None))
    assert (ahead.finished, waiting.completed, script.session.lent()) == (True, False, 1)
    assert ahead not in script.session.news


def test_in_flight_grant_does_not_confirm_undo() -> None:
    """The undo may have been lost with the connection while the grant came through: then somebody would hold the lock
    of whom nobody knows.
    """
    script = opened()
    orders = target()
    script.session.abandon(script.call(orders))
    script.hear(Reply(0, 1, Status.OK, 12))
    assert Withdraw(7, 0, 1, True) in script.reconnect()
    second = script.call(orders)
    assert second.call_slot is not None
    assert second.call_slot.index == 1


@pytest.mark.parametrize(("policy", "value"), [(ACQUIRE, False), (READ, True), (CHANGE, None)])
def test_any_reply_confirms_undo_if_nothing_was_granted(policy: CallPolicy, value: Any) -> None:
    """The group has nothing to take back then, and answers with the answer that stands."""
    script = opened()
    orders = target()
    script.session.abandon(script.call(orders, policy=policy))
    script.hear(Reply(0, 1, Status.OK, value))
    settled(script, orders, 0, 2)


def test_call_abandoned_after_finish_is_undone() -> None:
    """Ctrl-C between the answer and the return: the caller never learns that it holds the lock."""
    script = opened()
    call = settled(script, target(), 0, 1)
    script.session.finish(call)
    script.said()
    script.session.reclaim(call)
    script.session.abandon(call)
    assert script.said() == [Withdraw(7, 0, 1, True)]


def test_abandon_ignores_call_slot_already_reused() -> None:
    script = opened()
    orders = target()
    former = settled(script, orders, 0, 1)
    script.session.finish(former)
    present = script.call(orders)
    script.said()
    script.session.reclaim(former)
    script.session.abandon(former)
    assert script.said() == []
    script.hear(Reply(0, 2, Status.OK, 1))
    assert present.completed


def test_call_abandoned_before_begin_is_never_sent() -> None:
    script = Script()
    call = script.call(target())
    script.session.abandon(call)
    assert not any(isinstance(message, Call) for message in script.open())
    script = opened()
    call = PendingCall(target(), "acquire", (), ACQUIRE)
    call.abandoned = True
    script.session.submit(call)
    assert script.said() == []


# --- the lease ---


def test_lease_counts_from_keepalive_send_time() -> None:
    """From when the answer came it would outlive what the leader grants by one round trip."""
    script = opened()
    script.now += 3
    script.hear(Alive(7, 1))
    assert script.session.holds(1000.0 + LEASE_S - 0.001)
    assert not script.session.holds(1000.0 + LEASE_S)


def test_lease_is_extended_by_new_ack_and_ignores_duplicate() -> None:
    script = opened()
    script.hear(Alive(7, 1))
    script.now += TTL_S / 3
    script.session.tick(script.now)
    script.hear(Alive(7, 2))
    script.hear(Alive(7, 1))
    assert script.session.holds(script.now + LEASE_S - 0.001)


def test_jeopardy_starts_at_half_lease_and_ends_on_ack() -> None:
    script = opened()
    script.hear(Alive(7, 1))
    script.now += TTL_S / 2 - 0.001
    script.session.tick(script.now)
    assert script.session.state is State.CONNECTED
    script.now += 0.001
    script.session.tick(script.now)
    assert script.session.state is State.JEOPARDY
    script.hear(Alive(7, 2))
    assert script.session.state is State.CONNECTED


def test_late_ack_does_not_revive_lost_session() -> None:
    script = opened()
    call = script.call(target())
    script.now += LEASE_S
    script.hear(Alive(7, 1))
    assert script.session.state is State.LOST
    assert call.lost
    assert call.completed
    assert call.sent
    script.hear(Alive(7, 1))
    script.hear(Reply(0, 1, Status.OK, 1))
    assert script.session.state is State.LOST
    assert not script.session.holds(script.now)
    assert call.value is None


def test_expiry_seen_by_holds_is_final() -> None:
    """A thread that was told "no longer yours" must not hear "yours" a moment later, from a word in flight."""
    script = opened()
    sent = script.now
    assert not script.session.holds(sent + LEASE_S)
    script.hear(Alive(7, 1))
    assert script.session.state is State.LOST


def test_reply_after_lease_expiry_is_ignored() -> None:
    """A process that was stopped for an hour finds grants in its socket that are another's by now."""
    script = opened()
    call = script.call(target())
    script.now += 3600
    script.hear(Reply(0, 1, Status.OK, 1))
    assert call.lost


def test_ended_message_loses_session() -> None:
    script = opened()
    call = script.call(target())
    script.hear(Ended(99))
    assert script.session.state is State.CONNECTED
    script.hear(Ended(7))
    assert script.session.state is State.LOST
    assert call.lost


def test_local_lease_expiry_sends_close() -> None:
    """So that the next in line need not wait for the group's own, later deadline."""
    script = opened()
    script.said()
    script.now += LEASE_S
    script.session.tick(script.now)
    assert script.said() == [Close(7)]


def test_call_after_session_end_is_lost_unsent() -> None:
    script = opened()
    orders = target()
    script.session.finish(settled(script, orders, 0, 1))
    script.hear(Ended(7))
    script.said()
    call = script.call(orders)
    assert call.lost
    assert not call.sent
    assert script.said() == []


def test_begin_racing_with_session_end_returns_false() -> None:
    """The end sets its flag and then settles what it finds; a call it could not find must not wait for ever."""
    script = opened()
    orders = target()
    script.session.finish(settled(script, orders, 0, 1))
    call = PendingCall(orders, "acquire", (), ACQUIRE)
    real = script.session._call_slots.borrow

    def end_meanwhile() -> Any:
        call_slot = real()
        script.hear(Ended(7))
        return call_slot

    script.session._call_slots.borrow = end_meanwhile  # type: ignore[method-assign]
    assert not script.session.begin(call)
    assert not call.sent


def test_keepalives_are_due_every_third_of_lease_while_connected() -> None:
    script = opened()
    assert script.session.next_at(script.now) == pytest.approx(script.now + TTL_S / 3)
    script.session.disconnected()
    assert script.session.next_at(script.now) == pytest.approx(script.now + TTL_S / 2), "nothing to send, so jeopardy"
    script.now += TTL_S / 2
    script.session.tick(script.now)
    assert script.session.next_at(script.now) == pytest.approx(1000.0 + LEASE_S)


def test_reconnect_does_not_extend_lease() -> None:
    """A replica that lags may apply an old Resume now: only an acknowledged keepalive speaks for the leader."""
    script = opened()
    script.now += TTL_S / 2
    script.reconnect()
    assert not script.session.holds(1000.0 + LEASE_S)


# --- the end ---


def test_close_sends_close_and_loses_pending_calls() -> None:
    script = opened()
    call = script.call(target(), policy=CHANGE)
    script.session.finish(settled(script, target("jobs"), 1, 1, GET))
    script.said()
    script.session.close_at_end()
    script.session.close()
    used = Acknowledge(7, ((1, 1),))
    assert script.said() == [used, CloseAtEnd(7), used, Close(7)], "the last item was used"
    assert call.lost
    assert script.session.state is State.CLOSED
    assert script.session.next_at(script.now) == float("inf")


# --- answers that the caller itself has read ---


def answered(script: Script, call: PendingCall, reply: Reply) -> bool:
    return script.session.answered(call, reply, script.now)


def proved(script: Script, name: Target) -> None:
    """An answer has shown that `name` is attached, and its call slot is free again."""
    script.session.finish(settled(script, name, 0, 1))


def test_reading_caller_takes_only_its_own_reply() -> None:
    script, orders = opened(), target()
    proved(script, orders)
    call, other = script.call(orders), script.call(orders)
    assert (call.number, other.number) == (2, 1)
    assert not answered(script, call, Reply(1, 1, Status.OK, 5)), "another call slot's"
    assert not answered(script, call, Reply(0, 1, Status.OK, 5)), "the call before on this call slot"
    assert script.session.in_flight() == 2
    assert answered(script, call, Reply(0, 2, Status.OK, 5))
    assert (call.completed, call.value, other.completed) == (True, 5, False)
    assert not answered(script, call, Reply(0, 2, Status.OK, 6)), "a copy"
    assert script.session.in_flight() == 1
    assert call not in script.session.news, "it knows"


def test_reading_caller_takes_parked_and_error_replies() -> None:
    script, orders = opened(), target()
    proved(script, orders)
    call = script.call(orders, tell=True)
    assert answered(script, call, Reply(0, 2, Status.PARKED, None))
    assert (call.parked_at, call.completed) == (script.now, False)
    assert not answered(script, call, Reply(0, 2, 77, None)), "it means nothing, which is for `step` to say"
    assert not call.completed
    assert answered(script, call, Reply(0, 2, Status.ERROR, ("runtime", "no", ())))
    assert call.status is Status.ERROR


def test_reply_confirming_attachment_is_left_to_service_thread() -> None:
    """It alone keeps account of what to say again."""
    script, orders = opened(), target()
    call = script.call(orders)
    assert not answered(script, call, Reply(0, 1, Status.OK, 1))
    assert any(isinstance(word, Attach) for word in script.reconnect())
    script.hear(Reply(0, 1, Status.OK, 1))
    assert call.completed
    assert not any(isinstance(word, Attach) for word in script.reconnect())


def test_reading_caller_ignores_reply_after_lease_expiry() -> None:
    script, orders = opened(), target()
    proved(script, orders)
    call = script.call(orders)
    script.now += LEASE_S + 0.01
    assert not answered(script, call, Reply(0, 2, Status.OK, 1))
    script.hear(Reply(0, 2, Status.OK, 1))
    assert call.lost


def test_pending_undo_counts_as_in_flight() -> None:
    script, orders = opened(), target()
    proved(script, orders)
    script.session.abandon(script.call(orders))
    assert script.session.in_flight() == 1
    script.hear(Reply(0, 2, Status.ERROR, ("runtime", "withdrawn", ())))
    assert script.session.in_flight() == 0
