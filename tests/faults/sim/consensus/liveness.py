# SPDX-License-Identifier: Apache-2.0
"""Liveness checks, with time limits, for a consensus simulation after all replicas or a quorum are healed.

If all are reachable: one leader that all follow, every replica up to date, no traffic but heartbeats, prompt
replies, prompt leadership transfer, and no leaked state. If only a quorum is healthy, it progresses under one
leader, even if the others are down, cannot receive, cannot send, are partly partitioned, or wait for their disks.
"""

from collections import Counter
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any

from replicas.paxos.consensus import Role
from tests.faults.sim.consensus.paxos_lemmas import ROOMY
from tests.faults.sim.core.host import Host
from tests.faults.sim.core.network import LinkConditions

if TYPE_CHECKING:
    from tests.faults.sim.consensus.simulation import ConsensusSimulation

OVER_ELECTIONS = 2
"""The election timeouts after healing by which all earlier pauses, syncs and messages have ended.

This is the global stabilization time of Dwork, Lynch and Stockmeyer, before which no protocol can be timely: a hanging
sync would still cause a hand-over, and a silent connection a suspicion.
"""

LEAD_ELECTIONS = 40
"""The election timeouts within which a healed group must have a leader and choose a value. One is usual."""

CATCH_UP_US = 20_000
"""The time allowed per missing page: a round trip and a sync, with a retry at worst."""

QUIET_ELECTIONS = 6
CORE_ELECTIONS = 12
"""How long a leader is watched for stability: longer than any election timeout."""

EVENTS_PER_MESSAGE = 8
"""The events allowed per message: its arrival, an iteration, a timer being set and firing, and leftovers."""

PROMPT_US = 15_000
"""The time for a proposal to reach all who wait for it: three messages and two syncs, less than a heartbeat."""

REFERENCES_PER_ENTRY = 4
REFERENCES = 600
"""The references that a replica may hold, besides those for each entry that it keeps."""


