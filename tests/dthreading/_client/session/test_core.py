# SPDX-License-Identifier: Apache-2.0
"""The sans-IO session, message by message: at-most-once calls, withdrawal and the lease."""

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
from tests.dthreading._client.session.harness import LEASE_S, TTL_S, Script, completed_call, opened, target

# --- opening ---


def test_open_sends_nonce_then_immediate_keepalive() -> None:
    """The first keepalive leaves with the first call: until one is acknowledged the lease counts from the Open."""
    script = Script()
    script.connect(b"x" * 16)
    assert script.sent() == [Open(b"x" * 16, 10_000, "test", "a test")]
    script.receive(Opened(b"x" * 16, 7, 10_000))
    assert script.sent() == [Keepalive(7, 1)]
    assert script.session.state is State.CONNECTED


def test_lost_open_is_resent_with_same_nonce() -> None:
    """The same nonce means the same session, so a lost answer does not open a second one."""
    script = Script()
    script.connect(b"x" * 16)
    script.session.disconnected()
    script.now += 1
    script.connect(b"y" * 16)
    assert script.sent()[-1] == Open(b"x" * 16, 10_000, "test", "a test")


def test_stale_open_is_replaced_with_new_nonce() -> None:
    """The lease counts from the first Open with a nonce, so after half a lease the session would begin in jeopardy."""
    script = Script()
    script.connect(b"x" * 16)
    script.session.disconnected()
    script.now += TTL_S / 2 + 0.1
    script.connect(b"y" * 16)
    assert script.sent()[-1] == Open(b"y" * 16, 10_000, "test", "a test")
    script.receive(Opened(b"x" * 16, 6, 10_000))
    assert script.session.id == 0
    script.receive(Opened(b"y" * 16, 7, 10_000))
    assert script.session.id == 7


