# SPDX-License-Identifier: Apache-2.0
"""Simulations in which all disks are slow, which must cost nothing but the speed of writes."""

import pytest

from replicas.replica.core import Replica
from tests.faults.sim.core.host import Host
from tests.faults.sim.injectors.common import leads
from tests.faults.sim.runner import Options, run_group
from tests.faults.sim.scenarios.slow_disks import KINDS, ONSET_US, SlowDisksSimulation, plan_of
from tests.scale import SCALE

SEEDS = 40 * SCALE
"""Each kind with each range of syncs, with three replicas and with five."""


@pytest.mark.parametrize(
    "seed", [pytest.param(seed, marks=[pytest.mark.deep] if seed >= len(KINDS) else []) for seed in range(SEEDS)]
)
def test_group_makes_progress_on_slow_disks(seed: int) -> None:
    simulation = run_group(seed, Options("slow-disks"))
    (fault,) = simulation.plan.faults
    assert simulation.kernel.seen[f"slow disks: {fault.kind}"]
    if fault.kind == "follower returns":
        assert simulation.kernel.seen["a fetched snapshot is installed"]


@pytest.mark.parametrize("seed", [2357, 530064794])
def test_candidate_that_waits_for_several_syncs_is_not_outbid(seed: int) -> None:
    """Five replicas take up to two seconds for a sync. Some promise long before the candidate can lead."""
    run_group(seed, Options("slow-disks"))


def test_slow_leader_hands_over_to_quickest_follower() -> None:
    """Several followers have every entry, and the first of them has a slow disk too."""
    run_group(700621, Options("slow-disks"))


def test_election_ends_after_two_replicas_have_won_one_round() -> None:
    """The successor's promise takes longer than another follower's timeout. Each winner then outbids the other once."""
    run_group(464496830, Options("slow-disks"))


def test_hung_leader_of_five_is_replaced_while_snapshots_are_frequent() -> None:
    """With such a plan, the successor can find that its voters have compacted entries that it lacks."""
    run_group(2457274066, Options("slow-disks"))


class CandidateFallsBehind(SlowDisksSimulation):
    """The candidate in the hung leader's place needs a snapshot. That is so rare that it is arranged here."""

    was_passed_over = False

    def _hang_leader(self) -> None:
        candidate = next(host for host in self.hosts.values() if not leads(host))
        candidate.kill()
        for host in self.hosts.values():
            host.program.part_bytes = 4  # so that the copy outlasts an election
            self.later(ONSET_US // 2, host.do, Replica.request_snapshot)
        self.later(ONSET_US, self._take_over, candidate)

    def _take_over(self, candidate: Host) -> None:
        super()._hang_leader()
        self.restart(candidate)
        candidate.do(lambda core: core.paxos._prepare(transfer=True))
        self._wait_for_successor(candidate, self._round())

    def _wait_for_successor(self, candidate: Host, former_round: int) -> None:
        if any(leads(host) and host.core.paxos.ballot.round > former_round for host in self.hosts.values()):
            is_copied = self.kernel.seen["a fetched snapshot is installed"]
            self.was_passed_over = candidate.program.copies > 0 and not is_copied
        else:
            self.later(10_000, self._wait_for_successor, candidate, former_round)


def test_candidate_that_needs_a_snapshot_is_passed_over() -> None:
    """Another replica leads before its copy is complete. That costs a ballot, but shortens the outage."""
    simulation = CandidateFallsBehind(plan_of(2457274066))
    simulation.run()
    assert simulation.was_passed_over
    assert simulation.kernel.seen["slow disks: a candidate that needs a snapshot is passed over"]


@pytest.mark.parametrize("seed", [700297, 700337])
def test_read_that_shares_a_slow_sync_with_a_later_write_is_not_late(seed: int) -> None:
    run_group(seed, Options("slow-disks"))
