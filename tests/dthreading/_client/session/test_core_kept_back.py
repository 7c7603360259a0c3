# SPDX-License-Identifier: Apache-2.0
"""Calls that are kept back, because the group may have ended the session during a pause."""

import pytest

from dthreading._client.session.calls import CHANGE, PUT, READ, RELEASE, WAIT_BARRIER, CallPolicy, PendingCall
from dthreading._client.session.core import ClientSession
from dthreading._system.nonces import FIXED_BYTES, make_nonce, marked
from dthreading.wire.messages import Alive, Call, Ended, Opened, Resumed
from tests.dthreading._client.session.harness import TTL_S, Script, target

JOBS = target("jobs")
NONCE = make_nonce(marked(bytes(FIXED_BYTES), began=1, stack=16), b"elsewhere", 1)


def running() -> Script:
    script = Script()
    script.session = ClientSession(namespace="test", label="a test", ttl_ms=10_000, doubt_s=10 * TTL_S)
    script.connect(NONCE)
    script.receive(Opened(NONCE, 7, 10_000))
    script.sent()
    return script


def paused() -> Script:
    script = running()
    script.now += 2 * TTL_S
    return script


def new_call(operation: str = "put", policy: CallPolicy = PUT, **more) -> PendingCall:
    return PendingCall(JOBS, operation, (), policy, **more)


def operations_sent(script: Script) -> list[str]:
    script.session.tick(script.now)
    return [message.operation for message in script.sent() if isinstance(message, Call)]


def defer_call(script: Script, *calls: PendingCall) -> None:
    for call in calls:
        assert script.session.defer_call(call, script.now)


@pytest.mark.parametrize("policy", [PUT, CHANGE, WAIT_BARRIER])
def test_change_is_kept_back_only_after_the_deadline(policy: CallPolicy) -> None:
    script = running()
    assert not script.session.defer_call(new_call(policy=policy), script.now)
    assert script.session.defer_call(new_call(policy=policy), script.now + TTL_S)


def test_other_calls_are_kept_back_only_behind_a_change() -> None:
    script = paused()
    others = [(new_call(policy=READ), False), (new_call(policy=RELEASE), False), (new_call(within=7), False)]
    others.append((new_call(), True))
    assert not any(script.session.defer_call(call, script.now, is_urgent=is_urgent) for call, is_urgent in others)
    defer_call(script, new_call())
    assert all(script.session.defer_call(call, script.now, is_urgent=is_urgent) for call, is_urgent in others)


def test_calls_are_sent_in_order_when_the_lease_is_renewed() -> None:
    script = paused()
    defer_call(script, new_call(), new_call("qsize", READ))
    assert operations_sent(script) == []
    script.receive(Alive(7, 1))
    assert operations_sent(script) == [], "that keepalive was sent before the pause"
    script.receive(Alive(7, 2))
    assert operations_sent(script) == ["put", "qsize"]
    assert not script.session.defer_call(new_call(), script.now)


def test_time_from_before_the_pause_sends_nothing() -> None:
    script = running()
    assert script.session.defer_call(new_call(), script.now + 2 * TTL_S)
    assert operations_sent(script) == []


def test_call_is_sent_although_a_starved_thread_reads_the_renewal_too_late() -> None:
    script = paused()
    defer_call(script, new_call())
    assert operations_sent(script) == []
    script.now += 2 * TTL_S
    script.receive(Alive(7, 2))
    assert script.session.in_doubt(script.now)
    assert operations_sent(script) == ["put"]


def test_calls_go_into_the_next_session_unless_they_depend_on_a_hold() -> None:
    script = paused()
    release = new_call("release", RELEASE, within=7)
    defer_call(script, new_call(), release, new_call("qsize", READ))
    script.receive(Ended(7))
    assert operations_sent(script) == []
    assert not script.session.cut_short
    script.session = ClientSession(namespace="test", label="a test", ttl_ms=10_000, former=script.session)
    script.session.tick(script.now)
    assert (release.lost, release.sent) == (True, False)
    script.connect()
    script.receive(Ended(7))
    script.receive(Opened(b"n" * 16, 8, 10_000))
    assert operations_sent(script) == ["put", "qsize"]


def test_call_that_is_withdrawn_abandoned_or_overdue_is_never_sent() -> None:
    script = paused()
    withdrawn, abandoned, overdue = new_call(), new_call(), new_call(policy=CHANGE)
    overdue.due = script.now + 1
    defer_call(script, withdrawn, abandoned, overdue)
    script.session.withdraw(withdrawn, "full")
    script.session.abandon(abandoned)
    script.now += 1
    assert operations_sent(script) == []
    assert withdrawn.expired
    assert overdue.expired
    script.receive(Alive(7, 2))
    assert operations_sent(script) == []
    assert not script.session.deferred_calls


def test_renewal_after_one_pause_does_not_count_for_the_next() -> None:
    script = paused()
    defer_call(script, new_call())
    assert operations_sent(script) == []
    script.receive(Alive(7, 2))
    assert operations_sent(script) == ["put"]
    script.now += 2 * TTL_S
    defer_call(script, new_call())
    assert operations_sent(script) == []


def test_keepalive_from_before_a_second_pause_sends_nothing() -> None:
    script = paused()
    script.session.tick(script.now)
    script.now += 2 * TTL_S
    defer_call(script, new_call())
    script.receive(Alive(7, 2))
    assert operations_sent(script) == []
    script.receive(Alive(7, 3))
    assert operations_sent(script) == ["put"]


def test_calls_are_left_to_the_next_session_if_this_one_ends_just_after_its_renewal() -> None:
    script, call = paused(), new_call()
    defer_call(script, call)
    assert operations_sent(script) == []
    script.receive(Alive(7, 2))
    script.session.end_after_restore()
    assert operations_sent(script) == []
    assert (list(script.session.deferred_calls), call.completed) == ([call], False)


def test_call_keeps_its_due_time_across_a_reconnection() -> None:
    script, call = paused(), new_call(policy=CHANGE)
    call.due = script.now + 1
    defer_call(script, call)
    script.connect()
    script.receive(Resumed(7))
    script.session.tick(call.due)
    assert call.expired
