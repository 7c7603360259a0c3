# SPDX-License-Identifier: Apache-2.0
"""Simulations of consensus alone: crashes, lost writes, partitions, slow disks, pauses, transfers, new members."""

from collections.abc import Callable

import pytest

from replicas.paxos.messages import Accept, Accepted, Prepare, Promise
from replicas.paxos.values import Ballot, Configuration, Entry, EntryKind, Member
from replicas.paxos.values import Promised as PromisedRecord
from tests.faults.sim import replay
from tests.faults.sim.consensus.agreement import Agreement
from tests.faults.sim.consensus.concurrent_candidates import ConcurrentCandidates
from tests.faults.sim.consensus.fault_plan import Faults
from tests.faults.sim.consensus.liveness import references
from tests.faults.sim.consensus.paxos_lemmas import ROOMY, LemmaChecker
from tests.faults.sim.consensus.simulation import SIZES, ConsensusSimulation
from tests.faults.sim.core.record_disk import RecordDisk

FOUND: list[tuple[int, int]] = [
    (1, 5),  # a page of chosen entries was taken without promising their ballot
    (35, 7),  # entries covered by a snapshot were delivered after it
    (0, 3),  # entries that a follower had acknowledged and then lost were never resent
]
"""(seed, replicas) of simulations that would show the bug in each comment.

When the simulations change, the recorded runs of the corresponding mutants (tests/faults/mutants) give the new seeds.
"""

ASKED_TOO_MUCH = [
    (7613, 5),  # a sync that began before healing hung until the end
    (2083, 4),  # a connection was blocked by a message from the fault phase
    (8413, 3),  # a leader was checked between counting its LEADS and delivering it
    (4533, 7),  # a replica whose disk hung returned with an unsent promise above its leader's ballot
]
"""(seed, replicas) of simulations in which the liveness check could demand the impossible, as each comment says."""

CONCURRENT_SEEDS = 40
"""These take six seconds."""

CALM = Faults(every_us=(1_000, 100_000), mend=1.0)


def test_replicas_agree(sim_seed: int) -> None:
    """No crash, loss, delay or partition makes replicas disagree, forget a choice, or fail to converge afterwards."""
    replay.run(sim_seed)


@pytest.mark.parametrize("seed", range(CONCURRENT_SEEDS))
def test_replicas_agree_with_concurrent_candidates(seed: int) -> None:
    """Many ballots share a round, so they are ordered only by their replica ids."""
    ConcurrentCandidates(seed, replicas=SIZES[seed % len(SIZES)]).run()


def test_concurrent_candidates_share_ballot_rounds() -> None:
    """Otherwise these simulations would add nothing to the others."""
    simulations = [ConcurrentCandidates(seed, replicas=3) for seed in range(4)]
    for simulation in simulations:
        simulation.run()
    assert sum(simulation.shared for simulation in simulations) > 20


@pytest.mark.parametrize(("seed", "replicas"), FOUND)
def test_regression_seeds_pass(seed: int, replicas: int) -> None:
    """A failing seed is added here first, and then reduced to a test in tests/replicas/paxos."""
    replay.run(seed, replicas)


@pytest.mark.parametrize(("seed", "replicas"), ASKED_TOO_MUCH)
def test_liveness_check_has_no_false_positives(seed: int, replicas: int) -> None:
    """Timeliness is required only after earlier faults have ended, and keeping a promise is not a failure."""
    replay.run(seed, replicas)


def test_same_seed_gives_same_trace() -> None:
    """Another seed gives another trace. Without this, failures could not be replayed."""
    traces = [replay.run(seed, 3).kernel.trace for seed in (11, 11, 12)]
    assert traces[0] == traces[1] != traces[2]


