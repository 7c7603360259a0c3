# SPDX-License-Identifier: Apache-2.0
"""A base for scenarios whose group has stored a log below `OLDEST_SERVED`, which today's replicas must convert.

The simulation first writes that log. Replicas that take no part in upgrades stand in for the earlier release, since
they stay at its machine version. They stop at different moments, so their logs and snapshots end at different places.
Today's replicas start on those disks, among faults and waiting clients, and must end at the newest version.
"""

import enum
import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, ClassVar, Final

from dthreading.wire.versions import MACHINE_VERSION, OLDEST_SERVED
from replicas.machine import log_commands
from replicas.migration import adoption
from replicas.objects.machine_limits import Limits
from replicas.paxos.values import Ballot, Entry, EntryKind
from replicas.replica.core import Replica
from replicas.replica.peer_messages import Forward
from tests.faults.sim.checkers import LogMonitor, MonitoredProgram
from tests.faults.sim.group.plan import Fault, Plan
from tests.faults.sim.group.simulation import LOOK_EVERY_US, Simulation
from tests.faults.sim.group.thresholds import Threshold
from tests.faults.sim.injectors.common import leads

if TYPE_CHECKING:
    from replicas.machine.core import Effects, Machine
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.core.kernel import Kernel

__all__ = ["ConversionMonitor", "ConversionSimulation", "Restart", "restart_of", "with_conversion"]

STOP_US: Final = 6_000_000
"""When the first replica of the earlier release stops."""
SPREAD_US: Final = 400_000
"""The replicas of a stopped group stop within this time, and then start within it."""
ONE_BY_ONE_US: Final = 2_500_000
"""The interval between the restarts in a running group. A leader has time to see that it cannot convert."""
CONVERSION_US: Final = 2_000_000
"""The faults that aim at the conversion come within this time after the stop."""
AFTERWARDS_US: Final = 5_000_000
"""How long the programs go on after the stop."""
FAULTS: Final = ("kill replica", "crash", "crash at a point", "cut power", "cut", "lost touch", "hand over", "mend")
"""None loses a disk, since a group with an absent member could then have no majority."""
PART_BYTES: Final = (100, 400, adoption.PART_BYTES)
"""How much of the leader's state an entry has. The tiny values make a small state take several."""
_STEPS: Final = (log_commands.StatePart, log_commands.Adopt)


class Restart(enum.Enum):
    """How today's replicas replace those of the earlier release."""

    ALL = 0
    """All stop, and all start."""
    MAJORITY = 1
    """All stop, and a minority starts only after the conversion."""
    ONE_BY_ONE = 2
    """The group goes on running."""


def restart_of(seed: int) -> Restart:
    """Seeds take turns."""
    return Restart(seed % len(Restart))


def with_conversion(plan: Plan) -> Plan:
    """Return the plan with only its faults ahead of the stop, and with further ones during the conversion."""
    rng = random.Random(f"{plan.seed}/conversion")
    faults = [fault for fault in plan.faults if fault.at_us < STOP_US]
    for number, kind in enumerate(rng.choices(FAULTS, k=rng.randint(0, 6))):
        faults.append(Fault(f"v{number}", STOP_US + rng.randrange(CONVERSION_US), kind, rng.getrandbits(32)))
    return plan._replace(
        replicas=rng.choice((3, 3, 3, 5)),
        faults_us=STOP_US + AFTERWARDS_US,
        core_only=False,
        snapshot_every=rng.choice((12, 50, 1_000_000)),
        faults=tuple(faults),
        moments=tuple(sorted([STOP_US, *(fault.at_us for fault in faults)])),
    )


class ConversionMonitor(LogMonitor):
    """Also checks that today's leaders log nothing below `OLDEST_SERVED` but the steps of the conversion."""

    def __init__(self, kernel: Kernel) -> None:
        super().__init__(kernel)
        self.todays_ballots: set[Ballot] = set()
        """The ballots under which today's replicas have led."""

    def applied(self, replica: int, machine: Machine, entry: Entry, effects: Effects) -> None:
        is_old = machine.limits.machine_version < OLDEST_SERVED
        if is_old and entry.kind == EntryKind.COMMAND and entry.slot > self.top:
            if machine.ballot_in_force in self.todays_ballots:
                command = log_commands.codec.decode(entry.value)
                assert isinstance(command, _STEPS), f"{command} is served ahead of the conversion"
            elif self.hosts[replica].program.upgrades:
                self.kernel.seen["old data: an entry of the earlier release was settled"] += 1
        if entry.kind == EntryKind.CONFIGURATION and entry.slot > self.top:
            upgraded = sum(host.program.upgrades for host in self.hosts.values())
            assert 2 * upgraded > len(self.hosts), "a minority has converted the group"
        if is_old and entry.kind == EntryKind.LEADS and self.todays_ballots:
            is_back = machine.ballot_in_force > max(self.todays_ballots)
            self.kernel.seen["old data: the earlier release leads again"] += is_back
        super().applied(replica, machine, entry, effects)


