# SPDX-License-Identifier: Apache-2.0
"""Failures in what the service thread calls: log handlers, `on_lost` and starting a thread.

There is only one service thread. If it dies or drops a call, a caller waits forever.
"""

import functools
import logging
import queue
import threading
from collections.abc import Callable, Iterator
from typing import Any
from unittest import mock

import pytest
from client_fake import Fake

from dthreading._client.session.calls import ACQUIRE, READ, PendingCall
from dthreading._client.session.core import ClientSession
from dthreading._client.settings.config import Lost
from dthreading._client.transport import session_events
from dthreading._client.transport.client import Client
from dthreading._system import os_calls
from tests.call_helpers import target, until

MakeClient = Callable[..., Client]


@pytest.fixture(autouse=True)
def holding(monkeypatch: pytest.MonkeyPatch) -> None:
    """A loss is an error only where something is held."""
    monkeypatch.setattr(session_events, "holders", [lambda _: True])


def lose(fake: Fake, client: Client) -> None:
    """Ends the session in the group, as after a lease of silence. The client learns of it when it reconnects."""
    fake.do(lambda: fake.state.end(client.session))
    fake.cut()


class Broken(logging.Handler):
    """A log handler that raises."""

    def __init__(self, error: BaseException) -> None:
        super().__init__()
        self.error = error
        self.asked = queue.SimpleQueue[str]()

    def emit(self, record: logging.LogRecord) -> None:
        self.asked.put(record.getMessage())
        raise self.error


@pytest.fixture(params=[RuntimeError("the disk of the log is full"), SystemExit(1)], ids=["an error", "sys.exit"])
def broken(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Broken]:
    handler = Broken(request.param)
    logger = logging.getLogger("dthreading")
    monkeypatch.setattr(threading, "excepthook", lambda _: None)
    logger.addHandler(handler)
    yield handler
    logger.removeHandler(handler)


def call_in_a_thread(client: Client, *arguments: Any) -> Any:
    outcome: queue.SimpleQueue[Any] = queue.SimpleQueue()
    threading.Thread(target=lambda: outcome.put(client.call(*arguments)), daemon=True).start()
    return outcome.get(timeout=20)


def test_failing_log_handler_does_not_stop_service_thread(fake: Fake, client: Client, broken: Broken) -> None:
    lock = target()
    client.call(lock, "echo", (), READ)
    lose(fake, client)
    assert "is lost" in broken.asked.get(timeout=20)
    assert call_in_a_thread(client, lock, "acquire", (True, 1), ACQUIRE).value == 1


def test_call_that_discovers_session_loss_is_still_submitted(fake: Fake, client: Client, broken: Broken) -> None:
    """The first call after a loss may be the one that logs it, and the log handler raises during that call."""
    service = client._service
    lost = service.session = ClientSession(namespace="test", label="", ttl_ms=1000)
    lost.close()
    lost.state = type(lost.state).LOST
    call = PendingCall(target(), "acquire", (True, 1), ACQUIRE)
    service._submit(call)
    assert "is lost" in broken.asked.get(timeout=20)
    assert service.session is not lost
    assert service.session.pending == [call]


def test_on_lost_is_retried_when_thread_start_fails(
    fake: Fake, make_client: MakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A program at its thread limit learns of the loss as soon as a thread can be started."""
    reports: queue.SimpleQueue[Lost] = queue.SimpleQueue()
    client = make_client(fake, on_lost=reports.put)
    lock = target()
    client.call(lock, "echo", (), READ)
    number = client.session
    real, refused = threading.Thread.start, threading.Semaphore(0)

    def start(thread: threading.Thread) -> None:
        if thread.name == "dthreading-on-lost":
            refused.release()
            raise RuntimeError("can't start new thread")
        real(thread)

    with monkeypatch.context() as patch:
        patch.setattr(os_calls.Thread, "start", start)
        lose(fake, client)
        assert refused.acquire(timeout=20)
    client.call(lock, "echo", (), READ)
    assert reports.get(timeout=20).session == number
    assert reports.empty()


@pytest.mark.parametrize("is_wrapper", [True, False], ids=["wrapper", "mock"])
def test_on_lost_goes_through_wrapper_of_thread_start_but_not_mock(
    fake: Fake, make_client: MakeClient, is_wrapper: bool
) -> None:
    """Sentry wraps `Thread.start` to report a thread's exception, and may do so after our import."""
    names: queue.SimpleQueue[str] = queue.SimpleQueue()
    client = make_client(fake, on_lost=lambda _: names.put(threading.current_thread().name))
    client.call(target(), "echo", (), READ)
    real = threading.Thread.start

    @functools.wraps(real)
    def wrapper(thread: threading.Thread) -> None:
        thread.name = "wrapped"
        real(thread)

    def mocked(thread: threading.Thread) -> None:
        if thread.name != "dthreading-on-lost":  # the fake group needs its threads
            real(thread)

    with mock.patch.object(threading.Thread, "start", wrapper if is_wrapper else mocked):
        lose(fake, client)
        assert names.get(timeout=20) == ("wrapped" if is_wrapper else "dthreading-on-lost")


class Derived(threading.Thread):
    @functools.wraps(threading.Thread.start)
    def start(self) -> None:
        super().start()


@pytest.mark.parametrize("replacement", [functools.partial(threading.Thread), Derived], ids=["factory", "subclass"])
def test_on_lost_is_called_if_thread_class_is_replaced(fake: Fake, make_client: MakeClient, replacement: Any) -> None:
    reports: queue.SimpleQueue[Lost] = queue.SimpleQueue()
    client = make_client(fake, on_lost=reports.put)
    client.call(target(), "echo", (), READ)
    number = client.session
    with mock.patch.object(threading, "Thread", replacement):
        lose(fake, client)
        assert reports.get(timeout=20).session == number


def test_on_lost_goes_through_wrapper_of_thread_run(fake: Fake, make_client: MakeClient) -> None:
    """An error reporter may wrap `Thread.run` instead of `start`."""
    names: queue.SimpleQueue[str] = queue.SimpleQueue()
    client = make_client(fake, on_lost=lambda _: names.put(threading.current_thread().name))
    client.call(target(), "echo", (), READ)
    real = threading.Thread.run

    @functools.wraps(real)
    def wrapper(thread: threading.Thread) -> None:
        thread.name = "wrapped"
        real(thread)

    with mock.patch.object(threading.Thread, "run", wrapper):
        lose(fake, client)
        assert names.get(timeout=20) == "wrapped"


def test_log_handler_that_calls_group_does_not_deadlock(fake: Fake, client: Client) -> None:
    """A handler puts records into a shared queue, and another thread waits inside it when a loss is logged. The service
    thread must not wait for that handler's lock.
    """
    lock = target()
    client.call(lock, "echo", (), READ)

    class Waiting(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            client.call(lock, "echo", (record.getMessage(),), READ)
            reports.put(record.getMessage())

    reports: queue.SimpleQueue[str] = queue.SimpleQueue()
    logger, handler = logging.getLogger("dthreading"), Waiting()
    logger.addHandler(handler)
    try:
        with handler.lock or threading.RLock():  # this thread plays the one that waits in the handler
            lose(fake, client)
            until(lambda: client._service.session is not None and client._service.session.over)
            assert call_in_a_thread(client, lock, "acquire", (True, 1), ACQUIRE).value == 1
            assert reports.empty()
        assert "is lost" in reports.get(timeout=20)
    finally:
        logger.removeHandler(handler)
