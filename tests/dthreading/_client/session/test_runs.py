# SPDX-License-Identifier: Apache-2.0
"""A process whose session was lost rejoins its runs without making a call."""

import threading
import time
from collections import deque

import pytest

from dthreading._client.session.calls import READ, PendingCall, Target
from dthreading._client.session.core import ClientSession
from dthreading._client.settings.config import Settings
from dthreading._client.transport.service import Service
from dthreading.wire import messages as wire
from dthreading.wire.codec import decode
from dthreading.wire.messages import note_in


def accept(session: ClientSession, number: int) -> list[wire.Message]:
    """Opens the session as a group would, and returns what it has sent."""
    outbox: deque[bytes] = deque()
    session.connected(outbox, bytes([number]) * 16, 0.0)
    session.step(wire.Ended(number - 1), 0.0)
    session.step(wire.Opened(session.opening.nonce, number, 10_000), 0.0)
    return [decode(data[4:]) for data in outbox]


def session_after_loss(targets: list[Target], *, is_leaving: bool = False) -> ClientSession:
    """The session of an idle client that has used and dropped these objects, and then lost its first session."""
    service = Service(Settings(servers=("127.0.0.1:1",), namespace="n"), "a test", time.monotonic, threaded=False)
    service.dialer.tick = lambda *_: None  # nothing is dialed
    first = service._ensure_session()
    accept(first, 1)
    for target in targets:
        first.submit(PendingCall(target, "qsize", (), READ, wake=threading.Lock()))
        first.detach(target)
    first.is_leaving = is_leaving
    first.step(wire.Ended(1), 0.0)
    for _ in range(2):
        service.do_due_work(0.0)
    return service.session


def unnamed(name: str, kind: str = "SimpleQueue") -> Target:
    return Target("n", name, kind, (), int(wire.Lifetime.AUTOMATIC))


def noted_names(session: ClientSession) -> list[str]:
    return [one.name for one in accept(session, 2) if isinstance(one, wire.Attach) and note_in(one) and one.name]


def test_lost_session_is_followed_by_one_that_names_its_runs() -> None:
    assert noted_names(session_after_loss([unnamed("jobs"), unnamed("results")])) == ["jobs", "results"]


def test_only_the_latest_runs_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dthreading._client.session.attachments.RUNS_MAX", 2)
    assert noted_names(session_after_loss([unnamed(name) for name in "abac"])) == ["a", "c"]


def test_process_without_unnamed_data_opens_no_session() -> None:
    named = Target("n", "jobs", "SimpleQueue", (), int(wire.Lifetime.NAMED))
    assert session_after_loss([named, unnamed("lock", "Lock")]).over


def test_exiting_process_opens_no_session() -> None:
    assert session_after_loss([unnamed("jobs")], is_leaving=True).over