class Recovery:
    """The recovery phase of a simulation."""

    def __init__(self, simulation: ConsensusSimulation) -> None:
        self._simulation = simulation
        self._kernel = simulation.kernel
        self._rng = simulation.kernel.random
        self._election_us = simulation.faults.timing.election_ms * 1_000
        self._cut: set[tuple[int, int]] = set()
        self._ballots_in_health = 0
        """The number of leaders so far when the lasting faults began."""

    # --- all of them

    def for_all(self) -> None:
        """Heal everything, and check that the group recovers."""
        self._repair(self._simulation.hosts.values())
        # Wait one more election timeout, so that the effects of the last fault are visible.
        self._kernel.run_until(self._kernel.now_us + (OVER_ELECTIONS + 1) * self._election_us)
        self._settle()
        self._check_idle()
        self._promptness()

    def after_all_but_some(self) -> None:
        """Heal the remaining replicas. The leader must stay, and run a new ballot only if one has promised a higher
        one.

        That happens if the replica was a candidate whose Prepare reached few others, or never left because its disk
        hung. It cannot retract its promise, so without a higher ballot it would be excluded forever.
        """
        simulation = self._simulation
        leader, ballots_in_force = simulation.leader(), simulation.agreement.ballots_in_force
        assert leader is not None
        ballot = simulation.hosts[leader].core.ballot
        self._repair(simulation.hosts.values())
        above = sum(
            simulation.hosts[number].core.promised > ballot for number in simulation.agreement.configuration.ids
        )
        self._settle()
        again = simulation.agreement.ballots_in_force - ballots_in_force
        assert not above or ballots_in_force != self._ballots_in_health, (
            "a candidate won pre-votes against a live leader"
        )
        cost = f"somebody came back, and that has cost the leader {leader}:\n{simulation.describe()}"
        assert simulation.leader() == leader, cost
        assert bool(above) <= again <= above, cost
        self._check_idle()
        self._promptness()

    def _settle(self) -> None:
        simulation = self._simulation
        self._a_proposal_is_chosen(simulation.hosts, "everything is healed")
        self._until(lambda: self._all_equal(simulation.hosts), "not everybody has caught up")
        # Require both at once, since a leader may have counted its LEADS without delivering it yet.
        self._until(
            lambda: self._all_follow() and self._all_equal(simulation.hosts), "not everybody follows the leader"
        )

    def _promptness(self) -> None:
        simulation = self._simulation
        if len(simulation.agreement.configuration.members) > 1:
            self._prompt_news()
            self._prompt_hand_over()
        self._until(lambda: self._all_equal(simulation.hosts), "not everybody has caught up")
        for number, host in simulation.hosts.items():
            assert not simulation.programs[number].unanswered, (
                f"{number} never answers some requests to confirm its leadership"
            )
            self._keeps_little(number, host.core)

    def _repair(self, hosts: Collection[Host]) -> None:
        simulation = self._simulation
        simulation.network.mend()
        self._cut.clear()
        simulation.network.link_conditions = LinkConditions()
        for host in hosts:
            if host.sync_us == HUNG_US:
                host.crash()  # the only way to end it
            host.heal()
            simulation.restart(host)
        over_us = self._kernel.now_us + OVER_ELECTIONS * self._election_us
        simulation.network.arrived_by(over_us)
        for host in hosts:
            host.moves_by(over_us)

    def _until(self, satisfied: Callable[[], bool], complaint: str) -> None:
        """Run until `satisfied`, or fail. The time limit allows for elections and for fetching entries."""
        simulation = self._simulation
        pages = simulation.agreement.end // simulation.limits.page_entries
        end_us = self._kernel.now_us + LEAD_ELECTIONS * self._election_us + pages * CATCH_UP_US
        assert self._kernel.run_until(end_us, satisfied), f"{complaint}:\n{simulation.describe()}"

    def _a_proposal_is_chosen(self, among: Collection[int], when: str) -> None:
        """Check that a leader emerges and chooses a new proposal, retrying if the leader changes."""
        simulation = self._simulation
        tried: list[bytes] = []
        asked_us = -1

        def done() -> bool:
            nonlocal asked_us
            if any(value in simulation.agreement.acknowledged for value in tried):
                return True
            leader = simulation.leader()
            if leader is not None and self._kernel.now_us >= asked_us:
                asked_us = self._kernel.now_us + 2 * self._election_us
                tried.append(simulation.propose(leader))
            return False

        self._until(done, f"{when}, and no fresh proposal is chosen among {sorted(among)}")

    def _all_equal(self, numbers: Collection[int]) -> bool:
        simulation = self._simulation
        cores = [simulation.hosts[number].core for number in numbers]
        if any(core is None or core.chosen != simulation.agreement.end for core in cores):
            return False
        assert len({core.chain for core in cores}) == 1, "the same slots are chosen, with other values"
        for core in cores:
            simulation.agreement.up_to_date(core.replica, core)
        return True

    def _all_follow(self) -> bool:
        """Return whether all voters follow one leader, which considers all of them present."""
        simulation = self._simulation
        leader = simulation.leader()
        if leader is None:
            return False
        members = frozenset(simulation.agreement.configuration.ids)
        if simulation.hosts[leader].core.present() != members or simulation.hosts[leader].core.changing:
            return False
        followers = [simulation.hosts[number].core for number in members if number != leader]
        return all(core.role is Role.FOLLOWER and core.leader == leader for core in followers)

    def _check_idle(self) -> None:
        """Check an idle group: the leader stays, no election starts, and little but heartbeats is sent."""
        simulation = self._simulation
        leader, ballots_in_force = simulation.leader(), simulation.agreement.ballots_in_force
        before = Counter(simulation.agreement.evidence.spoken)
        events = self._kernel.events
        span_us = QUIET_ELECTIONS * self._election_us
        self._kernel.run_until(self._kernel.now_us + span_us)
        said = simulation.agreement.evidence.spoken - before
        assert simulation.leader() == leader, f"the leader changed without a fault:\n{simulation.describe()}"
        assert simulation.agreement.ballots_in_force == ballots_in_force, "the leader ran a new ballot without a fault"
        assert not said["PreVote"], "an election started without a fault"
        assert not said["Prepare"], "an election started without a fault"
        beats = span_us // (simulation.faults.timing.heartbeat_ms * 1_000) + 3
        messages = sum(said.values())
        events = self._kernel.events - events
        busy = EVENTS_PER_MESSAGE * messages + 4 * beats * len(simulation.hosts)
        assert events <= busy, f"{events} events for {messages} messages: a replica is spinning"
        assert messages <= 2 * beats * len(simulation.hosts), f"{messages} messages in a silent group: {dict(said)}"

    def _prompt_news(self) -> None:
        """Check that a replica waiting for a proposal learns of its choice at once, not with the next heartbeat."""
        simulation = self._simulation
        leader = simulation.leader()
        assert leader is not None
        simulation.propose(leader)
        simulation.hosts[leader].do(lambda core: [core.inform(number) for number in core.configuration.ids])
        end, members = simulation.agreement.end, simulation.agreement.configuration.ids

        def done() -> bool:
            return all(simulation.hosts[number].core.chosen > end for number in members)

        in_time = self._kernel.run_until(self._kernel.now_us + PROMPT_US, done)
        assert in_time, f"news take longer than {PROMPT_US} us:\n{simulation.describe()}"

    def _hand_over(self, leader: int, target: int | None) -> None:
        program = self._simulation.programs[leader]
        self._simulation.hosts[leader].do(lambda core: program.hand_over(core, target))

    def _prompt_hand_over(self) -> None:
        """Check that a hand-over completes well within an election timeout."""
        simulation = self._simulation
        leader = simulation.leader()
        assert leader is not None
        others = [number for number in simulation.agreement.configuration.ids if number != leader]
        target = self._rng.choice([None, *others])
        self._hand_over(leader, target)
        # The new leader may find entries of old ballots, which it proposes one by one when pages are this small.
        leftovers_us = 0 if simulation.limits is ROOMY else simulation.limits.window_entries * PROMPT_US // 10
        done = self._kernel.run_until(
            self._kernel.now_us + self._election_us // 2 + leftovers_us,
            lambda: simulation.leader() in others and simulation.hosts[leader].core.role is Role.FOLLOWER,
        )
        assert done, f"{leader} was to hand over to {target or 'anybody'}:\n{simulation.describe()}"
        assert target in (None, simulation.leader()), f"{leader} was to hand over to {target}:\n{simulation.describe()}"

    def _keeps_little(self, number: int, core: Any) -> None:
        """Check that an idle replica holds memory only for the entries that it keeps."""
        kept = core.chosen - core._log.first + 1
        window = min(self._simulation.limits.window_entries, self._simulation.agreement.end)
        held = references(core)
        assert held <= REFERENCES_PER_ENTRY * kept + window + REFERENCES, f"{number} holds {held} references for {kept}"
        snapshot = self._simulation.programs[number].disk.floor
        assert core._log.first > snapshot - self._simulation.replica_settings.keep, (
            f"{number} keeps what it has a snapshot of"
        )

    def one_comes_back_in_doubt(self) -> None:
        """Damage one replica's last batch after recovery, and check that the others resend it."""
        simulation, rng = self._simulation, self._rng
        number, leader = rng.choice(simulation.agreement.configuration.ids), simulation.leader()
        assert leader is not None
        simulation.burst(leader)
        self._kernel.run_until(self._kernel.now_us + rng.randint(1_000, 8_000))
        simulation.programs[number].doubt_next = True
        simulation.hosts[number].crash()
        self._kernel.run_until(self._kernel.now_us + rng.randint(1_000, 20_000))
        simulation.restart(simulation.hosts[number])
        self._settle()

    # --- a quorum of them

    def for_a_quorum(self, *, calm: bool = False) -> None:
        """Heal all but a minority of the members, and check that the group makes progress.

        Args:
            calm: do not ask the leader to hand over to a replica that may be faulty.

        """
        simulation = self._simulation
        members = simulation.agreement.configuration.ids
        ill = self._rng.sample(members, self._rng.randint(1, (len(members) - 1) // 2))
        leader = simulation.leader()
        if leader in members and leader not in ill and self._rng.random() < 0.5:
            ill[0] = leader  # a fault of the leader has an immediate effect
        well = [number for number in simulation.hosts if number not in ill]
        self._repair([simulation.hosts[number] for number in well])
        self._ballots_in_health = simulation.agreement.ballots_in_force
        for number in ill:
            self._inject_lasting(number, well)
        self._a_proposal_is_chosen(well, f"all but {ill} are well")
        leader = simulation.leader()
        if leader is not None and not calm and self._rng.random() < 0.6:
            target = self._rng.choice(members)  # healthy or not
            self._hand_over(leader, target)
        election_us = self._election_us
        self._kernel.run_until(self._kernel.now_us + CORE_ELECTIONS * election_us)
        ballots_in_force = simulation.agreement.ballots_in_force
        for _ in range(3):
            self._a_proposal_is_chosen(well, f"all but {ill} are well")
            self._kernel.run_until(self._kernel.now_us + CORE_ELECTIONS // 3 * election_us)
        assert simulation.agreement.ballots_in_force == ballots_in_force, (
            f"all but {ill} are healthy, but the leader keeps changing"
        )
        leader = simulation.leader()
        assert leader is not None
        hangs = simulation.hosts[leader].sync_us == HUNG_US
        assert not hangs, f"{leader} still leads although its disk hangs"
        present = simulation.hosts[leader].core.present()
        for number in members:
            gone = not simulation.hosts[number].alive or {(leader, number), (number, leader)} & self._cut
            assert not (gone and number in present), f"{leader} considers {number} present"
        linked = [number for number in well if not {(leader, number), (number, leader)} & self._cut]
        self._until(lambda: self._all_equal(linked), f"all but {ill} are well, and not all of them have caught up")

    def _inject_lasting(self, number: int, well: list[int]) -> None:
        simulation, rng = self._simulation, self._rng
        host = simulation.hosts[number]
        others = [other for other in simulation.hosts if other != number]
        leader = simulation.leader()
        one = leader if leader in well and rng.random() < 0.7 else rng.choice(well)
        illness = rng.choice(LASTING_FAULTS if number != leader else ILLNESSES_OF_LEADERS)
        self._kernel.note(f"{number} is {illness} ({one})")
        simulation.restart(host)
        host.heal()
        if illness == "down":
            host.crash()
        elif illness == "hangs":
            host.sync_us = HUNG_US
        for other in {"apart": [one], "deaf to one": [one], "mute to one": [one]}.get(illness, others):
            if illness in ("deaf", "alone", "apart", "deaf to one"):
                self._cut.add((other, number))
            if illness in ("mute", "alone", "apart", "mute to one"):
                self._cut.add((number, other))
        for link in self._cut:
            simulation.network.cut(*link)


ILLNESSES_OF_LEADERS = ("deaf", "mute", "alone", "hangs", "apart")
LASTING_FAULTS = ("down", "deaf", "mute", "alone", "hangs") + 2 * ("apart", "deaf to one", "mute to one")
"""The lasting faults of a replica. Partial connectivity does the most harm, so it has twice the weight."""

HUNG_US = (1 << 40, 1 << 40)
"""A sync that never ends."""


def references(root: Any) -> int:
    """Count the elements of all containers reachable from `root`, except those inside values."""
    held = 0
    seen: set[int] = set()
    waiting: list[Any] = [root]
    while waiting:
        thing = waiting.pop()
        if id(thing) in seen:
            continue
        seen.add(id(thing))
        if isinstance(thing, dict):
            held += len(thing)
            waiting += thing.values()
        elif hasattr(thing, "_fields") or isinstance(thing, bytes | str | int):
            continue
        elif isinstance(thing, Collection):
            held += len(thing)
            waiting += thing
        elif any(kind.__module__.startswith("replicas.paxos") for kind in type(thing).__mro__):
            names = [name for kind in type(thing).__mro__ for name in getattr(kind, "__slots__", ())]
            waiting += [getattr(thing, name) for name in names if hasattr(thing, name)]
            waiting += getattr(thing, "__dict__", {}).values()
    return held
