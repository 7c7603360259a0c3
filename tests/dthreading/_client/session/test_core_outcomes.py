# SPDX-License-Identifier: Apache-2.0
"""What callers learn from a session: failures, due times, doubts about the lease, and why the session has ended."""

from typing import Any

import pytest

from dthreading._client.semaphores.calls import ACQUIRE_SIGNAL
from dthreading._client.session import calls
from dthreading._client.session.calls import (
    CHANGE,
    GET,
    PUT,
    READ,
    RELEASE,
    RESTORED,
    CoroutineWake,
    Deadline,
    PendingCall,
)
from dthreading._client.session.core import ClientSession
from dthreading._client.session.lease import State
from dthreading._system.nonces import marked
from dthreading.errors import LimitExceeded, ProtocolError, WrongGroup
from dthreading.wire.kinds.primitives import ACQUIRE_PERMITS, SIGNAL
from dthreading.wire.limits import LANES_PER_SESSION_MAX, NESTING_MAX
from dthreading.wire.messages import (
    WITHDRAWN,
    Alive,
    Attach,
    Call,
    Close,
    Ended,
    Keepalive,
    Opened,
    Reply,
    Resumed,
    Status,
    Withdraw,
)
from tests.dthreading._client.session.harness import LEASE_S, TTL_S, Script, completed_call, opened, target
from tests.dthreading._client.session.test_core_kept_back import paused, running


def submitted(script: Script, policy: calls.CallPolicy, **fields: Any) -> PendingCall:
    call = PendingCall(target(), "operation", (), policy)
    for name, value in fields.items():
        setattr(call, name, value)
    script.session.submit(call)
    return call


# --- failures


def test_unwaited_call_is_reported_only_if_it_fails() -> None:
    script = opened()
    good, bad = submitted(script, CHANGE, unwaited=True), submitted(script, CHANGE, unwaited=True)
    script.receive(Reply(0, 1, Status.OK, None))
    script.receive(Reply(1, 1, Status.ERROR, ("value", "too many", ())))
    assert (script.session.news, script.session.count_in_use()) == ([bad], 0)
    assert (good.error, repr(bad.error)) == (None, "ValueError('too many')")


def test_call_that_is_failed_is_undone_and_its_caller_is_woken() -> None:
    script, error = opened(), RuntimeError("deadlock")
    call = script.call(target())
    script.sent()
    assert [script.session.find_waiting_call(*key) for key in [(0, 1), (0, 2), (1, 1)]] == [call, None, None]
    script.session.fail(call, error)
    assert (call.error, call.has_failed, script.session.news) == (error, True, [call])
    assert script.sent() == [Withdraw(7, 0, 1, undo=True)]
    assert script.session.find_waiting_call(0, 1) is None


def test_call_has_failed_only_once_nothing_is_left_to_undo() -> None:
    script = opened()
    granted, refused, lost = (script.call(target()) for _ in range(3))
    script.receive(Reply(0, 1, Status.OK, 1))
    script.receive(Reply(1, 1, Status.ERROR, ("value", "", ())))
    assert [call.has_failed for call in (granted, refused, lost)] == [False, False, False]
    for call in granted, refused:
        script.session.finish(call)
    script.receive(Ended(7))
    assert [call.has_failed for call in (granted, refused, lost)] == [False, True, True]


def test_refusal_as_withdrawn_is_an_error_unless_the_caller_has_withdrawn() -> None:
    script = opened()
    call = script.call(target())
    script.receive(Reply(0, 1, Status.ERROR, WITHDRAWN))
    assert (call.status, call.expired) == (Status.ERROR, False)


def test_attachment_that_nests_too_deeply_fails_in_its_caller() -> None:
    script, deep = opened(), target()
    for _ in range(NESTING_MAX + 8):
        deep.arguments = (deep.arguments,)
    assert isinstance(script.call(deep).error, LimitExceeded)
    assert script.sent() == []


