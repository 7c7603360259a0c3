# SPDX-License-Identifier: Apache-2.0
"""A client that gets an invalid message from its server reconnects without failing any call."""

from pathlib import Path
from typing import Any

import pytest

from dthreading._client.session.calls import ACQUIRE, RELEASE, Target
from dthreading._client.session.replies import lost_attachment_id
from dthreading._client.settings.config import Settings
from dthreading._client.transport.client import Client
from dthreading.wire import messages as wire
from tests.dthreading._client.fake_replica import SECRET, Fake

NONSENSE = [
    wire.Reply(0, 0, 9, None),
    wire.Reply(0, 0, wire.Status.ERROR, None),
    wire.Reply(0, 0, wire.Status.ERROR, ("runtime", 5, ())),
    wire.Challenge(1, b"n" * 16, b""),
    wire.Rejected("runtime", "an error of the standard library's"),
    wire.Rejected("nothing", "an error that nobody knows"),
    wire.Leader("nowhere:at:all"),
    wire.Leader("\0"),
    wire.Alive(-1, 2**200),
    wire.Opened(b"", 0, 0),
]


@pytest.mark.parametrize("invalid", NONSENSE, ids=repr)
def test_call_succeeds_after_invalid_server_message(invalid: Any, tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text(SECRET.hex())
    secret.chmod(0o600)
    fake = Fake()
    client = Client(Settings(servers=(fake.address,), namespace="test", secret=secret))
    sent: list[Any] = []

    def confuse(call: wire.Call) -> bool:
        if sent:
            return False
        sent.append(
            invalid._replace(call_slot=call.call_slot, number=call.number)
            if isinstance(invalid, wire.Reply)
            else invalid
        )
        for peer in fake._peers.values():
            peer.say(sent[0])
        # A harmless message is followed by the answer. Any other ends the connection.
        return not isinstance(invalid, wire.Leader | wire.Alive | wire.Opened | wire.Challenge)

    fake.on_call = confuse
    try:
        lock = Target("test", "orders", "Lock", (), wire.Lifetime.NAMED)
        answer = client.call(lock, "acquire", (True, 1), ACQUIRE)
        assert answer.value == 1
        assert client.holds_are_valid(answer.session), "in the same session as before"
        assert client.call(lock, "release", (1,), RELEASE).value is None
        assert sent
    finally:
        client.close()
        fake.stop()


@pytest.mark.parametrize(("details", "handle"), [((3,), 3), ((), 0), ((3, 4), 0), (("orders",), 0), ((True,), 0)])
def test_error_names_a_handle_only_by_a_single_integer(details: tuple[object, ...], handle: int) -> None:
    assert lost_attachment_id(wire.Reply(0, 1, wire.Status.ERROR, ("gone", "lost", details))) == handle
