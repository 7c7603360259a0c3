# SPDX-License-Identifier: Apache-2.0
"""Servers of one database keep the group's data within the room of the smallest of them."""

from unittest.mock import Mock

import pytest

from replicas.postgres.daemon import ABSENT_CAPACITY_S, DatabaseDaemon
from tests.replicas.postgres.lock_holder import Start
from tests.replicas.postgres.postgres import Postgres, Servers

PUT = "jobs.put(bytes(500_000), block=False)"


@pytest.mark.deep
def test_leader_refuses_what_a_standby_cannot_hold(postgres: Postgres, group: Servers, program: Start) -> None:
    leader, standby = group.leader(), group.follower()

    def start_standby(room_mb: int) -> None:
        standby.options = (f"--total-mb-max={room_mb}",)
        standby.start()

    does = program(group, DTHREADING_SERVERS=leader.address)
    assert [does(PUT) for _ in range(7)] == [None] * 7
    standby.stop()
    start_standby(2)
    group.until(lambda: "total_bytes_max" in group.command("status", servers=leader.address).stderr)
    group.until(lambda: does(PUT) == "LimitExceeded")
    standby.stop()
    group.until(lambda: len(leader.ask("status")["servers"]) == 1)
    assert does(PUT) == "LimitExceeded"
    start_standby(0)
    group.until(lambda: does(PUT) is None)
    assert postgres.primary.ask("SELECT leader FROM dthreading_group") == leader.ask("status")["replica"]


def test_room_of_an_absent_server_counts_for_a_while() -> None:
    daemon, core = Mock(_capacities={}, _link=Mock(capacity_bytes=90), options=Mock(address="own")), Mock()
    for now_s, reported, smallest in [
        (0, {"own": 10}, 90),
        (1, {"small": 20, "large": 500}, 20),
        (ABSENT_CAPACITY_S, {"large": 500}, 20),
        (ABSENT_CAPACITY_S + 2, {"large": 500}, 90),
    ]:
        daemon.loop.time.return_value = now_s
        DatabaseDaemon._update_capacity(daemon, core, reported.items())
        core.set_capacity.assert_called_with(smallest)
