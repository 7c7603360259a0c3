# SPDX-License-Identifier: Apache-2.0
"""Calls over real sockets, against a fake group: answers, timeouts, reconnects, loss, nested calls."""

import contextlib
import gc
import itertools
import logging
import os
import queue
import signal
import socket
import sys
import threading
import time
import weakref
from collections.abc import Callable
from threading import BrokenBarrierError
from types import SimpleNamespace
from typing import Any

import pytest
from client_fake import Fake, Leader, MoveOn, State

from dthreading._client.session.calls import (
    ACQUIRE,
    CHANGE,
    END_ACTION,
    GET,
    PUT,
    PUT_NOWAIT,
    PUT_SIMPLE,
    READ,
    RELEASE,
    TRY_ACQUIRE,
    WAIT_BARRIER,
    WAIT_CONDITION,
    WAIT_EVENT,
    Answer,
    CallPolicy,
    Deadline,
    PendingCall,
)
from dthreading._client.session.lease import State as SessionState
from dthreading._client.settings import config
from dthreading._client.transport.client import Client
from dthreading._client.transport.link import Link
from dthreading._system import os_calls
from dthreading.errors import (
    GroupUnreachable,
    LockLost,
    NotAuthenticated,
    ObjectGone,
    OutcomeUnknown,
    WrongGroup,
)
from dthreading.wire.messages import Attach, Call, Close, Detach, Ended, Keepalive, Open, Resume, Withdraw
from tests.call_helpers import Caller, said, target, until

MakeClient = Callable[..., Client]


# --- plain calls ---


def test_call_returns_value_and_session(fake: Fake, client: Client) -> None:
    lock = target()
    answer = client.call(lock, "acquire", (True, 1), ACQUIRE)
    assert answer == Answer(1, 101)
    assert client.holds_are_valid(answer.session)
    assert not client.holds_are_valid(0)
    assert client.call(lock, "release", (1,), RELEASE).value is None
    assert client.state is SessionState.CONNECTED
    assert client.cluster == "fake"


def test_call_raises_replicas_error(client: Client) -> None:
    with pytest.raises(RuntimeError, match="release unlocked lock"):
        client.call(target(), "release", (None,), RELEASE)
    assert client.call(target(), "acquire", (True, 1), ACQUIRE).value == 1, "the next call works"


def test_raised_error_creates_no_reference_cycle(client: Client) -> None:
    """As in the standard library, polling a queue must not leave a frame and its variables behind with each `Empty`."""
    seen: list[weakref.ref[set[int]]] = []

    def ask() -> None:
        kept = {1}
        seen.append(weakref.ref(kept))
        client.call(target(), "release", (None,), RELEASE)

    gc.disable()
    try:
        with contextlib.suppress(RuntimeError):
            ask()
        assert seen[0]() is None
    finally:
        gc.enable()


def test_call_on_deleted_object_leaks_no_call_slot(fake: Fake, client: Client) -> None:
    """A program may repeat such a call any number of times."""
    lock = target()
    client.call(lock, "echo", (), READ)
    fake.order(fake.state.sessions[client.session].handles.clear)
    for _ in range(3):
        with pytest.raises(ObjectGone, match="orders"):
            client.call(lock, "echo", (), READ)
    assert not client._service.session.count_in_use()


def test_unencodable_arguments_raise_type_error(client: Client) -> None:
    jobs = target("jobs")
    for _ in range(2):
        with pytest.raises(TypeError):
            client.call(jobs, "put", (object(),), PUT)


