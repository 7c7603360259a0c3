# SPDX-License-Identifier: Apache-2.0
"""Scenario whose items, values and changes are large for its tiny thresholds, so that they are handled in parts.

Its programs are interrupted, cancelled and killed in the middle of that work. No model checks the log, so they check
their own invariants: see large_items.py and large_changes.py.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import Any, ClassVar, Final
from unittest import mock

from dthreading._client.containers import operations
from dthreading._client.queues import calls, gets
from dthreading._client.session.calls import Answer
from dthreading._client.transport import runtime
from tests.faults.sim.checkers.work_in_parts import PartsMonitor, work_in_parts
from tests.faults.sim.group import thresholds
from tests.faults.sim.group.plan import Part, Plan
from tests.faults.sim.scenarios import transactions
from tests.faults.sim.scenarios.audits import AUDIT_MS
from tests.faults.sim.scenarios.containers import ContainersSimulation
from tests.faults.sim.scenarios.coroutines import CoroutinesSimulation
from tests.faults.sim.scenarios.interrupted_programs import Interrupt, InterruptibleProcess, cut_next_call_short
from tests.faults.sim.scenarios.large_changes import KEYS, Splicing, Storing, Updating
from tests.faults.sim.scenarios.large_items import Working

__all__ = ["LargeSimulation", "plan_of"]

FAULTS_US: Final = 6_000_000
THINK_S: Final = 0.1

AIMED_FAULTS: Final = ("hand over", "hand over", "kill replica", "cut power", "kill client", "kill client", "hang up")
"""The faults that strike in the middle of work that takes only a few entries."""
AIMED_FAULTS_MAX: Final = 4

LEFTOVERS_US: Final = 20_000_000
"""How long parts may remain after the last call, until the sessions of dead processes have ended."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: some faults of `transactions` in a shorter time, and one of the programs."""
    plan, rng = transactions.plan_of(seed), random.Random(f"{seed}/large")
    faults = [fault._replace(at_us=fault.at_us * FAULTS_US // plan.faults_us) for fault in plan.faults]
    faults = faults[:: rng.randint(2, 4)]  # so that enough happens between them
    use = rng.choice(("updating", "splicing", "storing", "working", "working", "working"))
    clients = tuple(Part(part.name, (use,), THINK_S) for part in plan.clients)
    if use == "working" and rng.random() < 0.5:  # all producers and workers share one session
        clients = (Part("c1", (use,) * len(clients), THINK_S),)
    return plan._replace(
        faults_us=FAULTS_US,
        delay_us=rng.choice(((100, 3_000), (1_000, 20_000))),
        snapshot_every=rng.choice((20, 50)),
        clients=clients,
        faults=tuple(faults),
        moments=tuple(sorted(fault.at_us for fault in faults)),
    )


class LargeSimulation(ContainersSimulation, CoroutinesSimulation):
    """A simulation with tiny thresholds, of threads and tasks. In every third, the leader audits often."""

    kinds: ClassVar = {"updating": Updating, "splicing": Splicing, "storing": Storing, "working": Working}
    process_class = InterruptibleProcess
    watch: PartsMonitor

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, story)
        self._rng = self.kernel.rng("aimed")
        self._aimed_faults_left = self._rng.randint(1, AIMED_FAULTS_MAX)
        if plan.seed % 3 == 0:
            for program in self.programs.values():
                program.audit_ms = AUDIT_MS

    def _make_watch(self) -> PartsMonitor:
        return PartsMonitor(self.kernel, self._aim_fault)

    def _draw_thresholds(self, rng: random.Random) -> list[thresholds.Threshold]:
        return thresholds.draw_all(rng, entries_max=2 * KEYS - 1)

    def run(self) -> None:
        """Run with item references that the seed decides, and with interrupts aimed at puts and gets."""
        random_bytes = self.kernel.rng("references").randbytes
        with (
            mock.patch.multiple(calls, urandom=random_bytes, monotonic=self._now_s),
            mock.patch.object(operations, "urandom", random_bytes),
            mock.patch.object(calls, "delayed", partial(self._before_put, calls.delayed)),
            mock.patch.object(gets, "decode", partial(self._decode, gets.decode)),
            mock.patch.object(gets, "_undo", partial(self._undo_get, gets._undo)),
        ):
            super().run()

    def _aim_fault(self) -> None:
        if self._aimed_faults_left and self._rng.random() < 0.05:
            self._aimed_faults_left -= 1
            self.kernel.at(0, self._strike, self._rng.choice(AIMED_FAULTS), self._rng)

    def _before_put(self, delayed: Callable[..., Any], *arguments: Any) -> Any:
        """Often cut short the call that puts an item. It follows many calls for parts, so chance would rarely do so."""
        if self._rng.random() < 0.35:
            cut_next_call_short(runtime.client()._process, self._rng)
        return delayed(*arguments)

    def _decode(self, decode: Callable[..., Any], *arguments: Any) -> Any:
        """Raise a planned interrupt in a get whose items have arrived, so that it has to send them back."""
        process = runtime.client()._process
        if process.cancel_interrupt():
            raise Interrupt
        return decode(*arguments)

    def _undo_get(
        self, undo: Callable[..., None], calls: calls.Calls, answer: Answer, *rest: Any, **named: Any
    ) -> None:
        """Tell the monitor which item a getter no longer wants."""
        self.watch.abandoned_fetches.add((answer.session, gets.bodies_in(answer.value)[0]))
        undo(calls, answer, *rest, **named)

    def _wait_for_all(self) -> None:
        """Also check that no parts are left behind."""
        super()._wait_for_all()
        end_us = self.kernel.now_us + LEFTOVERS_US
        while left := work_in_parts(self._machines()[0]):
            assert self.kernel.now_us < end_us, f"all calls are over, and there is still {left}"
            self.kernel.run_until(self.kernel.now_us + 1_000_000)
        super()._wait_for_all()
