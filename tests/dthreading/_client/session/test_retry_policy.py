# SPDX-License-Identifier: Apache-2.0
"""Deadlines, and what a caller does next after a timeout or the loss of its session."""

from threading import BrokenBarrierError

import pytest

from dthreading._client.session import calls
from dthreading._client.session.calls import (
    ACQUIRE,
    RECHECKS_PER_TIMEOUT,
    Deadline,
    NextStep,
    PendingCall,
    give_up,
    lost_error,
    lost_session_of,
    step_after_loss,
    step_after_timeout,
    was_parked_at,
)
from dthreading.errors import (
    LockLost,
    OutcomeUnknown,
)
from dthreading.wire.messages import Reply, Status
from tests.call_helpers import target
from tests.dthreading._client.session.harness import opened


def call_in(state, policy, within=0):
    """A call that is "unsent", "sent" or "parked"."""
    call = PendingCall(target(), "operation", (), getattr(calls, policy), within=within)
    call.sent = state != "unsent"
    if state == "parked":
        call.record(Status.PARKED, None, 0.0)
    return call


@pytest.mark.parametrize(
    ("state", "policy", "expected"),
    [
        ("parked", "ACQUIRE", NextStep.WITHDRAW),
        ("unsent", "ACQUIRE", NextStep.WITHDRAW),
        ("sent", "ACQUIRE", NextStep.LEAVE),
        ("sent", "PUT", NextStep.WITHDRAW),
        ("sent", "RELEASE", NextStep.STAY),
        ("sent", "CHANGE", NextStep.STAY),
        ("unsent", "CHANGE", NextStep.UNREACHABLE),
        ("sent", "READ", NextStep.UNREACHABLE),
        ("parked", "READ", NextStep.STAY),
        ("sent", "TRY_REENTER", NextStep.UNREACHABLE),
    ],
)
def test_when_late_depends_on_policy_and_progress(state, policy, expected):
    assert step_after_timeout(call_in(state, policy), over=False) is expected


def test_when_late_in_expired_session_reports_the_loss():
    assert step_after_timeout(call_in("sent", "RELEASE"), over=True) is NextStep.LOST


@pytest.mark.parametrize(("state", "policy"), [("parked", "ACQUIRE"), ("sent", "READ"), ("unsent", "PUT")])
def test_when_lost_retries_call_without_effect_unless_it_depends_on_a_hold(state, policy):
    assert step_after_loss(call_in(state, policy), late=False) is NextStep.AGAIN
    fenced = call_in(state, policy, within=7)
    assert step_after_loss(fenced, late=False) is NextStep.LOST
    assert type(lost_error(fenced, "put")) is LockLost


@pytest.mark.parametrize(
    ("policy", "error"), [("RELEASE", LockLost), ("PUT", OutcomeUnknown), ("WAIT_BARRIER", BrokenBarrierError)]
)
def test_lost_error_of_sent_call_follows_its_policy(policy, error):
    call = call_in("sent", policy)
    assert step_after_loss(call, late=False) is NextStep.LOST
    assert type(lost_error(call, "put")) is error


def test_deadline_of_read_is_extended_while_process_is_starved():
    deadline, read = Deadline(10.0, 0.0, 100.0), call_in("sent", "READ")
    assert deadline.plan_wait(read, 104.0) == 6.0
    assert deadline.plan_wait(read, 111.0) == -1.0
    assert 0 < deadline.plan_wait(read, 111.0, starved_s=5.0) <= 4.0
    assert deadline.plan_wait(read, 200.0, starved_s=5.0) < 0


def test_deadline_is_not_restarted_in_new_session() -> None:
    """It counts from when the call was first reported as parked, also for a retry."""
    deadline = Deadline(10.0, 2.0, 1000.0)
    first, again = (PendingCall(target(), "acquire", (True, 1), ACQUIRE) for _ in range(2))
    assert deadline.update(first) == 1012.0
    first.record(int(Status.PARKED), None, 1001.0)
    assert deadline.update(first) == 1011.0
    assert deadline.update(again) == 1011.0, "also before the retry is reported as parked"
    again.record(int(Status.PARKED), None, 1009.0)
    assert deadline.update(again) == 1011.0


def test_patience_is_counted_once_per_call() -> None:
    """Time that was spent before the call was parked is not granted again for its final answer."""
    deadline = Deadline(1.0, 2.0, 1000.0)
    call = PendingCall(target(), "acquire", (True, 1), ACQUIRE)
    call.record(int(Status.PARKED), None, 1002.5)
    assert deadline.update(call) == deadline.last == 1003.0


@pytest.mark.parametrize(
    ("state", "policy", "is_unknown"),
    [("unsent", "PUT", False), ("sent", "PUT", True), ("sent", "OFFER", True), ("sent", "READ", False),
     ("sent", "RELEASE", True), ("sent", "WAIT_CONDITION", False), ("sent", "TRY_REENTER", False)],
)  # fmt: skip
def test_giving_up_raises_only_if_the_call_may_have_had_an_effect(state, policy, is_unknown):
    call = call_in(state, policy)
    if is_unknown:
        with pytest.raises(OutcomeUnknown, match=r"^put may have happened.*: no answer$"):
            give_up(call, "put", "no answer")
    else:
        give_up(call, "put", "no answer")
    assert call.abandoned


@pytest.mark.parametrize(("policy", "expected"), [("ACQUIRE", NextStep.TIMED_OUT), ("READ", NextStep.UNREACHABLE)])
def test_late_call_is_not_retried_in_a_new_session(policy, expected):
    assert step_after_timeout(call_in("sent", policy), over=True) is expected


def test_lost_error_names_its_session_its_reason_and_where_the_call_waited():
    script, jobs, other = opened(), target(), calls.Target("test", "other", "Queue", (), 0)
    parked, sent = (script.call(jobs, "put", policy=calls.PUT) for _ in range(2))
    script.receive(Reply(0, 1, Status.PARKED, None))
    assert str(lost_error(sent, "put")).endswith("its lease has ended")
    script.session.close()
    errors = [lost_error(call, "put") for call in (parked, sent)]
    assert str(errors[0]).endswith("this client closed it")
    assert [lost_session_of(error) for error in (*errors, OutcomeUnknown())] == [script.session.key] * 2 + [None]
    assert [was_parked_at(jobs, error) for error in errors] == [True, False]
    assert not was_parked_at(other, errors[0])


def test_deadline_of_read_starts_again_after_a_suspension():
    deadline, read = Deadline(10.0, 0.0, 100.0), call_in("sent", "READ")
    assert deadline.plan_wait(read, 114.0) == -4.0
    assert deadline.plan_wait(read, 115.0) == 10.0
    assert deadline.plan_wait(read, 124.0) == 1.0


def test_deadline_of_a_call_that_parks_is_never_extended():
    assert Deadline(10.0, 2.0, 100.0).plan_wait(call_in("parked", "ACQUIRE"), 200.0, starved_s=500.0) == -190.0


def test_starved_process_waits_no_longer_than_its_extension_or_the_next_check() -> None:
    deadline, read = Deadline(10.0, 0.0, 100.0), call_in("sent", "READ")
    assert deadline.plan_wait(read, 111.0, starved_s=1.125) == 0.125
    assert deadline.plan_wait(read, 111.0, starved_s=50.0) == 10.0 / RECHECKS_PER_TIMEOUT


def test_starved_process_goes_on_waiting_exactly_at_its_deadline() -> None:
    assert Deadline(10.0, 0.0, 100.0).plan_wait(call_in("sent", "READ"), 110.0, starved_s=0.125) == 0.125
