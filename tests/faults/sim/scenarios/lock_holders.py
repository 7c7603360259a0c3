# SPDX-License-Identifier: Apache-2.0
"""Scenario in which threads change objects under locks that may be lost or kept, and are interrupted, while they wait,
by signal handlers that take the same lock.
"""

import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final

import dthreading
from dthreading import queue
from dthreading._client.holds import records
from dthreading._client.process.threads import thread_token
from dthreading.errors import LockLost
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import Part, Plan
from tests.faults.sim.scenarios import kept_locks, user_programs

if TYPE_CHECKING:
    from collections.abc import Mapping

    from tests.faults.sim.workloads.base import Scene

__all__ = ["HoldersSimulation", "plan_of"]

FAULTS_US: Final = 12_000_000
CALM_US: Final = 4_000_000
"""The length of a simulation without faults, in which no lost session ends a wait that would last for ever."""

MAKERS: Final[tuple[Callable[..., Any], ...]] = (
    dthreading.Lock,
    dthreading.RLock,
    dthreading.BoundedSemaphore,
    lambda name: dthreading.ReadWriteLock(name=name).writer,
)


def plan_of(seed: int, program: str) -> Plan:
    """Return the plan of a seed, in which two processes run that program.

    The seed also picks the kind of lock. Half of the simulations with signals have no faults.
    """
    plan = user_programs.plan_of(seed)
    is_calm = program == "signalled" and seed // len(MAKERS) % 2 == 0
    strikes = tuple(strike for strike in plan.faults if strike.at_us < FAULTS_US and not is_calm)
    return plan._replace(
        faults_us=CALM_US if is_calm else FAULTS_US,
        delay_us=(100, 3_000),
        clients=tuple(Part(name, (program,), 0.05) for name in kept_locks.PARTS),
        faults=strikes,
        moments=tuple(strike.at_us for strike in strikes),
    )


def _make(scene: Scene, name: str) -> Any:
    return MAKERS[scene.kernel.seed % len(MAKERS)](name=name)


class Fenced(Program):
    """Changes objects under a lock of its own process, which is kept at times, and may be lost at any moment."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        event = dthreading.Event(name="changed")
        items: queue.Queue[int] = queue.Queue(name="changes")
        changes = [event.set, event.clear, partial(items.put, 1)]
        return partial(self._turn, process, rng, _make(self.scene, process.name), changes)

    def _turn(self, process: Process, rng: random.Random, lock: Any, changes: list[Callable[[], object]]) -> None:
        losses = process.losses
        with suppress(*LOSSES), lock:
            session = process.session.id if process.losses == losses else 0
            if rng.random() < 0.2:
                process.sleep(self.scene.until_fault(rng))
            for _ in range(2):
                self._change(process, rng.choice(changes), session)
        if rng.random() < 0.2:
            with suppress(*LOSSES):
                try:
                    rng.choice(changes)()
                except LockLost:
                    raise AssertionError(f"{process.name} holds nothing, and its change was refused") from None

    @staticmethod
    def _change(process: Process, change: Callable[[], object], session: int) -> None:
        """Make a change and check its session. `session` is that of the hold, or 0 if it is unknown."""
        process.thread().asked = []
        try:
            change()
        except LockLost:
            assert process.losses, f"{process.name} has lost no session, and its change was refused"
            process.saw("fencing: a change was refused")
        except LOSSES:
            pass
        sent_in = {call.session.id for call in process.thread().asked if call.sent and call.session is not None}
        assert not session or sent_in <= {session}, f"a change under a hold of session {session} was sent in {sent_in}"


class Signalled(Program):
    """Threads take turns at a lock, and now and then at the other process's. A handler may run in any that waits."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._inside: dict[str, list[tuple[Process, int]]] = {name: [] for name in kept_locks.PARTS}
        self._handlers: dict[int, Callable[[], None]] = {}
        """For each thread, the handler to run when it next sleeps."""

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        process.sleep = partial(self._sleep, process, process.sleep)  # type: ignore[method-assign]
        for _ in range(3):
            yield from super().threads(process, random.Random(rng.random()), think_s)

    def _sleep(self, process: Process, sleep: Callable[..., None], seconds: float, wake: Any = None) -> None:
        if wake is None or (handler := self._handlers.pop(thread_token(), None)) is None:
            sleep(seconds, wake)
            return
        sleep(0.005 if seconds < 0 else min(seconds, 0.005), wake)
        handler()
        process.thread().asked = []  # the interrupted acquire may have been granted, and undone
        process.saw("signals: a handler ran in a wait")

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        locks = {name: _make(self.scene, name) for name in kept_locks.PARTS}
        own = process.name.partition(".")[0]

        def turn() -> None:
            name = own if rng.random() < 0.995 else rng.choice(kept_locks.PARTS)
            if rng.random() < 0.1:
                self._handlers[thread_token()] = partial(self._hold, process, name, locks[name])
            self._hold(process, name, locks[name])

        return turn

    def _hold(self, process: Process, name: str, lock: Any) -> None:
        inside, me = self._inside[name], (process, process.losses)
        with suppress(*LOSSES), lock:
            self._handlers.pop(thread_token(), None)
            inside.append(me)
            try:
                holders = [other.name for other, losses in inside if other.alive and other.losses == losses]
                assert len(holders) <= 1, f"{holders} all hold {name}"
                process.sleep(0.02)
            finally:
                inside.remove(me)


class Jobs(Program):
    """Uses one lock constantly, at times while it holds another, which a recall of the first must not endanger."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        job, progress = _make(self.scene, f"job {process.name}"), dthreading.Lock(name=f"progress {process.name}")

        def use(*, is_in_job: bool) -> None:
            for _ in range(10 * kept_locks.USES):
                is_kept = any(kept.session_id == process.session.id for kept in records.keeping)
                assert not (is_kept and is_in_job and process.losses == losses[-1]), "a lock is kept beside a job"
                if is_kept:
                    process.saw("keeping: between jobs")
                with progress:
                    process.sleep(0.002)

        def turn() -> None:
            with suppress(*LOSSES):
                use(is_in_job=False)
                losses.append(process.losses)
                with job:
                    use(is_in_job=True)
            process.sleep(rng.uniform(0.5, 1.0))

        losses: list[int] = []
        return turn


class HoldersSimulation(kept_locks.KeepingSimulation):
    """A simulation of the programs above."""

    kinds: ClassVar[Mapping[str, type[Program]]] = {"fenced": Fenced, "signalled": Signalled, "jobs": Jobs}

    def _has_recovered(self) -> bool:
        for name in self._wanted_by_nobody()[:1]:
            process: Any = self.clients[0]
            process.run(partial(self._want, process, name), self.scene.thread_number())
        return super()._has_recovered()

    def _want(self, process: Process, name: str) -> None:
        """Take a lock that is named after a killed process, which no program would."""
        with dthreading.Lock(name=name) if name.startswith("progress") else _make(self.scene, name):
            process.saw("holders: took a lock of a spared session")
