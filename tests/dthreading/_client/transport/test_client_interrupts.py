# SPDX-License-Identifier: Apache-2.0
"""KeyboardInterrupt at each line of the client that a call executes. None may leak a lock."""

import inspect
import threading
from collections.abc import Callable

import pytest
from client_fake import Fake

import dthreading._client.session.attachments
import dthreading._client.session.call_slots
import dthreading._client.session.calls
import dthreading._client.session.core
import dthreading._client.session.replies
import dthreading._client.transport.caller_waits
import dthreading._client.transport.client
import dthreading._client.transport.dialer
import dthreading._client.transport.life_cycle
import dthreading._client.transport.link
import dthreading._client.transport.reader
import dthreading._client.transport.service
import dthreading._client.transport.service_thread
import dthreading._client.transport.unused_objects
import dthreading._client.transport.waker
from dthreading._client.session.call_slots import CallSlots
from dthreading._client.session.calls import ACQUIRE, RELEASE, TRY_ACQUIRE, WAIT_CONDITION, Answer
from dthreading._client.session.core import ClientSession
from dthreading._client.transport.client import Client
from tests.call_helpers import target, until
from tests.tracing import interrupted_at

FILES = {
    module.__file__
    for module in (
        dthreading._client.transport.client,
        dthreading._client.transport.life_cycle,
        dthreading._client.transport.dialer,
        dthreading._client.transport.link,
        dthreading._client.transport.reader,
        dthreading._client.transport.service,
        dthreading._client.transport.service_thread,
        dthreading._client.transport.caller_waits,
        dthreading._client.transport.unused_objects,
        dthreading._client.transport.waker,
        dthreading._client.session.calls,
        dthreading._client.session.core,
        dthreading._client.session.attachments,
        dthreading._client.session.replies,
        dthreading._client.session.call_slots,
    )
}


def places(function: Callable[..., object], first: str, last: str) -> set[str]:
    """Return "file:line" for the function's lines from the one that contains `first` to the next with `last`."""
    texts, offset = inspect.getsourcelines(function)
    (start,) = (index for index, text in enumerate(texts) if first in text)
    end = next(index for index, text in enumerate(texts) if index >= start and last in text)
    return {f"{inspect.getfile(function)}:{offset + index}" for index in range(start, end + 1)}


UNBROKEN = {
    *places(CallSlots.borrow, "self.in_use[call_slot] = None", "return call_slot"),
    *places(CallSlots._add, "return call_slot", "return call_slot"),
    *places(ClientSession.begin, "number = call_slot.number + 1", "try:"),
    *places(ClientSession.begin, "call.session = self", "call_slot.call = call_slot, call"),
    *places(ClientSession.begin, "if not call.abandoned", "outbox.append(data)"),
    *places(ClientSession.finish, "free.append(call_slot)", "free.append(call_slot)"),
}
"""Lines that CPython reaches from the one before without handling a signal, so that only a tracer can interrupt there.

At these, a call slot belongs neither to a call nor to the free list, or a call counts as sent before it is queued.
"""


@pytest.mark.parametrize("first", [True, False], ids=["the first call", "a later call"])
def test_acquire_interrupted_at_any_line_does_not_leak_lock(
    fake: Fake, make_client: Callable[..., Client], first: bool
) -> None:
    fake.state.lock("orders")
    client, lock = make_client(fake), target()
    if not first:
        client.call(lock, "echo", (), TRY_ACQUIRE)
    step = 0
    while True:
        step += 1
        if first:
            client, lock = make_client(fake), target()
        answers: list[Answer] = []
        place = interrupted_at(
            step,
            lambda: answers.append(client.call(lock, "acquire", (True, 1), ACQUIRE, 5)),
            FILES,
            UNBROKEN,
        )
        if not place:
            break
        assert not answers
        # The next call works, which also gives a write that was cut short its new connection.
        fence = client.call(lock, "acquire", (True, 1), ACQUIRE, 10).value
        assert fence, place
        client.call(lock, "release", (fence,), RELEASE)
        if first:
            client.close()
    assert step > 30, "too few lines were interrupted"
    assert answers[0].value


@pytest.mark.parametrize("first", [True, False], ids=["the first call", "a later call"])
@pytest.mark.deep
def test_condition_wait_interrupted_at_any_line_tracks_lock(
    fake: Fake, make_client: Callable[..., Client], first: bool
) -> None:
    """Either the wait was never sent, or its final answer was awaited and passed to the caller."""
    client, lock = make_client(fake), target()
    if not first:
        client.call(lock, "echo", (), TRY_ACQUIRE)
    step = 0
    while True:
        step += 1
        if first:
            client.close()
            client, lock = make_client(fake), target()
        kept: list[Answer] = []
        applied = len(fake.state.applied)
        place = interrupted_at(
            step,
            lambda: client.call(lock, "wait", (1, None), WAIT_CONDITION, 0.0, on_answer=kept.append),
            FILES,
            UNBROKEN,
        )
        if not place:
            break
        waits = [call for call in fake.state.applied[applied:] if call.operation == "wait"]
        assert len(waits) == bool(kept), place
    assert step > 30


def test_interrupt_does_not_affect_other_threads(fake: Fake, client: Client) -> None:
    lock = target()
    client.call(lock, "echo", (), TRY_ACQUIRE)
    stop = threading.Event()
    echoed: list[int] = []

    def work() -> None:
        number = 0
        while not stop.is_set():
            number += 1
            assert client.call(lock, "echo", (number,), TRY_ACQUIRE).value == (number,)
            echoed.append(number)

    threads = [threading.Thread(target=work) for _ in range(2)]
    for thread in threads:
        thread.start()
    try:
        for step in range(1, 110):
            interrupted_at(step, lambda: client.call(lock, "echo", (0,), TRY_ACQUIRE), FILES, UNBROKEN)
        before = len(echoed)
        until(lambda: len(echoed) > before + 20)
    finally:
        stop.set()
        for thread in threads:
            thread.join()
    assert client.call(lock, "echo", (1,), TRY_ACQUIRE).value == (1,)


@pytest.mark.slow
def test_first_call_interrupted_at_any_line_leaks_neither_lock_nor_attachment(fake: Fake, client: Client) -> None:
    """The client is connected, so the caller attaches its lock and detaches the previous one by itself."""
    fake.state.lock("orders")
    lock = target()
    client.call(lock, "echo", (), TRY_ACQUIRE)
    step = 0
    while True:
        step += 1
        until(lambda: not client.service.is_behind())
        client.detach(lock)
        lock = target()
        place = interrupted_at(step, lambda: client.call(lock, "acquire", (True, 1), ACQUIRE, 5), FILES, UNBROKEN)
        if not place:
            break
        fence = client.call(lock, "acquire", (True, 1), ACQUIRE, 10).value
        assert fence, place
        client.call(lock, "release", (fence,), RELEASE)
    assert step > 30, "too few lines were interrupted"
    (session,) = fake.state.sessions.values()
    until(lambda: len(session.handles) == 1)
