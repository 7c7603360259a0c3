# SPDX-License-Identifier: Apache-2.0
"""Releases that the leader answers early: the caller continues, and the client keeps them until committed."""

import threading
from collections.abc import Callable
from queue import SimpleQueue

import pytest
from client_fake import Fake

from dthreading._client.session.calls import READ, RELEASE
from dthreading._client.settings.config import Lost
from dthreading._client.transport.client import Client
from dthreading.wire.messages import Call, Close, CloseAtEnd, Reply, Status
from tests.call_helpers import Caller, said, target, until

ORDERS = target("orders")


def early(fake: Fake, client: Client, operation: str = "release") -> Call:
    """The call is answered early, and the fake forgets it."""
    fake.on_call = lambda call: call.operation == operation
    known = len(said(fake, Call))
    caller = Caller(client, ORDERS, operation, (), RELEASE)
    until(lambda: len(said(fake, Call)) > known)
    call = said(fake, Call)[-1]
    assert call.tell
    fake.say(Reply(call.call_slot, call.number, Status.PARKED, ("foreseen",)))
    assert caller.result().value == "foreseen"
    return call


def unconfirmed(client: Client) -> int:
    assert client._service.session is not None
    return len(client._service.session.unconfirmed)


def test_early_release_keeps_call_slot_until_committed(fake: Fake, client: Client) -> None:
    release = early(fake, client)
    client.call(ORDERS, "echo", (), READ)
    assert said(fake, Call)[-1].call_slot != release.call_slot
    fake.say(Reply(release.call_slot, release.number, Status.OK, None))
    until(lambda: not unconfirmed(client) and not client._service.session.count_in_use())


def test_early_releases_are_resent_in_order_to_next_leader(fake: Fake, client: Client) -> None:
    """The order must not depend on their call slots: a notify that follows its release would be refused."""
    first = early(fake, client, "first")
    notify = early(fake, client, "notify")
    fake.say(Reply(first.call_slot, first.number, Status.OK, None))
    until(lambda: client._service.session.count_in_use() == 1)
    release = early(fake, client)
    assert release.call_slot < notify.call_slot
    fake.on_call = lambda _: True
    fake.state.heard.clear()
    fake.cut()
    until(lambda: len(said(fake, Call)) >= 2)
    assert said(fake, Call) == [notify, release]
    for call in (notify, release):
        fake.say(Reply(call.call_slot, call.number, Status.OK, None))


def test_late_refusal_calls_on_lost_and_is_logged(
    fake: Fake, make_client: Callable[..., Client], caplog: pytest.LogCaptureFixture
) -> None:
    losses: SimpleQueue[Lost] = SimpleQueue()
    client = make_client(fake, on_lost=losses.put)
    release = early(fake, client)
    fake.say(Reply(release.call_slot, release.number, Status.ERROR, ("lock_lost", "an operator took it", ())))
    lost = losses.get(timeout=20)
    assert lost.session == client.session
    assert "release of Lock 'orders' was refused after it had returned: an operator took it" in lost.why
    until(lambda: "an operator took it" in caplog.text)
    assert client.call(ORDERS, "echo", (1,), READ).session == lost.session, "the session goes on"


@pytest.mark.parametrize(("end", "last_message"), [(Client.close, Close), (Client.say_goodbye, CloseAtEnd)])
def test_exit_waits_until_early_release_is_committed(
    fake: Fake, client: Client, end: Callable[[Client], None], last_message: type
) -> None:
    """After the exit, nothing would resend it to the next leader."""
    release = early(fake, client, "notify")
    ending = threading.Thread(target=end, args=(client,))
    ending.start()
    fake.cut()
    until(lambda: said(fake, Call).count(release) == 2)
    assert not said(fake, last_message)
    fake.say(Reply(release.call_slot, release.number, Status.OK, None))
    ending.join()
    until(lambda: said(fake, last_message))


def test_release_after_goodbye_waits_for_commit(fake: Fake, client: Client) -> None:
    """Handlers of `atexit` that were registered before ours run after it."""
    client.call(ORDERS, "echo", (), READ)
    client.say_goodbye()
    fake.on_call = lambda _: True
    caller = Caller(client, ORDERS, "notify", (), RELEASE)
    until(lambda: len(said(fake, Call)) == 2)
    call = said(fake, Call)[-1]
    fake.say(Reply(call.call_slot, call.number, Status.PARKED, ("foreseen",)))
    fake.say(Reply(call.call_slot, call.number, Status.OK, "logged"))
    assert caller.result().value == "logged"
