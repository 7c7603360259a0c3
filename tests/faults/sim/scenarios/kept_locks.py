# SPDX-License-Identifier: Apache-2.0
"""Scenario in which each process keeps a busy lock or semaphore, and sometimes asks for another process's.

Threads are preempted, and interrupted by Ctrl-C, anywhere in that code: see `preempter`.
"""

import contextlib
import dataclasses
import random
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final
from unittest import mock

import dthreading
from dthreading._client.holds import records
from dthreading._client.locks import kept
from dthreading.errors import GroupUnreachable, LockLost, OutcomeUnknown
from tests.faults.sim.checkers.models.locks import Lock
from tests.faults.sim.checkers.models.signals import Semaphore
from tests.faults.sim.clients.connection import SimulatedLink
from tests.faults.sim.clients.preempter import Preempter
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import Program
from tests.faults.sim.core.kernel import NEW_SEEDS
from tests.faults.sim.group.plan import Part, Plan
from tests.faults.sim.scenarios import user_programs
from tests.internals import hold_record, resolve_name, taken_record, target_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from tests.faults.sim.workloads.base import Scene

__all__ = ["KeepingSimulation", "plan_of"]

FAULTS_US: Final = 12_000_000
USES: Final = 3
"""Replaces the product's threshold, so that a simulation starts and stops keeping more often."""
PARTS: Final = ("c1", "c2")


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed. Every third has no replica or process faults, and half use semaphores."""
    plan = user_programs.plan_of(seed)
    strikes = tuple(strike for strike in plan.faults if strike.at_us < FAULTS_US and seed % 3)
    return plan._replace(
        faults_us=FAULTS_US,
        delay_us=(50, 300) if seed % 2 else (100, 3_000),
        clients=tuple(Part(name, ("permits" if seed % 4 > 1 else "locks",), 0.02) for name in PARTS),
        faults=strikes,
        moments=tuple(strike.at_us for strike in strikes),
    )


@dataclasses.dataclass
class Guarded:
    """The state that a lock guards."""

    inside: dict[Process, int] = dataclasses.field(default_factory=dict)
    """For each process inside, how many sessions it had lost when its thread asked."""
    fence: int = 0
    users: int = 0
    """The number of threads between the start of an acquire and the end of its release."""
    begun: int = 0
    """The number of acquires started."""
    quiet_us: int = 0
    """The time from which no interrupted call has any effect left."""


class Locks(Program):
    """Up to four threads use their own process's lock, and one uses those of the other processes."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._is_calm = not scene._moments
        self._guarded = {name: Guarded() for name in PARTS}
        self._kinds = {name: scene.kernel.rng(name).choice((dthreading.Lock, dthreading.RLock)) for name in PARTS}

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        own = process.name.partition(".")[0]
        for _ in range(rng.choice((1, 2, 4))):
            yield partial(self._work, process, random.Random(rng.random()), own, think_s)
        yield partial(self._visit, process, random.Random(rng.random()), next(name for name in PARTS if name != own))

    def _make(self, name: str) -> Any:
        return self._kinds[name](name=name)

    def _places(self, name: str) -> int:
        """Return how many holders the object allows."""
        return 1

    def _told(self, lock: Any) -> Any:
        """Return a Condition on the lock, for the threads of its own process."""
        return dthreading.Condition(lock, name=f"{lock.name} told")

    def _lock(self, name: str) -> Any:
        lock = self._make(name)
        resolve_name(lock)  # this takes a real lock, under which no thread may be suspended
        return lock

    def _work(self, process: Process, rng: random.Random, name: str, think_s: float) -> None:
        lock = self._lock(name)
        told = self._told(lock)
        proxies = [lock]  # kept alive, since garbage collection is not deterministic
        while self.scene.busy():
            if rng.random() < 0.03:
                proxies.append(self._lock(name))
            process.sleep(rng.uniform(0.3, 1.3) if rng.random() < 0.01 else rng.uniform(0, think_s))
            self._turn(process, rng, proxies[-1], told)

    def _visit(self, process: Process, rng: random.Random, name: str) -> None:
        lock = self._lock(name)
        proxies = [lock]  # kept alive, as in `_work`
        while self.scene.busy():
            if self.scene.kernel.seed in NEW_SEEDS and rng.random() < 0.5:
                lock = self._lock(name)  # at once, so that its `Attach` carries the `Detach` of the previous proxy
                proxies.append(lock)
            else:
                process.sleep(rng.uniform(0.3, 1.5))
            self._turn(process, rng, lock, None)
            process.forget(target_of(lock))

    def _turn(self, process: Process, rng: random.Random, lock: Any, told: Any) -> None:
        guarded, stops = self._guarded[lock.name], Preempter(process, rng)
        is_quiet = guarded.quiet_us < self.scene.kernel.now_us and self._is_calm
        is_free = is_quiet and guarded.users < self._places(lock.name)
        guarded.users += 1
        guarded.begun = begun = guarded.begun + 1
        losses, way = process.losses, rng.random()
        try:
            if way < (0.8 if told else 0.3):
                with stops.watching(strikes=way < 0.04), lock:
                    self._hold(process, rng, lock, told, losses)
                if way < 0.04:
                    guarded.quiet_us = self.scene.kernel.now_us + 100_000
                return
            with stops.watching(strikes=False):
                if lock.acquire(timeout=rng.choice((0, 0, 0.001, 0.1))):
                    try:
                        self._hold(process, rng, lock, told, losses)
                    finally:
                        lock.release()
                else:
                    assert not is_free or guarded.begun != begun, f"{process.name} was refused a free lock"
        except LockLost, GroupUnreachable, OutcomeUnknown:
            assert not self._is_calm, "an error was raised in a simulation without faults"
            assert process.losses or sys.exc_info()[0] is GroupUnreachable, f"{process.name} has lost no session"
            process.saw("keeping: a lock was lost")
        finally:
            guarded.users -= 1

    def _hold(self, process: Process, rng: random.Random, lock: Any, told: Any, losses: int) -> None:
        """Run the critical section."""
        guarded, way = self._guarded[lock.name], rng.random()
        if told is not None and way < 0.01:
            told.wait(0.01)
        if process.losses != losses:
            return
        others = [other.name for other, before in guarded.inside.items() if other.alive and other.losses == before]
        assert not others, f"{process.name} holds {lock.name}, and so does {others}"
        guarded.inside[process] = losses
        try:
            if hold_record(lock).kept is not None and hold_record(lock).kept.holder(kept.ANYBODY):
                process.saw("keeping: a local hold")
            process.sleep(rng.uniform(0.5, 1.5) if rng.random() < 0.004 else rng.choice((0.0, 0.0005, 0.004)))
            if 0.01 < way < 0.03:
                fence = lock.fence
                assert fence > guarded.fence or process.losses != losses, f"fence {fence} after {guarded.fence}"
                guarded.fence = max(fence, guarded.fence)
            elif 0.1 < way < 0.2:
                assert lock.locked() or process.losses != losses
            elif 0.2 < way < 0.3 and told is not None:
                told.notify()
            elif way > 0.7 and isinstance(lock, dthreading.RLock):
                with lock:
                    process.sleep(0.001)
                assert lock._is_owned() or process.losses != losses
        finally:
            if guarded.inside.get(process) == losses:
                del guarded.inside[process]


