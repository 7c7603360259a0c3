# SPDX-License-Identifier: Apache-2.0
"""The reason that `dthreading lock` gives for a lost lock."""

from unittest import mock

import pytest

from dthreading._client.session.lease import State
from dthreading.commands import lock as commands_lock


@pytest.mark.parametrize(("is_alive", "why"), [(True, "an operator has taken it"), (False, "its session is over")])
def test_refused_release_is_blamed_on_operator_only_while_session_lives(
    is_alive: bool, why: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The client is connected either way, since the polling thread opens a new session."""
    client = mock.Mock(state=State.CONNECTED, holds_are_valid=mock.Mock(side_effect=[True, is_alive]))
    monkeypatch.setattr(commands_lock, "runtime", mock.Mock(client=lambda: client))
    monkeypatch.setattr(commands_lock.HeldLock, "_poll_holder", lambda _: None)
    lock = mock.Mock(release=mock.Mock(side_effect=RuntimeError))
    assert not commands_lock.HeldLock("a", lock).release()
    assert why in capsys.readouterr().err
