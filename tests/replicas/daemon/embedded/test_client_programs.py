# SPDX-License-Identifier: Apache-2.0
"""What the embedded replica learns about its clients' programs from their messages."""

from unittest.mock import Mock, call

import pytest

from replicas.daemon.embedded import embedded_daemon
from replicas.daemon.embedded.embedded_daemon import ClientPrograms
from replicas.machine import lifetimes
from replicas.objects.owners import process_key


def test_note_makes_its_process_an_owner_and_is_not_taken_for_an_object(monkeypatch: pytest.MonkeyPatch) -> None:
    """The private objects of that process then end with the last program that uses them."""
    programs, core = Mock(_pid_at=lambda _: 77), Mock()
    monkeypatch.setattr(embedded_daemon, "note_in", lambda _: Mock(process="parent"))
    monkeypatch.setattr(lifetimes, "runs_of", lambda *_: [])
    ClientPrograms._on_attach(programs, core, 1, Mock(namespace="shop"))
    assert programs._owners.add_user.mock_calls == [call(core, 77, ["shop"]), call(core, 77, [process_key("parent")])]
    programs._legacy.move.assert_not_called()
