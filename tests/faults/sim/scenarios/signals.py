# SPDX-License-Identifier: Apache-2.0
"""Scenario in which one process sends signals through semaphores, and the threads and tasks of others wait for them.

The reference model checks the replicas. Here the signals are counted as programs see them, which checks the client:
while the only faults are pauses, each signal arrives exactly once. Under other faults, one that is acknowledged is
never lost, and comes twice only if a session has ended with a grant whose acknowledgement did not arrive.
"""

from __future__ import annotations

import enum
import random
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, ClassVar, Final

import dthreading
from dthreading import asyncio
from dthreading.errors import Busy, is_too_old
from dthreading.wire.versions import PERMITS_SINCE
from replicas.objects.machine_limits import Limits
from tests.faults.sim import injectors
from tests.faults.sim.clients.processes import Process
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.group.plan import Fault, Part, Plan
from tests.faults.sim.scenarios import user_programs
from tests.faults.sim.scenarios.coroutines import CoroutinesSimulation, run_loop
from tests.faults.sim.scenarios.paused_clients import Standing
from tests.faults.sim.scenarios.rolling_upgrade import RollingUpgradeSimulation

__all__ = ["Variant", "simulation_of"]

FAULTS_US: Final = 12_000_000
FIRST_FAULT_US: Final = 2_500_000
"""By then the sender has made each semaphore a counter."""
PERMITS_MAX: Final = 3
MEMORY: Final = 4

INITIAL: Final = {"zero": 0, "released": 1, "unowned": 2}
"""The initial value of each semaphore that carries signals. Only the group knows that "released" is a counter."""


class Variant(enum.Enum):
    """The group and its faults. Seeds take turns."""

    PAUSES = 0
    OLD_GROUP = 1
    PARTITIONS = 2
    UPGRADE = 3

    @property
    def has_only_pauses(self) -> bool:
        return self in {Variant.PAUSES, Variant.OLD_GROUP}


def _open(cls: type, name: str) -> Any:
    semaphore = cls(INITIAL[name], name=name, owned=name != "unowned")
    getattr(semaphore, "_proxy", semaphore)._proxy_resolve()  # takes a real lock, under which no thread may stop
    return semaphore


@contextmanager
def _unless_too_old(process: Process) -> Iterator[None]:
    try:
        yield
    except TypeError as error:
        if not is_too_old(error, PERMITS_SINCE):
            raise
        process.saw("signals: refused by an old group")


class Sending(Program):
    """Releases permits that it has not acquired."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.sent = Counter[str]()
        self.perhaps_sent = Counter[str]()

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, rng, [_open(dthreading.Semaphore, name) for name in INITIAL])

    def _turn(self, rng: random.Random, semaphores: list[dthreading.Semaphore]) -> None:
        for semaphore in semaphores:
            n = rng.randint(1, PERMITS_MAX)
            self.perhaps_sent[semaphore.name] += n
            with suppress(*LOSSES):
                semaphore.release(n)
                self.sent[semaphore.name] += n


class Receiving(Program):
    """A thread and a task wait at each semaphore, with timeouts that may expire during a pause."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.received = Counter[str]()

    def threads(self, process: Process, rng: random.Random, think_s: float) -> Iterable[Callable[[], None]]:
        async def tasks() -> None:
            await asyncio.gather(*[self._in_task(process, rng, name, think_s) for name in INITIAL])

        for name in INITIAL:
            yield partial(self._in_thread, process, rng, name, think_s)
        yield lambda: run_loop(process, tasks())

    def _requests(self, rng: random.Random) -> Iterator[tuple[float, int]]:
        while self.scene.busy():
            yield rng.choice((0.2, 1.5, 1.5, 6.0)), rng.choice((1, 1, PERMITS_MAX))

    def _in_thread(self, process: Process, rng: random.Random, name: str, think_s: float) -> None:
        semaphore = _open(dthreading.Semaphore, name)
        for timeout, n in self._requests(rng):
            with _unless_too_old(process), self._unless_above_limit():
                if semaphore.acquire(timeout=timeout, n=n):
                    self.received[name] += n
            process.sleep(think_s)

    async def _in_task(self, process: Process, rng: random.Random, name: str, think_s: float) -> None:
        semaphore = _open(asyncio.Semaphore, name)
        for timeout, n in self._requests(rng):
            with _unless_too_old(process), self._unless_above_limit():
                if await semaphore.acquire(timeout=timeout, n=n):
                    self.received[name] += n
            await asyncio.sleep(think_s)

    @staticmethod
    def _unless_above_limit() -> suppress:
        """The semaphore "released" has a limit until its first release."""
        return suppress(ValueError)


