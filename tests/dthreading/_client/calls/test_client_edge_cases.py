# SPDX-License-Identifier: Apache-2.0
"""Unit tests of the client's components, in states that a whole client reaches only by chance."""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable
from pathlib import Path
from threading import BrokenBarrierError
from types import SimpleNamespace
from typing import Any

import pytest
from client_fake import Fake

from dthreading._client.calls.client import Client
from dthreading._client.calls.life_cycle import AGAIN
from dthreading._client.connection.dialer import Dialer
from dthreading._client.connection.service import Service
from dthreading._client.discovery.discovery import Finder
from dthreading._client.process import thread_ids
from dthreading._client.session.calls import (
    ACQUIRE,
    CHANGE,
    END_ACTION,
    GET,
    PUT,
    PUT_NOWAIT,
    READ,
    REENTER,
    RELEASE,
    TRY_ACQUIRE,
    WAIT_BARRIER,
    WAIT_CONDITION,
    CallPolicy,
    PendingCall,
)
from dthreading._client.session.lease import State as SessionState
from dthreading._client.session.retry_policy import Deadline
from dthreading._client.settings.config import Settings
from dthreading.errors import (
    GroupUnreachable,
    LockLost,
    OutcomeUnknown,
)
from dthreading.wire.messages import Status
from tests.call_helpers import target, until

MakeClient = Callable[..., Client]


def dialer_of(settings: Settings) -> Dialer:
    return Dialer(Finder(settings, lambda: 0.0, lambda: None), settings.lease)


