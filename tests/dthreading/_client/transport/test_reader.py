# SPDX-License-Identifier: Apache-2.0
"""Who reads the socket: the caller if calls come one at a time, otherwise the service thread.

Whatever happens to a reading caller, the other callers must get their replies. The service thread's periodic
check must not be what delivers them, so its intervals are set far beyond the length of a test.
"""

import contextlib
import itertools
import queue
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from client_fake import Fake

import dthreading._client.session.calls
import dthreading._client.transport.caller_waits
import dthreading._client.transport.link
import dthreading._client.transport.reader
import dthreading._client.transport.service
import dthreading._client.transport.service_thread
import dthreading._client.transport.waker
from dthreading._client.session.calls import ACQUIRE, READ, Target
from dthreading._client.session.lease import State
from dthreading._client.transport import reader
from dthreading._client.transport.client import Client
from dthreading._client.transport.link import Link, ReadRole
from dthreading.errors import GroupUnreachable
from dthreading.wire import codec
from dthreading.wire.codec import encode, frame
from dthreading.wire.messages import Call, Leader, Reply, Resume, Status, Withdraw
from tests.call_helpers import Caller, target, until
from tests.tracing import calling_at, interrupted_at

MakeClient = Callable[..., Client]

FILES = {
    module.__file__
    for module in (
        dthreading._client.transport.link,
        dthreading._client.transport.reader,
        dthreading._client.transport.service,
        dthreading._client.transport.service_thread,
        dthreading._client.transport.caller_waits,
        dthreading._client.transport.waker,
        dthreading._client.session.calls,
    )
}

LONG_S = 60.0
"""Longer than any test here may take."""


@pytest.fixture(autouse=True)
def nothing_by_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Disables the timeouts: a reader keeps its role until something happens, and no thread counts as stuck."""
    for name in ("LINGER_S", "READ_S", "STUCK_S"):
        monkeypatch.setattr(reader, name, LONG_S)
    monkeypatch.setattr(reader, "CONTENTION_S", 0.0)
    monkeypatch.setattr(reader, "CONTENTION_S_MAX", 0.0)


class ReservableRole(ReadRole):
    """A read role that a test can keep from the service thread until the next caller has taken it."""

    def __init__(self) -> None:
        super().__init__()
        self._changing = threading.RLock()
        self._reserved_at: int | None = None
        """The count of acquisitions at which it was reserved."""

    def reserve(self) -> bool:
        """Returns False if the service thread has the role."""
        with self._changing:
            if self.with_service:
                return False
            self._reserved_at = self.acquisitions
            return True

    def take(self) -> bool:
        with self._changing:
            return self._reserved_at != self.acquisitions and super().take()

    def leave(self) -> None:
        with self._changing:
            super().leave()


@pytest.fixture(autouse=True)
def reservable_roles(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dthreading._client.transport.link, "ReadRole", ReservableRole)


@pytest.fixture
def client(fake: Fake, make_client: MakeClient) -> Client:
    """No keepalive is due in a test."""
    return make_client(fake, lease=LONG_S)


def role_of(client: Client) -> ReservableRole:
    link = client._service.dialer.link
    assert link is not None
    assert isinstance(link.role, ReservableRole)
    return link.role


def leave_to_callers(client: Client, lock: Target) -> ReservableRole:
    """Makes calls until the service thread leaves reading to the callers."""

    def lingers() -> bool:
        client.call(lock, "echo", (), READ)
        link = client._service.dialer.link
        return link is not None and not link.role.with_service and link.broken is None

    until(lingers)
    return role_of(client)


def leave_to_next_caller(client: Client, lock: Target) -> ReadRole:
    """As `leave_to_callers`, and makes sure that the next call on `lock` reads its own answer.

    A caller sends before it takes the role. If the service thread is still awake, it could take the role in between.
    """
    until(lambda: leave_to_callers(client, lock).reserve())
    return role_of(client)


def parked_reader(fake: Fake, client: Client, name: str) -> Caller:
    """Returns a caller that has the read role, and waits for a lock that another client holds."""
    lock = target(name)
    fake.state.lock(name).holder = (1, 1, 1)
    role = leave_to_next_caller(client, lock)
    caller = Caller(client, lock, "acquire", (True, 1), ACQUIRE)
    until(lambda: fake.state.things[name].waiting and role.reader is not None)
    return caller


def grant(fake: Fake, name: str) -> None:
    fake.do(lambda: fake.state.hand_over(fake.state.things[name]))


# --- one caller ---


def test_thread_after_a_pause_for_a_fork_can_leave_the_role(client: Client) -> None:
    """The role's lock belongs to one thread, and the new service thread need not get the ident of the paused one."""
    lock, service = target(), client._service
    client.call(lock, "echo", (), READ)
    link = service.dialer.link
    assert link.role.with_service
    paused = service.thread.ident

    def pause_and_restart() -> None:  # in the paused thread, so that its ident cannot be reused
        service.thread._pause()
        service.thread.start()

    service.request(pause_and_restart)
    until(lambda: service.thread.ident not in {0, paused})
    assert leave_to_callers(client, lock) is link.role