@pytest.mark.parametrize(("session", "ttl_ms"), [(0, 10_000), (7, 0), (7, 2**53 + 1)])
def test_session_with_an_invalid_id_or_lease_is_not_adopted(session: int, ttl_ms: int) -> None:
    script = Script()
    script.connect()
    with pytest.raises(ProtocolError):
        script.receive(Opened(b"n" * 16, session, ttl_ms))
    assert script.session.state is State.NEW


def test_late_reply_to_an_earlier_call_does_not_confirm_an_undo() -> None:
    script = opened()
    script.session.finish(completed_call(script, target(), 0, 1))
    script.session.abandon(script.call(target()))
    script.receive(Reply(0, 1, Status.ERROR, WITHDRAWN))
    assert Withdraw(7, 0, 2, undo=True) in script.reconnect()


def test_call_that_is_abandoned_before_the_session_opens_is_no_longer_pending() -> None:
    script = Script()
    script.session.abandon(script.call(target()))
    assert script.session.pending == []


# --- order and due times


def test_second_submission_for_an_object_does_not_attach_it_again() -> None:
    script, lock = Script(), target()
    for _ in range(2):
        script.call(lock)
    assert [type(message) for message in script.open()] == [Keepalive, Attach, Call, Call]


def test_session_flows_only_while_its_connection_is_accepted() -> None:
    script = opened()
    assert (script.session.is_caught_up, script.session.is_answered) == (True, False)
    script.receive(Alive(7, 1))
    assert script.session.is_answered
    script.connect()
    assert (script.session.is_caught_up, script.session.is_answered) == (False, False)


@pytest.mark.parametrize("is_connected", [False, True])
def test_call_with_a_due_time_expires_only_if_it_cannot_be_sent(is_connected: bool) -> None:
    script = opened()
    if not is_connected:
        script.session.disconnected()
    call = submitted(script, GET, due=script.now + 1)
    assert (script.session.next_at(script.now) == call.due) != is_connected
    script.session.tick(script.now + 0.9)
    assert not call.completed
    script.session.tick(script.now + 1)
    assert call.expired != is_connected


def test_due_time_no_longer_applies_once_the_call_is_sent() -> None:
    script = opened()
    script.session.disconnected()
    call = submitted(script, GET, due=script.now + 1)
    script.reconnect()
    assert script.session.next_at(script.now) > call.due


def test_caller_that_asked_for_it_is_woken_once_when_its_call_is_parked() -> None:
    script = opened()
    call, _ = script.call(target(), tell=True), script.call(target())
    for call_slot in 0, 0, 1:
        script.receive(Reply(call_slot, 1, Status.PARKED, None))
        assert script.session.news == [call]


def test_exiting_process_waits_for_the_log_although_a_release_is_answered_early() -> None:
    script = opened()
    script.session.is_leaving = True
    release = script.call(target(), "release", policy=RELEASE)
    script.receive(Reply(0, 1, Status.PARKED, (None,)))
    assert not release.completed


# --- the end of the session


@pytest.mark.parametrize(
    ("policy", "is_sent", "within", "is_cut_short"),
    [(GET, True, 0, False), (PUT, True, 0, True), (PUT, False, 0, False), (PUT, False, 7, True)],
)
def test_session_is_cut_short_only_by_a_call_that_cannot_be_repeated(
    policy: calls.CallPolicy, is_sent: bool, within: int, is_cut_short: bool
) -> None:
    script = opened()
    if not is_sent:
        script.session.disconnected()
    submitted(script, policy, within=within)
    script.session.close()
    assert script.session.cut_short == is_cut_short


def test_restore_ends_a_session_unless_it_is_over_already() -> None:
    live, closed = opened(), opened()
    call = live.call(target())
    closed.session.close()
    for script in live, closed:
        script.session.end_after_restore()
    assert (live.session.state, live.session.why_ended(7), call.lost) == (State.LOST, RESTORED, True)
    assert closed.session.state is State.CLOSED


