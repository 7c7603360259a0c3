# SPDX-License-Identifier: Apache-2.0
"""Simulations in which clients and replicas share machines, so that a replica sees a client's process die.

All the usual invariants hold, although sessions end while their clients' last messages are in flight. Finally all
clients die at once, and their sessions end before any lease expires.
"""

from typing import Final

import pytest

from replicas.replica.leases.process_exits import ELSEWHERE_MS
from tests.faults.sim.group.simulation import TTL_MS
from tests.faults.sim.scenarios.colocated_clients import Neighbourhood, plan_of
from tests.scale import SCALE

SEEDS = range(8 * SCALE)

GONE_MS: Final = ELSEWHERE_MS + 300
"""The time within which the log must record an exit in a healthy group. A follower checks with each heartbeat."""


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.deep
def test_dead_local_clients_session_ends_before_its_lease(seed: int) -> None:
    """This applies to clients whose machine still has a replica."""
    simulation = Neighbourhood(plan_of(seed))
    simulation.run()
    assert GONE_MS < TTL_MS * 2 // 3, "otherwise the lease could have expired by itself"
    seen = [
        client
        for client in simulation.clients
        if simulation.hosts[simulation.machines[client]].alive and client.session.id
    ]
    for client in simulation.clients:
        client.kill()
    simulation.kernel.run_until(simulation.kernel.now_us + GONE_MS * 1000)
    living = next(
        host.core for host in simulation.hosts.values() if host.alive and host.core.paxos.leads
    ).machine.sessions
    assert seen
    assert [client.name for client in seen if client.session.id in living] == []


@pytest.mark.deep
def test_history_allows_for_a_counter_that_is_forgotten_with_its_last_proxy() -> None:
    simulation = Neighbourhood(plan_of(1086768717))
    simulation.run()
    assert simulation.kernel.seen["black box: BoundedSemaphore linearizable"]
