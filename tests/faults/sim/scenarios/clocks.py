# SPDX-License-Identifier: Apache-2.0
"""Scenario in which the replicas' times of day differ and are set, while leaders change and machines restart.

The programs compare what claims, rate limits, timers and the clocks of methods do with the simulation's true time.
A machine whose clock was set keeps its steady clock across a power cut, since nothing else could tell how long it was
down.
"""

import os
import random
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple
from unittest import mock

from dthreading.objects import named, replicated
from dthreading.objects.ready import Claim, RateLimiter
from replicas.classes.worker_messages import CallOutcome, Change, unpack
from tests.faults.sim.checkers.models.reference import MODELS
from tests.faults.sim.checkers.models.user_classes import Object
from tests.faults.sim.classes import ALARM_CLOCK, ALL_VERSIONS
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.core.wall_clocks import MachineClocks
from tests.faults.sim.group.plan import ClassInstall, Fault, Part, Plan
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.user_classes import ClassesSimulation

if TYPE_CHECKING:
    from replicas.machine import log_commands
    from tests.faults.sim.checkers.models.base import Caller
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.workloads.base import Scene

__all__ = ["ClocksSimulation", "plan_of"]

SET_CLOCK: Final = "set a clock"
FAULTS: Final = {SET_CLOCK: 5, "hand over": 3, "kill replica": 2, "crash": 2, "crash all": 0.5, "pause replica": 1}
ERRORS_MS: Final = (0, 0, 300_000, -300_000, 86_400_000, -86_400_000)
PERIOD_S: Final = 4.0
FASTEST: Final = 1.011
"""The rate of the fastest clock, with room for rounding."""
DRIFT_S: Final = 0.15
"""How far two hosts' clocks may drift apart between two entries that log the time."""
LOST_MAX_S: Final = 8.0
"""How much time the steady clock may lose to one fault: the interval of those entries, and an election."""

SharedAlarmClock: Final = replicated(ALARM_CLOCK.cls)


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with other programs and faults."""
    rng = random.Random(f"{seed}/clocks")
    plan = user_programs.plan_of(seed)
    moments = sorted(rng.randrange(500_000, plan.faults_us) for _ in range(rng.choice((6, 16))))
    kinds = rng.choices([*FAULTS], [*FAULTS.values()], k=len(moments))
    faults = [Fault(f"m{index}", at_us, kinds[index], rng.getrandbits(32)) for index, at_us in enumerate(moments)]
    return plan._replace(
        clients=tuple(Part(f"c{number}", tuple(ClocksSimulation.kinds), 0.3) for number in (1, 2)),
        faults=tuple(faults),
        moments=tuple(moments),
        brings=(ClassInstall("alarm clock", 0, ALL_VERSIONS.index(ALARM_CLOCK), seed),),
    )


class _Span(NamedTuple):
    """The true times at which a call began and returned."""

    began_s: float
    ended_s: float


class _Timed(Program):
    """A program that knows the true time."""

    simulation: ClocksSimulation

    def _now_s(self) -> float:
        return self.scene.kernel.now_us / 1e6


class _Spaced(_Timed):
    """Asks for something that is granted at most once in `PERIOD_S`."""

    what: ClassVar[str]

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._grants: list[_Span] = []

    def _turn(self, ask: Callable[[], object]) -> None:
        began_s = self._now_s()
        with suppress(*LOSSES):
            if ask() is None:
                return
            new = _Span(began_s, self._now_s())
            for old in self._grants:
                apart_s = max(new.ended_s - old.began_s, old.ended_s - new.began_s)
                assert apart_s * FASTEST + DRIFT_S >= PERIOD_S, f"{self.what} was granted twice in {apart_s:.2f} s"
            self.scene.saw(f"clocks: {self.what} was granted {'again' if self._grants else 'first'}")
            self._grants.append(new)


class Claiming(_Spaced):
    """Takes a claim, and never releases it."""

    what = "a claim"

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, partial(named("job", Claim).take, PERIOD_S))


class Limited(_Spaced):
    """Uses a limit of one call."""

    what = "a limited call"

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, named("api", RateLimiter, 1, PERIOD_S).try_spend)


class Ringing(_Timed):
    """Sets the timers of its process's own `AlarmClock`, and reads both clocks."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._readings: list[tuple[_Span, float]] = []

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, rng, named(process.name, SharedAlarmClock), [None, None])

    def _turn(self, rng: random.Random, alarms: Any, set_to: list[float | None]) -> None:
        """`set_to` has the times of the timers that are known to be set, and not known to have rung."""
        if not all(installer.over for installer in self.simulation.installers):
            return
        with suppress(*LOSSES):
            which = rng.randrange(2)
            if set_to[which] is None or rng.random() < 0.05:
                set_to[which] = None
                set_to[which] = alarms.set(which, rng.choice((1.0005, 3.0005, 200.0005)))
            began_s = self._now_s()
            times, due, early_s = alarms.read()
            span = _Span(began_s, self._now_s())
            assert early_s < 0.001, f"a timer has rung {early_s} s early"
            self._check_steady(span, times[0])
            self._check_time_of_day(span, times[1])
            for which, clock in enumerate(("the steady clock", "the time of day")):
                if set_to[which] is not None and due[which] is None:
                    set_to[which] = None
                    self.scene.saw(f"clocks: a timer rang by {clock}")
                elif set_to[which] == due[which] is not None and self.simulation.last_set_s < began_s - DRIFT_S:
                    late_s = times[which] - (span.ended_s - began_s) * FASTEST - due[which]
                    assert late_s < DRIFT_S, f"a timer by {clock} is {late_s:.2f} s late"

    def _check_steady(self, span: _Span, shown_s: float) -> None:
        for earlier, earlier_s in self._readings:
            if earlier.ended_s < span.began_s:
                passed_s = shown_s - earlier_s
                assert passed_s > -0.001, "the steady clock has gone back"
                assert passed_s <= (span.ended_s - earlier.began_s) * FASTEST + DRIFT_S, "the steady clock has jumped"
                faults = sum(earlier.began_s - LOST_MAX_S < at_s < span.ended_s for at_s in self.simulation.outages_s)
                least_s = (span.began_s - earlier.ended_s) * (2 - FASTEST) - DRIFT_S - faults * LOST_MAX_S
                assert passed_s >= least_s - 1, "the steady clock has stood still"  # a worker may have paused
        self._readings.append((span, shown_s))

    def _check_time_of_day(self, span: _Span, shown_s: float) -> None:
        if self.simulation.last_set_s < span.began_s:
            most_s = (span.ended_s - span.began_s) * FASTEST + 0.002
            ages_s = [clocks.wall_s() - shown_s for clocks in self.simulation.clocks.values()]
            assert any(-0.002 <= age_s <= most_s for age_s in ages_s), "time.time() is no replica's time of day"


