# SPDX-License-Identifier: Apache-2.0
"""PostgreSQL as it is hosted: behind gateways and slow links, and with changing rights."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.replicas.daemon.database.gateways import gateway, pooler
from tests.replicas.daemon.database.postgres import Postgres, Servers

Start = Callable[..., Any]


@pytest.mark.deep
def test_session_pooler_is_accepted(postgres: Postgres, program: Start) -> None:
    with pooler(postgres, "pool_mode = session") as url, Servers(url) as group:
        does = program(group)
        assert does("put([1])") is None
        group.restart()
        assert does("drain()") == [1]


@pytest.mark.deep
def test_large_item_passes_slow_gateway(postgres: Postgres, program: Start) -> None:
    """It takes longer than the timeout for silence, and than a follower waits for a heartbeat."""
    options = ("--heartbeat-ms", "100", "--election-ms", "600")
    with gateway(postgres, bytes_per_s=400_000) as url, Servers(url, options=options) as group:
        does = program(group)
        assert does("put([__import__('os').urandom(3_000_000), b'small'])") is None
        assert does("list(map(len, drain()))") == [3_000_000, 5]


@pytest.mark.deep
def test_failing_snapshot_is_reported_until_it_is_saved(postgres: Postgres, program: Start, tmp_path: Path) -> None:
    """The attempts leave no parts behind."""
    with Servers(postgres.url, 1) as group:
        assert program(group)("put([1])") is None
        postgres.primary.ask("ALTER TABLE dthreading_snapshot ADD CONSTRAINT disk_full CHECK (part = 0) NOT VALID")
        assert group.command("backup", tmp_path / "backup").returncode == 0
        group.until(lambda: "a snapshot was not saved" in group.logs())
        status = group.command("status")
        assert status.returncode == 1
        assert "disk_full" in status.stderr
        parts = "SELECT array_agg(name ORDER BY name) FROM dthreading_snapshot"
        first = postgres.primary.ask(parts)
        group.until(lambda: (now := postgres.primary.ask(parts)) != first and len(now) == len(first))
        postgres.primary.ask("ALTER TABLE dthreading_snapshot DROP CONSTRAINT disk_full")
        group.until(lambda: group.command("status").returncode == 0)
        assert postgres.primary.ask("SELECT slot > 1 FROM dthreading_group")
