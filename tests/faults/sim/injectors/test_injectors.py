# SPDX-License-Identifier: Apache-2.0
"""Each fault injector takes effect when used alone, has its expected consequences, and breaks no guarantee.

Each case is a small simulation with all checks: a few seconds of one kind of fault, then recovery.
"""

from collections import Counter

import pytest

from tests.faults.sim import injectors
from tests.faults.sim.core.host import POINTS
from tests.faults.sim.group.plan import Fault, Menu, Plan, drawn
from tests.faults.sim.group.replica import PLACES
from tests.faults.sim.group.simulation import Simulation
from tests.faults.sim.injectors import permanent
from tests.faults.sim.injectors.common import leads
from tests.faults.sim.scenarios.general import MENU

pytestmark = pytest.mark.deep

FAULTS_US = 12_000_000

SIMULATIONS_MAX = 12

OBJECTS = {"lock:a": 1.0, "semaphore:s": 1.0, "goods:g": 1.0, "meeting:m": 1.0}
"""The same objects in all these simulations, since only the effect of each fault is tested."""


def _plan(kind: str, seed: int, every_us: int, *, replicas: int = 3, core_only: bool = False) -> Plan:
    plan = drawn(
        seed, Menu(MENU.faults, OBJECTS), replicas=replicas, clients=4, faults_us=FAULTS_US, core_only=core_only
    )
    moments = range(1_000_000, FAULTS_US, every_us)
    only = tuple(Fault(f"m{number}", at_us, kind, number + 1000 * seed) for number, at_us in enumerate(moments))
    clients = tuple(part._replace(think_s=0.5) for part in plan.clients)
    return plan._replace(
        faults=only, clients=clients, snapshot_every=40, delay_us=(100, 1_000), straggle=0.0, faults_us=FAULTS_US
    )


def _seen(kind: str, *, seeds: range = range(1), every_us: int = 1_000_000, replicas: int = 3) -> Counter[str]:
    """Return the coverage events of simulations with only this kind of fault."""
    seen: Counter[str] = Counter()
    for seed in seeds:
        simulation = Simulation(_plan(kind, seed, every_us, replicas=replicas))
        simulation.run()
        seen += simulation.kernel.seen
    return seen


BITES = {
    "failing disk": ["disk: a process ended with DISK_FAILED"],
    "full disk": ["disk: a process ended with DISK_FAILED"],
    "hanging disk": ["PreVote"],
    "late bytes": [
        "network: bytes of an old connection came late",
        "network: bytes of an old connection came after the new one's",
    ],
    "half open": ["client: left a connection half open", "network: a client's connection is found to be half open"],
    "two roads": ["client: left a connection half open", "copy of a call"],
    "flaky links": ["network: a client's connection is found to be half open"],
    "end client": ["client: said goodbye by Close", "client: said goodbye by CloseAtEnd"],
    "fork": ["client: forked"],
    "pause client": ["session ended while it held"],
    "jump of a client's clock": ["session ended while it held"],
    "pause replica": ["PreVote", "client: gave up a replica that acknowledged no keepalive"],
    "suspend replica": ["PreVote", "client: gave up a replica that acknowledged no keepalive"],
    "slow replica": ["Accept"],
    "kill replica": ["PreVote", "network: a client's connection is found to be half open"],
    "swizzle": ["client: gave up a replica that did not answer"],
    "bridge": ["PreVote"],
    "ring": ["PreVote"],
    "kill and crash": ["kill: in the middle of the log", "PreVote"],
    "crash twice": ["crash: in the middle of recovery"],
    "stranded leader": ["PreVote", "client: gave up a replica that acknowledged no keepalive"],
    "lost touch": ["a fetched snapshot is installed"],
    "damaged end": ["disk: slots in doubt after a restart", "disk: sound again after its last batch was damaged"],
    "fading client": ["session ended while it held", "trigger: Alive", "trigger: Opened"],
    "ambush of clients": ["trigger: Withdraw", "trigger: Reply", "copy of a call"],
    "ambush of replicas": ["trigger: Forward", "trigger: Accept"],
}


@pytest.mark.parametrize("kind", BITES)
def test_each_fault_takes_effect(kind: str) -> None:
    """A fault without an effect tests nothing. Some kinds need more seeds to show all their effects."""
    seen: Counter[str] = Counter()
    for seed in range(SIMULATIONS_MAX):
        seen += _seen(kind, seeds=range(seed, seed + 1))
        if seed and all(seen[what] for what in BITES[kind]):
            break
    assert seen[f"fault: {kind}"] > 10
    assert not [what for what in BITES[kind] if not seen[what]]


def test_crashes_hit_every_crash_point() -> None:
    """These are all the points at which the core hands work to the I/O layer."""
    seen = _seen("crash at a point", seeds=range(3), every_us=200_000)
    assert not [point for point in POINTS if not seen[f"crash: {point}"]]


