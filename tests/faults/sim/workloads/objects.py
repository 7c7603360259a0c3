# SPDX-License-Identifier: Apache-2.0
"""Objects of users' classes: a depot whose users wait for each other, and a crew whose class changes meanwhile."""

import random
from collections.abc import Generator, Iterable
from typing import Any

from dthreading._client.session import calls
from tests.faults.sim.classes import CREWS, DATA, DEPOT, SIGHT, TILLS, Version, made_of
from tests.faults.sim.clients.client import Ask, Outcome, SimulatedClient, Thread
from tests.faults.sim.workloads.base import Scene, Workload, target


class Shared(Workload):
    """Uses an object of a user class. Programs of an older version restart with the new one when they learn of it."""

    versions: tuple[Version, ...]
    made_with: tuple[Any, ...]
    restarts = 0.0
    """The chance that a program restarts with the next version after a call that has succeeded."""

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        for _ in range(2):
            yield self._user(client, rng, think_s)

    def _user(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        version = 0
        while self.scene.busy():
            shared = target("Object", f"shared {self.name}", *made_of(self.versions[version], *self.made_with))
            while self.scene.busy():
                yield self.scene.thinks(rng, think_s)
                outcome = yield from self._use(shared, rng)
                if outcome.value == "class_mismatch" or (self.restarts and rng.random() < self.restarts):
                    break
                self.scene.tell_another(rng, client, shared, "look", asks=SIGHT)
            client.session.detach(shared)
            version = (version + 1) % len(self.versions)

    def _use(self, shared: calls.Target, rng: random.Random) -> Generator[Ask, Outcome, Outcome]:
        if rng.random() < 0.15:
            return (yield Ask(shared, "look", SIGHT, calls.READ))
        if rng.random() < 0.01:
            return (yield Ask(shared, "reset", (), calls.CALL))
        name, values, policy = self._drawn(rng)
        patience = rng.choice((0.05, 0.5, 3.0)) if policy.parks else None
        return (yield Ask(shared, "call", (name, DATA.dumps(values)), policy, patience))

    def _drawn(self, rng: random.Random) -> tuple[str, list[Any], calls.CallPolicy]:
        """Draw a call: its method, its arguments, and whether it may wait."""
        raise NotImplementedError


class DepotUse(Shared):
    """Checks that stored items are delivered once and in order."""

    versions = (DEPOT,)
    made_with = (2,)

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self._items = 0

    def _drawn(self, rng: random.Random) -> tuple[str, list[Any], calls.CallPolicy]:
        self._items += 1
        drawn = rng.random()
        if drawn < 0.02:
            return "crash", [], calls.CALL
        if drawn < 0.1:
            return "spoil", [self._items], calls.CALL
        return ("put", [self._items], calls.CALL_GUARDED) if drawn < 0.55 else ("take", [], calls.CALL_GUARDED)


class TillUse(Shared):
    """Sells and refunds with the version of the class that the program has attached with."""

    versions = TILLS
    made_with = ()
    restarts = 0.15

    def _use(self, shared: calls.Target, rng: random.Random) -> Generator[Ask, Outcome, Outcome]:
        version = _till_of(shared)
        if rng.random() < 0.4:
            return (yield Ask(shared, "call", (f"{version.prefix}refund", DATA.dumps([])), calls.CALL_GUARDED, 1.0))
        values = [rng.randrange(1, 1000), *(version.cls.sell.__defaults__ or ())]
        return (yield Ask(shared, "call", (f"{version.prefix}sell", DATA.dumps(values)), calls.CALL))


class SeveralTills(TillUse):
    """Also resets that till. Other tills keep the state of the first version, or are only waited at."""

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self._resets = scene.kernel.rng("resets").choice((0.003, 0.03))
        """The chance of a reset. One under a failed upgrade usually prevents the return to the earlier version."""

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield from super().threads(client, rng, think_s)
        yield self._visitor(client, rng, think_s)

    def _use(self, shared: calls.Target, rng: random.Random) -> Generator[Ask, Outcome, Outcome]:
        if rng.random() >= self._resets:
            return (yield from super()._use(shared, rng))
        version = _till_of(shared)
        operation, arguments = ("reset_as", (version.number,)) if version.serves else ("reset", ())
        return (yield Ask(shared, operation, arguments, calls.CALL))

    def _visitor(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            version = rng.choice(TILLS)
            till = target("Object", f"till {self.scene.thread_number()}", *made_of(version))
            if version is TILLS[0]:
                outcome = yield Ask(till, "call", ("sell", DATA.dumps([1])), calls.CALL)
                self.scene.saw("tills: one was left with the first version", outcome.how == "ok")
            else:
                yield Ask(till, "call", (f"{version.prefix}refund", DATA.dumps([])), calls.CALL_GUARDED, 1.0)
            client.session.detach(till)


def _till_of(shared: calls.Target) -> Version:
    """Return the version with which a program has attached."""
    (version,) = (version for version in TILLS if made_of(version) == shared.arguments)
    return version


class CrewUse(Shared):
    """Uses a gate and leases, some of which outlive their holders."""

    versions = CREWS
    made_with = (2, 1.5)

    def _drawn(self, rng: random.Random) -> tuple[str, list[Any], calls.CallPolicy]:
        return rng.choice(("meet", "lease", "lease")), [], calls.CALL_GUARDED