@pytest.mark.parametrize(("after_s", "why"), [(0, "because its lease ran out"), (1, "before its lease ran out")])
def test_end_by_the_group_says_whether_the_lease_had_run_out(after_s: int, why: str) -> None:
    script = opened()
    script.now += after_s
    script.receive(Ended(7))
    assert why in script.session.why_over


@pytest.mark.parametrize(("stall_s", "has_stood_still"), [(0.0, False), (TTL_S, True)])
def test_loss_names_the_last_error_of_connecting_and_a_starved_process(stall_s: float, has_stood_still: bool) -> None:
    script = opened()
    script.session.connection_error = OSError("refused")
    script.session.allow_for_stalls(stall_s)
    why = script.session.why_ended(7)
    assert why.startswith("its lease ran out")
    assert why.endswith("the last error of connecting was: refused")
    assert ("stood still" in why) == has_stood_still


def test_session_that_is_over_ignores_the_group() -> None:
    script = opened()
    script.session.close()
    script.receive(Ended(7))
    script.receive(Alive(7, 1))
    assert script.session.state is State.CLOSED


def test_closed_session_is_not_lost_when_its_lease_runs_out() -> None:
    script = opened()
    script.session.close()
    script.session.tick(script.now + TTL_S)
    assert (script.session.state, script.session.why_over) == (State.CLOSED, "this client closed it")


def test_session_that_is_closed_before_it_opens_loses_its_calls() -> None:
    script = Script()
    call = script.call(target())
    script.session.close()
    assert (call.lost, script.session.pending) == (True, [])


def test_discarded_nonce_is_not_used_again() -> None:
    script = Script()
    script.connect()
    script.session.opening.discard_nonce()
    script.connect(b"m" * 16)
    assert [message.nonce for message in script.sent()] == [b"m" * 16]


# --- forced releases


@pytest.mark.parametrize("reader", ["service", "caller"])
def test_forced_release_concerns_the_holds_up_to_its_number(reader: str) -> None:
    script = opened()
    call = script.call(target())
    for reply in (
        Reply(LANES_PER_SESSION_MAX, 8, Status.OK, None),
        Reply(LANES_PER_SESSION_MAX + 1, 6, Status.OK, None),
        Reply(LANES_PER_SESSION_MAX, 9, Status.ERROR, ("runtime", "", ())),
        Reply(LANES_PER_SESSION_MAX - 1, 9, Status.OK, None),
    ):
        if reader == "service":
            script.receive(reply)
        else:
            assert not script.session.try_reply(call, reply, script.now)
    assert [script.session.was_forced(fence) for fence in (8, 9)] == [True, False]
    script.reconnect()
    assert [script.session.was_forced(fence) for fence in (8, 9)] == [True, None]


# --- answers while the lease is in doubt


@pytest.mark.parametrize(
    ("policy", "status", "value", "is_used"),
    [
        (PUT, Status.OK, None, True),
        (PUT, Status.ERROR, ("full", "", ()), True),
        (PUT, Status.PARKED, None, False),
        (GET, Status.OK, b"item", False),
        (PUT._replace(outlasts=lambda _: False), Status.OK, None, False),
        (PUT._replace(outlasts=lambda _: False), Status.ERROR, ("full", "", ()), True),
        (calls.WAIT_BARRIER, Status.OK, (0, False), True),
        (calls.WAIT_BARRIER, Status.OK, (0, True), False),
        (calls.WAIT_BARRIER, Status.OK, False, True),
        (calls.WAIT_BARRIER, Status.ERROR, ("broken", "", ()), True),
    ],
)
def test_answer_after_a_pause_is_used_only_if_it_outlasts_the_session(
    policy: calls.CallPolicy, status: Status, value: Any, is_used: bool
) -> None:
    script, nonce = Script(), marked(b"n" * 8, 5, 160).ljust(16, b"n")
    script.session = ClientSession(namespace="test", label="a test", ttl_ms=10_000, doubt_s=5.0)
    script.connect(nonce)
    script.receive(Opened(nonce, 7, 10_000))
    call = submitted(script, policy)
    script.now += 2 * LEASE_S
    script.receive(Reply(0, 1, status, value))
    assert script.session.in_doubt(script.now)
    assert (call.completed, call.parked_at) == (is_used, None)