def test_calls_are_queued_until_session_opens() -> None:
    script = Script()
    script.connect()
    call = script.call(target())
    script.sent()
    script.receive(Opened(b"n" * 16, 7, 10_000))
    assert script.sent() == [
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
    assert not call.completed, "the call still waits for a session"


# --- call slots and numbers ---


def test_call_slot_is_reused_with_increasing_numbers() -> None:
    """The replicas remember one answer for each call slot, not one for each call."""
    script = opened()
    orders = target()
    for number in (1, 2, 3):
        call = completed_call(script, orders, 0, number)
        script.session.finish(call)
    assert [message.number for message in script.sent() if isinstance(message, Call)] == [1, 2, 3]


def test_concurrent_calls_get_own_call_slots_reused_lifo() -> None:
    script = opened()
    orders = target()
    first, second = script.call(orders), script.call(orders)
    assert first.call_slot is not None
    assert second.call_slot is not None
    assert (first.call_slot.index, second.call_slot.index) == (0, 1)
    for call in (first, second):
        script.receive(Reply(call.call_slot.index, 1, Status.OK, 1))  # type: ignore[union-attr]
        script.session.finish(call)
    completed_call(script, orders, 1, 2)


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
    script.session.finish(completed_call(script, orders, 0, 1))
    with pytest.raises(TypeError):
        script.session.begin(PendingCall(orders, "put", (object(),), PUT))
    with pytest.raises(LimitExceeded, match="COMMAND_BYTES_MAX"):
        script.session.begin(PendingCall(orders, "put", (b"x" * limits.FRAME_BYTES_MAX,), PUT))
    completed_call(script, orders, 0, 2)
    call = PendingCall(target("fresh"), "put", (object(),), PUT)
    script.session.submit(call)
    assert isinstance(call.error, TypeError)
    assert call.completed


@pytest.mark.parametrize("error_type", [TimeoutError, KeyboardInterrupt])
def test_signal_error_during_size_check_propagates(
    monkeypatch: pytest.MonkeyPatch, error_type: type[BaseException]
) -> None:
    """A signal handler may raise anywhere. An alarm's TimeoutError during the size check of a large call is not an
    error of that call, and must reach the code that set the alarm.
    """
    script = opened()
    orders = target()
    script.session.finish(completed_call(script, orders, 0, 1))
    alarm = error_type("of a signal handler")
    real = codec.unpackb

    def rings(*arguments: Any, **named: Any) -> Any:
        monkeypatch.setattr(codec, "unpackb", real)
        raise alarm

    monkeypatch.setattr(codec, "unpackb", rings)
    with pytest.raises(error_type) as raised:
        script.session.begin(PendingCall(orders, "put", (b"x" * limits.ELEMENTS_MAX,), PUT))
    assert raised.value is alarm
    assert script.session.begin(PendingCall(orders, "put", (b"x" * limits.ELEMENTS_MAX,), PUT))
    assert script.session._call_slots.get(1) is None, "the call slot that was borrowed for the first is free again"


def test_late_and_duplicate_replies_are_ignored() -> None:
    """A duplicate, or the answer to an earlier call on the call slot, must not complete the current call."""
    script = opened()
    orders = target()
    script.session.finish(completed_call(script, orders, 0, 1))
    call = script.call(orders)
    script.receive(Reply(0, 1, Status.OK, "old"))
    script.receive(Reply(5, 1, Status.OK, "no such call slot"))
    assert not call.completed
    script.receive(Reply(0, 2, Status.OK, "new"))
    script.receive(Reply(0, 2, Status.OK, "copy"))
    assert call.value == "new"
    assert script.session.news.count(call) == 1


# --- attachments ---


def test_object_is_attached_once_before_first_call() -> None:
    script = opened()
    orders = target()
    script.call(orders)
    script.call(orders)
    assert [type(message) for message in script.sent()] == [Attach, Call, Call]


def test_target_argument_is_replaced_by_its_handle() -> None:
    script = opened()
    lock, condition = target("lock"), target("condition")
    script.call(condition, "wait", lock, 5, None, policy=WAIT_CONDITION, others=(lock,))
    attached_condition, attached_lock, call = script.sent()
    assert call.handle == attached_condition.handle
    assert call.arguments == (attached_lock.handle, 5, None)


def test_unconfirmed_attachments_are_resent_in_order() -> None:
    script = opened()
    first, second, third = target("first"), target("second"), target("third")
    for name in (first, second, third):
        script.call(name)
    script.sent()
    script.receive(Reply(1, 1, Status.OK, 1))
    again = [message for message in script.reconnect() if isinstance(message, Attach)]
    assert [(message.handle, message.name) for message in again] == [(1, "first"), (3, "third")]


def test_detach_sends_handle_and_new_target_gets_new_handle() -> None:
    script = opened()
    former = target()
    script.session.finish(completed_call(script, former, 0, 1))
    script.sent()
    script.session.detach(former)
    script.session.detach(former)
    assert script.sent() == [Detach(7, 1)]
    script.call(target())
    assert script.sent()[0].handle == 2


def test_detach_is_resent_until_later_keepalive_is_acknowledged() -> None:
    script = opened()
    former = target()
    script.session.finish(completed_call(script, former, 0, 1))
    script.session.detach(former)
    script.sent()
    script.receive(Alive(7, 1))
    assert Detach(7, 1) in script.reconnect(), "beat 1 was sent before the Detach"
    script.receive(Alive(7, 2))
    assert Detach(7, 1) not in script.reconnect(), "beat 2 was sent after it"


def test_private_object_is_not_recreated_once_known() -> None:
    """Its users would find a new object, unlocked and empty."""
    private = target(lifetime=Lifetime.PRIVATE)
    script = opened()
    script.call(private)
    assert script.sent()[0].create is True
    fresh = opened()
    fresh.call(private)
    assert fresh.sent()[0].create is True, "the group has never confirmed that it exists"
    fresh.receive(Reply(0, 1, Status.OK, 1))
    third = opened()
    third.call(private)
    assert third.sent()[0].create is False


# --- sending again ---


def test_reconnect_resends_pending_calls_unchanged() -> None:
    """They keep their call slot and number, so the replicas answer a duplicate without applying it again."""
    script = opened()
    orders = target()
    script.session.finish(completed_call(script, orders, 0, 1))
    waiting = [script.call(orders), script.call(orders)]
    before = [message for message in script.sent() if isinstance(message, Call)][1:]
    after = [message for message in script.reconnect() if isinstance(message, Call)]
    assert after == before
    assert not any(call.completed for call in waiting)


def test_call_begun_while_disconnected_is_sent_on_reconnect() -> None:
    script = opened()
    orders = target()
    script.session.finish(completed_call(script, orders, 0, 1))
    script.session.disconnected()
    call = script.call(orders)
    assert not call.sent
    script.connect()
    script.sent()
    assert not script.outbox, "nothing is sent before the group has resumed the session"
    script.receive(Resumed(7))
    assert Call(7, 0, 2, 1, "acquire", (), False) in script.sent()
    assert call.sent


def test_resumption_read_after_disconnect_sends_nothing() -> None:
    """A change that counts as sent would have an unknown outcome if the session ended."""
    script = opened()
    script.connect()
    script.sent()
    call = script.call(target(), "put", policy=PUT)
    script.session.disconnected()
    script.receive(Resumed(7))
    assert (script.session.ready, call.sent, script.sent()) == (False, False, [])


def test_outbox_of_old_connection_gets_no_new_calls() -> None:
    script = opened()
    former = script.outbox
    script.session.disconnected()
    script.connect()
    script.receive(Resumed(7))
    script.call(target())
    assert not any(isinstance(codec.decode(body[4:]), Call) for body in former)


# --- withdrawing ---


def test_withdraw_waits_for_outcome() -> None:
    script = opened()
    call = script.call(target(), tell=True)
    script.receive(Reply(0, 1, Status.PARKED, None))
    assert call.parked_at == script.now
    script.sent()
    script.session.withdraw(call)
    script.session.withdraw(call)
    assert script.sent() == [Withdraw(7, 0, 1, False)]
    assert not call.completed
    script.receive(Reply(0, 1, Status.OK, 12))
    assert call.value == 12, "granted after all"


def test_timeout_after_answer_or_undo_changes_nothing() -> None:
    script = opened()
    granted, undone = completed_call(script, target(), 0, 1), script.call(target())
    script.session.abandon(undone)
    script.sent()
    for call in granted, undone:
        script.session.withdraw(call)
    assert (script.sent(), granted.value, granted.withdrawn) == ([], 1, False)


def test_guarded_call_withdrawn_from_worker_returns_false() -> None:
    script = opened()
    call = script.call(target(), policy=CALL_GUARDED, tell=True)
    script.sent()
    script.session.withdraw(call)
    script.receive(Reply(0, 1, Status.ERROR, WITHDRAWN))
    assert (call.status, call.value) == (Status.OK, False)


def test_withdrawn_call_is_resent_before_its_withdraw() -> None:
    """The group must see a Condition.wait before its withdrawal, or its answer would concern a lock that was never
    released.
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
    script.sent()
    script.session.abandon(call)
    assert script.sent() == [Withdraw(7, 0, 1, True)]
    assert script.session.pending == []


def test_call_slot_is_not_reused_until_undo_is_confirmed() -> None:
    """A new call acknowledges the last grant on its call slot, so a later undo would find nothing to undo."""
    script = opened()
    orders = target()
    script.session.abandon(script.call(orders))
    second = script.call(orders)
    assert second.call_slot is not None
    assert second.call_slot.index == 1
    script.receive(Reply(0, 1, Status.PARKED, None))
    third = script.call(orders)
    assert third.call_slot is not None
    assert third.call_slot.index == 2
    script.receive(Reply(0, 1, Status.ERROR, ("withdrawn", "", ())))
    completed_call(script, orders, 0, 2)


def test_double_abandon_frees_call_slot_once() -> None:
    """Ctrl-C interrupts a caller that is abandoning its call after a timeout, so the call is abandoned twice."""
    script = opened()
    orders = target()
    call = script.call(orders)
    script.session.abandon(call)
    script.session.abandon(call)
    second = script.call(orders)
    assert second.call_slot is not None
    assert second.call_slot.index == 1
    script.receive(Reply(0, 1, Status.ERROR, ("withdrawn", "", ())))
    script.session.abandon(call)
    assert {script.call(orders).number, script.call(orders).number} == {1, 2}


def test_undo_is_resent_until_answered() -> None:
    script = opened()
    script.session.abandon(script.call(target()))
    assert Withdraw(7, 0, 1, True) in script.reconnect()
    script.receive(Reply(0, 1, Status.ERROR, ("runtime", "withdrawn", ())))
    assert Withdraw(7, 0, 1, True) not in script.reconnect()


def test_undo_is_resent_before_threads_next_call() -> None:
    """The release after an interrupted inner acquire may have a lower call slot. If it were sent first, it would return
    while the lock is still held.
    """
    script = opened()
    orders = target()
    outer, inner = script.call(orders), script.call(orders)
    script.receive(Reply(0, 1, Status.OK, (5, 1)))
    script.session.finish(outer)
    script.session.abandon(inner)
    release = script.call(orders, "release", 5)
    resent = script.reconnect()
    assert release.call_slot is not None
    assert release.call_slot.index == 0
    assert resent.index(Withdraw(7, 1, 1, True)) < resent.index(Call(7, 0, 2, 1, "release", (5,), False))


def test_unawaited_call_is_resent_first_and_any_reader_completes_it() -> None:
    """Its thread continues at once, and its next call may depend on it."""
    script, orders = opened(), target()
    proved(script, orders)
    waiting = script.call(orders)
    ahead = PendingCall(orders, "set", (), CHANGE)
    ahead.unwaited = True
    assert script.session.begin(ahead)
    assert [message.operation for message in script.reconnect() if isinstance(message, Call)] == ["set", "acquire"]
    assert not answered(script, waiting, Reply(1, 1, Status.ERROR, ("runtime", "no", ()))), (
        "an error is left to the service thread, which logs it"
    )
    assert answered(script, waiting, Reply(1, 1, Status.OK, None))
    assert (ahead.finished, waiting.completed, script.session.count_in_use()) == (True, False, 1)
    assert ahead not in script.session.news


def test_in_flight_grant_does_not_confirm_undo() -> None:
    """The undo may have been lost with the connection while the grant arrived, which would leave the lock held without
    a holder.
    """
    script = opened()
    orders = target()
    script.session.abandon(script.call(orders))
    script.receive(Reply(0, 1, Status.OK, 12))
    assert Withdraw(7, 0, 1, True) in script.reconnect()
    second = script.call(orders)
    assert second.call_slot is not None
    assert second.call_slot.index == 1


@pytest.mark.parametrize(("policy", "value"), [(ACQUIRE, False), (READ, True), (CHANGE, None)])
def test_any_reply_confirms_undo_if_nothing_was_granted(policy: CallPolicy, value: Any) -> None:
    """The group has nothing to undo then, and repeats its last answer."""
    script = opened()
    orders = target()
    script.session.abandon(script.call(orders, policy=policy))
    script.receive(Reply(0, 1, Status.OK, value))
    completed_call(script, orders, 0, 2)


def test_call_abandoned_after_finish_is_undone() -> None:
    """Ctrl-C between the answer and the return: the caller never learns that it holds the lock."""
    script = opened()
    call = completed_call(script, target(), 0, 1)
    script.session.finish(call)
    script.sent()
    script.session.reclaim(call)
    script.session.abandon(call)
    assert script.sent() == [Withdraw(7, 0, 1, True)]


def test_abandon_ignores_call_slot_already_reused() -> None:
    script = opened()
    orders = target()
    former = completed_call(script, orders, 0, 1)
    script.session.finish(former)
    present = script.call(orders)
    script.sent()
    script.session.reclaim(former)
    script.session.abandon(former)
    assert (script.sent(), script.session.count_in_use()) == ([], 1)
    script.receive(Reply(0, 2, Status.OK, 1))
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
    assert script.sent() == []


# --- the lease ---


def test_lease_counts_from_keepalive_send_time() -> None:
    """If it counted from the answer, it would outlast the leader's deadline by one round trip."""
    script = opened()
    script.now += 3
    script.receive(Alive(7, 1))
    assert script.session.settle_lease(1000.0 + LEASE_S - 0.001)
    assert not script.session.settle_lease(1000.0 + LEASE_S)


def test_lease_is_extended_by_new_ack_and_ignores_duplicate() -> None:
    script = opened()
    script.receive(Alive(7, 1))
    script.now += TTL_S / 3
    script.session.tick(script.now)
    script.receive(Alive(7, 2))
    script.receive(Alive(7, 1))
    assert script.session.settle_lease(script.now + LEASE_S - 0.001)


def test_jeopardy_starts_at_half_lease_and_ends_on_ack() -> None:
    script = opened()
    script.receive(Alive(7, 1))
    script.now += TTL_S / 2 - 0.001
    script.session.tick(script.now)
    assert script.session.state is State.CONNECTED
    script.now += 0.001
    script.session.tick(script.now)
    assert script.session.state is State.JEOPARDY
    script.receive(Alive(7, 1))
    assert script.session.state is State.JEOPARDY, "a duplicate renews nothing"
    script.receive(Alive(7, 2))
    assert script.session.state is State.CONNECTED


def test_late_ack_does_not_revive_lost_session() -> None:
    script = opened()
    call = script.call(target())
    script.now += LEASE_S
    script.receive(Alive(7, 1))
    assert script.session.state is State.LOST
    assert call.lost
    assert call.completed
    assert call.sent
    script.receive(Alive(7, 1))
    script.receive(Reply(0, 1, Status.OK, 1))
    assert script.session.state is State.LOST
    assert not script.session.settle_lease(script.now)
    assert call.value is None


def test_expiry_seen_by_settle_lease_is_final() -> None:
    """Once a thread was told that its hold is lost, an acknowledgement in flight must not make it valid again."""
    script = opened()
    sent = script.now
    assert not script.session.settle_lease(sent + LEASE_S)
    script.receive(Alive(7, 1))
    assert script.session.state is State.LOST


def test_reply_after_lease_expiry_is_ignored() -> None:
    """A process that was paused for an hour finds grants in its socket that have since passed to others."""
    script = opened()
    call = script.call(target())
    script.now += 3600
    script.receive(Reply(0, 1, Status.OK, 1))
    assert call.lost


def test_ended_message_loses_session() -> None:
    script = opened()
    call = script.call(target())
    script.receive(Ended(99))
    assert script.session.state is State.CONNECTED
    script.receive(Ended(7))
    assert script.session.state is State.LOST
    assert call.lost


def test_local_lease_expiry_sends_close() -> None:
    """The next waiter then need not wait for the group's own, later deadline."""
    script = opened()
    script.sent()
    script.now += LEASE_S
    script.session.tick(script.now)
    assert script.sent() == [Close(7)]


def test_call_after_session_end_is_lost_unsent() -> None:
    script = opened()
    orders = target()
    script.session.finish(completed_call(script, orders, 0, 1))
    script.receive(Ended(7))
    script.sent()
    call = script.call(orders)
    assert call.lost
    assert not call.sent
    assert (call.call_slot, script.session.count_in_use()) == (None, 0)
    assert script.sent() == []


def test_begin_racing_with_session_end_returns_false() -> None:
    """Ending a session sets a flag and then completes the calls that it finds. A call that it misses must not wait for
    ever.
    """
    script = opened()
    orders = target()
    script.session.finish(completed_call(script, orders, 0, 1))
    call = PendingCall(orders, "acquire", (), ACQUIRE)
    real = script.session._call_slots.borrow

    def end_meanwhile() -> Any:
        call_slot = real()
        script.receive(Ended(7))
        return call_slot

    script.session._call_slots.borrow = end_meanwhile  # type: ignore[method-assign]
    assert not script.session.begin(call)
    assert not call.sent


def test_keepalives_are_due_every_third_of_lease_while_connected() -> None:
    script = opened()
    assert script.session.next_at(script.now) == pytest.approx(script.now + TTL_S / 3)
    script.session.disconnected()
    assert script.session.next_at(script.now) == pytest.approx(script.now + TTL_S / 2), (
        "with nothing to send, the next event is jeopardy"
    )
    script.now += TTL_S / 2
    script.session.tick(script.now)
    assert script.session.next_at(script.now) == pytest.approx(1000.0 + LEASE_S)


def test_reconnect_does_not_extend_lease() -> None:
    """A lagging replica may apply an old Resume late. Only an acknowledged keepalive comes from the leader."""
    script = opened()
    script.now += TTL_S / 2
    script.reconnect()
    assert not script.session.settle_lease(1000.0 + LEASE_S)


# --- the end ---


def test_close_sends_close_and_loses_pending_calls() -> None:
    script = opened()
    call = script.call(target(), policy=CHANGE)
    script.session.finish(completed_call(script, target("jobs"), 1, 1, GET))
    script.sent()
    script.session.close_at_end()
    script.session.close()
    used = Acknowledge(7, ((1, 1),))
    assert script.sent() == [used, CloseAtEnd(7), used, Close(7)], "the last item was used"
    assert call.lost
    assert script.session.state is State.CLOSED
    assert script.session.next_at(script.now) == float("inf")


# --- answers that the caller itself has read ---


def answered(script: Script, call: PendingCall, reply: Reply) -> bool:
    return script.session.try_reply(call, reply, script.now)


def proved(script: Script, name: Target) -> None:
    """Makes one call, so that `name` is known to be attached and the call slot is free again."""
    script.session.finish(completed_call(script, name, 0, 1))


def test_reading_caller_takes_only_its_own_reply() -> None:
    script, orders = opened(), target()
    proved(script, orders)
    call, other = script.call(orders), script.call(orders)
    assert (call.number, other.number) == (2, 1)
    assert not answered(script, call, Reply(1, 1, Status.OK, 5)), "it is for another call slot"
    assert not answered(script, call, Reply(0, 1, Status.OK, 5)), "it is for the previous call on this call slot"
    assert script.session.in_flight() == 2
    assert answered(script, call, Reply(0, 2, Status.OK, 5))
    assert (call.completed, call.value, other.completed) == (True, 5, False)
    assert not answered(script, call, Reply(0, 2, Status.OK, 6)), "it is a duplicate"
    assert script.session.in_flight() == 1
    assert call not in script.session.news, "the caller needs no wake-up"


def test_reading_caller_takes_parked_and_error_replies() -> None:
    script, orders = opened(), target()
    proved(script, orders)
    call = script.call(orders, tell=True)
    assert answered(script, call, Reply(0, 2, Status.PARKED, None))
    assert (call.parked_at, call.completed) == (script.now, False)
    assert not answered(script, call, Reply(0, 2, 77, None)), "an invalid status is left to `step`"
    assert not call.completed
    assert answered(script, call, Reply(0, 2, Status.ERROR, ("runtime", "no", ())))
    assert call.status is Status.ERROR


def test_reading_caller_confirms_attachment() -> None:
    script, orders = opened(), target()
    call = script.call(orders)
    assert answered(script, call, Reply(0, 1, Status.OK, 1))
    assert not any(isinstance(message, Attach) for message in script.reconnect())


def test_error_about_unconfirmed_attachment_is_left_to_service_thread() -> None:
    """The attachment may have been refused, and would then have to be resent or replaced."""
    script, orders = opened(), target()
    call = script.call(orders)
    assert not answered(script, call, Reply(0, 1, Status.ERROR, ("limit", "too many objects", ())))
    assert any(isinstance(message, Attach) for message in script.reconnect())
    script.receive(Reply(0, 1, Status.OK, 1))
    assert call.completed
    assert not any(isinstance(message, Attach) for message in script.reconnect())


def test_reading_caller_takes_its_reply_while_another_attachment_is_unconfirmed() -> None:
    script, orders = opened(), target()
    proved(script, orders)
    call = script.call(orders)
    script.call(target("new"))
    assert answered(script, call, Reply(0, 2, Status.OK, 1))


def test_reading_caller_ignores_reply_after_lease_expiry() -> None:
    script, orders = opened(), target()
    proved(script, orders)
    call = script.call(orders)
    script.now += LEASE_S + 0.01
    assert not answered(script, call, Reply(0, 2, Status.OK, 1))
    script.receive(Reply(0, 2, Status.OK, 1))
    assert call.lost


def test_pending_undo_counts_as_in_flight() -> None:
    script, orders = opened(), target()
    proved(script, orders)
    script.session.abandon(script.call(orders))
    assert script.session.in_flight() == 1
    script.receive(Reply(0, 2, Status.ERROR, ("runtime", "withdrawn", ())))
    assert script.session.in_flight() == 0
