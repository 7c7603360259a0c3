# SPDX-License-Identifier: Apache-2.0
"""How long a replica reports that a snapshot was not loaded. No database is needed."""

from types import SimpleNamespace
from unittest import mock

import psycopg

from replicas.postgres.snapshots import SnapshotTasks


def test_follower_keeps_its_error_until_it_no_longer_needs_the_snapshot() -> None:
    database_log = mock.Mock(follows=True, chosen=10)
    tasks = SnapshotTasks(
        mock.Mock(), mock.Mock(), mock.Mock(), database_log, writer=mock.Mock(), on_fatal_error=mock.Mock()
    )
    tasks._on_load_done(psycopg.OperationalError("no rows"))
    tasks.on_read(SimpleNamespace(snapshot=11))
    assert tasks.error.startswith("a snapshot was not loaded")
    tasks.on_read(SimpleNamespace(snapshot=10))
    assert not tasks.error