# --- who waits


class Callback(CoroutineWake):
    has_callback = True


class Awaited(CoroutineWake):
    has_callback = False


@pytest.mark.parametrize(
    ("wake", "unwaited", "goes_on"),
    [(None, False, False), (None, True, True), (Awaited(), False, False), (Callback(), False, True)],
)
def test_caller_goes_on_unless_a_thread_or_task_waits(wake: Any, unwaited: bool, goes_on: bool) -> None:
    assert submitted(opened(), READ, wake=wake, unwaited=unwaited).caller_goes_on == goes_on


def test_only_calls_for_signals_whose_callers_still_wait_are_uncollected() -> None:
    script, signal = opened(), calls.ACQUIRE._replace(is_signal=True)
    waiting, finished, abandoned = (submitted(script, signal) for _ in range(3))
    submitted(script, calls.ACQUIRE)
    finished.finished = True
    abandoned.mark_abandoned()
    script.session.abandon(submitted(script, signal))
    assert script.session.uncollected_signals() == [waiting]


def test_only_a_first_acquire_counts_as_one() -> None:
    policies = ["ACQUIRE", "TRY_ACQUIRE", "RESTORE", "REENTER", "GET"]
    assert [name for name in policies if getattr(calls, name).is_acquire] == ["ACQUIRE"]


def test_objects_of_two_groups_are_named_in_the_error() -> None:
    own, foreign = target(), target("stock", group="the group 'east'")
    own.check_same_group(target(), "a transaction")
    with pytest.raises(WrongGroup, match=r"both Lock 'orders' and Lock 'stock' in the group 'east'$"):
        own.check_same_group(foreign, "a transaction")


def test_caller_is_woken_for_a_call_that_cannot_be_sent() -> None:
    rejected, script = Script(), opened()
    waiting = rejected.call(target())
    rejected.session.refuse(OSError("rejected"))
    unencodable = script.call(target(), "put", object())
    assert (rejected.session.news, script.session.news) == ([waiting], [unencodable])


def test_call_that_has_expired_meanwhile_is_not_submitted() -> None:
    script, call = opened(), PendingCall(target(), "put", (), PUT)
    script.session.withdraw(call, "full")
    script.session.submit(call)
    assert script.sent() == []


def test_duplicate_of_the_opening_does_not_start_the_lease_again() -> None:
    script = opened()
    script.receive(Opened(b"n" * 16, 7, 60_000))
    assert (script.sent(), script.session.runs(script.now + TTL_S)) == ([], False)


def test_named_object_may_be_created_again_by_a_later_session() -> None:
    """It was dropped if it was in its initial state."""
    lock = target()
    completed_call(opened(), lock, 0, 1)
    script = opened()
    script.call(lock)
    assert script.sent()[0].create


def test_signal_is_left_to_the_serving_thread_which_wakes_a_parked_task() -> None:
    script, permits = opened(), target()
    script.session.finish(completed_call(script, permits, 0, 1))
    policy = calls.ACQUIRE._replace(is_signal=True, confirms_late=True)
    call = script.call(permits, "acquire_permits", True, 1, 1, 1, policy=policy)
    script.receive(Reply(0, 2, Status.PARKED, None))
    grant = Reply(0, 2, Status.OK, (1, 1))
    assert not script.session.try_reply(call, grant, script.now)
    script.session.news.clear()
    script.receive(grant)
    assert (script.session.news, call.has_late_grant, call.completed) == ([call], True, False)


def test_signal_that_is_being_given_back_is_released_when_the_session_closes() -> None:
    script = opened()
    call = script.call(target(), "acquire_permits", True, 1, 1, 1, policy=calls.ACQUIRE._replace(is_signal=True))
    script.receive(Reply(0, 1, Status.OK, (1, 1)))
    script.session.abandon(call)
    assert script.session.unreceived_signals() == [call]


