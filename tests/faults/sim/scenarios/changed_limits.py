# SPDX-License-Identifier: Apache-2.0
"""Scenario in which programs with different limits come and go at the same semaphores and queues, and resize them.

The reference model checks every answer: who is refused, by whose limit a call goes, and that holders and items stay.
"""

import random
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Final

import dthreading
from dthreading import queue
from dthreading._client.naming.names import Name
from dthreading.errors import ObjectMismatch
from dthreading.wire.messages import Lifetime
from tests.faults.sim.checkers.models.signals import Semaphore
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import Part, Plan
from tests.faults.sim.scenarios import kept_locks, user_programs
from tests.internals import resolve_name, set_name, taken_record, target_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from tests.faults.sim.workloads.base import Scene

__all__ = ["LimitsSimulation", "plan_of"]

FAULTS_US: Final = 8_000_000
LIMITS: Final = (1, 2, 3, 4)


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed. Odd seeds have no faults."""
    plan = user_programs.plan_of(seed)
    strikes = tuple(strike for strike in plan.faults if strike.at_us < FAULTS_US and seed % 2 == 0)
    return plan._replace(
        faults_us=FAULTS_US,
        delay_us=(100, 3_000),
        clients=tuple(Part(name, ("semaphores", "queues"), 0.1) for name in kept_locks.PARTS),
        faults=strikes,
        moments=tuple(strike.at_us for strike in strikes),
    )


class Releases(Program):
    """Each iteration acts as a release of a program with its own limit, and uses a named or unnamed object."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._in_use: dict[int, Any] = {}
        """The proxies of the iterations that are under way, by their id."""

    def _make(self, rng: random.Random, name: str, limit: int) -> Any:
        """Make the object. A limit of 0 is left out."""
        raise NotImplementedError

    def _use(self, process: Process, rng: random.Random, limited: Any) -> None:
        raise NotImplementedError

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        for _ in range(2):
            yield from super().threads(process, random.Random(rng.random()), think_s)

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, [])

    def _turn(self, process: Process, rng: random.Random, proxies: list[Any]) -> None:
        """Run one iteration. `proxies` keeps them alive, since garbage collection is not deterministic."""
        is_named, was_refused = rng.random() < 0.6, False
        limited = self._make(rng, f"{type(self).__name__} {is_named}", rng.choice((*LIMITS, 0) if is_named else LIMITS))
        if not is_named:
            set_name(limited, Name(limited.name, Lifetime.AUTOMATIC))
        resolve_name(limited)  # this takes a real lock, under which no thread may be suspended
        proxies.append(limited)
        self._in_use[id(limited)] = limited
        for _ in range(rng.choice((2, 8))):
            try:
                if rng.random() < 0.05:
                    limited.resize(rng.choice((0, *LIMITS)))
                    process.saw("limits: resized")
                self._use(process, rng, limited)
                if was_refused:
                    process.saw("limits: a refused program was accepted")
            except ObjectMismatch:
                assert is_named, "an unnamed object has refused a program"
                was_refused = True
                process.sleep(0.05)
            except LOSSES:
                pass
        self._drop(process, limited)

    def _drop(self, process: Process, limited: Any) -> None:
        """Act as if the proxy had been collected. One that has used a kept semaphore may share its attachment."""
        if (kept := taken_record(limited).kept) is not None:
            kept.close()
        del self._in_use[id(limited)]
        if any(target_of(other) is target_of(limited) for other in self._in_use.values()):
            process.saw("limits: another proxy kept the attachment")
        else:
            process.forget(target_of(limited))


class Semaphores(Releases):
    """Holds permits."""

    def _make(self, rng: random.Random, name: str, limit: int) -> Any:
        kind = dthreading.Semaphore if self.scene.kernel.seed % 4 < 2 else dthreading.BoundedSemaphore
        return kind(limit, name=name) if limit else kind(name=name)

    def _use(self, process: Process, rng: random.Random, limited: Any) -> None:
        if limited.acquire(timeout=0.1):
            process.sleep(rng.choice((0.002, 0.1)))
            limited.release()


class Queues(Releases):
    """Puts more than it gets, so that the queue is often full."""

    def _make(self, rng: random.Random, name: str, limit: int) -> Any:
        given: dict[str, Any] = {"maxsize": limit} if limit else {}
        if name.endswith("True") and rng.random() < 0.4:
            given |= rng.choice(({"redeliver": rng.random() < 0.5}, {"max_deliveries": rng.choice((None, 8, 9))}))
        return queue.Queue(name=name, **given)

    def _use(self, process: Process, rng: random.Random, limited: Any) -> None:
        with suppress(queue.Empty, queue.Full):
            if rng.random() < 0.6:
                limited.put(1, timeout=0.1)
            else:
                limited.get_nowait()
                limited.task_done()


class LimitsSimulation(kept_locks.KeepingSimulation):
    """A simulation in which the limits of semaphores and queues change."""

    kinds: ClassVar[Mapping[str, type[Program]]] = {"semaphores": Semaphores, "queues": Queues}

    def _has_recovered(self) -> bool:
        """Also require that every permit is free again, whatever the limit is now."""
        semaphores = [model for model in self.watch.reference.objects.values() if isinstance(model, Semaphore)]
        assert not any(model.counts_things for model in semaphores), "one permit too many"
        is_well = user_programs.ProgramsSimulation._has_recovered(self)
        return is_well and all(model.free == model.limit for model in semaphores)