def test_single_caller_reads_without_waking_service_thread(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    lock = target()
    role = leave_to_next_caller(client, lock)
    wakes: list[int] = []
    monkeypatch.setattr(client._service, "wake", lambda: wakes.append(1))
    before = role.acquisitions
    for number in range(50):
        assert client.call(lock, "echo", (number,), READ).value == (number,)
    monkeypatch.undo()
    assert role.acquisitions == before + 50
    assert not wakes


def test_caller_already_answered_does_not_read_socket(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """The answer came just before the caller took the read role, and left a wake-up that is not needed."""
    lock = target()
    role = leave_to_callers(client, lock)
    real = reader.read_own

    def late(link: Link, call: Any, *more: Any) -> bool:
        if call.operation == "late":
            assert role.lock.acquire(blocking=False)
            role.lock.release()
            client._service.wake()
            until(lambda: call.completed)
        return real(link, call, *more)

    monkeypatch.setattr(reader, "read_own", late)
    assert client.call(lock, "late", (1,), READ).value == (1,)
    assert client.call(lock, "echo", (2,), READ).value == (2,)


def test_reading_caller_times_out_by_withdrawal(fake: Fake, client: Client) -> None:
    lock = target()
    fake.state.lock("orders").holder = (1, 1, 1)
    leave_to_callers(client, lock)
    assert client.call(lock, "acquire", (True, 1), ACQUIRE, 0.05).value is False
    assert [one.undo for one in fake.state.heard if isinstance(one, Withdraw)] == [False]


def test_long_wait_hands_reading_to_service_thread(fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "READ_S", 0.01)
    fake.state.lock("orders").holder = (1, 1, 1)
    role = leave_to_callers(client, target("orders"))
    caller = Caller(client, target(), "acquire", (True, 1), ACQUIRE)
    until(lambda: fake.state.things["orders"].waiting and role.with_service)
    grant(fake, "orders")
    assert caller.result().value == 1


def test_keepalives_continue_while_caller_reads(fake: Fake, make_client: MakeClient) -> None:
    """The lease stays valid while a caller reads the socket for the length of two leases."""
    client = make_client(fake, lease=0.5)
    caller = parked_reader(fake, client, "orders")
    heard = len([one for one in fake.state.heard if type(one).__name__ == "Keepalive"])
    until(lambda: len([one for one in fake.state.heard if type(one).__name__ == "Keepalive"]) > heard + 6)
    assert client.state is State.CONNECTED
    assert role_of(client).reader is not None, "the caller still has the read role"
    grant(fake, "orders")
    assert caller.result().value == 1


def test_reading_caller_survives_reconnect(fake: Fake, client: Client) -> None:
    caller = parked_reader(fake, client, "orders")
    fake.cut()
    until(lambda: any(isinstance(one, Resume) for one in list(fake.state.heard)))
    grant(fake, "orders")
    assert caller.result().value == 1
    assert client.call(target(), "echo", (1,), READ).value == (1,)


@pytest.mark.parametrize(
    "bytes_",
    [b"\xff\xff\xff\xff", frame(b"\x91\xc1"), frame(encode(Reply(0, 0, 77, None))), frame(encode(Leader("x"))) * 3],
    ids=["no frame", "no message", "no status", "another's message"],
)
def test_reading_caller_survives_unexpected_bytes(fake: Fake, client: Client, bytes_: bytes) -> None:
    caller = parked_reader(fake, client, "orders")
    fake.order(lambda: [peer.socket.sendall(bytes_) for peer in fake._peers.values()])
    assert client.call(target("jobs"), "echo", (1,), READ).value == (1,)
    grant(fake, "orders")
    assert caller.result().value == 1


def test_invalid_reply_status_causes_reconnect(fake: Fake, client: Client) -> None:
    lock = target()
    leave_to_callers(client, lock)
    connections = fake.connections

    def nonsense(call: Call) -> bool:
        if call.operation != "odd" or fake.connections > connections:
            return False
        for peer in fake._peers.values():
            peer.say(Reply(call.call_slot, call.number, 77, None))
        return True

    fake.on_call = nonsense
    assert client.call(lock, "odd", (1,), READ).value == (1,)
    assert fake.connections == connections + 1


def test_close_wakes_reading_caller(fake: Fake, client: Client) -> None:
    caller = parked_reader(fake, client, "orders")
    client.close()
    assert isinstance(caller.result(), GroupUnreachable)
    until(lambda: not fake.state.sessions)


# --- several callers ---


def test_reading_caller_passes_other_replies_to_service_thread(fake: Fake, client: Client) -> None:
    parked = parked_reader(fake, client, "orders")
    for number in range(20):
        assert Caller(client, target("jobs"), "echo", (number,), READ).result().value == (number,)
    grant(fake, "orders")
    assert parked.result().value == 1


def test_reading_is_handed_over_when_other_callers_wait(fake: Fake, client: Client) -> None:
    first = parked_reader(fake, client, "orders")
    fake.state.lock("jobs").holder = (1, 1, 1)
    second = Caller(client, target("jobs"), "acquire", (True, 1), ACQUIRE)
    until(lambda: fake.state.things["jobs"].waiting)
    grant(fake, "orders")
    assert first.result().value == 1
    grant(fake, "jobs")
    assert second.result().value == 1


def test_service_thread_keeps_reading_under_concurrent_calls(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """Handing over the read role costs a wake-up, so it is not tried again soon."""
    monkeypatch.setattr(reader, "CONTENTION_S", LONG_S)
    monkeypatch.setattr(reader, "CONTENTION_S_MAX", LONG_S)
    lock = target()
    role = leave_to_callers(client, lock)
    client._service._reader.note_contention(client._clock())
    client._service.wake()
    until(lambda: role.with_service)
    acquisitions = role.acquisitions
    for number in range(20):
        assert client.call(lock, "echo", (number,), READ).value == (number,)
    assert role.acquisitions == acquisitions


def test_leaked_reader_role_does_not_block_other_threads(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """The role leaks if a second Ctrl-C interrupts the handling of the first."""
    lock = target()
    role = leave_to_callers(client, lock)
    link = client._service.dialer.link
    taken = threading.Thread(target=lambda: role.lock.acquire(blocking=False))
    taken.start()
    taken.join()
    monkeypatch.setattr(reader, "STUCK_S", 0.2)
    monkeypatch.setattr(reader, "LINGER_S", 0.05)
    client._service.wake()
    assert client.call(lock, "echo", (1,), READ).value == (1,)
    assert client._service.dialer.link is not link


# --- calls inside calls, and interrupts ---


@pytest.fixture
def on_signal() -> Iterator[Callable[[Callable[[], Any]], None]]:
    former = signal.getsignal(signal.SIGUSR1)
    yield lambda handle: signal.signal(signal.SIGUSR1, lambda *_: handle()) and None
    signal.signal(signal.SIGUSR1, former)


def poke(condition: Callable[[], Any]) -> threading.Thread:
    """Sends a signal to the main thread once `condition` holds."""

    def run() -> None:
        try:
            until(condition)
        finally:  # only the signal ends the main thread's wait, so the test would hang instead of failing
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    thread = threading.Thread(target=run)
    thread.start()
    return thread


def test_signal_handler_can_call_while_its_thread_reads(fake: Fake, client: Client, on_signal: Any) -> None:
    """The outer call loses the role, since it cannot go on before the inner one is done."""
    lock = target()
    fake.state.lock("orders").holder = (1, 1, 1)
    inside: list[Any] = []

    def handle() -> None:
        inside.append(client.call(target("jobs"), "echo", (1,), READ).value)
        inside.append(client.call(target("jobs"), "echo", (2,), READ).value)
        grant(fake, "orders")

    on_signal(handle)
    role = leave_to_next_caller(client, lock)
    connections = fake.connections
    poker = poke(lambda: fake.state.things["orders"].waiting and role.reader is not None)
    # The outer call is woken through its lock, and would otherwise return only at its timeout.
    reader.READ_S = 0.5
    assert client.call(lock, "acquire", (True, 1), ACQUIRE).value == 1
    poker.join()
    assert inside == [(1,), (2,)]
    assert fake.connections == connections, "no read or write was cut short"


def test_signal_handler_call_during_other_threads_write_completes(
    fake: Fake, client: Client, on_signal: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The writing thread sends the handler's call too. The outer call cannot use its read role, and gives it up at once
    instead of after the timeout for a stuck writer.
    """
    monkeypatch.setattr(dthreading._client.transport.client, "STUCK_S", 1.0)
    stuck: list[int] = []
    monkeypatch.setattr(Link, "check_stuck", lambda _, written: stuck.append(written))
    lock = target()
    fake.state.lock("orders").holder = (1, 1, 1)
    inside: list[Any] = []

    def write() -> None:
        assert link._writing.acquire(timeout=20)
        writing.set()
        until(lambda: link.outbox)
        link._writing.release()
        link.flush()

    def handle() -> None:
        thread.start()
        assert writing.wait(20)
        inside.append(client.call(jobs, "echo", (1,), READ).value)
        grant(fake, "orders")

    on_signal(handle)
    jobs = target("jobs")
    client.call(jobs, "echo", (0,), READ)  # attaches it, so that the next caller writes its own frame
    role = leave_to_next_caller(client, lock)
    link = client._service.dialer.link
    assert link is not None
    writing, thread = threading.Event(), threading.Thread(target=write)
    poker = poke(lambda: fake.state.things["orders"].waiting and role.reader is not None)
    reader.READ_S = 0.5
    assert client.call(lock, "acquire", (True, 1), ACQUIRE).value == 1
    poker.join()
    thread.join()
    assert inside == [(1,)]
    assert not stuck


def test_nested_call_during_reply_handling_uses_new_connection(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A finalizer may call while the outer call has read frames that no other thread can see."""
    lock = target()
    leave_to_next_caller(client, lock)
    connections = fake.connections
    inside: list[Any] = []
    real = Link.receive

    def receive(link: Link) -> list[bytes]:
        bodies = real(link)
        if bodies and not inside and threading.current_thread() is threading.main_thread():
            inside.append(None)
            inside.append(client.call(lock, "echo", (2,), READ).value)
        return bodies

    monkeypatch.setattr(Link, "receive", receive)
    assert client.call(lock, "echo", (1,), READ).value == (1,)
    assert inside == [None, (2,)]
    assert fake.connections == connections + 1
    monkeypatch.undo()
    assert client.call(lock, "echo", (3,), READ).value == (3,)


def test_ctrl_c_during_read_keeps_connection(fake: Fake, client: Client, on_signal: Any) -> None:
    lock = target()
    fake.state.lock("orders").holder = (1, 1, 1)

    def handle() -> None:
        raise KeyboardInterrupt

    on_signal(handle)
    role = leave_to_next_caller(client, lock)
    connections = fake.connections
    poker = poke(lambda: fake.state.things["orders"].waiting and role.reader is not None)
    with pytest.raises(KeyboardInterrupt):
        client.call(lock, "acquire", (True, 1), ACQUIRE)
    poker.join()
    until(lambda: any(isinstance(one, Withdraw) and one.undo for one in list(fake.state.heard)))
    assert client.call(lock, "echo", (1,), READ).value == (1,)
    assert fake.connections == connections


def test_signal_handler_error_during_decoding_propagates(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A TimeoutError from a handler of `signal.alarm` must not be mistaken for invalid bytes."""
    lock = target()
    leave_to_next_caller(client, lock)
    alarms = [TimeoutError("alarm")]
    real = codec.unpackb

    def unpackb(*arguments: Any, **more: Any) -> Any:
        value = real(*arguments, **more)
        if alarms and threading.current_thread() is threading.main_thread():
            raise alarms.pop()
        return value

    monkeypatch.setattr(codec, "unpackb", unpackb)
    with pytest.raises(TimeoutError, match="alarm"):
        client.call(lock, "echo", (1,), READ)
    assert client.call(lock, "echo", (2,), READ).value == (2,)


class Pair:
    """Two calls of one client whose answers arrive in one read, in either order, as soon as both were sent."""

    def __init__(self, fake: Fake, order: tuple[str, str]) -> None:
        self.asked: dict[str, Call] = {}
        self.first_is_asked = threading.Event()
        self.alone = False
        self._fake = fake
        self._order = order
        fake.on_call = self._hold

    def _hold(self, call: Call) -> bool:
        if self.alone or call.operation not in self._order:
            return False
        self.asked[call.operation] = call
        if call.operation == "first":
            self.first_is_asked.set()
        if len(self.asked) == 2:
            self._answer()
        return True

    def go_on(self) -> None:
        """Checks that the second caller gets its answer, however the first one has ended."""
        self.alone = True
        self.first_is_asked.set()
        if len(self.asked) < 2:
            self._answer()

    def _answer(self) -> None:
        calls = [self.asked[name] for name in self._order if name in self.asked]
        data = b"".join(frame(encode(Reply(call.call_slot, call.number, Status.OK, call.operation))) for call in calls)
        for peer in self._fake._peers.values():
            if peer.session:
                with contextlib.suppress(OSError):
                    peer.socket.sendall(data)


@pytest.mark.parametrize("order", list(itertools.permutations(("first", "second"))), ids="-".join)
@pytest.mark.deep
def test_reader_interrupted_at_any_line_loses_no_other_reply(
    fake: Fake, make_client: MakeClient, order: tuple[str, str]
) -> None:
    """The first caller reads the answers to both calls, and is interrupted at each line in turn."""
    client, lock = make_client(fake, lease=LONG_S), target()
    hits_in_reader, step = 0, 1
    for _ in range(400):
        fake.on_call = None
        leave_to_callers(client, lock)
        pair = Pair(fake, order)
        answers: queue.SimpleQueue[Any] = queue.SimpleQueue()

        def second(pair: Pair = pair, answers: Any = answers) -> None:
            assert pair.first_is_asked.wait(20)
            answers.put(client.call(lock, "second", (), READ).value)

        other = threading.Thread(target=second, daemon=True)
        other.start()
        place = interrupted_at(step, lambda: client.call(lock, "first", (), READ), FILES)
        fake.order(pair.go_on)
        try:
            answer = answers.get(timeout=20)
        except queue.Empty:
            pytest.fail(f"the other one was not answered after an interrupt at {place}")
        assert answer in {"second", ()}, place
        other.join()
        if place:
            hits_in_reader += "reader.py" in place
            step += 1
        elif hits_in_reader > 20:
            break  # otherwise the service thread was still awake, and read the answer
    assert hits_in_reader > 20, "too few interrupts hit the reading code"


def test_nested_call_at_any_line_of_reading_is_answered(fake: Fake, make_client: MakeClient) -> None:
    """A signal handler or finalizer may make such a call. The outer call is answered too."""
    client, lock = make_client(fake, lease=LONG_S), target()
    reader.READ_S = 0.5
    file = dthreading._client.transport.reader.__file__
    step = 1
    for _ in range(400):
        leave_to_callers(client, lock)
        inside: list[Any] = []
        place = called_at(step, lambda: inside.append(client.call(lock, "echo", (2,), READ).value), file, client, lock)
        if place:
            assert inside == [(2,)], place
            step += 1
        elif step > 20:
            break  # otherwise the service thread was still awake, and read the answer
    assert step > 20


def called_at(step: int, inner: Callable[[], Any], file: str, client: Client, lock: Target) -> str:
    """Makes an echo call, and calls `inner` at the `step`th line of `file` that it runs."""
    place = ""

    def act(at: str) -> None:
        nonlocal place
        place = at
        sys.settrace(None)
        inner()

    with calling_at(step, act, {file}):
        assert client.call(lock, "echo", (1,), READ).value == (1,)
    return place


@pytest.mark.parametrize("waiting", [0, 1, 2])
def test_stuck_reader_breaks_its_connection(monkeypatch: pytest.MonkeyPatch, waiting: int) -> None:
    """Otherwise the other callers would wait for ever. A reader that makes progress is left alone."""
    monkeypatch.setattr(reader, "LINGER_S", 0.05)
    monkeypatch.setattr(reader, "STUCK_S", 1.0)
    policy, session = reader.Reader(), SimpleNamespace(in_flight=lambda: waiting)
    role = SimpleNamespace(with_service=False, acquisitions=1, take=lambda: False)
    link: Any = SimpleNamespace(role=role, broken=None, slack_s=0.0)
    for looks in range(40):
        role.acquisitions += looks < 20
        assert not policy.take_role_if_due(link, session, 100.0 + looks / 20)  # type: ignore[arg-type]
        assert (link.broken is not None) == (looks >= 39)


@pytest.mark.parametrize("reason", ["no call", "frames left", "broken", "contention"])
def test_service_thread_sleeps_on_only_while_callers_do_all_the_reading(
    monkeypatch: pytest.MonkeyPatch, reason: str
) -> None:
    monkeypatch.setattr(reader, "CONTENTION_S", LONG_S)
    policy = reader.Reader()
    link: Any = SimpleNamespace(role=SimpleNamespace(with_service=False, acquisitions=1), inbox=[], broken=None)
    assert policy.check_callers(link, 100.0)
    assert policy.next_check_at(100.5) == 100.0 + reader.LINGER_S
    link.role.acquisitions += reason != "no call"
    if reason == "frames left":
        link.inbox.append(b"frame")
    elif reason == "broken":
        link.broken = "it was closed"
    elif reason == "contention":
        policy.note_contention(100.5)
    assert not policy.check_callers(link, 101.0)


def test_service_thread_takes_the_role_back_after_the_last_call(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its checks while calls continue do not make it miss their end."""
    lock = target()
    role = leave_to_callers(client, lock)
    monkeypatch.setattr(reader, "LINGER_S", 0.01)
    client._service.wake()
    for number in range(100):
        assert client.call(lock, "echo", (number,), READ).value == (number,)
    until(lambda: role.with_service)


def test_outer_call_no_longer_counts_as_reader_once_an_inner_call_has_released_its_role() -> None:
    """Otherwise it would release the role a second time, perhaps that of another thread."""
    link, wake = Mock(broken=None), Mock()
    link.role.reader.is_handling_input = False
    reader.release_outer_role(link, wake)
    assert (link.role.reader, link.broken) == (None, None)
    link.role.lock.release.assert_called_once_with()
    wake.assert_called_once_with()