def test_lease_is_in_doubt_after_a_pause_even_before_the_serving_thread_has_run() -> None:
    script = paused()
    assert script.session.in_doubt(script.now)
    script.session.close()
    assert not script.session.in_doubt(script.now)


def test_kept_back_call_is_sent_at_once_if_the_lease_was_renewed_meanwhile() -> None:
    script, call = running(), PendingCall(target(), "put", (), PUT)
    script.session.lease_deadline = script.now  # as the caller has read it just before the renewal
    assert script.session.defer_call(call, script.now)
    script.session.tick(script.now)
    assert call.sent


def test_keepalive_does_not_overtake_a_few_small_frames() -> None:
    script = opened()
    script.call(target())
    script.session.renew_now(script.now)
    assert [type(message) for message in script.sent()] == [Attach, Call, Keepalive]


def test_reply_for_no_call_is_harmless_after_a_pause() -> None:
    script, nonce = Script(), marked(b"n" * 8, 5, 160).ljust(16, b"n")
    script.session = ClientSession(namespace="test", label="a test", ttl_ms=10_000, doubt_s=5.0)
    script.connect(nonce)
    script.receive(Opened(nonce, 7, 10_000))
    script.now += 2 * LEASE_S
    script.receive(Reply(0, 1, Status.OK, None))
    assert script.session.in_doubt(script.now)


def test_object_that_must_exist_is_not_created() -> None:
    script, lock = opened(), target()
    lock.create = False
    script.call(lock)
    attach, _ = script.sent()
    assert not attach.create


def test_unwaited_call_is_not_among_those_that_were_answered_early() -> None:
    script = opened()
    submitted(script, CHANGE, unwaited=True)
    assert script.session.unconfirmed == []


@pytest.mark.parametrize(("is_connected", "unwaited"), [(False, False), (False, True), (True, True)])
def test_only_an_unwaited_call_that_cannot_be_sent_begins_offline(is_connected: bool, unwaited: bool) -> None:
    script = opened()
    if not is_connected:
        script.session.disconnected()
    assert submitted(script, CHANGE, unwaited=unwaited).began_offline == (unwaited and not is_connected)


def test_caller_is_woken_when_a_call_that_was_never_sent_times_out() -> None:
    script = opened()
    script.session.disconnected()
    call = script.call(target())
    script.session.withdraw(call)
    assert (call.completed, call.value, script.session.news) == (True, False, [call])


def test_duplicate_of_a_resumption_sends_nothing_again() -> None:
    script = opened()
    script.call(target())
    script.reconnect()
    script.receive(Resumed(7))
    assert script.sent() == []


@pytest.mark.parametrize(
    "end",
    [PendingCall.mark_lost, lambda call: call.expire(""), lambda call: call.fail(ValueError())],
    ids=["lost", "expired", "failed"],
)
def test_call_has_no_answer_to_read_once_it_has_ended_otherwise(end: Any) -> None:
    call = completed_call(opened(), target(), 0, 1)
    assert call.has_unread_answer
    end(call)
    assert not call.has_unread_answer


def test_item_that_its_caller_did_not_get_is_not_acknowledged() -> None:
    script = opened()
    get = completed_call(script, target(), 0, 1, GET)
    get.mark_lost()
    script.session.finish(get)
    script.sent()
    script.session.close()
    assert script.sent() == [Close(7)]


@pytest.mark.parametrize("is_finished", [False, True])
def test_call_whose_caller_has_the_answer_is_not_undone(is_finished: bool) -> None:
    script = opened()
    get = completed_call(script, target(), 0, 1, GET)
    if is_finished:
        script.session.finish(get)
    else:
        get.is_received = True
    script.sent()
    script.session.abandon(get)
    assert (script.sent(), script.session.count_in_use()) == ([], 0 if is_finished else 1)


