# SPDX-License-Identifier: Apache-2.0
"""Log messages about long waits: which server does not answer, or who holds the lock."""

import contextlib
import logging
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from client_fake import Fake

from dthreading._client.discovery import admin_client
from dthreading._client.process import logger
from dthreading._client.session.calls import ACQUIRE, READ, RELEASE, PendingCall
from dthreading._client.settings.config import Settings
from dthreading._client.transport import long_waits, session_events
from dthreading._client.transport.client import Client
from dthreading.errors import NotAllowed
from tests.call_helpers import Caller, target, until
from tests.cluster import Cluster

MakeClient = Callable[..., Client]


@pytest.fixture(autouse=True)
def _soon(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shortens the time after which a wait counts as long."""
    monkeypatch.setattr(long_waits, "LONG_S", 0.1)
    monkeypatch.setattr(session_events, "LONG_S", 0.1)


@pytest.fixture
def logged(caplog: pytest.LogCaptureFixture) -> Iterator[Callable[[int], list[str]]]:
    """Returns the messages logged so far at a level."""
    with caplog.at_level(logging.INFO, "dthreading"):
        yield lambda level: [record.getMessage() for record in list(caplog.records) if record.levelno == level]


def test_wait_for_unreachable_group_logs_one_warning(make_client: MakeClient, logged: Any, nobody: str) -> None:
    client = make_client(nobody)
    waiting = [Caller(client, target(), "acquire", (True, number), ACQUIRE) for number in range(20)]
    until(lambda: logged(logging.WARNING))
    (line,) = logged(logging.WARNING)
    assert line.startswith("no replica has answered for ")
    assert f"{nobody} failed: Connection refused" in line
    client.close()
    for one in waiting:
        one.result()
    assert len(logged(logging.WARNING)) == 1, "there is one warning for all waiters"


def test_group_outage_is_logged_only_by_waiting_client(make_client: MakeClient, logged: Any) -> None:
    """An idle client logs nothing, since it may never be used again."""
    fake = Fake()
    busy, idle = make_client(fake), make_client(fake)
    for client in (busy, idle):
        client.call(target(), "echo", (), READ)
    busy.call(target(), "acquire", (True, 1), ACQUIRE)
    waiting = Caller(busy, target(), "acquire", (True, 2), ACQUIRE)
    until(lambda: fake.state.lock("orders").waiting)
    fake.stop()
    until(lambda: logged(logging.WARNING))
    assert len(logged(logging.WARNING)) == 1
    assert f"{fake.address} failed: Connection refused" in logged(logging.WARNING)[0]
    assert waiting.is_alive()


class Group:
    """A real replica, and clients of it."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.clients: list[Client] = []

    def client(self) -> Client:
        secret = Path(self.cluster.client_environment()["DTHREADING_SECRET_FILE"])
        settings = Settings(servers=(self.cluster.servers,), namespace="test", secret=secret)
        self.clients.append(Client(settings))
        return self.clients[-1]


@pytest.fixture
def group(monkeypatch: pytest.MonkeyPatch) -> Iterator[Group]:
    """A group that is asked for a lock's holders only once it has applied the acquire.

    Before that nothing is logged, and a slow disk can take longer than the shortened `LONG_S`.
    """
    ask = long_waits._ask_for_holders

    def ask_when_applied(call: PendingCall, settings: Settings) -> str:
        until(lambda: call.completed or call.abandoned or ask(call, settings))
        return ask(call, settings)

    monkeypatch.setattr(long_waits, "_ask_for_holders", ask_when_applied)
    with Cluster(1) as cluster:
        group = Group(cluster)
        yield group
        for client in group.clients:
            client.close()


def test_long_lock_wait_logs_holder_once(group: Group, logged: Any) -> None:
    """It shows what `dthreading locks` would: once for all current waiters of a lock, and again for later ones."""
    holder, waiter = group.client(), group.client()
    lock = target()
    fence = holder.call(lock, "acquire", (True, 1), ACQUIRE).value
    waiting = [Caller(waiter, lock, "acquire", (True, number), ACQUIRE) for number in range(1, 5)]
    until(lambda: logged(logging.INFO))
    until(lambda: all(call.is_long for call in waiter._service.session.pending))
    (line,) = logged(logging.INFO)
    assert line.startswith("Lock 'orders', which a thread here has awaited for more than ")
    assert f" is held by '{holder._service._label}' (session {holder.session})" in line
    for _ in waiting:
        owner = holder if fence is not None else waiter
        owner.call(lock, "release", (None,), RELEASE)
        fence = None
    for one in waiting:
        one.result()
    assert not logged(logging.WARNING)


def test_each_long_lock_wait_of_the_main_thread_is_printed_in_an_interactive_process(
    group: Group, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    printed: list[str] = []
    monkeypatch.setattr(logger, "_write", printed.append)
    caplog.set_level(logging.WARNING, "dthreading")
    monkeypatch.delattr("sys.ps1", raising=False)
    assert not long_waits.is_worth_logging(target())
    monkeypatch.setattr("sys.ps1", ">>> ", raising=False)
    client, lock = group.client(), target()

    def release_once_printed(count: int) -> None:
        with contextlib.suppress(AssertionError):
            until(lambda: len(printed) == count)
        client.call(lock, "release", (None,), RELEASE)

    client.call(lock, "acquire", (True, 1), ACQUIRE)
    for count in (1, 2):  # as when a cell is run yet again
        releasing = threading.Thread(target=release_once_printed, args=(count,))
        releasing.start()
        client.call(lock, "acquire", (True, 1), ACQUIRE)
        releasing.join()
        assert len(printed) == count
    assert "is held by that very thread" in printed[0]
    assert not caplog.records


def test_self_deadlock_is_logged(group: Group, logged: Any) -> None:
    """Waiting for one's own Lock is reported differently from waiting for another thread of the process."""
    client = group.client()
    lock, other = target(), target("other")
    for one in (lock, other):
        client.call(one, "acquire", (True, 1), ACQUIRE)
    waiting = Caller(client, lock, "acquire", (True, 1), ACQUIRE), Caller(client, other, "acquire", (True, 2), ACQUIRE)
    until(lambda: len(logged(logging.INFO)) == 2)
    lines = sorted(logged(logging.INFO))
    assert "'orders'" in lines[0]
    assert "is held by that very thread, which waits for itself" in lines[0]
    assert lines[1].endswith("is held by this process")
    for one in (lock, other):
        client.call(one, "release", (None,), RELEASE)
    for caller in waiting:
        caller.result()


@pytest.mark.parametrize(
    ("waiters", "waiting", "holders"),
    [([], 0, ""), ([(8, 1)], 1, ""), ([(7, 2)], 1, "this process"), ([(8, 1)], 99, "this process")],
)
def test_thread_is_not_blamed_by_replica_that_has_not_applied_its_acquire(
    waiters: list[tuple[int, int]], waiting: int, holders: str
) -> None:
    """Its release was answered early, and the group has stopped since."""
    listed = [{"session": session, "thread": thread} for session, thread in waiters]
    known = {"kind": "Lock", "thread": 1, "holders": [{"session": 7}], "waiters": listed, "waiting": waiting}
    assert long_waits._holders(known, Mock(session=Mock(id=7), arguments=(True, 1))) == holders


def test_long_wait_log_lines_are_capped(group: Group, logged: Any) -> None:
    client = group.client()
    locks = [target(f"lock {number}") for number in range(3 * long_waits.LOGGED_MAX)]
    for lock in locks:
        client.call(lock, "acquire", (True, 1), ACQUIRE)
    waiting = [Caller(client, lock, "acquire", (True, 2), ACQUIRE) for lock in locks]
    until(lambda: len(logged(logging.INFO)) == long_waits.LOGGED_MAX)
    until(lambda: all(call.is_long for call in client._service.session.pending))
    for lock in locks:
        client.call(lock, "release", (None,), RELEASE)
    for caller in waiting:
        caller.result()
    assert len(logged(logging.INFO)) == long_waits.LOGGED_MAX


def test_log_handler_waiting_for_lock_does_not_recurse(group: Group, monkeypatch: pytest.MonkeyPatch) -> None:
    """The handler's own wait must not be logged to the same handler."""
    client = group.client()
    lock, handlers_lock = target(), target("log file")
    for one in (lock, handlers_lock):
        client.call(one, "acquire", (True, 1), ACQUIRE)
    claim = Mock(wraps=long_waits._claim_log_line)
    monkeypatch.setattr(long_waits, "_claim_log_line", claim)
    handled: list[str] = []

    class Locking(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            client.call(handlers_lock, "acquire", (True, 2), ACQUIRE)
            client.call(handlers_lock, "release", (None,), RELEASE)
            handled.append(record.getMessage())

    handler = Locking()
    logger = logging.getLogger("dthreading")
    former = logger.level
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    try:
        waiting = Caller(client, lock, "acquire", (True, 3), ACQUIRE)
        until(lambda: len(calls := client._service.session.pending) == 2 and all(call.is_long for call in calls))
        for one in (lock, handlers_lock):
            client.call(one, "release", (None,), RELEASE)
        waiting.result()
        until(lambda: handled)
    finally:
        logger.removeHandler(handler)
        logger.setLevel(former)
    assert len(handled) == 1
    claim.assert_called_once()


def test_client_that_may_not_list_locks_is_referred_to_an_operator(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admin_client, "ask_server", Mock(side_effect=NotAllowed("for operators only")))
    holders = long_waits._ask_for_holders(Mock(target=target()), Settings(servers=("127.0.0.1:1",)))
    assert holders == "another client, which an operator can look up with `dthreading locks`"


def test_claim_beyond_the_cap_may_be_removed_by_another_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    class Contended(dict[object, object]):
        def setdefault(self, _: object, call: object = None) -> object:
            """Acts as if other threads had at once removed the call as completed, and added their own."""
            self.update(dict.fromkeys(range(long_waits.LOGGED_MAX + 1)))
            return call

    monkeypatch.setattr(long_waits, "_logged", Contended())
    assert not long_waits._claim_log_line(Mock(target=target()))


def test_wait_stays_registered_after_long_wait_of_signal_handler(monkeypatch: pytest.MonkeyPatch) -> None:
    outer, inner = Mock(is_long=True), Mock(is_long=True)
    registered = []

    def wait(call: Any, _most_s: float) -> None:
        if call is outer:
            long_waits.sleep(inner, long_waits.NO_LIMIT, Mock())
        registered.extend(entry.call for entry in long_waits.endless_waits.values())

    monkeypatch.setattr(long_waits, "endless_waits", {})
    monkeypatch.setattr(long_waits, "_wait", wait)
    long_waits.sleep(outer, long_waits.NO_LIMIT, Mock())
    assert registered == [inner, outer]
    assert not long_waits.endless_waits
