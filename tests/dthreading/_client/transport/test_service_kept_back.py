# SPDX-License-Identifier: Apache-2.0
"""Which calls the service keeps back after a pause, and which of their callers first wait for the group."""

import threading

import pytest

from dthreading._client.session.calls import PUT, READ, CallPolicy, PendingCall
from dthreading._client.settings.config import Settings
from dthreading._client.transport.async_call import AsyncCall
from dthreading._client.transport.service import Service
from dthreading.wire.messages import Alive
from tests.dthreading._client.session.harness import Script, target
from tests.dthreading._client.session.test_core_kept_back import paused, running

CALLERS = ["thread", "nobody", "task", "callback"]
"""Who waits for a call."""


def call_of(caller: str, policy: CallPolicy = PUT, group: str = "") -> PendingCall:
    call = PendingCall(target("jobs", group=group), "operation", (), policy)
    if caller == "thread":
        call.wake = threading.Lock()
    elif caller == "nobody":
        call.unwaited = True
    else:
        call.wake = AsyncCall.__new__(AsyncCall)  # its constructor would start a client
        call.wake._on_outcome = print if caller == "callback" else None
    return call


def decision(script: Script, call: PendingCall, *, is_renewed_in_wait: bool = False) -> str:
    """What the service does with the call, as in "wait, keep"."""
    steps = []

    def wait(_: object) -> None:
        steps.append("wait")
        if is_renewed_in_wait:
            script.session.tick(script.now)
            script.receive(Alive(script.session.id, script.session.next_beat - 1))

    service = Service(Settings(servers=("127.0.0.1:1",)), "a test", lambda: script.now, threaded=False)
    is_kept = service.defer_after_pause(script.session, call, wait)
    assert is_kept == (call in script.session.deferred_calls)
    steps.append("keep" if is_kept else "send")
    return ", ".join(steps)


def set_holding(monkeypatch: pytest.MonkeyPatch, is_holder: bool) -> None:
    monkeypatch.setattr("dthreading._client.transport.service.holds_anything", lambda _: is_holder)


@pytest.mark.parametrize(
    ("caller", "is_holder", "change", "read", "behind_another"),
    [
        ("thread", False, "keep", "send", "keep"),
        ("thread", True, "keep", "send", "keep"),
        ("nobody", False, "keep", "send", "keep"),
        ("nobody", True, "send", "send", "keep"),
        ("task", False, "wait, keep", "send", "wait, keep"),
        ("task", True, "wait, keep", "send", "wait, keep"),
        ("callback", False, "wait, keep", "send", "wait, keep"),
        ("callback", True, "send", "send", "wait, keep"),
    ],
)
def test_decision_after_a_pause_depends_on_who_waits(
    monkeypatch: pytest.MonkeyPatch, caller: str, is_holder: bool, change: str, read: str, behind_another: str
) -> None:
    set_holding(monkeypatch, is_holder)
    assert decision(paused(), call_of(caller, PUT)) == change
    assert decision(paused(), call_of(caller, READ)) == read
    script = paused()
    assert decision(script, call_of("thread")) == "keep"
    assert decision(script, call_of(caller, PUT)) == decision(script, call_of(caller, READ)) == behind_another


@pytest.mark.parametrize("caller", CALLERS)
def test_change_is_sent_while_the_lease_is_valid(caller: str) -> None:
    assert decision(running(), call_of(caller)) == "send"


@pytest.mark.parametrize("caller", CALLERS)
def test_change_for_another_group_is_not_kept_back(caller: str) -> None:
    assert decision(paused(), call_of(caller, group="other")) == "send"


def test_change_of_a_task_is_sent_if_the_lease_is_renewed_while_it_waits() -> None:
    assert decision(paused(), call_of("task"), is_renewed_in_wait=True) == "wait, send"


def test_change_is_sent_if_only_the_copy_of_the_deadline_has_passed() -> None:
    script = running()
    script.session.lease_deadline = script.now
    assert decision(script, call_of("thread")) == "send"
