# SPDX-License-Identifier: Apache-2.0
"""Injects faults into the programs of a test, at the worst moment: while the victim holds something."""

from __future__ import annotations

import contextlib
import random
import signal
import time
from collections.abc import Callable
from typing import Any, ClassVar, Final

from dthreading.testing import resource
from dthreading.testing.machines.machine import Machine
from dthreading.testing.machines.programs import Program, Scene
from dthreading.testing.nemesis import Striker

__all__ = ["ProgramNemesis"]

STARTS_S: Final = 10.0
"""How long to wait for a newly started victim to open a session."""

AIM_S: Final = 3.0
"""After this long, a victim is struck even if it holds nothing."""

RUNS_S: Final = 0.003
"""How long a victim runs at most before it is stopped and examined again."""

POLL_S: Final = 0.05
"""The polling interval while waiting for a victim, or for its lease to expire."""

LEASES: Final = 1.5
"""For how many leases a victim stays silent if the group spares its session."""

JUMPS_S: Final = (1, 60, 3600, 86400)
"""The amounts by which a clock is shifted, forward or back."""


class ProgramNemesis(Striker):
    """The nemesis that `Machines.nemesis` returns.

    Args:
        scene: where events are recorded.
        victims: returns the programs that may be struck, with their machines.
        sessions: returns the group's sessions.
        kinds: the kinds of faults.
        how: as for `Nemesis`.

    """

    KINDS: ClassVar = ("pause", "kill", "cut", "clock")

    def __init__(
        self,
        scene: Scene,
        victims: Callable[[], list[tuple[Machine, Program]]],
        sessions: Callable[[], list[dict[str, Any]]],
        *kinds: str,
        **how: Any,
    ) -> None:
        super().__init__(*kinds, **how)
        self._scene = scene
        self._victims = victims
        self._all_sessions = sessions

    def _begin(self) -> bool:
        self._scene.note("nemesis", f"begins with seed={self.seed}: {', '.join(self._kinds)}")
        return bool(self._candidates())

    def _timeout_s(self) -> float:
        return self._scene.timeout + self._every + self._lasts

    def _strike(self, kind: str, rng: random.Random, seconds: float) -> None:
        while not (candidates := self._candidates()):
            if self._ending.wait(POLL_S):
                return
        machine, program = rng.choice(candidates)
        with contextlib.suppress(ProcessLookupError), contextlib.ExitStack() as undo:  # it may exit any time
            if kind == "clock":
                jump = rng.choice(JUMPS_S) * rng.choice((-1, 1))
                machine.move_clock(jump)
                undo.callback(machine.move_clock, -jump)
                self._struck(f"the clock of {machine.name} jumps by {jump:+} s")
            else:
                undo.callback(program.signal, signal.SIGCONT)
                holds = self._stop_while_holding(program)
                if self._ending.is_set() or not program.running:
                    return
                self._scene.note(program.name, f"holds {holds}")
                self._struck(f"{self._inject(kind, machine, program, undo)} while it holds {holds}")
            if kind in {"pause", "cut"}:
                self._wait_for_expiry(program)
            self._ending.wait(seconds)

    def _inject(self, kind: str, machine: Machine, program: Program, undo: contextlib.ExitStack) -> str:
        if kind == "pause":
            program.pause()
            undo.callback(program.resume)
            return f"{program.name} is paused"
        if kind == "kill":
            undo.enter_context(program.killed())
            return f"{program.name} is killed"
        machine.cut("group")
        undo.callback(machine.mend, "group")
        program.signal(signal.SIGCONT)
        return f"{program.name} is cut off from the group"

    def _stop_while_holding(self, program: Program) -> str:
        """Stops the program repeatedly, until it is caught between a read and a write under a lock. Returns a
        description of what it holds.
        """
        while program.running and time.monotonic() < program.started + STARTS_S and not self._sessions(program):
            if self._ending.wait(POLL_S):
                break
        deadline = time.monotonic() + AIM_S
        while program.signal(signal.SIGSTOP) and not self._ending.is_set():
            is_late = time.monotonic() > deadline
            if is_late or _is_mid_update(program):
                holds = [thing for session in self._sessions(program) for thing in session["holds"]]
                if is_late or (holds and _is_mid_update(program)):  # check again: a signal takes a moment
                    return ", ".join(holds) or "nothing"
            program.signal(signal.SIGCONT)
            time.sleep(random.SystemRandom().uniform(0, RUNS_S))
        return "nothing"

    def _wait_for_expiry(self, program: Program) -> None:
        """Waits until its sessions have expired. The group spares a session that holds nothing that others wait for."""
        began = time.monotonic()
        while not self._ending.wait(POLL_S):
            sessions = self._all_sessions()
            own = [session for session in sessions if _is_of(program, session)]
            held = {(session["namespace"], thing) for session in own for thing in session["holds"]}
            wanted = {(other["namespace"], thing) for other in sessions if other not in own for thing in other["waits"]}
            lease_s = max((session["ttl_ms"] / 1000 for session in own), default=0.0)
            if held.isdisjoint(wanted) and time.monotonic() > began + LEASES * lease_s:
                self._scene.note(program.name, "has no lease any more")
                return

    def _sessions(self, program: Program) -> list[dict[str, Any]]:
        return [session for session in self._all_sessions() if _is_of(program, session)]

    def _candidates(self) -> list[tuple[Machine, Program]]:
        return [(machine, program) for machine, program in self._victims() if program.running and not program.paused]


def _is_of(program: Program, session: dict[str, Any]) -> bool:
    pid = session["label"].rpartition(":")[2]  # it ends with HOST:PID
    return bool(pid.isdecimal()) and program.has(int(pid))


def _is_mid_update(program: Program) -> bool:
    """Whether it has read a `Resource` and not written it yet. Always true for a program that uses none."""
    reading = [reads for one in resource.in_use() for pid, reads in one.readers().items() if program.has(pid)]
    return any(reading) or not reading