class Permits(Locks):
    """Like `Locks`, but with semaphores."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._inside: dict[str, list[tuple[Process, int]]] = {name: [] for name in PARTS}

    def _make(self, name: str) -> Any:
        kind = dthreading.Semaphore if self._kinds[name] is dthreading.Lock else dthreading.BoundedSemaphore
        return kind(self._places(name), name=name)

    def _places(self, name: str) -> int:
        return (self.scene.kernel.seed // 4 + PARTS.index(name)) % 3 + 1

    def _told(self, lock: Any) -> Any:
        return True

    def _hold(self, process: Process, rng: random.Random, lock: Any, told: Any, losses: int) -> None:
        with self._counted(process, lock, losses):
            if (local := taken_record(lock).kept) is not None and local.holder(kept.ANYBODY):
                process.saw("keeping: a local hold")
            process.sleep(rng.uniform(0.5, 1.5) if rng.random() < 0.004 else rng.choice((0.0, 0.0005, 0.004)))
            way = rng.random()
            if way < 0.02:
                assert lock._value < self._places(lock.name) or process.losses != losses
            elif way < 0.15 and not Preempter.may_strike():
                self._take_another(process, rng, lock)

    def _take_another(self, process: Process, rng: random.Random, lock: Any) -> None:
        """Acquire another permit, which a new thread sometimes releases."""
        guarded, losses = self._guarded[lock.name], process.losses
        guarded.users += 1
        guarded.begun += 1

        def give_back() -> None:
            try:
                lock.release()
            finally:
                guarded.users -= 1

        if not lock.acquire(blocking=False):
            guarded.users -= 1
            return
        with self._counted(process, lock, losses):
            process.sleep(0.001)
        if self._is_calm and rng.random() < 0.2:
            process.run(give_back, self.scene.thread_number())
        else:
            give_back()

    @contextlib.contextmanager
    def _counted(self, process: Process, lock: Any, losses: int) -> Iterator[None]:
        inside = self._inside[lock.name]
        inside.append((process, losses))
        try:
            holders = [other.name for other, before in inside if other.alive and other.losses == before]
            assert len(holders) <= self._places(lock.name), f"{holders} all have a permit of {lock.name}"
            yield
        finally:
            inside.remove((process, losses))


class KeepingSimulation(user_programs.ProgramsSimulation):
    """A simulation whose processes keep locks and semaphores."""

    kinds: ClassVar[Mapping[str, type[Program]]] = {"locks": Locks, "permits": Permits}
    keep_locks = True

    def run(self) -> None:
        release = dthreading.__version__ if self.plan.seed in NEW_SEEDS else ""  # lets an `Attach` carry a `Detach`
        with (
            mock.patch.object(SimulatedLink, "release", release),
            mock.patch.object(records, "USES", USES),
            mock.patch.multiple(kept, USES=USES, USES_MAX=2 * USES),
        ):
            super().run()

    def _has_recovered(self) -> bool:
        """Also require that nothing is held or kept, and that no permit was released twice."""
        models = self.watch.reference.objects.values()
        assert not any(isinstance(model, Semaphore) and model.counts_things for model in models), "one permit too many"
        return super()._has_recovered() and all(one.initial() for one in models if isinstance(one, Lock | Semaphore))