class _Opaque(Object):
    """An object of which the model knows only the waiting calls. The programs check the answers."""

    def _check(self, arguments: tuple[Any, ...]) -> None:
        """Any class will do."""

    def call(self, caller: Caller, arguments: tuple[Any, ...]) -> Any:
        return True if caller.operation == "can_spend" else super().call(caller, arguments)

    def ran(self, entry: log_commands.Ran) -> None:
        self.state = entry.name
        for step, key, value in entry.steps:
            if (waiting := self._find(key)) is not None:
                assert step == CallOutcome.ANSWERED, value
                waiting.leave()
                self.told(waiting, value)
        if entry.change:
            self.fresh = Change(*unpack(entry.change)).is_as_made

    def view(self) -> tuple[Any, ...]:
        return ()

    def shown(self, shown: Any) -> tuple[Any, ...]:
        return ()


class ClocksSimulation(ClassesSimulation, user_programs.ProgramsSimulation):
    """A simulation whose replicas have times of day."""

    kinds: ClassVar[Mapping[str, type[_Timed]]] = {"claiming": Claiming, "limited": Limited, "ringing": Ringing}

    def run(self) -> None:
        rng = self.kernel.rng("times of day")
        self.clocks = {number: MachineClocks(host, rng.choice(ERRORS_MS)) for number, host in self.hosts.items()}
        self.last_set_s = -1.0
        """When a clock was last set."""
        self.outages_s: list[float] = []
        """The times of all other faults."""
        self._were_set: set[int] = set()
        for number, program in self.programs.items():
            program.clocks = self.clocks[number]
        for use, kind in self.kinds.items():
            timed = self._programs[use] = kind(self.scene)
            timed.simulation = self
        with (
            mock.patch.dict(MODELS, Object=_Opaque),
            mock.patch.object(os, "urandom", self.kernel.rng("tokens").randbytes),  # the seed decides claims' tokens
        ):
            super().run()

    def _strike(self, kind: str, rng: random.Random) -> None:
        if kind == SET_CLOCK:
            self._set_clock(rng.choice([*self.hosts.values()]), rng.choice(ERRORS_MS))
            return
        self.outages_s.append(self.kernel.now_us / 1e6)
        super()._strike(kind, rng)
        for number, host in self.hosts.items():
            if "crash" in kind and not host.alive and number not in self._were_set:
                self.clocks[number].boots += 1
                self.kernel.seen["clocks: a machine has lost its steady clock"] += 1

    def _set_clock(self, host: Host, wrong_ms: int) -> None:
        if not host.alive or (self.clocks[host.number].boots and not self._has_logged_boot(host)):
            return
        self.kernel.note(f"the clock of {host.number} is wrong by {wrong_ms} ms")
        self.kernel.seen[f"fault: {SET_CLOCK}"] += 1
        self.clocks[host.number].wrong_ms = wrong_ms
        self._were_set.add(host.number)
        self.last_set_s = self.kernel.now_us / 1e6

    def _has_logged_boot(self, host: Host) -> bool:
        """Return whether the log has a reading of the steady clock that the host has had since its last power cut."""
        return self.clocks[host.number].read().boot in host.core.machine.clock.offsets
