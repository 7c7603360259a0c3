# SPDX-License-Identifier: Apache-2.0
"""When a caller waits for the service thread, whose part the tests play."""

from collections.abc import Iterator
from contextlib import closing
from unittest.mock import Mock, patch

import pytest

from dthreading._client.settings.config import Settings
from dthreading._client.transport.caller_waits import CallerWaits
from dthreading._client.transport.client import Client
from dthreading._client.transport.service import Service


@pytest.fixture
def service(nobody: str) -> Iterator[Service]:
    """As a caller sees it. Its thread never starts."""
    with closing(Client(Settings(servers=(nobody,)))) as client:
        yield client._service


@pytest.mark.parametrize("has_survived", [True, False])
def test_holds_awaits_the_groups_answer_after_a_pause(service: Service, has_survived: bool) -> None:
    session = Mock(runs=lambda _: False)
    session.in_doubt.return_value = True
    session.settle_lease.return_value = False

    def answer(_seconds: float) -> None:
        session.in_doubt.return_value = False
        session.settle_lease.return_value = has_survived

    waits = CallerWaits(service)
    with patch.object(waits, "_sleep", answer), patch.object(service, "wake"):
        assert waits.holds(session) is has_survived


@pytest.mark.parametrize(
    ("outbox", "unsent", "is_awaited"), [([b"queued"], b"", True), ([], b"half written", True), ([], b"", False)]
)
def test_goodbye_waits_for_all_output(service: Service, outbox: list[bytes], unsent: bytes, is_awaited: bool) -> None:
    link = Mock(outbox=outbox, unsent=unsent)
    with (
        patch.object(service, "dialer", Mock(link=link)),
        patch.object(service, "session", Mock()),
        patch.object(service, "request", lambda _function, sent: sent.release()),
        patch.object(service, "clock", lambda: 0.0),
        patch.object(service, "wake", side_effect=lambda: link.configure_mock(outbox=[], unsent=b"")) as wake,
    ):
        CallerWaits(service).say_goodbye(0.01)
    assert wake.called is is_awaited