def test_fault_free_simulation_loses_no_proposal() -> None:
    """Without faults every proposal is chosen and the leader stays, so the simulator adds no faults of its own.

    The recovery phase may still take down a minority, including the leader.
    """
    simulation = ConsensusSimulation(5, replicas=3, faults=CALM)
    simulation.run()
    assert len(simulation.agreement.acknowledged) > 100
    assert simulation.ballots_under_faults == 1


def test_simulations_cover_elections_snapshots_and_doubtful_slots() -> None:
    """Elections, snapshot transfers, doubtful slots and reads all occur, so the invariants are not vacuous."""
    simulations = [replay.run(seed) for seed in range(1_000, 1_024)]
    assert sum(simulation.agreement.ballots_in_force for simulation in simulations) > 5 * len(simulations)
    assert sum(simulation.agreement.confirmed for simulation in simulations) > 20 * len(simulations)
    assert sum(simulation.agreement.failed for simulation in simulations) > len(simulations)
    assert sum(simulation.agreement.configuration.epoch > 2 for simulation in simulations) > len(simulations) / 10
    spoken = sum(
        (simulation.agreement.evidence.spoken for simulation in simulations[1:]),
        simulations[0].agreement.evidence.spoken,
    )
    for kind in ("TakeOver", "Truncated", "SnapshotGiven", "Chosen", "Refuse", "PreVote", "Promise"):
        assert spoken[kind] > len(simulations), kind


# --- the checkers can fail

MEMBERS = tuple(Member(number, f"r{number}", b"") for number in (1, 2, 3))
CONFIGURATION = Configuration("simulated", 1, MEMBERS, b"")
LOW, HIGH = Ballot(1, 1), Ballot(2, 2)


class Scene:
    """Three disks and the checkers that watch them."""

    def __init__(self) -> None:
        self.evidence = LemmaChecker(ROOMY)
        self.agreement = Agreement(CONFIGURATION, self.evidence)
        rng = ConsensusSimulation(1, replicas=1, faults=CALM).kernel.random
        for member in CONFIGURATION.ids:
            keep: Callable[[Entry], None] = lambda entry, member=member: self.evidence.durable(member, entry)  # noqa: E731
            self.evidence.disks[member] = RecordDisk(rng, keep)
            self.evidence.began(member)

    def accept(self, member: int, ballot: Ballot, slot: int, value: bytes, *, sync: bool = True) -> Entry:
        """Make a replica promise a ballot and accept a value, and optionally sync."""
        entry = Entry(slot, ballot, EntryKind.COMMAND, value)
        records: list[PromisedRecord | Entry] = [entry]
        if self.evidence._promised[member] < ballot:
            records.insert(0, PromisedRecord(ballot))
        self.evidence.written(member, records)
        self.evidence.disks[member].write(records)
        if sync:
            self.evidence.disks[member].sync(1)
        return entry


def test_checker_detects_two_values_in_one_slot() -> None:
    """Each delivered entry is compared with earlier deliveries."""
    simulation = ConsensusSimulation(5, replicas=3, faults=CALM)
    simulation.run()
    slot, (kind, value) = next(iter(simulation.agreement.log.items()))
    with pytest.raises(AssertionError, match=f"slot {slot} is"):
        simulation.agreement.chosen(1, Entry(slot, LOW, kind, value + b"!"))


def test_checker_detects_choice_without_quorum() -> None:
    """One durable copy and one unsynced write are not a quorum of three."""
    scene = Scene()
    scene.accept(1, LOW, 1, b"x")
    entry = scene.accept(2, LOW, 1, b"x", sync=False)
    with pytest.raises(AssertionError, match="no quorum's disks hold that"):
        scene.agreement.chosen(1, entry)


def test_checker_detects_proposal_overriding_chosen_value() -> None:
    """The proposal under a higher ballot is detected before the other value is delivered."""
    scene = Scene()
    scene.agreement.propose(b"x", 1, LOW)
    scene.agreement.ballot_in_force = LOW
    for member in (1, 2):
        entry = scene.accept(member, LOW, 1, b"x")
    scene.agreement.chosen(1, entry)
    with pytest.raises(AssertionError, match=r"was chosen under .1, 1., and is proposed with another value"):
        scene.accept(3, HIGH, 1, b"y")


