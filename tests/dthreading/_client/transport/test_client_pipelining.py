# SPDX-License-Identifier: Apache-2.0
"""Pipelined calls (`begin`, `call_each`): they keep their order across reconnects, and none is lost."""

import contextlib
import threading
from collections.abc import Callable

import pytest
from client_fake import Fake

import dthreading._client.transport.client
import dthreading._client.transport.life_cycle
from dthreading._client.session.calls import ACQUIRE, PUT_NOWAIT, READ, RELEASE, Answer
from dthreading._client.transport.client import Client
from dthreading.errors import GroupUnreachable
from dthreading.wire.messages import Call
from tests.call_helpers import Caller, said, target, until
from tests.tracing import signalled_at


def arguments(fake: Fake, operation: str = "echo") -> list[int]:
    return [call.arguments[0] for call in said(fake, Call) if call.operation == operation and call.arguments]


class Each(threading.Thread):
    """`call_each` in a thread of its own."""

    def __init__(self, client: Client, count: int) -> None:
        super().__init__(daemon=True)
        self._call = lambda: client.call_each(target(), "echo", ((n,) for n in range(count)), PUT_NOWAIT)
        self.start()

    def run(self) -> None:
        self._call()


def mix_call_slots(client: Client, fake: Fake) -> None:
    """Shuffles the free call slots, so that their order differs from that of the next calls."""
    fake.on_call = lambda _: True
    callers = [Caller(client, target(), "echo", (), READ) for _ in range(6)]
    until(lambda: len(said(fake, Call)) >= 6)
    fake.on_call = None
    fake.cut()
    for caller in callers:
        assert caller.result().value == ()


def test_call_each_pipelines_calls_in_order(fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dthreading._client.transport.client, "PIPELINED_CALLS_MAX", 4)
    client.call(target(), "echo", (), READ)
    fake.on_call = lambda _: True
    each = Each(client, 10)
    until(lambda: arguments(fake) == [0, 1, 2, 3])
    fake.on_call = None
    fake.cut()
    each.join(20)
    assert [call.arguments[0] for call in fake.state.applied if call.arguments] == list(range(10))


def test_call_each_keeps_order_after_reconnect(fake: Fake, client: Client) -> None:
    """The order must not depend on their call slots, or a queue that moves to the group would reorder its items."""
    mix_call_slots(client, fake)
    fake.on_call = lambda _: True
    each = Each(client, 6)
    until(lambda: len(arguments(fake)) == 6)
    fake.state.heard.clear()
    fake.on_call = None
    fake.cut()
    each.join(20)
    assert arguments(fake) == list(range(6))


def test_call_each_limits_bytes_in_flight(fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dthreading._client.transport.client, "BYTES_MAX", 100)
    client.call(target(), "echo", (), READ)
    fake.on_call = lambda _: True
    each = Each(client, 50)
    until(lambda: arguments(fake))
    client.call_each(target("others"), "echo", (), PUT_NOWAIT)
    fake.on_call = None
    fake.cut()
    each.join(20)
    assert arguments(fake)[-1] == 49


def test_call_each_raises_first_failure(fake: Fake, client: Client) -> None:
    client.call(target(), "echo", (), READ)
    with pytest.raises(RuntimeError, match="release unlocked lock"):
        client.call_each(target(), "release", [(n,) for n in range(3)], RELEASE)
    client.close()
    with pytest.raises(GroupUnreachable):
        client.begin(target(), "echo", (), READ)


def test_begun_call_can_be_ended_by_another_thread(fake: Fake, client: Client) -> None:
    """It waits only for the remaining time, and its answer is recorded before an interrupt can come."""
    client.call(target(), "acquire", (False, 1), ACQUIRE)
    first, second = (client.begin(target(), "acquire", (True, thread), ACQUIRE) for thread in (2, 3))
    assert client.is_parked(first)
    assert client.is_parked(second)
    assert Caller(client, target(), "echo", (), READ).result().value == ()
    noted: list[Answer] = []
    assert client.end(second, 0.01).value is False
    client.call(target(), "release", (None,), RELEASE)
    assert not client.is_parked(first) or first.parked_at
    answer = client.end(first, on_answer=noted.append)
    assert noted == [answer]


def test_begun_call_times_out_when_group_is_silent(fake: Fake, make_client: Callable[..., Client]) -> None:
    """An `Event.wait(timeout)` that has moved into the group must return False after `patience`, and not raise."""
    client = make_client(fake, patience=0.05)
    client.call(target(), "acquire", (False, 1), ACQUIRE)
    call = client.begin(target(), "acquire", (True, 2), ACQUIRE)
    assert client.is_parked(call)
    fake.silent = True
    assert client.end(call, 0.01) == Answer(False, 0)


def test_call_each_interrupted_at_any_line_leaks_no_call_slot(fake: Fake, client: Client) -> None:
    """The `make_client` fixture checks that each call slot is free again."""
    client.call(target(), "echo", (), READ)
    step, place = 0, "somewhere"
    while place:
        step += 1
        with contextlib.suppress(KeyboardInterrupt):
            place = signalled_at(
                step,
                lambda: client.call_each(target(), "echo", [(1,), (2,)], PUT_NOWAIT),
                {dthreading._client.transport.client.__file__, dthreading._client.transport.life_cycle.__file__},
            )
    assert step > 20
