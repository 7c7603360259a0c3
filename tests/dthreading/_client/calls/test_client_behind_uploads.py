# SPDX-License-Identifier: Apache-2.0
"""Acknowledgements that wait behind uploads. An exit discards those that the kernel has not sent yet."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from client_fake import Fake

from dthreading._client.calls.client import Client
from dthreading._client.session.calls import CHANGE, GET, READ
from dthreading.wire.codec import encode
from dthreading.wire.framing import frame
from dthreading.wire.messages import Acknowledge, Call, Reply, Status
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


@pytest.mark.parametrize("end", [Client.close, Client.say_goodbye])
def test_exit_waits_until_acknowledgement_behind_uploads_has_arrived(
    fake: Fake, client: Client, end: Callable[[Client], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    getter = Caller(client, JOBS, "wait", (), GET)
    until(lambda: said(fake, Call))
    (get,) = said(fake, Call)
    fill_connection(fake, client)
    fake.say(Reply(get.call_slot, get.number, Status.OK, "job"))
    assert getter.result().value == "job"
    monkeypatch.setattr("dthreading._client.calls.client.EXIT_S", 0.0)
    monkeypatch.setattr(client._service, "_sleep", lambda _: set_reading(fake, is_reading=True))
    end(client)
    assert said(fake, Acknowledge)
