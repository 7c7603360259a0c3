# SPDX-License-Identifier: Apache-2.0
"""A nemesis for the programs of a test. It strikes where that hurts: while the victim holds something."""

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
"""A victim may take so long from its start to its first word with the group."""

AIM_S: Final = 3.0
"""A victim that holds nothing for so long is struck all the same."""

RUNS_S: Final = 0.003
"""How long a victim goes on, at most, before the nemesis looks again whether this is the moment."""

LOOK_S: Final = 0.05
"""Between two looks for a victim, or for the end of its lease."""

LEASES: Final = 1.5
"""For so many leases a victim is kept silent whom the group spares."""

JUMPS_S: Final = (1, 60, 3600, 86400)
"""By how much a clock is moved, forward or back."""


class ProgramNemesis(Striker):
    """Made by `Machines.nemesis`.

    Args:
        scene: where the story is kept.
        victims: gives those who may be struck.
        sessions: gives all that the group knows.
        kinds: what is done to them.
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
        return bool(self._living())

    def _patience_s(self) -> float:
        return self._scene.timeout + self._every + self._lasts

    def _strike(self, kind: str, luck: random.Random, seconds: float) -> None:
        while not (living := self._living()):
            if self._ending.wait(LOOK_S):
                return
        machine, program = luck.choice(living)
        with contextlib.suppress(ProcessLookupError), contextlib.ExitStack() as mending:  # it may end at any moment
            if kind == "clock":
                jump = luck.choice(JUMPS_S) * luck.choice((-1, 1))
                machine.move_clock(jump)
                mending.callback(machine.move_clock, -jump)
                self._struck(f"the clock of {machine.name} jumps by {jump:+} s")
            else:
                mending.callback(program.signal, signal.SIGCONT)
                holds = self._aim(program)
                if self._ending.is_set() or not program.running:
                    return
                self._scene.note(program.name, f"holds {holds}")
                self._struck(f"{self._harm(kind, machine, program, mending)} while it holds {holds}")
            if kind in {"pause", "cut"}:
                self._outlast_lease(program)
            self._ending.wait(seconds)

    def _harm(self, kind: str, machine: Machine, program: Program, mending: contextlib.ExitStack) -> str:
        if kind == "pause":
            program.pause()
            mending.callback(program.resume)
            return f"{program.name} is paused"
        if kind == "kill":
            mending.enter_context(program.killed())
            return f"{program.name} is killed"
        machine.cut("group")
        mending.callback(machine.mend, "group")
        program.signal(signal.SIGCONT)
        return f"{program.name} is cut off from the group"

    def _aim(self, program: Program) -> str:
        """Stops it, again and again, until it stands between a read and a write under a lock: what it holds then."""
        while program.running and time.monotonic() < program.started + STARTS_S and not self._sessions(program):
            if self._ending.wait(LOOK_S):
                break
        late = time.monotonic() + AIM_S
        while program.signal(signal.SIGSTOP) and not self._ending.is_set():
            is_late = time.monotonic() > late
            if is_late or _is_exposed(program):
                holds = [thing for session in self._sessions(program) for thing in session["holds"]]
                if is_late or (holds and _is_exposed(program)):  # once more: a signal takes a moment
                    return ", ".join(holds) or "nothing"
            program.signal(signal.SIGCONT)
            time.sleep(random.SystemRandom().uniform(0, RUNS_S))
        return "nothing"

    def _outlast_lease(self, program: Program) -> None:
        """Until its sessions have ended. The group spares one that holds nothing which anybody else wants."""
        began = time.monotonic()
        while not self._ending.wait(LOOK_S):
            everybody = self._all_sessions()
            own = [session for session in everybody if _is_of(program, session)]
            held = {(session["namespace"], thing) for session in own for thing in session["holds"]}
            wanted = {
                (other["namespace"], thing) for other in everybody if other not in own for thing in other["waits"]
            }
            lease_s = max((session["ttl_ms"] / 1000 for session in own), default=0.0)
            if held.isdisjoint(wanted) and time.monotonic() > began + LEASES * lease_s:
                self._scene.note(program.name, "has no lease any more")
                return

    def _sessions(self, program: Program) -> list[dict[str, Any]]:
        return [session for session in self._all_sessions() if _is_of(program, session)]

    def _living(self) -> list[tuple[Machine, Program]]:
        return [(machine, program) for machine, program in self._victims() if program.running and not program.paused]


def _is_of(program: Program, session: dict[str, Any]) -> bool:
    pid = session["label"].rpartition(":")[2]  # it ends with HOST:PID
    return bool(pid.isdecimal()) and program.has(int(pid))


def _is_exposed(program: Program) -> bool:
    """Whether it has read a `Resource` and not written it yet. Of one that uses none, any moment may be that."""
    reading = [reads for one in resource.in_use() for pid, reads in one.readers().items() if program.has(pid)]
    return any(reading) or not reading