def test_call_that_its_caller_has_given_up_neither_waits_nor_counts_as_sent() -> None:
    script = opened()
    script.session.disconnected()
    call = script.call(target(), policy=CHANGE)
    assert script.session.find_waiting_call(0, 1) is call
    call.mark_abandoned()
    script.reconnect()
    assert (script.session.find_waiting_call(0, 1), call.sent) == (None, False)


def test_resumption_of_another_session_is_ignored() -> None:
    script = opened()
    script.connect()
    script.receive(Resumed(6))
    assert not script.session.ready


def test_lease_that_was_given_up_is_invalid_for_a_thread_that_read_the_clock_earlier() -> None:
    script = opened()
    assert not script.session.settle_lease(script.now + LEASE_S)
    assert not script.session.runs(script.now)


def test_session_is_not_relied_on_before_it_opens() -> None:
    session = Script().session
    assert (session.runs(0.0), session.settle_lease(0.0)) == (False, False)


def test_change_is_not_kept_back_by_a_session_that_is_over() -> None:
    script = paused()
    script.receive(Ended(7))
    assert not script.session.defer_call(PendingCall(target(), "put", (), PUT), script.now)


@pytest.mark.parametrize("value", ["a", 5, (1, 2)])
def test_malformed_early_answer_is_a_protocol_error(value: Any) -> None:
    script = opened()
    call = script.call(target(), "release", policy=RELEASE)
    with pytest.raises(ProtocolError):
        script.receive(Reply(0, 1, Status.PARKED, value))
    assert not call.completed


def waiting_for_signal(script: Script, *, confirms_late: bool = False) -> PendingCall:
    policy = ACQUIRE_SIGNAL._replace(confirms_late=confirms_late)
    call = script.call(target(), ACQUIRE_PERMITS, True, 1, 1, SIGNAL, policy=policy)
    script.sent()
    return call


def test_wait_for_a_signal_that_gets_none_returns_false() -> None:
    script = opened()
    call = waiting_for_signal(script)
    script.receive(Reply(0, 1, Status.OK, False))
    assert (call.completed, call.value, script.sent()) == (True, False, [])


def test_error_is_not_taken_for_a_signal() -> None:
    script = opened()
    call = waiting_for_signal(script)
    script.receive(Reply(0, 1, Status.ERROR, ("gone", "deleted", ())))
    assert (call.completed, call.status, script.sent()) == (True, Status.ERROR, [])


def test_signal_that_is_there_already_is_confirmed_without_its_task() -> None:
    """A task that polls in a busy loop would never confirm it in time."""
    script = opened()
    waiting_for_signal(script, confirms_late=True)
    script.receive(Reply(0, 1, Status.OK, (1, SIGNAL)))
    assert script.sent() == [Withdraw(7, 0, 2, undo=False)]


@pytest.mark.parametrize(("is_granted", "number"), [(False, 1), (True, 2)])
def test_withdrawal_of_a_parked_task_is_a_confirmation_only_after_a_grant(is_granted: bool, number: int) -> None:
    script = opened()
    call = waiting_for_signal(script, confirms_late=True)
    script.receive(Reply(0, 1, Status.PARKED, None))
    if is_granted:
        script.receive(Reply(0, 1, Status.OK, (1, SIGNAL)))
    script.session.withdraw(call)
    assert script.sent() == [Withdraw(7, 0, number, undo=False)]


def test_grant_of_a_lock_needs_no_confirmation() -> None:
    assert not completed_call(opened(), target(), 0, 1).has_late_grant


def test_signal_that_is_being_confirmed_is_released_before_its_session_closes() -> None:
    script = opened()
    waiting_for_signal(script)
    script.receive(Reply(0, 1, Status.OK, (1, SIGNAL)))
    script.session.close()
    assert script.sent() == [Withdraw(7, 0, 2, undo=False), Call(7, 0, 3, 1, "release", (1,), False), Close(7)]


def test_signal_is_not_confirmed_for_a_caller_that_has_given_up() -> None:
    script = opened()
    call = waiting_for_signal(script)
    call.mark_abandoned()
    script.receive(Reply(0, 1, Status.OK, (1, SIGNAL)))
    script.session.abandon(call)
    assert script.sent() == [Withdraw(7, 0, 1, True)]


