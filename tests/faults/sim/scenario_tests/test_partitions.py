# SPDX-License-Identifier: Apache-2.0
"""Simulations of lasting partial partitions, during which clients must be served."""

import pytest

from tests.faults.sim.runner import Options, run_group
from tests.scale import SCALE

SEEDS = 6 * SCALE
"""Each shape with five replicas and with three."""


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.deep) for seed in range(1, SEEDS))])
def test_client_with_path_to_leader_is_served_during_partition(seed: int) -> None:
    simulation = run_group(seed, Options("partitions"))
    for fault in simulation.plan.faults:
        assert simulation.kernel.seen[f"served in a partition: {fault.kind}"]


@pytest.mark.deep
@pytest.mark.parametrize("seed", [4440237, 4440660])
def test_client_may_run_out_of_time_among_three_replicas_without_a_leader(seed: int) -> None:
    assert run_group(seed, Options("partitions")).kernel.seen["partition: too many replicas to try within a lease"]