def test_power_cuts_hit_every_disk_operation() -> None:
    """The operations are those of a write, a snapshot, a fetched snapshot (which is fetched again) and a recovery."""
    seen = _seen("cut power", seeds=range(7, 13), every_us=150_000, replicas=5)
    assert not [place for place in PLACES if not seen[f"crash: in the middle of {place}"]]
    assert seen["a fetched snapshot is installed"]


def test_interrupts_hit_every_stage_of_a_call() -> None:
    """The stages are waiting, waiting for the outcome, holding the answer, and releasing."""
    seen = _seen("interrupt", seeds=range(2), every_us=50_000)
    for what in ("and undone", "and kept to its outcome", "with the answer in its hands"):
        assert seen[f"client: interrupted{' ' if what.startswith('with') else ', '}{what}"]


@pytest.mark.parametrize("kind", ["rotten disk", "lost disk"])
def test_replica_with_lost_data_stays_out_of_group(kind: str) -> None:
    """It permanently refuses to start, as the daemon does. The others continue, and always have a majority."""
    gone = 0
    for seed in range(4):
        simulation = Simulation(_plan(kind, seed, 1_000_000, replicas=5))
        simulation.run()
        lost = [host for host in simulation.hosts.values() if host.gone]
        assert len(lost) <= 2
        gone += len(lost)
    assert gone >= 4


def test_group_refuses_replica_with_empty_directory() -> None:
    """The empty replica asks, and learns that the group exists without it."""
    seen = _seen("lost disk")
    assert seen["disk: an empty replica asks for its group"]
    assert seen["disk: a replica is gone for good"]
    assert seen["FormationStatus"]


def _struck(kind: str, replicas: int) -> Simulation:
    simulation = Simulation(_plan("mend", 1, 5_000_000, replicas=replicas))
    for host in simulation.hosts.values():
        host.start()
    simulation.kernel.run_until(2_000_000)
    injectors.strike(simulation, kind, simulation.kernel.rng(kind))
    return simulation


def _neighbours(simulation: Simulation) -> dict[int, int]:
    links = simulation.network._links
    return {
        one: sum(not links[one, other].cut and not links[other, one].cut for other in simulation.hosts if other != one)
        for one in simulation.hosts
    }


def test_ring_partition_leaves_two_neighbours_each() -> None:
    """No replica reaches all others directly, but each can be reached indirectly."""
    assert set(_neighbours(_struck("ring", 5)).values()) == {2}


def test_bridge_partition_joins_halves_through_one_replica() -> None:
    """One replica reaches all others, which reach only it and their own half."""
    assert sorted(_neighbours(_struck("bridge", 5)).values()) == [2, 2, 2, 2, 4]


def test_suspended_machines_clock_does_not_advance() -> None:
    """The clock stops during the suspension, and never goes backwards."""
    simulation = _struck("mend", 3)
    leader = next(host for host in simulation.hosts.values() if leads(host))
    before_ms = leader.now_ms()
    leader.suspend(5_000_000)
    simulation.kernel.run_until(simulation.kernel.now_us + 5_000_000)
    assert 0 <= leader.now_ms() - before_ms <= 1


@pytest.mark.parametrize("fault", permanent._FAULTS)
@pytest.mark.parametrize("replicas", [3, 5])
def test_quorum_progresses_despite_permanent_fault(fault: str, replicas: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Every client is answered and the core's replicas converge, whatever state the others stay in."""
    monkeypatch.setattr(permanent, "_FAULTS", {fault: permanent._FAULTS[fault]})
    simulation = Simulation(_plan("crash", 3, 3_000_000, replicas=replicas, core_only=True))
    simulation.run()
    assert simulation.kernel.seen[f"for ever: {fault}"] == (replicas - 1) // 2
    assert len(simulation.core) == replicas // 2 + 1


def test_unsupported_faults_are_never_drawn() -> None:
    """The protocol does not tolerate a restored directory or a jump of a replica's clock."""
    assert injectors.UNSUPPORTED
    assert not injectors.UNSUPPORTED.keys() & MENU.faults.keys()


def test_same_seed_gives_same_trace_with_all_faults() -> None:
    """One simulation with all kinds of faults is run twice."""
    plan = _plan("mend", 7, 5_000_000, replicas=5)
    kinds = [*injectors.FAULT_WEIGHTS]
    all_of_them = tuple(Fault(f"m{at}", 500_000 + at * 250_000, kind, at) for at, kind in enumerate(kinds))
    traces = []
    for _ in range(2):
        simulation = Simulation(plan._replace(faults=all_of_them, core_only=True))
        simulation.run()
        traces.append(simulation.kernel.trace)
        assert not [kind for kind in kinds if not simulation.kernel.seen[f"fault: {kind}"]]
    assert traces[0] == traces[1]
