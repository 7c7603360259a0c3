# SPDX-License-Identifier: Apache-2.0
"""Lifetime workload: objects that are created and removed.

It has private objects passed between processes, automatic ones that end with their namespace, and many
attachments.
"""

import random
from collections.abc import Iterable

from dthreading._client.session import calls
from dthreading.wire.messages import Lifetime
from tests.faults.sim.clients.client import Ask, SimulatedClient, Sleep, Thread
from tests.faults.sim.workloads.base import Scene, Workload, lives

NAMESPACES = 5
"""Few enough that clients share namespaces, and enough that one is sometimes empty for a lease."""


class PrivateLocks(Workload):
    """Private locks. The creator passes a lock's name to others, as a pickle would, and drops it at any time."""

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self._made = 0
        self._known: list[str] = []

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._user(client, rng, think_s)
        yield self._user(client, rng, think_s)

    def _user(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            creates = not self._known or rng.random() < 0.3
            if creates:
                self._made += 1
                name = f"private {self.name} {self._made}"
            else:
                name = rng.choice(self._known[-4:])
            lock = calls.Target("simulated", name, "Lock", (), int(Lifetime.PRIVATE), create=creates)
            seen = yield Ask(lock, "locked", (), calls.READ)
            if seen.how != "ok":
                assert seen.how == "interrupted" or (seen.value == "gone" and not creates), seen
                self.scene.saw("private: gone before it was used", int(seen.value == "gone"))
                self._let_go(client, lock)
                continue
            if creates:
                self._known.append(name)
            for _ in range(rng.choice((1, 2))):
                patience = rng.choice((None, 0.2))
                outcome = yield Ask(lock, "acquire", (True, number), calls.ACQUIRE, patience)
                if outcome.how == "error":
                    assert outcome.value == "gone", outcome
                    self.scene.saw("private: gone with its last session")
                    break
                if outcome.how != "ok" or outcome.value is False:
                    continue
                yield Sleep(rng.choice((0.0, 0.05, 0.5)))
                if lives(client, outcome):
                    yield Ask(lock, "release", (outcome.value,), calls.RELEASE)
            self._let_go(client, lock)

    @staticmethod
    def _let_go(client: SimulatedClient, lock: calls.Target) -> None:
        """Detach from a lock, as when the last reference to its proxy is gone."""
        client.session.detach(lock)


class Automatic(Workload):
    """Unnamed events and semaphores, in the namespaces of several programs."""

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._user(client, rng, think_s)

    def _user(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            namespace = f"{self.name} {rng.randrange(NAMESPACES)}"
            lifetime = rng.choice((Lifetime.AUTOMATIC, Lifetime.AUTOMATIC, Lifetime.NAMED))
            event = calls.Target(namespace, "module.event", "Event", (), int(Lifetime.AUTOMATIC))
            permits = calls.Target(namespace, "module.permits", "Semaphore", (1,), int(lifetime))
            yield Ask(event, rng.choice(("set", "clear")), (), calls.CHANGE)
            yield Ask(event, "wait", (number,), calls.WAIT_EVENT, 0.1)
            yield Ask(permits, "acquire", (True, number), calls.ACQUIRE, 0.1)
            yield Ask(permits, "release", (rng.choice((1, 1, 2)),), calls.CHANGE)
            for proxy in (event, permits):
                if rng.random() < 0.7:
                    client.session.detach(proxy)


class MismatchedNames(Workload):
    """One name used for different kinds and arguments. A mismatch raises an error and affects no other client."""

    faces: tuple[tuple[str, tuple[int, ...]], ...] = (
        ("Lock", ()),
        ("Semaphore", (1,)),
        ("Semaphore", (2,)),
        ("Event", ()),
    )

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._user(client, rng, think_s)

    def _user(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        while self.scene.busy():
            yield self.scene.thinks(rng, 1.5 * think_s)
            kind, arguments = rng.choice(self.faces)
            lifetime = rng.choice((Lifetime.AUTOMATIC, Lifetime.PRIVATE))
            thing = calls.Target("simulated", f"misfit {self.name}", kind, arguments, int(lifetime))
            if kind == "Event":
                outcome = yield Ask(thing, rng.choice(("set", "clear")), (), calls.CHANGE)
            else:
                outcome = yield Ask(thing, "acquire", (False, number), calls.TRY_ACQUIRE)
                yield Sleep(rng.choice((0.0, 0.3, 1.0)))
                if outcome.how == "ok" and outcome.value is not False and lives(client, outcome):
                    given = (1, outcome.session.id) if kind == "Semaphore" else (outcome.value,)
                    yield Ask(thing, "release", given, calls.CHANGE if kind == "Semaphore" else calls.RELEASE)
            self.scene.saw("misfit: another has that name", int(outcome.value == "mismatch"))
            client.session.detach(thing)


class ShortLivedThreads(Workload):
    """Many short-lived threads with their own proxies, so that call slots are reused and handles grow."""

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._mother(client, rng, think_s)

    def _mother(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        while self.scene.busy():
            yield self.scene.thinks(rng, 3 * think_s)
            for _ in range(rng.choice((2, 5, 9))):
                client.spawn(self._child(client, rng.choice((0.0, 0.05))))
            self.scene.saw("crowd: threads were started")

    def _child(self, client: SimulatedClient, holds_s: float) -> Thread:
        number = self.scene.thread_number()
        lock = calls.Target("simulated", f"crowd {self.name}", "Lock", (), int(Lifetime.NAMED))
        outcome = yield Ask(lock, "acquire", (True, number), calls.ACQUIRE, 0.5)
        if outcome.how == "ok" and outcome.value is not False:
            yield Sleep(holds_s)
            if lives(client, outcome):
                yield Ask(lock, "release", (outcome.value,), calls.RELEASE)
        client.session.detach(lock)
