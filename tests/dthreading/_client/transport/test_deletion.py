# SPDX-License-Identifier: Apache-2.0
"""When a deletion is made as a call of the process's session."""

from contextlib import nullcontext
from unittest.mock import Mock

import pytest

from dthreading._client.settings.config import Settings
from dthreading._client.transport import deletion
from dthreading.errors import GroupUnreachable


@pytest.mark.parametrize(
    ("is_finalizing", "is_connected", "is_call"), [(False, False, True), (True, True, True), (True, False, False)]
)
def test_deletion_is_a_call_unless_that_would_need_a_connection_at_shutdown(
    monkeypatch: pytest.MonkeyPatch, nobody: str, is_finalizing: bool, is_connected: bool, is_call: bool
) -> None:
    """Only a call can be resent safely. The query that replaces it may end with an unknown outcome."""
    runtime = Mock(is_connected=lambda _: is_connected, client_for_deletion=Mock(side_effect=GroupUnreachable))
    monkeypatch.setattr(deletion, "runtime", runtime)
    monkeypatch.setattr(deletion, "sys", Mock(is_finalizing=lambda: is_finalizing))
    with pytest.raises(GroupUnreachable) if is_call else nullcontext():
        assert deletion.try_delete(Settings(servers=(nobody,), namespace="test"), {}, Mock()) is None
