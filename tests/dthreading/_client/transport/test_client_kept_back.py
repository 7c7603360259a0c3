# SPDX-License-Identifier: Apache-2.0
"""What becomes of a call that was kept back after a pause, while the group does not answer."""

import time
from collections.abc import Callable
from unittest.mock import Mock

import pytest
from client_fake import Fake

from dthreading._client.session.calls import CHANGE, PUT, READ, CoroutineWake, Deadline, PendingCall, Request, Target
from dthreading._client.transport import caller_waits, session_events
from dthreading._client.transport import client as client_module
from dthreading._client.transport.client import Client
from dthreading.errors import GroupUnreachable, OutcomeUnknown, WrongGroup
from dthreading.wire.messages import Lifetime
from tests.call_helpers import Caller, target, until

JOBS = target("jobs")
LEASE_S = 300


@pytest.fixture
def paused(fake: Fake, make_client: Callable[..., Client], monkeypatch: pytest.MonkeyPatch) -> Client:
    """A client whose lease is in doubt, and stays so."""
    pauses = []
    monkeypatch.setattr(client_module, "_clock_for", lambda _: lambda: time.monotonic() + sum(pauses))
    client = make_client(fake, lease=LEASE_S, patience=LEASE_S)
    client.call(JOBS, "echo", (), READ)
    fake.order(lambda: setattr(fake, "deaf", True))
    pauses.append(LEASE_S)
    return client


def kept_back_put(client: Client) -> Caller:
    putter = Caller(client, JOBS, "put", (1,), PUT)
    until(lambda: client.service.session.deferred_calls)
    return putter


def start_change(client: Client, *, is_awaited: bool = False) -> PendingCall:
    wake = Mock(CoroutineWake, has_callback=not is_awaited, locked=lambda: False)
    return client.start_call(Request(JOBS, "put", (1,), CHANGE), wake)


def answering_sleep(fake: Fake) -> Callable[[float], None]:
    """A sleep with which the group answers only once a caller waits for that."""

    def sleep(seconds: float) -> None:
        fake.order(lambda: setattr(fake, "deaf", False))
        time.sleep(seconds)

    return sleep


def test_closing_wakes_its_caller(paused: Client) -> None:
    putter = kept_back_put(paused)
    paused.close()
    assert isinstance(putter.result(), GroupUnreachable)


def test_forked_child_leaves_it_to_the_parent(paused: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    putter = kept_back_put(paused)
    with monkeypatch.context() as in_child:
        in_child.setattr(paused.service.dialer, "close", lambda **_: None)
        paused.after_fork()
    assert isinstance(putter.result(), OutcomeUnknown)
    paused.service.wake()
    assert paused.service.thread.ended.acquire(timeout=20)
    paused.service.dialer.close()


def test_object_of_another_group_is_still_refused(paused: Client) -> None:
    putter = kept_back_put(paused)
    foreign = Target("test", "jobs", "Lock", (), Lifetime.NAMED, "other")
    with pytest.raises(WrongGroup):
        paused.call(JOBS, "put", (foreign,), CHANGE, others=(foreign,))
    paused.close()
    putter.result()


@pytest.mark.parametrize("is_holder", [False, True])
def test_change_that_nobody_awaits_is_kept_back_unless_by_a_holder(
    paused: Client, is_holder: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session_events, "holders", [lambda _: is_holder])
    monkeypatch.setattr(caller_waits, "AFTER_PAUSE_S", 0.01)
    call = start_change(paused)
    until(lambda: not paused.service.has_requests())
    assert (call in paused.service.session.deferred_calls) != is_holder
    paused.close()
    if is_holder:
        call.session.finish(call)


@pytest.mark.parametrize("is_awaited", [False, True])
@pytest.mark.parametrize("is_behind_another", [False, True])
def test_change_of_a_coroutine_is_sent_by_its_caller_if_the_session_was_spared(
    paused: Client, fake: Fake, is_behind_another: bool, is_awaited: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(caller_waits, "AFTER_PAUSE_S", LEASE_S)
    putter = kept_back_put(paused) if is_behind_another else None
    until(lambda: not paused.service.has_requests())
    monkeypatch.setattr(paused.waits, "_sleep", answering_sleep(fake))
    call = start_change(paused, is_awaited=is_awaited)
    assert call.sent
    until(lambda: call.completed)
    paused.collect(call)
    if putter is not None:
        putter.result()


def test_only_one_change_of_a_coroutine_waits_for_a_silent_group(
    paused: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(caller_waits, "AFTER_PAUSE_S", 0.01)
    until(lambda: not paused.service.has_requests())
    first = start_change(paused)
    with monkeypatch.context() as later:
        later.setattr(paused.waits, "_sleep", lambda _: pytest.fail("it waits again"))
        second = start_change(paused)
    assert list(paused.service.session.deferred_calls) == [first, second]
    paused.close()


def test_timed_put_is_sent_although_a_second_pause_has_used_up_its_time(
    paused: Client, fake: Fake, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(caller_waits, "AFTER_PAUSE_S", LEASE_S)
    monkeypatch.setattr(paused.waits, "_sleep", answering_sleep(fake))
    monkeypatch.setattr(paused, "_deadline", lambda *_: Deadline(0.0, 0.0, paused.clock()))
    paused.call(JOBS, "put", (1,), PUT, timeout=1)
    assert fake.state.applied[-1].operation == "put"
