# SPDX-License-Identifier: Apache-2.0
"""Reporting of failed, unawaited calls at process exit."""

from types import SimpleNamespace

import pytest

from dthreading._client.session.calls import CHANGE, Request
from dthreading._client.transport import event_loops
from dthreading.errors import GroupUnreachable


def test_call_failing_at_exit_is_reported_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The service thread may still refer to the call, so its finalizer would run too late."""
    in_hand = [event_loops.SentCall(Request("Event 'left'", "set", (), CHANGE), None)]
    monkeypatch.setattr(event_loops, "config", SimpleNamespace(current=lambda: SimpleNamespace(lease=600)))
    monkeypatch.setattr(event_loops, "_unanswered", set(in_hand))
    monkeypatch.setattr(event_loops, "sleep", lambda _: in_hand[0].set_outcome(GroupUnreachable("away")))
    event_loops._wait_for_answers()
    expected = ["set of Event 'left' failed, and no caller is waiting to receive the error: away"]
    assert caplog.messages == expected
    in_hand[0].__del__()
    assert caplog.messages == expected
