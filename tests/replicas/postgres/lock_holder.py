# SPDX-License-Identifier: Apache-2.0
"""A client program whose lock and items are checked after a fault, and a query for waiting backends."""

import json
from collections.abc import Callable
from typing import Any

from tests.replicas.postgres.postgres import Postgres, Servers

Start = Callable[..., Any]


class Holder:
    """A program that holds the lock and has put some items, before the fault."""

    def __init__(self, program: Start, group: Servers, **environment: str) -> None:
        self._group = group
        self.does = program(group, **environment)
        assert self.does("lock.acquire()") is True
        self.fence = self.does("lock.fence")
        self.items: list[int] = []
        self.puts()

    def puts(self) -> None:
        new = range(len(self.items), len(self.items) + 5)
        assert self.does(f"put({new})") is None
        self.items += new

    def has_lost_nothing(self) -> None:
        self.puts()
        assert self.does("drain()") == self.items
        assert self.does("lock.release()") is None
        self._gets_a_higher_fence()

    def has_lost_its_session(self) -> None:
        """Until their leases are over, or an operator ends them, the former sessions keep every lock from others."""
        assert self.does("lock.release()") == "LockLost"
        assert self.does("dthreading.Lock(name='unused').acquire(blocking=False)") is False
        assert self.does("dthreading.Lock(name='unused').acquire(timeout=0.1)") is False
        sessions = json.loads(self._group.command("sessions", "--json").stdout)["sessions"]
        (stand_in,) = (entry["session"] for entry in sessions if "database has lost" in str(entry))
        for session in sorted(entry["session"] for entry in sessions if entry["session"] <= stand_in):
            assert self._group.command("release", "--session", str(session), "--force").returncode == 0
        self._gets_a_higher_fence()

    def _gets_a_higher_fence(self) -> None:
        assert self.does("lock.acquire()") is True
        assert self.does("lock.fence") > self.fence


def waiting(postgres: Postgres, event: str) -> list[int]:
    return postgres.primary.ask(f"SELECT array_agg(pid) FROM pg_stat_activity WHERE wait_event ~ '{event}'") or []