class _Replica(MonitoredProgram):
    """Stands in for the earlier release until `upgrades` is set."""

    upgrades = False
    _watch: ConversionMonitor

    def watch_over(self, core: Replica) -> None:
        super().watch_over(core)
        order_read = core._leader.order_read

        def read(*arguments: Any) -> int:
            assert self._may_serve(), "a read is served ahead of the conversion"
            return order_read(*arguments)

        core._leader.order_read = read  # type: ignore[assignment, method-assign]

    def _may_serve(self) -> bool:
        assert isinstance(self.core, Replica)
        return not self.upgrades or self.core.machine.limits.machine_version >= OLDEST_SERVED

    def sent(self, message: Any) -> None:
        super().sent(message)
        assert type(message) is not Forward or self._may_serve(), "a command is forwarded ahead of the conversion"

    def handle(self, output: Any) -> None:
        super().handle(output)
        if self.upgrades and isinstance(self.core, Replica) and self.core.paxos.leads:
            self._watch.todays_ballots.add(self.core.paxos.ballot)


class ConversionSimulation(Simulation):
    """Replaces the replicas of the earlier release, and checks that the group ends at the newest version."""

    old_versions: ClassVar[tuple[int, ...]]
    """The machine versions from which that of the earlier release is drawn."""
    watch: ConversionMonitor

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        self.old_version = random.Random(f"{plan.seed}/version").choice(self.old_versions)
        self.settings = Limits(machine_version=self.old_version).to_settings()
        self._stopped: set[Host] = set()
        super().__init__(plan, story)

    def _draw_thresholds(self, rng: random.Random) -> list[Threshold]:
        return [*super()._draw_thresholds(rng), Threshold("PART_BYTES", rng.choice(PART_BYTES), (adoption,))]

    def _make_watch(self) -> ConversionMonitor:
        return ConversionMonitor(self.kernel)

    def _make_program(self, number: int, rng: random.Random) -> _Replica:
        return _Replica(self.watch, number, self.configuration, rng, **self._replica_settings())

    def run(self) -> None:
        rng, restart = self.kernel.rng("conversion"), restart_of(self.plan.seed)
        hosts = rng.sample([*self.hosts.values()], len(self.hosts))
        for place, host in enumerate(hosts):
            if restart is Restart.ONE_BY_ONE:
                stop_us = start_us = STOP_US + place * ONE_BY_ONE_US
            else:
                stop_us, start_us = STOP_US + rng.randrange(SPREAD_US), STOP_US + SPREAD_US + rng.randrange(SPREAD_US)
            is_late = restart is Restart.MAJORITY and place > len(hosts) // 2
            self.kernel.at(stop_us, self._stop, host, rng.choice((host.kill, host.crash)))
            self.kernel.at(start_us + 1, self._start_after_conversion if is_late else self._start, host)
        if restart is Restart.ONE_BY_ONE:
            self.kernel.at(STOP_US + SPREAD_US, self._hand_over_to, hosts[0])
        super().run()

    def _hand_over_to(self, successor: Host) -> None:
        for host in filter(leads, self.hosts.values()):
            if host is not successor:
                host.do(lambda core: core.paxos.hand_over(successor.number))

    def restart(self, host: Host) -> None:
        if host not in self._stopped:
            super().restart(host)

    def _stop(self, host: Host, end: Callable[[], None]) -> None:
        self._stopped.add(host)
        end()

    def _start(self, host: Host) -> None:
        self._stopped.remove(host)
        host.program.upgrades = True
        self.restart(host)

    def _start_after_conversion(self, host: Host) -> None:
        version = self.watch.reference.machine_version
        if version < OLDEST_SERVED:
            self.kernel.at(LOOK_EVERY_US, self._start_after_conversion, host)
            return
        assert version == OLDEST_SERVED, "the group has not waited for this replica"
        self.kernel.seen["old data: a majority has converted it"] += 1
        self._start(host)

    def _has_recovered(self) -> bool:
        return super()._has_recovered() and self.watch.reference.machine_version == MACHINE_VERSION