def test_checker_detects_command_chosen_under_later_leader() -> None:
    """A proposal chosen after a later leader's LEADS would follow entries that its own leader never saw."""
    scene = Scene()
    scene.agreement.propose(b"x", 1, LOW)
    scene.agreement.ballot_in_force = HIGH
    for member in (1, 2):
        entry = scene.accept(member, LOW, 1, b"x")
    with pytest.raises(AssertionError, match="is chosen under"):
        scene.agreement.chosen(1, entry)


def test_checker_detects_message_that_contradicts_disk() -> None:
    """Acknowledgements and promises are checked against the sender's disk."""
    scene = Scene()
    scene.accept(1, LOW, 1, b"x")
    scene.accept(2, LOW, 1, b"x", sync=False)
    promise = Promise(HIGH, 1, (), 0, (), 0)
    for member, message, complaint in (
        (1, Accepted(LOW, 2, 2, 0), "acknowledges slot 2, which it does not hold"),
        (2, Accepted(LOW, 1, 1, 0), "has only promised"),
        (1, promise._replace(ballot=LOW), None),
        (1, promise, "has only promised"),
        (3, Prepare(Ballot(1, 3), 1, False), "has only promised"),
        (1, Accept(LOW, 1, 2, b"", (), 1, 0, 1), "more to be chosen than anybody"),
        (1, Accept(LOW, 1, 2, b"", (b"",) * (ROOMY.page_entries + 1), 0, 0, 1), "entries in one message"),
    ):
        if complaint is None:
            scene.evidence.said(member, message)
        else:
            with pytest.raises(AssertionError, match=complaint):
                scene.evidence.said(member, message)
    scene.accept(1, HIGH, 2, b"y")
    with pytest.raises(AssertionError, match="does not tell of slot 1"):
        scene.evidence.said(1, promise)


def test_checker_detects_choice_counted_at_lower_ballot() -> None:
    """An entry chosen under a later ballot must not count as a vote for an earlier leader."""
    scene = Scene()
    scene.accept(1, LOW, 1, b"x", sync=False)
    scene.agreement.propose(b"y", 1, HIGH)
    scene.agreement.ballot_in_force = HIGH
    for member in (2, 3):
        entry = scene.accept(member, HIGH, 1, b"y")
    scene.agreement.chosen(2, entry)
    scene.evidence.said(2, Accepted(HIGH, 1, 1, 0))
    with pytest.raises(AssertionError, match=r"under .1, 1., and only .2, 2. chose it"):
        scene.evidence.said(3, Accepted(LOW, 1, 1, 0))


def test_checker_detects_stale_reads() -> None:
    """A read is stale if it is below what others have answered, or if its leader was already deposed."""
    scene = Scene()
    scene.agreement.confirm(1, 5, 5, leads=True)
    with pytest.raises(AssertionError, match="reads at 4 what others have seen at 5"):
        scene.agreement.confirm(1, 4, 5, leads=True)
    with pytest.raises(AssertionError, match="deposed by a quorum before the read"):
        scene.agreement.confirm(1, 5, 5, leads=False)
    scene.accept(2, HIGH, 1, b"x")
    assert scene.evidence.could_confirm(LOW, CONFIGURATION)
    scene.accept(3, HIGH, 1, b"x")
    assert not scene.evidence.could_confirm(LOW, CONFIGURATION)


def test_leak_check_counts_nested_references() -> None:
    """Otherwise the leak check would miss them."""
    simulation = ConsensusSimulation(5, replicas=3, faults=CALM)
    simulation.run()
    core = simulation.hosts[1].core
    before = references(core)
    core._confirmations.under_way.append((1, [object()] * 100))
    assert references(core) == before + 103