def test_call_slot_of_interrupted_call_is_not_reused_before_undo(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Interrupted between the answer and the return: a new call there would acknowledge a grant that nobody has."""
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
        held_up.setattr(service, "_request", lambda *asked: later.append(asked))
        service.abandon(granted)
        following = PendingCall(lock, "echo", (), READ, wake=threading.Lock())
        assert session.begin(following)
        assert following.call_slot is not call_slot
    for asked in later:
        service._request(*asked)
    until(lambda: following.completed and fake.state.things["orders"].holder is None)
    session.finish(following)


def test_session_resumed_in_jeopardy_gets_time_for_keepalive(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its whole attempt may have gone by until it was taken up: dropped at once, it would never be safe again."""
    dialer = dialer_of(Settings(servers=("127.0.0.1:1",), namespace="test", lease=6.0))
    monkeypatch.setattr(dialer, "_dial", lambda *_: None)
    session: Any = SimpleNamespace(id=1, ready=True, over=False, state=SessionState.JEOPARDY, disconnected=lambda: None)
    link: Any = SimpleNamespace(
        name="one",
        peer="one",
        broken=None,
        welcome=None,
        watched=False,
        unsent=b"",
        read=lambda **_: [],
        close=lambda **_: True,
    )
    dialer._dialing, dialer._give_up_at = link, 100.0
    dialer._receive(link, session, lambda: 99.9, receive=True)
    for now, used in ((100.5, link), (101.0, None)):
        dialer.tick(session, now)
        assert dialer.link is used


def test_dial_timeout_adapts_to_round_trip_time(secret_file: Path) -> None:
    """A short lease allows little time for a try, and a session is taken up after six round trips. Once that is known,
    the next connection comes about at the first try.
    """
    settings = Settings(servers=("192.0.2.1:7450",), namespace="test", lease=2.0, secret=secret_file)
    session: Any = SimpleNamespace(
        id=1, ready=False, over=False, state=SessionState.CONNECTED, disconnected=lambda: None
    )
    tries: list[float] = []
    now = 0.0

    def connect(*_: object) -> Any:
        tries.append(now)
        return SimpleNamespace(
            name="far", peer="far", broken=None, welcome=None, watched=True, unsent=b"", read=lambda **_: [],
            close=lambda **_: True,
        )  # fmt: skip

    dialer = Dialer(Finder(settings, lambda: 0.0, lambda: None), settings.lease, connect=connect)
    for most in (3, 1):
        while dialer.link is None:
            now += 0.01
            assert now < 60
            dialer.tick(session, now)
            session.ready = dialer._dialing is not None and now - tries[-1] >= 0.6
            if session.ready:
                dialer._receive(dialer._dialing, session, lambda: now, receive=True)
        assert len(tries) <= most
        tries.clear()
        dialer.drop(session, now, "cut", failed=False)


def test_dropped_link_is_closed_once_its_writer_returns(monkeypatch: pytest.MonkeyPatch) -> None:
    """Also while all is well with the next one: it is a descriptor less for the program."""
    dialer = dialer_of(Settings(servers=("127.0.0.1:1",), namespace="test"))
    monkeypatch.setattr(dialer._route, "should_move", lambda *_: False)
    session: Any = SimpleNamespace(over=False, state=SessionState.CONNECTED)
    free = [False]
    stuck: Any = SimpleNamespace(close=lambda at_once: free[0] or at_once)
    dialer.link = SimpleNamespace(name="one", peer="one", broken=None, welcome=None, watched=False)  # type: ignore[assignment]
    dialer._unclosed.append((100.0, stuck))
    dialer.tick(session, 50.0)
    assert dialer._unclosed
    free[0] = True
    dialer.tick(session, 51.0)
    assert not dialer._unclosed


def test_call_withdrawn_before_session_exists_completes() -> None:
    """Ctrl-C before a wait was even asked: its caller waits for the outcome, and nobody else would give one."""
    service = Service(Settings(servers=("127.0.0.1:1",), namespace="test"), "a test", time.monotonic, threaded=False)
    call = PendingCall(target(), "wait", (1, None), WAIT_CONDITION, wake=threading.Lock())
    service._withdraw(call)
    assert call.completed
    assert call.abandoned, "whoever asks it later must not begin it"


def test_pending_calls_fail_in_forked_child() -> None:
    """The fork was made in a handler inside its wait: it sleeps at its lock, which nobody else would open."""
    service = Service(Settings(servers=("127.0.0.1:1",), namespace="test"), "a test", time.monotonic, threaded=False)
    asleep, awake = (PendingCall(target(), "acquire", (True, 1), ACQUIRE, wake=threading.Lock()) for _ in range(2))
    asleep.wake.acquire()
    service.session = SimpleNamespace(pending=[asleep, awake])  # type: ignore[assignment]
    why = OutcomeUnknown("asked before a fork")
    service.after_fork(why)
    for call in (asleep, awake):
        assert call.error is why
        assert call.completed
        assert not call.wake.locked()


@pytest.mark.parametrize(
    ("policy", "sent", "told", "told_in_time"),
    [
        (ACQUIRE, True, type(None), None),
        (TRY_ACQUIRE, True, GroupUnreachable, None),
        (RELEASE, True, LockLost, LockLost),
        (RELEASE, False, LockLost, LockLost),
        (WAIT_CONDITION, True, LockLost, LockLost),
        (PUT, True, OutcomeUnknown, OutcomeUnknown),
        (PUT, False, queue.Full, None),
        (CHANGE, True, OutcomeUnknown, OutcomeUnknown),
        (CHANGE, False, GroupUnreachable, None),
        (GET, True, queue.Empty, None),
        (WAIT_BARRIER, True, BrokenBarrierError, BrokenBarrierError),
        (WAIT_BARRIER, False, BrokenBarrierError, None),
        (END_ACTION, True, BrokenBarrierError, BrokenBarrierError),
        (END_ACTION, False, BrokenBarrierError, BrokenBarrierError),
        (REENTER, True, LockLost, LockLost),
        (REENTER, False, LockLost, LockLost),
    ],
)
def test_error_of_call_in_ended_session_depends_on_whether_sent(
    make_client: MakeClient, policy: CallPolicy, sent: bool, told: type, told_in_time: type | None
) -> None:
    """Only what may have happened is of unknown outcome; what never left is asked again, as long as there is time."""
    client = make_client("127.0.0.1:1")
    call = PendingCall(target(), "operation", (), policy)
    call.session, call.lost, call.sent = SimpleNamespace(why_over="it ended"), True, sent  # type: ignore[assignment]
    for timeout, expected in ((-1.0, told), (1000.0, told_in_time)):
        failure = client._lost(call, Deadline(timeout, 0.0, client._clock()))
        assert failure is AGAIN if expected is None else type(failure) is expected


@pytest.mark.parametrize(
    ("policy", "told"),
    [(RELEASE, LockLost), (CHANGE, OutcomeUnknown), (PUT_NOWAIT, OutcomeUnknown), (END_ACTION, BrokenBarrierError)],
)
def test_caller_paused_past_lease_sees_session_loss(make_client: MakeClient, policy: CallPolicy, told: type) -> None:
    """The caller may look at the clock before the service thread does: its time is up, and so is the session's."""
    client = make_client("127.0.0.1:1")
    call = PendingCall(target(), "operation", (), policy)
    call.session, call.sent = (
        SimpleNamespace(why_over="", holds=lambda _: False, runs=lambda _: False, in_doubt=lambda _: False),
        True,
    )  # type: ignore[assignment]
    with pytest.raises(told):
        client._outcome(call, Deadline(-1.0, 0.0, client._clock()))


def test_get_is_retried_if_session_ended_before_item_was_taken(make_client: MakeClient) -> None:
    """The process was stopped when it had the answer, and its session ended: somebody else may have the item by now."""
    client = make_client("127.0.0.1:1")
    call = PendingCall(target(), "get", (True, 1), GET)
    call.record(int(Status.OK), b"item", 1000.0)
    call.session = SimpleNamespace(why_over="", holds=lambda _: False, runs=lambda _: False, in_doubt=lambda _: False)  # type: ignore[assignment]
    assert not client._service.received(call)
    assert client._failure(call, None) is AGAIN


def test_acknowledgement_is_flushed_before_get_returns(fake: Fake, client: Client) -> None:
    """He may end the process with his next step, and another thread is just writing to the connection."""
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
    assert client._service.received(call)
    assert not link.outbox


def test_process_pause_does_not_count_as_group_silence(make_client: MakeClient) -> None:
    """Nor does one that only reads hear so after a long sleep: it is asked again, and has its time for that."""
    client = make_client("127.0.0.1:1", lease=10.0)
    read = PendingCall(target(), "locked", (), READ)
    read.session, read.lost, read.sent = SimpleNamespace(why_over="it ended"), True, True  # type: ignore[assignment]
    slept = Deadline(10.0, 0.0, client._clock() - 100.0)
    assert client._lost(read, slept) is AGAIN
    assert client._clock() < slept.at(read)
    waited = Deadline(10.0, 0.0, client._clock() - 11.0)
    assert type(client._lost(read, waited)) is GroupUnreachable
    acquire = PendingCall(target(), "acquire", (True, 1), ACQUIRE)
    assert Deadline(10.0, 0.0, 1000.0).left(acquire, 1100.0) == -90.0, "a time limit of the user's is one"


def test_deadline_is_not_restarted_in_new_session() -> None:
    """It counts from when the call was first heard to be parked: one that is asked again does not wait anew."""
    deadline = Deadline(10.0, 2.0, 1000.0)
    first, again = (PendingCall(target(), "acquire", (True, 1), ACQUIRE) for _ in range(2))
    assert deadline.at(first) == 1012.0
    first.record(int(Status.PARKED), None, 1001.0)
    assert deadline.at(first) == 1011.0
    assert deadline.at(again) == 1011.0, "also before it is heard there"
    again.record(int(Status.PARKED), None, 1009.0)
    assert deadline.at(again) == 1011.0


def test_patience_is_counted_once_per_call() -> None:
    """Half of it may be gone on the way there: the outcome has the other half, and a call heard late no time anew."""
    deadline = Deadline(1.0, 2.0, 1000.0)
    call = PendingCall(target(), "acquire", (True, 1), ACQUIRE)
    call.record(int(Status.PARKED), None, 1002.5)
    assert deadline.at(call) == deadline.last == 1003.0


def test_thread_token_follows_rename() -> None:
    """Also one that has spoken for another process and is itself again."""
    own = thread_ids.thread_token()
    assert thread_ids.rename(0) == thread_ids.token_of(threading.get_ident()) != own
    assert thread_ids.rename(own) == thread_ids.token_of(threading.get_ident()) == own