@pytest.mark.parametrize("is_received", [False, True])
def test_confirmed_signal_is_released_with_its_session_unless_the_caller_has_it(is_received: bool) -> None:
    script = opened()
    call = waiting_for_signal(script)
    script.receive(Reply(0, 1, Status.OK, (1, SIGNAL)))
    script.receive(Reply(0, 2, Status.ERROR, WITHDRAWN))
    call.is_received = is_received
    call.mark_lost()
    assert script.session.unreceived_signals() == ([] if is_received else [call])


def test_session_that_has_ended_early_is_no_longer_relied_on() -> None:
    script = opened()
    script.receive(Ended(7))
    assert (script.session.runs(script.now), script.session.settle_lease(script.now)) == (False, False)


def test_lease_is_not_in_doubt_while_it_runs_or_once_it_was_given_up() -> None:
    script = running()
    assert not script.session.in_doubt(script.now)
    script.now += 2 * TTL_S
    script.session.settle_lease(script.now)
    assert not script.session.in_doubt(script.now)


def test_session_needs_no_tick_before_it_opens() -> None:
    script = Script()
    assert script.session.next_at(script.now) == float("inf")


def test_starvation_that_began_before_the_session_opened_extends_its_doubt() -> None:
    script, nonce = Script(), marked(bytes(16), 1, 16)
    script.session = ClientSession(namespace="test", label="a test", ttl_ms=10_000, doubt_s=1.0)
    script.session.allow_for_stalls(1.0)
    script.connect(nonce)
    script.receive(Opened(nonce, 7, 10_000))
    for _ in range(int(TTL_S) + 2):
        script.now += 1
        script.session.tick(script.now)
    assert script.session.in_doubt(script.now)


def test_answer_to_a_keepalive_is_expected() -> None:
    script = opened()
    assert script.session.expects_answers()
    script.receive(Alive(7, 1))
    assert not script.session.expects_answers()


def test_call_that_is_kept_back_begins_offline() -> None:
    script, call = paused(), PendingCall(target(), "put", (), PUT)
    assert script.session.defer_call(call, script.now)
    assert call.began_offline


def test_withdrawn_call_keeps_an_error_of_its_object() -> None:
    script = opened()
    call = script.call(target(), "get", policy=GET)
    script.session.withdraw(call)
    script.receive(Reply(0, 1, Status.ERROR, ("shutdown", "", ())))
    assert (call.expired, call.value[0]) == (False, "shutdown")


def test_free_call_slot_does_not_keep_its_last_answer_in_memory() -> None:
    script = opened()
    call = completed_call(script, target(), 0, 1, GET)
    script.session.finish(call)
    assert call.value is None


def test_call_that_times_out_during_an_outage_frees_its_call_slot() -> None:
    script = opened()
    script.session.disconnected()
    script.session.withdraw(script.call(target()))
    script.reconnect()
    script.receive(Reply(0, 1, Status.ERROR, WITHDRAWN))
    assert script.session.count_in_use() == 0


def test_reply_with_an_unknown_status_is_a_protocol_error_even_if_it_looks_like_an_error() -> None:
    script = opened()
    script.call(target())
    with pytest.raises(ProtocolError):
        script.receive(Reply(0, 1, 9, ("runtime", "no", ())))


@pytest.mark.parametrize(
    "end", [PendingCall.complete, lambda call: call.expire(""), lambda call: call.fail(ValueError())]
)
def test_call_that_has_ended_is_not_sent(end: Any) -> None:
    script, call = opened(), PendingCall(target(), "put", (), PUT)
    end(call)
    script.session.submit(call)
    assert script.sent() == []


def test_timeout_of_a_call_can_be_started_without_the_group() -> None:
    call, deadline = PendingCall(target(), "get", (), GET), Deadline(timeout=2.0, patience=60.0, now=0.0)
    call.mark_parked(1.0)
    assert deadline.update(call) == 3.0
