# SPDX-License-Identifier: Apache-2.0
"""The kinds, times and rates of faults in a consensus simulation, drawn from the seed: from none to very many.

The unit of time is the election timeout: the fault phase lasts a number of them, and faults come often enough to
keep changing the leader. With a 100 ms timeout a simulation has dozens of leaders, and messages that outlive
several.
"""

import random
from dataclasses import dataclass, field, fields

from replicas.paxos.consensus import Timing
from tests.faults.sim.core.network import LinkConditions


@dataclass(frozen=True, slots=True, kw_only=True)
class Faults:
    """The fault profile of one simulation. The probabilities are relative weights."""

    timing: Timing = field(default_factory=Timing)
    faults_us: int = 5_000_000
    """The duration of the fault phase."""
    every_us: tuple[int, int]
    """The range of intervals between faults."""
    doubt: float = 0.0
    """How often a crash also damages the last synced batch."""
    mend: float = 0.0
    crash: float = 0.0
    crash_all: float = 0.0
    partition: float = 0.0
    one_way: float = 0.0
    deafen: float = 0.0
    reset: float = 0.0
    slow_disk: float = 0.0
    hung_disk: float = 0.0
    pause: float = 0.0
    hand_over: float = 0.0
    membership: float = 0.0
    link_conditions: float = 0.0
    """How often the network conditions change."""
    slow_answers: float = 0.0
    backlog: float = 0.0
    depose: float = 0.0
    doubt_and_elect: float = 0.0
    change_and_split: float = 0.0
    leave_behind: float = 0.0
    stall: float = 0.0
    half_an_election: float = 0.0

    @classmethod
    def drawn(cls, rng: random.Random) -> Faults:
        """Draw a profile. Each kind of fault is in about half of them, so that kinds occur both alone and combined."""

        def some(weight: float) -> float:
            return rng.choice((0.0, weight))

        heartbeat_ms, election_ms = rng.choice(((30, 100), (30, 100), (25, 100), (100, 500)))
        election_us = election_ms * 1_000
        pace_us = int(election_us * rng.choice((0.3, 1.0, 2.5)))
        elections = rng.choice((15, 30, 30, 60, 60, 100, 200)) if election_ms == 100 else rng.choice((10, 20))
        return cls(
            timing=Timing(heartbeat_ms=heartbeat_ms, election_ms=election_ms, disk_ms=3 * election_ms),
            faults_us=elections * election_us,
            every_us=(pace_us // 10, pace_us * 2),
            doubt=rng.choice((0.0, 0.5)),
            mend=3.0,
            crash=some(3.0),
            crash_all=some(0.3),
            partition=some(2.0),
            one_way=some(1.5),
            deafen=some(1.0),
            reset=some(1.0),
            slow_disk=some(1.0),
            hung_disk=some(0.5),
            pause=some(1.0),
            hand_over=some(1.0),
            membership=rng.choice((0.0, 0.0, 0.0, 1.0, 2.0)),
            link_conditions=some(1.0),
            slow_answers=some(1.0),
            backlog=some(2.0),
            depose=some(2.0),
            doubt_and_elect=some(2.0),
            change_and_split=some(2.0),
            leave_behind=some(1.0),
            stall=some(1.5),
            half_an_election=some(2.0),
        )

    def __str__(self) -> str:
        """Describe the profile, omitting the faults that are off."""
        replica_settings = {one.name: getattr(self, one.name) for one in fields(self)}
        return " ".join(f"{name}={setting}" for name, setting in replica_settings.items() if setting)


def draw_conditions(rng: random.Random, election_us: int) -> LinkConditions:
    """Draw network conditions: often like TCP on a LAN, otherwise worse, with delays near the election timeout."""
    streams = rng.random() < 0.6
    return LinkConditions(
        streams=streams,
        delay_us=rng.choice(((50, 300), (100, 3_000), (100, 3_000), (1_000, 40_000), (1_000, election_us // 2))),
        straggle=rng.choice((0.0, 0.0, 0.01, 0.05)),
        lose=0.0 if streams else rng.choice((0.0, 0.01, 0.1, 0.3)),
        double=0.0 if streams else rng.choice((0.0, 0.1)),
    )