class Holding(Program):
    """Holds several permits of an ordinary semaphore."""

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, dthreading.BoundedSemaphore(MEMORY, name="memory"))

    def _turn(self, process: Process, rng: random.Random, memory: dthreading.Semaphore) -> None:
        n = rng.randint(1, MEMORY)
        with suppress(Busy, *LOSSES), _unless_too_old(process), memory.within(rng.choice((0.1, 6.0)), n=n):
            assert memory._proxy_taken.has(process.session.id), "the permits are those of an earlier session"
            assert process.session.runs(process.now()), "the permits have gone back during a pause"
            process.saw(f"signals: held {n}")
            process.sleep(0.3)


class SignalsSimulation(Standing, CoroutinesSimulation):
    """Counts the signals at the end."""

    kinds: ClassVar = {"sending": Sending, "receiving": Receiving, "holding": Holding}

    def _strike(self, kind: str, rng: random.Random) -> None:
        if kind == "pause receiver":
            self._pause_receiver(rng)
        else:
            super()._strike(kind, rng)

    def _pause_receiver(self, rng: random.Random) -> None:
        running = [one for one in self.clients if "receiving" in self._parts[one].uses and not one._paused]
        if running:
            client, span_us = rng.choice(running), int(rng.uniform(1.1, 1.6) * self.ttl_us)
            client.pause(span_us)
            # The real service thread does this after a late poll, and so reads its connection before it gives it up.
            client.line.dialer.restart_timeout(client.now() + span_us / 1e6)

    def _free(self, name: str, initial: int) -> int:
        model: Any = self.watch.reference.objects.get(("simulated", name))
        return initial if model is None else model.free

    def _has_recovered(self) -> bool:
        """Also wait until the sessions of killed processes have ended, and nothing is on its way."""
        live = {client.session.id for client in self.clients if client.session.runs(client.now())}
        is_quiet = set(self.watch.reference.sessions) <= live and not any(one.session.pending for one in self.clients)
        return super()._has_recovered() and is_quiet and self._free("memory", MEMORY) == MEMORY

    def run(self) -> None:
        super().run()
        sending, receiving = self._programs["sending"], self._programs["receiving"]
        assert isinstance(sending, Sending)
        assert isinstance(receiving, Receiving)
        variant = _variant_of(self.plan.seed)
        repeated = 0 if variant.has_only_pauses else PERMITS_MAX * self.kernel.seen["signal passed on"]
        for name in {Variant.PARTITIONS: ["zero", "unowned"], Variant.UPGRADE: ["unowned"]}.get(variant, INITIAL):
            found = receiving.received[name] + self._free(name, INITIAL[name]) - INITIAL[name]
            assert found >= sending.sent[name], f"a signal of {name!r} was lost"
            assert found <= sending.perhaps_sent[name] + repeated, f"a signal of {name!r} came twice"


class OldGroupSimulation(SignalsSimulation):
    """The group passes no signal on, as the embedded one does not."""

    settings = Limits(machine_version=PERMITS_SINCE - 1).to_settings()


class UpgradeSimulation(SignalsSimulation, RollingUpgradeSimulation):
    """The group learns to pass signals on while processes wait for them."""

    settings = OldGroupSimulation.settings


def _variant_of(seed: int) -> Variant:
    return Variant(seed % len(Variant))


def _plan_of(seed: int) -> Plan:
    rng = random.Random(f"{seed}/signals")
    kinds = ["pause receiver"] * 4
    if not _variant_of(seed).has_only_pauses:
        kinds += ["cut", "mend", "lid", "kill client", *rng.sample([*injectors.OUTAGES], 2)]
    faults = tuple(
        Fault(f"m{number}", rng.randrange(FIRST_FAULT_US, FAULTS_US), kind, rng.getrandbits(32))
        for number, kind in enumerate(kinds)
    )
    receivers = [Part(f"c{number}", ("receiving", "holding"), 0.2) for number in (2, 3)]
    return user_programs.plan_of(seed)._replace(
        replicas=3,
        faults_us=FAULTS_US,
        delay_us=(100, 3_000),
        snapshot_every=50,
        clients=(Part("c1", ("sending",), 0.3), *receivers),
        faults=faults,
        moments=tuple(sorted(fault.at_us for fault in faults)),
    )


def simulation_of(seed: int, story: Callable[[str], None] | None = None) -> SignalsSimulation:
    """Return the simulation of a seed."""
    classes = {Variant.OLD_GROUP: OldGroupSimulation, Variant.UPGRADE: UpgradeSimulation}
    return classes.get(_variant_of(seed), SignalsSimulation)(_plan_of(seed), story)