def test_many_threads_share_one_connection(fake: Fake, client: Client) -> None:
    jobs = target("jobs")

    def work(number: int) -> None:
        for repeat in range(50):
            assert client.call(jobs, "echo", (number, repeat), READ).value == (number, repeat)

    threads = [threading.Thread(target=work, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert fake.connections == 1
    assert len(said(fake, Open)) == 1
    assert len({call.call_slot for call in said(fake, Call)}) <= 8


def test_blocked_acquire_returns_after_release(fake: Fake, client: Client) -> None:
    lock = target()
    client.call(lock, "acquire", (True, 1), ACQUIRE)
    waiter = Caller(client, lock, "acquire", (True, 2), ACQUIRE)
    until(lambda: fake.state.things["orders"].waiting)
    client.call(lock, "release", (1,), RELEASE)
    assert waiter.result().value == 2


def test_large_items_are_sent_intact_when_socket_buffer_is_full(client: Client) -> None:
    """The rest of a frame is written as the socket drains, and no other frame is written in between."""
    jobs = target("jobs")
    item = bytes(range(256)) * 16384
    puts = [Caller(client, jobs, "put", (item,), PUT) for _ in range(4)]
    assert [put.result().value for put in puts] == [None] * 4
    for _ in range(4):
        assert client.call(jobs, "get", (True,), GET).value == item


def test_new_client_starts_no_thread_or_connection(make_client: MakeClient, fake: Fake) -> None:
    before = set(threading.enumerate())  # some of which may be about to end
    made = make_client(fake)
    made.detach(target())
    assert before.issuperset(threading.enumerate())
    assert fake.connections == 0


def service_threads() -> set[threading.Thread]:
    """Returns the service threads of all clients. An earlier test may have left that of the process's own client."""
    return {thread for thread in threading.enumerate() if thread.name == "dthreading-client"}


def test_interrupt_during_startup_leaves_one_service_thread(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The interrupt comes after the thread has started and before `start` returns. The next call must neither hang nor
    start a second thread.
    """
    real, others = threading.Thread.start, service_threads()

    def start(thread: threading.Thread) -> None:
        real(thread)
        monkeypatch.setattr(os_calls.Thread, "start", real)
        raise KeyboardInterrupt

    monkeypatch.setattr(os_calls.Thread, "start", start)
    with pytest.raises(KeyboardInterrupt):
        client.call(target(), "acquire", (True, 1), ACQUIRE)
    assert client.call(target(), "acquire", (True, 1), ACQUIRE, 10).value
    until(lambda: len(service_threads() - others) == 1)


# --- timeouts ---


def test_timed_acquire_withdraws_and_returns_false(fake: Fake, client: Client) -> None:
    lock = target()
    client.call(lock, "acquire", (True, 1), ACQUIRE)
    started = time.monotonic()
    answer = client.call(lock, "acquire", (True, 2), ACQUIRE, 0.05)
    assert answer == Answer(False, 101)
    assert time.monotonic() - started >= 0.05
    [withdraw] = said(fake, Withdraw)
    assert withdraw.undo is False


def test_timeout_does_not_count_the_round_trip(fake: Fake, client: Client) -> None:
    """A free lock is granted however slow the network is: the timer starts when the call is reported as parked."""
    lock = target()
    client.call(lock, "echo", (), READ)
    release = threading.Event()

    def slow(call: Call) -> bool:
        if call.operation == "acquire":
            release.wait(0.2)
        return False

    fake.on_call = slow
    assert client.call(lock, "acquire", (True, 1), ACQUIRE, 0.005).value == 1


def test_grant_that_crosses_withdrawal_is_kept(fake: Fake, client: Client) -> None:
    """The group's final answer decides the result, not the client's clock."""
    lock = target()
    client.call(lock, "acquire", (True, 1), ACQUIRE)
    real = fake._withdraw

    def grant_first(peer: Any, withdraw: Withdraw) -> None:
        fake._spread(fake.state.hand_over(fake.state.things["orders"]))
        real(peer, withdraw)

    fake._withdraw = grant_first  # type: ignore[method-assign]
    assert client.call(lock, "acquire", (True, 2), ACQUIRE, 0.01).value == 2


def test_unanswered_timed_wait_is_undone_after_patience(fake: Fake, make_client: MakeClient) -> None:
    client = make_client(fake, patience=0.1)
    lock = target()
    client.call(lock, "echo", (), READ)
    fake.on_call = lambda call: call.operation == "wait"
    started = time.monotonic()
    assert client.call(lock, "wait", (), WAIT_EVENT, 0.05) == Answer(False, 0)
    assert time.monotonic() - started >= 0.15
    until(lambda: said(fake, Withdraw))
    assert said(fake, Withdraw)[0].undo is True


def test_abandoned_acquire_does_not_leak_the_lock(fake: Fake, make_client: MakeClient) -> None:
    """With zero patience the call is withdrawn and abandoned at once, and its grant must still be undone."""
    client = make_client(fake, patience=0.0)
    lock = target()
    client.call(lock, "acquire", (True, 1), ACQUIRE)
    client.call(lock, "acquire", (True, 2), ACQUIRE, 0.01)
    client.call(lock, "release", (1,), RELEASE)
    fence = client.call(lock, "acquire", (True, 3), ACQUIRE).value
    assert fence >= 2


def test_unsent_timed_acquire_is_dropped_after_timeout(make_client: MakeClient) -> None:
    """Otherwise it would be granted when the group is back, long after its caller has gone on without the lock."""
    client = make_client("127.0.0.1:1", lease=0.3, patience=0.01)
    with pytest.raises(GroupUnreachable):
        client.call(target(), "acquire", (True, 1), ACQUIRE, 0.01)
    session = client._service.session
    assert session is not None
    until(lambda: not session.pending)


def test_sent_put_waits_for_outcome_past_its_timeout(fake: Fake, make_client: MakeClient) -> None:
    """Raising Full would be wrong, since the item may be in the queue."""
    client = make_client(fake, patience=0.01)
    jobs = target("jobs")
    client.call(jobs, "echo", (), READ)
    swallowed = threading.Event()

    def swallow(call: Call) -> bool:
        swallowed.set()
        return not said(fake, Resume)

    fake.on_call = swallow
    fake._withdraw = lambda peer, withdraw: None  # type: ignore[method-assign]
    put = Caller(client, jobs, "put", (1,), PUT, 0.01)
    assert swallowed.wait(10)
    until(lambda: said(fake, Withdraw))
    fake.cut()
    assert put.result().value is None, "the put was resent and applied"
    assert [*fake.state.things["jobs"].items] == [1]
    assert not any(withdraw.undo for withdraw in said(fake, Withdraw))


def test_timed_put_and_wait_time_out_when_group_is_unreachable(make_client: MakeClient) -> None:
    client = make_client("127.0.0.1:1", patience=0.01)
    with pytest.raises(queue.Full):
        client.call(target("jobs"), "put", (1,), PUT, 0.01)
    assert client.call(target(), "wait", (), WAIT_EVENT, 0.01) == Answer(False, 0)


# --- unreachable group ---


def test_nonblocking_call_raises_unreachable_after_one_lease(make_client: MakeClient) -> None:
    client = make_client("127.0.0.1:1", lease=0.5)
    with pytest.raises(GroupUnreachable, match="one lease") as caught:
        client.call(target(), "locked", (), READ)
    assert "127.0.0.1:1" in str(caught.value), "the error names the server"


def test_unanswered_nonblocking_acquire_is_undone(fake: Fake, make_client: MakeClient) -> None:
    """If the call reaches the group late, it must not take the lock."""
    client = make_client(fake, lease=0.5)
    lock = target()
    client.call(lock, "echo", (), READ)
    swallowed: list[Call] = []

    def swallow(call: Call) -> bool:
        if call.operation == "acquire":
            swallowed.append(call)
        return call.operation == "acquire"

    fake.on_call = swallow
    with pytest.raises(GroupUnreachable):
        client.call(lock, "acquire", (False, 1), TRY_ACQUIRE)
    until(lambda: any(one.undo and one.number == swallowed[0].number for one in said(fake, Withdraw)))
    fake.on_call = None
    assert client.call(lock, "acquire", (False, 1), TRY_ACQUIRE).value == 1


@pytest.mark.parametrize(("operation", "policy"), [("release", RELEASE), ("put", PUT_SIMPLE), ("task_done", CHANGE)])
def test_releasing_calls_are_never_abandoned(fake: Fake, make_client: MakeClient, operation: str, policy: Any) -> None:
    """No other process can release while this one lives, and the end of a `with` block is not retried."""
    client = make_client(fake, lease=0.5)
    lock = target()
    client.call(lock, "acquire", (True, 1), ACQUIRE)
    swallowed: list[float] = []

    def swallow(call: Call) -> bool:
        swallowed.append(time.monotonic())
        return True

    fake.on_call = swallow
    caller = Caller(client, lock, operation, (1,), policy)
    # Longer than a lease, while the session stays alive.
    until(lambda: swallowed and time.monotonic() > swallowed[0] + 0.7)
    fake.on_call = None
    fake.cut()
    caller.result()
    assert [call.operation for call in fake.state.applied] == ["acquire", operation]


def test_wrong_secret_raises_not_authenticated(fake: Fake, secret_file: Any, make_client: MakeClient) -> None:
    secret_file.write_text("11" * 32)
    client = make_client(fake)
    with pytest.raises(NotAuthenticated):
        client.call(target(), "acquire", (True, 1), ACQUIRE)


def test_different_group_at_same_address_is_refused(fake: Fake, client: Client, caplog: Any) -> None:
    """A reformatted server knows nothing of our holds. The error is logged once, since the embedded group is dialed
    fifty times a second.
    """
    client.call(target(), "echo", (), READ)
    fake.state.cluster = "another"
    dialer = client._service.dialer

    def times_logged() -> int:
        return ["belongs to the group" in record.getMessage() for record in list(caplog.records)].count(True)

    with caplog.at_level(logging.WARNING, "dthreading"):
        fake.cut()
        until(lambda: isinstance(dialer.last_error, WrongGroup))
        for _ in range(2):
            refused = dialer.last_error
            until(lambda refused=refused: dialer.last_error is not refused)  # type: ignore[misc]
        until(times_logged)  # by another thread
    assert times_logged() == 1


# --- reconnecting ---


def test_blocked_acquire_survives_reconnect(fake: Fake, client: Client) -> None:
    lock = target()
    client.call(lock, "acquire", (True, 1), ACQUIRE)
    waiter = Caller(client, lock, "acquire", (True, 2), ACQUIRE)
    until(lambda: fake.state.things["orders"].waiting)
    fake.cut()
    until(lambda: said(fake, Resume))
    assert client.call(lock, "release", (1,), RELEASE).value is None
    assert waiter.result().value == 2
    acquires = [call for call in fake.state.applied if call.operation == "acquire"]
    assert len(acquires) == 2, "the call was resent, and applied once"


def test_lost_reply_is_delivered_after_reconnect(fake: Fake, client: Client) -> None:
    """A reply that is sent only once would be lost if the connection broke at that moment."""
    lock = target()
    client.call(lock, "acquire", (True, 1), ACQUIRE)
    waiter = Caller(client, lock, "acquire", (True, 2), ACQUIRE)
    until(lambda: fake.state.things["orders"].waiting)
    fake.silent = True
    fake.do(lambda: fake.state.hand_over(fake.state.things["orders"]))
    fake.order(lambda: setattr(fake, "silent", False))
    fake.cut()
    assert waiter.result().value == 2


def test_client_uses_any_server_and_prefers_leader(make_client: MakeClient) -> None:
    state = State()
    follower, leader = Fake(state), Fake(state)
    try:
        follower.leader = leader.leader = leader.address
        client = make_client("127.0.0.1:1", follower, leader)
        assert client.call(target(), "acquire", (True, 1), ACQUIRE).value == 1
        until(lambda: client._service.dialer.link is not None and client._service.dialer.link.name == leader.address)
        assert client.call(target(), "echo", (1,), READ).value == (1,)
    finally:
        client.close()
        follower.stop()
        leader.stop()


def test_session_opens_directly_on_leader_named_by_follower(make_client: MakeClient) -> None:
    """Opening the session on the follower and then moving it would add a third to the cost of the first call."""
    state = State()
    one, other = Fake(state), Fake(state)
    try:
        one.leader = other.leader = other.address
        client = make_client(one, other)
        assert client.call(target(), "acquire", (True, 1), ACQUIRE).value == 1
        assert not any(isinstance(message, Resume) for message in state.heard)
    finally:
        client.close()
        one.stop()
        other.stop()


def test_client_moves_to_new_leader(make_client: MakeClient) -> None:
    state = State()
    former, present = Fake(state), Fake(state)
    try:
        client = make_client(former, present)
        client.call(target(), "echo", (), READ)
        present.leader = present.address
        former.say(Leader(present.address))
        until(lambda: client._service.dialer.link is not None and client._service.dialer.link.name == present.address)
        assert client.call(target(), "echo", (2,), READ).value == (2,)
        assert len(state.sessions) == 1
    finally:
        client.close()
        former.stop()
        present.stop()


def test_move_on_switches_to_another_replica(make_client: MakeClient) -> None:
    state = State()
    first, second = Fake(state), Fake(state)
    try:
        client = make_client(first, second)
        client.call(target(), "echo", (), READ)
        first.say(MoveOn("it hears no leader"))
        until(lambda: second.connections)
        assert client.call(target(), "echo", (2,), READ).value == (2,)
    finally:
        client.close()
        first.stop()
        second.stop()


def test_silent_replica_is_replaced_by_another(make_client: MakeClient) -> None:
    state = State()
    hung, alive = Fake(state), Fake(state)
    try:
        hung.silent = True
        client = make_client(hung, alive, lease=1.0)
        assert client.call(target(), "acquire", (True, 1), ACQUIRE).value == 1
    finally:
        client.close()
        hung.stop()
        alive.stop()


# --- loss ---


def lose(fake: Fake, client: Client) -> None:
    """The group forgets the session, as after its expiry."""
    fake.order(lambda: [fake.state.end(session) for session in list(fake.state.sessions)])
    fake.cut()


def test_session_loss_ends_pending_calls_by_retry_policy(fake: Fake, client: Client) -> None:
    lock = target()
    client.call(lock, "acquire", (True, 1), ACQUIRE)
    held = client.session
    fake.on_call = lambda call: call.session == held and call.operation != "acquire"
    waiting = Caller(client, lock, "acquire", (True, 2), ACQUIRE)
    until(lambda: fake.state.things["orders"].waiting)
    others = {
        LockLost: [
            Caller(client, lock, "release", (1,), RELEASE),
            Caller(client, lock, "wait", (1, None), WAIT_CONDITION),
        ],
        OutcomeUnknown: [Caller(client, lock, "put", (1,), PUT), Caller(client, lock, "set", (), CHANGE)],
        BrokenBarrierError: [Caller(client, lock, "wait", (False,), WAIT_BARRIER)],
    }
    reading = Caller(client, lock, "echo", (5,), READ)
    until(lambda: len(said(fake, Call)) == 8)
    lose(fake, client)
    for error, callers in others.items():
        for caller in callers:
            assert type(caller.result()) is error
    answer = waiting.result()
    assert answer.session == client.session != held, "the call was retried in a new session"
    assert reading.result().value == (5,)
    assert not client.holds_are_valid(held)
    assert client.holds_are_valid(client.session)


def test_client_detects_session_loss_by_its_own_clock(fake: Fake, make_client: MakeClient, caplog: Any) -> None:
    """Its keepalives go unanswered, and it must notice the loss before the group gives the lock away."""
    lost: queue.SimpleQueue[config.Lost] = queue.SimpleQueue()
    fake.mute_keepalives = True
    with caplog.at_level(logging.WARNING, "dthreading"):
        client = make_client(fake, lease=0.5, on_lost=lost.put)
        answer = client.call(target(), "acquire", (True, 1), ACQUIRE)
        assert lost.get(timeout=20).session == answer.session
        until(lambda: len(caplog.records) == 2)  # another thread logs them
    assert not client.holds_are_valid(answer.session)
    levels = [(record.levelname, "'orders'" in record.getMessage()) for record in caplog.records]
    assert levels == [("WARNING", True), ("ERROR", True)], "jeopardy, then loss, each naming what is in use"
    until(lambda: said(fake, Close))


def test_call_after_session_loss_opens_new_session(fake: Fake, client: Client) -> None:
    lock = target()
    former = client.call(lock, "acquire", (True, 1), ACQUIRE)
    lose(fake, client)
    until(lambda: client.state is SessionState.LOST)
    assert len(said(fake, Open)) == 1, "no session is opened before it is needed"
    again = client.call(lock, "acquire", (True, 1), ACQUIRE)
    assert again.session != former.session
    assert [message.session for message in said(fake, Attach)] == [former.session, again.session]


def test_call_racing_with_session_loss_opens_new_session(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The connection still belongs to the former session. The call must not wait for ever because no Open was sent on
    it.
    """
    first = client.call(target(), "echo", (), READ)
    service, run_once = client._service, client._service._run_once
    entered, lost, asked = threading.Event(), threading.Event(), threading.Event()

    def run_once_and_wait(most_s: float) -> None:
        entered.set()
        run_once(most_s)
        if client.state is SessionState.LOST and not lost.is_set():
            lost.set()
            assert asked.wait(20)

    monkeypatch.setattr(service, "_run_once", run_once_and_wait)
    service.wake()
    assert entered.wait(20)
    fake.say(Ended(first.session))
    assert lost.wait(20)
    caller = Caller(client, target("other"), "echo", (), READ)
    until(lambda: service._requests)
    asked.set()
    assert caller.result().session != first.session


def test_expired_get_is_not_retried_in_new_session(fake: Fake, make_client: MakeClient) -> None:
    """Timeouts never restart: not on a wake-up, and not in a new session."""
    client = make_client(fake, patience=0.0)
    jobs = target("jobs")
    client.call(jobs, "echo", (), READ)
    fake._withdraw = lambda peer, withdraw: None  # type: ignore[method-assign]
    getting = Caller(client, jobs, "wait", (), GET, 0.01)  # the operation that the fake parks
    until(lambda: said(fake, Withdraw))
    lose(fake, client)
    assert isinstance(getting.result(), queue.Empty)


# --- calls inside calls ---


@pytest.mark.skipif(threading.current_thread() is not threading.main_thread(), reason="signals reach the main thread")
def test_signal_handler_can_call_while_its_thread_waits(fake: Fake, client: Client) -> None:
    lock = target()
    client.call(lock, "acquire", (True, 1), ACQUIRE)
    inside: list[Any] = []

    def handle(*_: Any) -> None:
        inside.append(client.call(lock, "echo", (1,), READ).value)
        client.call(lock, "release", (1,), RELEASE)

    former = signal.signal(signal.SIGUSR1, handle)
    try:
        poker = threading.Thread(
            target=lambda: (
                until(lambda: fake.state.things["orders"].waiting),
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1),
            )
        )
        poker.start()
        assert client.call(lock, "acquire", (True, 1), ACQUIRE).value == 2
        poker.join()
    finally:
        signal.signal(signal.SIGUSR1, former)
    assert inside == [(1,)]


def test_nested_call_during_write_uses_new_connection(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The outer write holds the connection's write lock and cannot go on before the inner call returns."""
    jobs = target("jobs")
    client.call(jobs, "echo", (), READ)
    inside: list[Any] = []
    real = Link._write

    def write(link: Link, *flags: int) -> None:
        if not inside and threading.current_thread() is threading.main_thread():
            inside.append(None)
            inside.append(client.call(jobs, "put", (2,), PUT).value)
        real(link, *flags)

    monkeypatch.setattr(Link, "_write", write)
    client.call(jobs, "put", (1,), PUT)
    assert inside == [None, None]
    puts = sorted(call.arguments[0] for call in fake.state.applied if call.operation == "put")
    assert puts == [1, 2], "each once"


def test_leaked_write_lock_does_not_block_other_threads(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ctrl-C between taking the write lock and the `try` that gives it back."""
    jobs = target("jobs")
    client.call(jobs, "echo", (), READ)
    link = client._service.dialer.link
    assert link is not None
    assert link._writing.acquire(blocking=False)
    assert client.call(jobs, "echo", (1,), READ).value == (1,)
    assert client._service.dialer.link is not link
    link._writing.release()


class Cycle:
    """Garbage that only the collector frees, in any thread and during any call, including the service thread."""

    ended: Callable[[], None]

    def __init__(self) -> None:
        self.me = self

    def __del__(self) -> None:
        type(self).ended()


def test_finalizers_can_call_at_any_time(fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    jobs = target("jobs")
    numbers = itertools.count(1)  # finalizers run on several threads at once

    def put() -> None:
        number = next(numbers)
        if threading.current_thread().name == "fake":
            fake.state.lock("jobs").items.append(number)  # it cannot be its own client
            return
        client.call(jobs, "put", (number,), PUT_SIMPLE)
        assert client.call(jobs, "echo", (1,), READ).value == (1,)

    monkeypatch.setattr(Cycle, "ended", put, raising=False)
    threshold = gc.get_threshold()
    gc.set_threshold(7)
    try:
        for _ in range(200):
            Cycle()
            client.call(jobs, "echo", (), READ)
    finally:
        gc.set_threshold(*threshold)

    def are_all_put() -> bool:
        gc.collect()  # it does nothing while another thread collects
        return len(fake.state.things["jobs"].items) == 200

    until(are_all_put)
    assert sorted(fake.state.things["jobs"].items) == list(range(1, 201))


def test_call_between_iterations_of_service_thread_does_not_wait_for_keepalive(
    fake: Fake, make_client: MakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A finalizer may run there, and no garbage is collected until it returns."""
    client, jobs = make_client(fake, lease=600), target("jobs")
    client.call(jobs, "echo", (), READ)
    answers: list[Any] = []
    service = client._service
    real = service.run_once_safely

    def call_first() -> None:
        monkeypatch.setattr(service, "run_once_safely", real)
        for number in range(20):
            service._reader.note_contention(service.clock())  # so that this thread keeps the read role
            answers.append(client.call(jobs, "echo", (number,), READ).value)

    monkeypatch.setattr(service, "run_once_safely", call_first)
    until(lambda: service.wake() or service.run_once_safely is real)
    until(lambda: answers == [(number,) for number in range(20)])


def test_service_thread_can_make_calls(fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """A finalizer that the collector runs there cannot wait for an answer that this thread would have to read."""
    jobs = target("jobs")
    client.call(jobs, "echo", (), READ)
    outcomes: queue.SimpleQueue[Any] = queue.SimpleQueue()
    here = client._service
    real = here._flush

    def pass_on(session: Any) -> None:
        monkeypatch.setattr(here, "_flush", real)
        assert threading.current_thread().name == "dthreading-client"
        assert client.call(jobs, "put", ("silent",), PUT_SIMPLE).value is None
        outcomes.put(client.call(jobs, "acquire", (True, 1), ACQUIRE))
        outcomes.put(client.call(jobs, "acquire", (True, 1), ACQUIRE, 0.01).value)
        real(session)

    monkeypatch.setattr(here, "_flush", pass_on)
    here.wake()
    answer = outcomes.get(timeout=20)
    assert answer.value == 1
    assert answer.session != client.session, "in a session of its own"
    assert client.holds_are_valid(answer.session)
    assert outcomes.get(timeout=20) is False
    until(lambda: list(fake.state.things["jobs"].items) == ["silent"])
    assert client.call(jobs, "echo", (2,), READ).value == (2,)
    client.close()
    until(lambda: not fake.state.sessions)


@pytest.mark.parametrize("reconnects", [False, True])
def test_lock_taken_on_service_thread_gets_keepalives(
    fake: Fake, make_client: MakeClient, monkeypatch: pytest.MonkeyPatch, reconnects: bool
) -> None:
    client = make_client(fake, lease=3)  # longer than a busy machine delays a thread
    lock = target()
    client.call(lock, "echo", (), READ)
    held: list[Answer] = []
    here = client._service
    real = here._flush

    def pass_on(session: Any) -> None:
        monkeypatch.setattr(here, "_flush", real)
        held.append(client.call(lock, "acquire", (True, 1), ACQUIRE))
        real(session)

    monkeypatch.setattr(here, "_flush", pass_on)
    here.wake()
    until(lambda: held)
    if reconnects:
        fake.order(lambda: [fake._gone(peer) for peer in list(fake._peers.values()) if peer.session == held[0].session])
    beats = lambda: [one.beat for one in said(fake, Keepalive) if one.session == held[0].session]  # noqa: E731
    until(lambda: len(beats()) >= 4 + reconnects)
    assert client.holds_are_valid(held[0].session), "the session is still valid after more than a lease"


# --- detaching ---


def test_detach_from_finalizer_only_enqueues(fake: Fake, make_client: MakeClient) -> None:
    client = make_client(fake, lease=0.5)

    class Proxy:
        pass

    proxy, lock = Proxy(), target()
    weakref.finalize(proxy, client.detach, lock)
    client.call(lock, "echo", (), READ)
    calls = len(said(fake, Call))
    del proxy
    assert len(said(fake, Call)) == calls
    until(lambda: said(fake, Detach))
    client.call(lock, "echo", (), READ)
    assert [message.handle for message in said(fake, Attach)] == [1, 2]


def detached_ids(fake: Fake) -> list[int]:
    """Returns the ids that the client has detached, by a message of their own or along with an attachment."""
    carried = [message.detaches for message in said(fake, Attach) if message.detaches]
    return sorted([*carried, *(message.handle for message in said(fake, Detach))])


def test_caller_attaches_a_named_lock_and_detaches_the_previous_one(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second, third = target("first"), target("second"), target("third")
    client.call(first, "echo", (), READ)
    client.call(second, "echo", (), READ)
    until(lambda: not client.service.is_behind())
    client.detach(first)
    client.detach(second)
    monkeypatch.setattr(client.service, "submit", lambda _: pytest.fail("the call went through the service thread"))
    client.call(third, "echo", (), READ)
    assert [message.handle for message in said(fake, Attach)] == [1, 2, 3]
    until(lambda: detached_ids(fake) == [1, 2])


def test_detached_target_is_garbage_collected(fake: Fake, make_client: MakeClient) -> None:
    client = make_client(fake, lease=0.5)
    lock = target()
    client.call(lock, "echo", (), READ)
    gone = weakref.ref(lock)
    client.detach(lock)
    del lock
    until(lambda: said(fake, Detach))
    client.call(target("other"), "echo", (), READ)
    client.call(target("other"), "echo", (), READ)
    gc.collect()
    assert gone() is None


# --- the end ---


def test_close_releases_locks_and_fails_pending_calls(fake: Fake, client: Client) -> None:
    lock, others = target(), service_threads()
    client.call(lock, "acquire", (True, 1), ACQUIRE)
    waiting = Caller(client, lock, "acquire", (True, 2), ACQUIRE)
    until(lambda: fake.state.things["orders"].waiting)
    client.close()
    assert isinstance(waiting.result(), GroupUnreachable)
    until(lambda: not fake.state.sessions)
    assert fake.state.things["orders"].holder is None
    assert not service_threads() - others


def test_say_goodbye_ties_session_to_connection(fake: Fake, client: Client) -> None:
    client.call(target(), "acquire", (True, 1), ACQUIRE)
    client.say_goodbye()
    until(lambda: all(session.close_at_end for session in fake.state.sessions.values()))
    assert client.call(target(), "echo", (1,), READ).value == (1,), "calls work until the connection ends"


def test_idle_client_sends_only_keepalives(fake: Fake, make_client: MakeClient) -> None:
    client = make_client(fake, lease=0.5)
    client.call(target(), "echo", (), READ)
    heard = len(fake.state.heard)
    until(lambda: len(fake.state.heard) >= heard + 3)
    assert {type(message) for message in fake.state.heard[heard:]} == {Keepalive}


# --- a paused process ---


@pytest.mark.parametrize(
    ("policy", "expected"),
    [(RELEASE, LockLost), (CHANGE, OutcomeUnknown), (PUT_NOWAIT, OutcomeUnknown), (END_ACTION, BrokenBarrierError)],
)
def test_caller_paused_past_lease_sees_session_loss(
    make_client: MakeClient, policy: CallPolicy, expected: type
) -> None:
    """The caller may see that both its deadline and its lease have passed before the service thread does."""
    client = make_client("127.0.0.1:1")
    call = PendingCall(target(), "operation", (), policy)
    call.session, call.sent = (
        SimpleNamespace(
            id=1, why_over="", settle_lease=lambda _: False, runs=lambda _: False, in_doubt=lambda _: False
        ),
        True,
    )  # type: ignore[assignment]
    with pytest.raises(expected):
        client._handle_timeout(call, Deadline(-1.0, 0.0, client._clock()))


@pytest.mark.parametrize(
    ("argv", "script"), [(["/srv/report.py", "May.csv"], "report.py"), ([""], "python"), ([], "python")]
)
def test_session_is_labelled_with_script_host_and_pid(
    fake: Fake, make_client: MakeClient, monkeypatch: pytest.MonkeyPatch, argv: list[str], script: str
) -> None:
    monkeypatch.setattr(sys, "argv", argv)
    make_client(fake).call(target(), "echo", (), READ)
    assert {message.label for message in said(fake, Open)} == {f"{script} {socket.gethostname()}:{os.getpid()}"}
