# SPDX-License-Identifier: Apache-2.0
"""Semaphore workloads: a BoundedSemaphore(2) never has three holders, and a counter whose permits are consumed."""

import random
from collections.abc import Iterable

from dthreading._client.session import calls
from tests.faults.sim.clients.client import Ask, SimulatedClient, Sleep, Thread
from tests.faults.sim.workloads.base import Inside, Scene, Workload, repeat_until_done, target

LIMIT = 2
MANY = 1_000_000
"""More permits than there can be waiters, so that all are released at the end."""


class SemaphoreUse(Workload):
    """Checks that a semaphore never has more holders than permits."""

    kind = "BoundedSemaphore"

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self.inside = Inside(f"{self.kind} {name}", LIMIT)

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        for _ in range(2):
            yield self._user(client, rng, think_s)

    def _user(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        semaphore = target(self.kind, f"{self.kind} {self.name}", LIMIT)
        me = object()
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            way = rng.random()
            if way < 0.1:
                seen = yield Ask(semaphore, "value", (), calls.READ)
                assert seen.how != "ok" or 0 <= seen.value <= LIMIT, seen
            waits = way < 0.8
            policy = calls.ACQUIRE if waits else calls.TRY_ACQUIRE
            timeout = rng.choice((None, None, 0.05)) if waits else None
            outcome = yield Ask(semaphore, "acquire", (waits, number), policy, timeout)
            if outcome.how != "ok" or outcome.value is not True:
                continue
            self.inside.enter(me, client, outcome)
            self.scene.tell_another(rng, client, semaphore, "value")
            yield Sleep(rng.choice((0.0, 0.02, 0.3, 0.8)))
            self.inside.leave(me)
            given = yield Ask(semaphore, "release", (1, outcome.session.id), calls.RELEASE_PERMITS)
            self.scene.saw("semaphore: a permit of a lost session was refused", int(given.value == "lock_lost"))


class PermitUse(SemaphoreUse):
    """The same for an unbounded Semaphore. With balanced releases, it neither leaks nor gains a permit."""

    kind = "Semaphore"


class Tickets(Workload):
    """Some threads release permits in batches, and others consume them. A dead process's permits do not return."""

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self.made = self.perhaps_made = self.used = 0

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._maker(client, rng, think_s)
        for _ in range(2):
            yield self._user(client, rng, think_s)

    def _maker(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        tickets = target("Semaphore", f"tickets {self.name}", 0)
        while self.scene.busy():
            yield self.scene.thinks(rng, 1.5 * think_s)
            n = rng.choice((1, 2, 2, 3, 5))
            self.perhaps_made += n
            made = yield Ask(tickets, "release", (n,), calls.CHANGE)
            self.made += n * (made.how == "ok")
            self.scene.tell_another(rng, client, tickets, "value")
        self.perhaps_made = self.made = MANY
        yield from repeat_until_done(Ask(tickets, "release", (MANY,), calls.CHANGE))

    def _user(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        tickets = target("Semaphore", f"tickets {self.name}", 0)
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            patience = rng.choice((None, 4.0, 0.5))
            got = yield Ask(tickets, "acquire", (True, number), calls.ACQUIRE, patience)
            self.used += got.how == "ok" and got.value is True
            # A consumer's death returns its permits only until the first extra permit has been released.
            assert self.used <= self.perhaps_made, f"{self.used} tickets were used of {self.perhaps_made}"


class ExcessReleases(Workload):
    """Threads acquire and release any number of permits at random.

    A bounded semaphore refuses an excess release, which changes nothing.
    """

    kinds = (("BoundedSemaphore", 3), ("BoundedSemaphore", 1), ("Semaphore", 1), ("Semaphore", 3))

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        for _ in range(2):
            yield self._user(client, rng, think_s)

    def _user(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        semaphores = [target(kind, f"{kind} {n} {self.name}", n) for kind, n in self.kinds]
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            semaphore = rng.choice(semaphores)
            way = rng.random()
            if way < 0.5:
                patience = rng.choice((0.05, 1.0, 4.0))
                taken = yield Ask(semaphore, "acquire", (True, number), calls.ACQUIRE, patience)
                assert taken.how in {"ok", "interrupted"}, taken
            elif way < 0.6:
                yield Ask(semaphore, "acquire", (False, number), calls.TRY_ACQUIRE)
            else:
                given = yield Ask(semaphore, "release", (rng.choice((1, 1, 1, 2, 3, 4)),), calls.RELEASE_PERMITS)
                refused = given.how == "error" and given.value == "value"
                assert not refused or semaphore.kind == "BoundedSemaphore", given
                self.scene.saw("semaphore: more than there were was refused", int(refused))
            if rng.random() < 0.15:
                client.session.detach(semaphore)
