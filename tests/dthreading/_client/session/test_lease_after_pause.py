# SPDX-License-Identifier: Apache-2.0
"""A process that was paused past its lease relies on no hold until the group confirms its session."""

from collections import deque

import pytest

from dthreading._client.session.calls import ACQUIRE, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._client.session.lease import STALLS_MAX, Lease
from dthreading._system.nonces import marked
from dthreading.wire import messages as wire

NONCE = marked(bytes(16), 1, 16)


@pytest.fixture
def session() -> ClientSession:
    """A session that was opened at time 0 with a lease of 10 seconds. Its first keepalive is in flight."""
    made = ClientSession(namespace="", label="", ttl_ms=10_000, doubt_s=2.0)
    made.connected(deque(), NONCE, 0.0)
    made.step(wire.Opened(NONCE, 5, 10_000), 0.0)
    return made


@pytest.mark.parametrize("message", [wire.Alive(5, 2), wire.Ended(5)])
def test_grant_read_after_pause_needs_fresh_keepalive_ack(session: ClientSession, message: wire.Message) -> None:
    call = PendingCall(Target("", "x", "Lock", (), 0), "acquire", (True, 1), ACQUIRE)
    session.submit(call)
    for old in (wire.Reply(0, 1, 0, 77), wire.Alive(5, 1)):
        session.step(old, 60.0)
        assert (call.completed, session.runs(60.0), session.in_doubt(60.0)) == (False, False, True)
    session.step(message, 60.1)
    is_in_grace_period = type(message) is wire.Alive
    assert (call.completed, call.lost, session.settle_lease(60.1)) == (True, not is_in_grace_period, is_in_grace_period)


def test_unconfirmed_session_ends_soon_after_pause(session: ClientSession) -> None:
    session.tick(60.0)
    assert session.next_at(60.0) == 62.0
    session.step(wire.Alive(5, 2), 62.0)
    assert session.over


def test_session_in_jeopardy_gets_no_extra_time(session: ClientSession) -> None:
    """The client is cut off, and must notice the loss before the group gives anything away."""
    session.tick(5.0)
    session.tick(9.9)
    assert session.over


def test_hold_reported_lost_stays_lost(session: ClientSession) -> None:
    session.tick(60.0)
    assert not session.settle_lease(60.0)
    session.step(wire.Alive(5, 2), 60.1)
    assert not session.settle_lease(60.1)


def test_starved_process_renews_lease_with_late_acknowledgement(session: ClientSession) -> None:
    session.allow_for_stalls(3.0)
    for now in (6.0, 9.0, 12.0):
        session.tick(now)
    assert (session.runs(12.0), session.in_doubt(12.0)) == (False, True)
    session.step(wire.Alive(5, 2), 15.0)
    assert session.settle_lease(15.0)


def test_starved_process_loses_lease_after_limited_number_of_stalls(session: ClientSession) -> None:
    session.allow_for_stalls(1.0)
    session.tick(6.0)
    session.tick(9.0 + STALLS_MAX)
    assert not session.over
    session.tick(10.0 + STALLS_MAX)
    assert session.over


def test_doubt_ends_with_starvation(session: ClientSession) -> None:
    session.allow_for_stalls(3.0)
    session.tick(6.0)
    session.tick(12.0)
    session.allow_for_stalls(0.0)
    session.tick(12.0)
    assert session.over


def test_loss_after_pause_names_the_pause_and_the_setting_also_in_the_next_session(session: ClientSession) -> None:
    session.step(wire.Alive(5, 1), 60.0)  # from before the pause
    session.step(wire.Ended(5), 60.0)
    assert "stood still" in session.why_over
    assert "DTHREADING_LEASE" in session.why_over
    successor = ClientSession(namespace="", label="", ttl_ms=10_000, former=session)
    assert successor.why_ended(5) == session.why_over


def test_loss_in_an_outage_does_not_name_an_earlier_pause(session: ClientSession) -> None:
    session.tick(60.0)
    session.step(wire.Alive(5, 2), 60.1)
    for now in range(61, 71):
        session.tick(now)
    assert session.why_over == "no keepalive was acknowledged for a whole lease"


def test_doubt_begins_exactly_at_the_deadline(session: ClientSession) -> None:
    deadline = session.lease_deadline
    assert (session.runs(deadline), session.in_doubt(deadline)) == (False, True)


def test_lease_without_a_grace_period_is_never_in_doubt() -> None:
    assert not Lease(10.0, since=0.0).in_doubt(60.0)


def test_process_that_runs_throughout_an_outage_gets_no_extra_time() -> None:
    lease = Lease(10.0, since=0.0, doubt_s=60.0)
    for now in range(11):
        lease.tick(now)
    assert lease.is_expired


@pytest.mark.parametrize("is_given_up", [False, True])
def test_acknowledgement_does_not_renew_a_lease_that_is_due_or_given_up(is_given_up: bool) -> None:
    """Another thread may give it up after the serving thread has read the clock."""
    lease = Lease(10.0, since=0.0)
    beat = lease.record_keepalive(3.0)
    if is_given_up:
        lease.expire_if_due(10.0)
    assert not lease.renew(beat, 9.0 if is_given_up else 10.0)
    assert (lease.is_expired, lease.is_acknowledged(beat)) == (True, False)
