# SPDX-License-Identifier: Apache-2.0
"""Calls that the leader answers before they are chosen."""

import functools
import itertools

import pytest

from dthreading._client.session.calls import ACQUIRE, RELEASE, PendingCall
from dthreading.errors import ProtocolError
from dthreading.wire.messages import Call, Ended, Reply, Status
from tests.dthreading._client.session.harness import Script, completed_call, opened, target
from tests.system.situations.interrupts import Interrupt

EARLY, DONE = Reply(0, 2, Status.PARKED, (None,)), Reply(0, 2, Status.OK, None)


def released(script: Script) -> PendingCall:
    call = script.call(target(), "release", 1, policy=RELEASE)
    script.receive(Reply(0, 1, Status.PARKED, (None,)))
    assert (call.completed, call.status, call.value) == (True, Status.OK, None)
    script.sent()
    return call


def releasing(script: Script) -> PendingCall:
    """A release whose replies its caller may read."""
    lock = target()
    script.session.finish(completed_call(script, lock, 0, 1))
    return script.call(lock, "release", 1, policy=RELEASE)


@pytest.mark.parametrize("leaves", ["finish", "abandon"])
def test_early_release_is_resent_however_its_caller_leaves(leaves: str) -> None:
    """An interrupt does not undo a release that the leader has already ordered."""
    script = opened()
    getattr(script.session, leaves)(released(script))
    assert script.sent() == []
    assert (script.session.count_in_use(), script.session.in_flight()) == (1, 0)
    assert Call(7, 0, 1, 1, "release", (1,), True) in script.reconnect()
    script.receive(Reply(0, 1, Status.PARKED, (None,)))
    assert script.session.count_in_use() == 1, "the next leader's early answer confirms nothing"
    for _ in range(2):
        script.receive(Reply(0, 1, Status.OK, None))
        assert (script.session.count_in_use(), script.session.unconfirmed) == (0, [])


def test_unconfirmed_release_is_dropped_when_session_ends() -> None:
    script = opened()
    script.session.finish(released(script))
    script.session.news.clear()
    script.receive(Ended(7))
    assert (script.session.unconfirmed, script.session.news) == ([], [])
    assert script.session.cut_short, "the loss is logged as an error"


def test_early_reply_completes_no_other_kind_of_call() -> None:
    script = opened()
    acquire, release = script.call(target(), policy=ACQUIRE), script.call(target(), "release", policy=RELEASE)
    script.receive(Reply(0, 1, Status.PARKED, (1,)))
    script.receive(Reply(1, 1, Status.PARKED, None))
    assert not acquire.completed
    assert not release.completed
    with pytest.raises(ProtocolError):
        script.receive(Reply(1, 1, Status.PARKED, ()))


@pytest.mark.parametrize("meanwhile", [[DONE], [EARLY, DONE]])
def test_final_reply_racing_with_early_reply_frees_call_slot(
    monkeypatch: pytest.MonkeyPatch, meanwhile: list[Reply]
) -> None:
    """This happens on the next connection, as when a signal handler makes a call. A leaked call slot would delay the
    exit by a lease.
    """
    script = opened()
    call = releasing(script)

    def late(call: PendingCall) -> PendingCall:
        monkeypatch.undo()
        script.reconnect()
        for reply in meanwhile:
            script.receive(reply)
        return call.copy()

    monkeypatch.setattr(PendingCall, "copy", late)
    assert script.session.try_reply(call, EARLY, script.now)
    assert (call.completed, call.status) == (True, Status.OK)
    script.session.finish(call)
    assert (script.session.count_in_use(), script.session.unconfirmed) == (0, [])


def test_early_reply_that_two_threads_handle_at_once_is_awaited_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The log's answer would confirm only one of two copies, and the exit would wait for the other."""
    script = opened()
    call = releasing(script)

    def late(call: PendingCall) -> PendingCall:
        monkeypatch.undo()
        script.receive(EARLY)
        call.completed = False  # the service thread has not got that far yet
        return call.copy()

    monkeypatch.setattr(PendingCall, "copy", late)
    assert script.session.try_reply(call, EARLY, script.now)
    script.receive(DONE)
    assert (script.session.count_in_use(), script.session.unconfirmed) == (0, [])


def test_release_that_is_interrupted_anywhere_in_its_early_reply_is_completed_by_the_final_reply() -> None:
    """An interrupted release of permits waits for its outcome, and ignores further interrupts until then."""
    for step in itertools.count(1):
        script = opened()
        call = releasing(script)
        interrupt = Interrupt(KeyboardInterrupt, step, explored=set())
        interrupt.call(functools.partial(script.session.try_reply, call, EARLY), script.now)
        if not interrupt.raised:
            break
        script.receive(DONE)
        assert (call.completed, call.status) == (True, Status.OK), str(interrupt)
    assert step > 1


def test_release_that_is_interrupted_after_its_early_reply_is_not_undone() -> None:
    script = opened()
    call = releasing(script)
    script.sent()
    assert script.session.try_reply(call, EARLY, script.now)
    script.session.abandon(call)
    assert (call.completed, script.session.in_flight(), script.sent()) == (True, 0, [])


def test_interrupt_after_the_final_reply_to_an_early_release_leaves_its_call_slot_free() -> None:
    script = opened()
    call = released(script)
    script.receive(Reply(0, 1, Status.OK, None))
    script.session.reclaim(call)
    script.session.abandon(call)
    assert (script.session.count_in_use(), script.sent()) == (0, [])


def test_early_release_is_unconfirmed_until_its_final_answer() -> None:
    script = opened()
    script.session.finish(released(script))
    assert [(call.operation, call.session) for call in script.session.unconfirmed] == [("release", script.session)]


def test_early_releases_are_resent_ahead_of_a_later_call_on_a_lower_call_slot() -> None:
    """An acquire that came first would wait for its own thread's release."""
    script, orders = opened(), target()
    first = script.call(orders)
    script.call(orders, "release", 1, policy=RELEASE)
    script.receive(Reply(1, 1, Status.PARKED, (None,)))
    script.receive(Reply(0, 1, Status.OK, 1))
    script.session.finish(first)
    script.call(orders)
    assert [message.operation for message in script.reconnect() if isinstance(message, Call)] == ["release", "acquire"]
