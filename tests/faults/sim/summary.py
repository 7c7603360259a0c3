# SPDX-License-Identifier: Apache-2.0
"""The summary of a long run: how much was run, which faults were injected, and which situations never occurred.

"Sometimes" conditions: a simulation proves nothing about what it never reaches, so each coverage goal is counted,
and those not reached are listed.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from dthreading.wire import messages as wire
from replicas.paxos import messages as paxos
from replicas.replica import peer_messages as peers
from tests.faults.sim.checkers.coverage_goals import SOMETIMES
from tests.faults.sim.checkers.invariants.members import MEMBERS_SOMETIMES
from tests.faults.sim.clients.network_clients import SOMETIMES as GUESTS_SOMETIMES
from tests.faults.sim.group.operator_actions import ACTIONS
from tests.faults.sim.injectors import FAULT_WEIGHTS, MEMBERSHIP_FAULTS
from tests.faults.sim.scenarios import slow_disks

_NOT_SIMULATED = frozenset({"Challenge", "CloseAtEnd", "Query", "QueryAnswer"})
"""Messages of the 0.1.0 handshake and of operators' queries, which the daemon's tests cover."""


def _kinds(module: object) -> Iterable[str]:
    for name, kind in vars(module).items():
        if isinstance(kind, type) and hasattr(kind, "_fields") and kind.__module__ == getattr(module, "__name__", ""):
            yield name


def expected() -> list[str]:
    """Return the events that a long run must cover."""
    kinds = {*_kinds(wire), *_kinds(paxos), *_kinds(peers)} - _NOT_SIMULATED
    struck = [f"fault: {kind}" for kind in (*FAULT_WEIGHTS, *MEMBERSHIP_FAULTS)]
    return [
        *sorted(kinds),
        *struck,
        *(f"action: {kind}" for kind in ACTIONS),
        *(f"slow disks: {kind}" for kind in slow_disks.KINDS),
        *SOMETIMES,
        *MEMBERS_SOMETIMES,
        *GUESTS_SOMETIMES,
    ]


class Tally(NamedTuple):
    """The totals of one or more simulations."""

    simulations: int
    failed: int
    simulated_s: float
    cpu_s: float
    calls: int
    seen: Counter[str]

    def plus(self, other: Tally) -> Tally:
        """Return the sum of two tallies."""
        return Tally(
            self.simulations + other.simulations,
            self.failed + other.failed,
            self.simulated_s + other.simulated_s,
            self.cpu_s + other.cpu_s,
            self.calls + other.calls,
            self.seen + other.seen,
        )

    def lines(self) -> Iterable[str]:
        """Yield the lines of the report."""
        hours = self.simulated_s / 3600
        yield f"{self.simulations} simulations, {hours:.1f} simulated hours, {self.calls} calls checked"
        if self.simulated_s:
            yield f"{self.cpu_s:.0f} s of CPU, {self.cpu_s / self.simulated_s * 1000:.1f} ms for a simulated second"
        yield "coverage events and their counts:"
        width = max((len(what) for what in [*self.seen, *expected()]), default=0)
        for what in sorted({*self.seen, *expected()}):
            yield f"  {what:{width}}  {self.seen[what] or 'NEVER'}"

    @property
    def never(self) -> list[str]:
        """Return the expected events that never occurred."""
        return [what for what in expected() if not self.seen[what]]


NOTHING = Tally(0, 0, 0.0, 0.0, 0, Counter())


def table(tallies: Mapping[str, Tally]) -> Iterable[str]:
    """Yield a heading, and a row for each scenario."""
    width = max(map(len, ["scenario", *tallies]))
    yield f"{'scenario':{width}}  simulations  failed  s of CPU"
    for name, tally in tallies.items():
        yield f"{name:{width}}  {tally.simulations:11}  {tally.failed:6}  {tally.cpu_s:8.0f}"
