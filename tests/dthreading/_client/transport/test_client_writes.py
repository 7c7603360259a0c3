# SPDX-License-Identifier: Apache-2.0
"""What a caller leaves to the service thread, and how it makes sure that its call is sent."""

import math
from collections.abc import Iterator
from contextlib import closing
from unittest.mock import Mock, patch

import pytest

from dthreading._client.settings.config import Settings
from dthreading._client.transport import long_waits
from dthreading._client.transport.client import NO_LIMIT, START_AGAIN_S, Client


@pytest.fixture
def service() -> Mock:
    """A service with an open session, and a connection that has nothing left to send."""
    service = Mock(defer_after_pause=Mock(return_value=False))
    service.session = Mock(deferred_calls=(), lease_deadline=math.inf)
    service.dialer.link = Mock(broken=None, unsent=b"", slack_s=0.0)
    service.dialer.link.role.is_mine.return_value = False
    return service


@pytest.fixture
def caller(service: Mock, nobody: str) -> Iterator[Client]:
    with (
        closing(Client(Settings(servers=(nobody,)), threaded=False)) as client,
        patch.object(client, "_service", service),
    ):
        yield client


def test_call_that_is_left_to_the_service_thread_wakes_it(caller: Client, service: Mock) -> None:
    """Otherwise it would be sent only with the next keepalive."""
    caller._submit(Mock(), flags=None, may_block=False)
    service.wake.assert_called_once_with()
    service.dialer.link.flush.assert_not_called()


@pytest.mark.parametrize("is_answered", [True, False])
def test_caller_checks_on_another_writer_only_if_no_answer_comes(
    caller: Client, service: Mock, is_answered: bool
) -> None:
    link, call = service.dialer.link, Mock()
    link.flush.return_value = False
    call.wake.acquire.return_value = is_answered
    caller._submit(call)
    assert link.check_stuck.called is not is_answered


@pytest.mark.parametrize(("broken", "may_block"), [("it has ended", True), (None, False)])
def test_caller_that_cannot_wait_for_another_writer_wakes_the_service_thread(
    caller: Client, service: Mock, broken: str | None, may_block: bool
) -> None:
    link, call = service.dialer.link, Mock()
    link.flush.return_value = False
    link.broken = broken
    caller._submit(call, may_block=may_block)
    service.wake.assert_called_once_with()
    call.wake.acquire.assert_not_called()


@pytest.mark.parametrize(
    ("most_s", "slept_s"), [(NO_LIMIT, START_AGAIN_S), (2 * START_AGAIN_S, START_AGAIN_S), (0.0, 0.0)]
)
def test_caller_sleeps_only_briefly_while_the_service_thread_has_not_started(
    caller: Client, service: Mock, monkeypatch: pytest.MonkeyPatch, most_s: float, slept_s: float
) -> None:
    """Nobody else would try to start it again."""
    sleep, call = Mock(), Mock()
    monkeypatch.setattr(long_waits, "sleep", sleep)
    service.thread.started = False
    service.dialer.link = None
    caller._sleep(call, most_s)
    service.thread.start.assert_called_once_with()
    sleep.assert_called_once_with(call, slept_s, caller.settings)
