# SPDX-License-Identifier: Apache-2.0
"""The order in which a snapshot is saved. The database is a mock here; `test_snapshot_tasks.py` has a real one."""

from unittest.mock import MagicMock, Mock

import pytest

from replicas.postgres import tables


@pytest.mark.parametrize(("is_whole", "is_switched"), [(True, True), (True, False), (False, False)])
def test_log_is_deleted_only_after_a_whole_snapshot_has_become_the_groups(
    monkeypatch: pytest.MonkeyPatch, nobody: str, is_whole: bool, is_switched: bool
) -> None:
    rows = Mock(write_parts=Mock(return_value=is_whole), switch_to=Mock(return_value=is_switched))
    monkeypatch.setattr(tables, "snapshot_rows", rows)
    monkeypatch.setattr(tables, "first_row", lambda *_: (5,))
    monkeypatch.setattr(tables.Tables, "connect", MagicMock())
    assert tables.Tables(f"postgresql://{nobody}/group").save(Mock(), Mock(), b"state") is is_switched
    assert (rows.switch_to.called, rows.delete_log.called) == (is_whole, is_switched)
