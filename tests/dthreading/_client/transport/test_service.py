# SPDX-License-Identifier: Apache-2.0
"""The service thread in states that a whole client reaches only by chance: interrupts, forks and busy writers."""

import threading
import time
from types import SimpleNamespace
from typing import Any

import pytest
from client_fake import Fake

from dthreading._client.session.calls import (
    ACQUIRE,
    GET,
    READ,
    WAIT_CONDITION,
    PendingCall,
)
from dthreading._client.settings.config import Settings
from dthreading._client.transport import service_thread
from dthreading._client.transport.client import Client
from dthreading._client.transport.link import MAY_DELAY, Link
from dthreading._client.transport.service import Service
from dthreading.errors import (
    OutcomeUnknown,
)
from tests.call_helpers import target, until


class StoppingService(Service):
    """Stops in its first iteration."""

    def run_once(self, most_s: float = 0.0) -> None:
        self.thread.stopped = True


class Interrupted(threading.Thread):
    """Raises KeyboardInterrupt after the thread has started, and before its ident is known."""

    def start(self) -> None:
        threading.Thread(target=self.run, name=self.name, daemon=True).start()
        raise KeyboardInterrupt


def test_service_thread_runs_if_its_start_was_interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(service_thread, "EndlessThread", Interrupted)
    served = StoppingService(Settings(servers=("127.0.0.1:1",), namespace="test"), "a test", time.monotonic)
    with pytest.raises(KeyboardInterrupt):
        served.thread.start()
    assert served.thread.ended.acquire(timeout=60)
    assert served.thread.stopped
    assert not served.thread.starting


def test_call_slot_of_interrupted_call_is_not_reused_before_undo(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The caller is interrupted after the answer. A new call on its call slot would acknowledge a grant that no caller
    has.
    """
    lock = target()
    client.call(lock, "echo", (), READ)
    session, service = client._service.session, client._service
    assert session is not None
    wake = threading.Lock()
    wake.acquire()
    granted = PendingCall(lock, "acquire", (True, 1), ACQUIRE, wake=wake)
    assert session.begin(granted)
    service.wake()
    assert wake.acquire(timeout=20)
    call_slot = granted.call_slot
    session.finish(granted)
    later: list[Any] = []
    with monkeypatch.context() as held_up:
        held_up.setattr(service, "request", lambda *asked: later.append(asked))
        service.abandon(granted)
        following = PendingCall(lock, "echo", (), READ, wake=threading.Lock())
        assert session.begin(following)
        assert following.call_slot is not call_slot
    for asked in later:
        service.request(*asked)
    until(lambda: following.completed and fake.state.things["orders"].holder is None)
    session.finish(following)


def test_call_withdrawn_before_session_exists_completes() -> None:
    """Ctrl-C comes before the wait was sent. Its caller waits for a final answer, which no replica would give."""
    service = Service(Settings(servers=("127.0.0.1:1",), namespace="test"), "a test", time.monotonic, threaded=False)
    call = PendingCall(target(), "wait", (1, None), WAIT_CONDITION, wake=threading.Lock())
    service._withdraw(call)
    assert call.completed
    assert call.abandoned, "it must not be sent later"


def test_pending_calls_fail_in_forked_child() -> None:
    """A signal handler has forked during the wait. No other thread would wake the caller in the child."""
    service = Service(Settings(servers=("127.0.0.1:1",), namespace="test"), "a test", time.monotonic, threaded=False)
    asleep, awake = (PendingCall(target(), "acquire", (True, 1), ACQUIRE, wake=threading.Lock()) for _ in range(2))
    asleep.wake.acquire()
    service.session = SimpleNamespace(deferred_calls=(), pending=[asleep, awake])  # type: ignore[assignment]
    why = OutcomeUnknown("asked before a fork")
    service.after_fork(why)
    for call in (asleep, awake):
        assert call.error is why
        assert call.completed
        assert not call.wake.locked()


def test_acknowledgement_is_flushed_before_get_returns(fake: Fake, client: Client) -> None:
    """The caller may exit right afterwards, while another thread is writing to the connection."""
    client.call(target(), "echo", (), READ)
    link: Any = client._service.dialer.link

    class Busy:
        taken = True

        def acquire(self, blocking: bool, _: float = -1) -> bool:
            free, self.taken = blocking or not self.taken, False
            return free

        def release(self) -> None:
            pass

    call: Any = PendingCall(target(), "get", (True, 1), GET)
    call.session, call.call_slot, call.number = client._service.session, SimpleNamespace(index=0), 1
    link._writing = Busy()
    assert client.waits.received(call)
    assert not link.outbox


def test_acknowledgement_of_an_item_is_delayed(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    client.call(target(), "echo", (), READ)
    call: Any = PendingCall(target(), "echo", (), GET)
    call.session = SimpleNamespace(runs=lambda _: True, received=lambda _: False)  # it expects no more answers
    written = []
    with monkeypatch.context() as patch:
        patch.setattr(Link, "flush_last", lambda _, given: written.append(given))
        assert client.waits.received(call)
    assert written == [MAY_DELAY]


def test_service_thread_is_recognised_throughout_its_start(fake: Fake, make_client: Any) -> None:
    """A finalizer that took it for another thread would wait for an answer that nobody reads."""
    client = make_client(fake)
    service = client.service
    recognised = []

    class Starting(list[threading.Thread]):
        def remove(self, thread: threading.Thread) -> None:
            super().remove(thread)
            recognised.append(service.thread.is_served_here())

    service.thread.starting = Starting()
    client.call(target(), "echo", (), READ)
    assert recognised == [True]
