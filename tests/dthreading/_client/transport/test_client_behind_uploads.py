# SPDX-License-Identifier: Apache-2.0
"""Acknowledgements that wait behind uploads. An exit discards those that the kernel has not sent yet."""

import copy
from collections.abc import Callable
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from client_fake import Fake

from dthreading._client.session.calls import CHANGE, GET, READ, CallPolicy
from dthreading._client.transport.client import Client
from dthreading.wire.codec import decode, encode, frame
from dthreading.wire.messages import Acknowledge, Call, Keepalive, Reply, Status
from tests.call_helpers import Caller, said, target, until

JOBS = target("jobs")


def set_reading(fake: Fake, *, is_reading: bool) -> None:
    fake.order(lambda: setattr(fake, "deaf", not is_reading))


def fill_connection(fake: Fake, client: Client) -> None:
    set_reading(fake, is_reading=False)
    fake.on_call = lambda _: True  # no call is answered
    link = client._service.dialer.link
    assert link is not None
    for call_slot in range(100, 116):
        link.outbox.append(frame(encode(Call(client.session, call_slot, 1, 1, "put", (bytes(1_000_000),), False))))
    client._service.wake()
    until(lambda: link.unsent)


def test_one_way_call_behind_uploads_waits_for_its_reply(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.call(JOBS, "echo", (), READ)
    fill_connection(fake, client)
    replies = []

    def read_and_later_reply(*_: object) -> None:
        if fake.deaf:
            set_reading(fake, is_reading=True)
            until(lambda: said(fake, Call)[-1].operation == "done")
        else:
            done = said(fake, Call)[-1]
            replies.append(Reply(done.call_slot, done.number, Status.OK, None))
            fake.say(replies[-1])

    monkeypatch.setattr(Client, "sleep_on", read_and_later_reply)
    assert client.send_one_way(JOBS, "done", (), CHANGE, client.session)
    assert replies


def read_on_first_sleep(fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client.waits, "_sleep", lambda _: set_reading(fake, is_reading=True))


def get_behind_uploads(fake: Fake, client: Client, policy: CallPolicy = GET) -> Caller:
    getter = Caller(client, JOBS, "wait", (), policy)
    until(lambda: said(fake, Call))
    (get,) = said(fake, Call)
    fill_connection(fake, client)
    fake.say(Reply(get.call_slot, get.number, Status.OK, "job"))
    return getter


def test_get_behind_uploads_returns_when_its_acknowledgement_has_arrived(
    fake: Fake, make_client: Callable[..., Client], monkeypatch: pytest.MonkeyPatch
) -> None:
    client = make_client(fake, patience=60)
    read_on_first_sleep(fake, client, monkeypatch)
    assert get_behind_uploads(fake, client).result().value == "job"
    assert said(fake, Acknowledge)


def test_get_behind_uploads_queues_a_keepalive_directly_behind_its_acknowledgement(
    fake: Fake, make_client: Callable[..., Client], monkeypatch: pytest.MonkeyPatch
) -> None:
    """With an upload in between, the item would be lost if the process died during that upload."""
    client = make_client(fake, patience=60, lease=300)
    getter = Caller(client, JOBS, "wait", (), GET)
    until(lambda: said(fake, Call))
    (get,) = said(fake, Call)
    link = client._service.dialer.link
    with monkeypatch.context() as stalled:
        stalled.setattr(link, "writable", lambda: None)
        fill_connection(fake, client)
        fake.say(Reply(get.call_slot, get.number, Status.OK, "job"))
        until(lambda: client._service.session.is_keepalive_queued)
        queued = [type(decode(data[4:])) for data in link.outbox.copy()]
    set_reading(fake, is_reading=True)
    assert queued[:3] == [Acknowledge, Keepalive, Call]
    assert getter.result().value == "job"


def test_interrupt_ends_the_wait_for_an_acknowledgement(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    sleep, answers = Mock(side_effect=KeyboardInterrupt), []
    monkeypatch.setattr(client.waits, "_sleep", sleep)
    getter = get_behind_uploads(fake, client, GET.received_by(answers.append))
    assert isinstance(getter.result(), KeyboardInterrupt)
    assert sleep.call_count == 1
    assert [answer.value for answer in answers] == ["job"], "the caller has to put it back"
    monkeypatch.undo()
    set_reading(fake, is_reading=True)


def test_get_and_exit_without_uploads_wait_for_nothing(
    fake: Fake, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client.waits, "_sleep", lambda _: pytest.fail("it has waited"))
    client.call(JOBS, "echo", (), GET)
    set_reading(fake, is_reading=False)
    client.waits.confirm()


def test_wait_for_outbox_goes_on_while_data_is_transferred(
    fake: Fake, make_client: Callable[..., Client], monkeypatch: pytest.MonkeyPatch
) -> None:
    client = make_client(fake, lease=300)
    client.call(JOBS, "echo", (), READ)
    fill_connection(fake, client)
    link = SimpleNamespace(outbox=client._service.dialer.link.outbox, broken=None)
    dialer = SimpleNamespace(link=link, transferred_at=0.0)
    waiter = copy.copy(client.waits)  # with a clock of its own
    times = [0.0]

    def sleep(_: float) -> None:
        times.append(times[-1] + 100)
        dialer.transferred_at = min(times[-1], 1000)

    monkeypatch.setattr(waiter, "_service", SimpleNamespace(dialer=dialer, wake=client.service.wake))
    monkeypatch.setattr(waiter, "_clock", lambda: times[-1])
    monkeypatch.setattr(waiter, "_sleep", sleep)
    assert not waiter.wait_for_outbox()
    assert times[-1] == 1000 + 300
    set_reading(fake, is_reading=True)


@pytest.mark.parametrize("end", [Client.close, Client.say_goodbye])
def test_exit_waits_until_acknowledgement_behind_uploads_has_arrived(
    fake: Fake, make_client: Callable[..., Client], end: Callable[[Client], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    client = make_client(fake, patience=0.01)
    assert get_behind_uploads(fake, client).result().value == "job"
    monkeypatch.setattr("dthreading._client.transport.client.EXIT_S", 0.0)
    read_on_first_sleep(fake, client, monkeypatch)
    end(client)
    assert said(fake, Acknowledge)
