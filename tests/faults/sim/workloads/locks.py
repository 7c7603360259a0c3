# SPDX-License-Identifier: Apache-2.0
"""Lock workload: threads repeatedly acquire a Lock that guards a resource, and a stale release has no effect."""

import random
from collections.abc import Iterable

from dthreading._client.session import calls
from tests.faults.sim.clients.client import Ask, SimulatedClient, Sleep, Thread
from tests.faults.sim.workloads.base import Inside, Resource, Scene, Workload, lives, target


class LockUse(Workload):
    """Checks mutual exclusion under leases, and that fences are unique."""

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self.inside = Inside(f"lock {name}")
        self.resource = Resource(f"lock {name}", scene)

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._user(client, rng, think_s)

    def _user(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        lock = target("Lock", f"lock {self.name}")
        me = object()
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            policy, blocking = calls.ACQUIRE, True
            timeout = rng.choice((None, None, 0.01, 0.2))
            if rng.random() < 0.15:
                policy, blocking, timeout = calls.TRY_ACQUIRE, False, None
            outcome = yield Ask(lock, "acquire", (blocking, number), policy, timeout)
            if outcome.how != "ok" or outcome.value is False:
                assert outcome.how in {"ok", "interrupted"}, outcome
                continue
            fence = outcome.value
            self.scene.tell_another(rng, client, lock, "locked", "holder")
            self.resource.granted(fence)
            self.inside.enter(me, client, outcome)
            read = self.resource.read(fence)
            yield Sleep(rng.choice((0.0, 0.002, 0.05, 0.3, 0.3, 3.0 * (rng.random() < 0.4))))
            # The lease is not checked before the write, as if the process had been paused right here.
            self.resource.write(fence, read)
            self.inside.leave(me)
            if lives(client, outcome):
                released = yield Ask(lock, "release", (fence,), calls.RELEASE)
                assert released.how in {"ok", "lost", "interrupted"} or released.value == "lock_lost", released
                self.scene.tell_another(rng, client, lock, "locked", "holder")
                continue
            self.scene.saw("lock: lost while it was held")
            if rng.random() < 0.5:
                # A proxy would not send this. Even so, the group must not release another client's hold.
                stale = yield Ask(lock, "release", (fence,), calls.RELEASE)
                self.scene.saw("lock: a stale release was refused", int(stale.value == "lock_lost"))


class NestedUse(Workload):
    """Acquires an RLock recursively, and releases and restores its full depth as a standard Condition does."""

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self.inside = Inside(f"rlock {name}")

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._user(client, rng, think_s)

    def _user(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        lock = target("RLock", f"rlock {self.name}")
        me = object()
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            blocking = rng.random() < 0.8
            policy = calls.ACQUIRE if blocking else calls.TRY_ACQUIRE
            timeout = rng.choice((None, 0.1)) if blocking else None
            acquire = Ask(lock, "acquire", (blocking, number), policy, timeout)
            outcome = yield acquire
            if outcome.how != "ok" or outcome.value is False:
                continue
            self.scene.tell_another(rng, client, lock, "holder")
            depth = 1
            nested = acquire._replace(policy=calls.REENTER if blocking else calls.TRY_REENTER)
            for _ in range(rng.choice((0, 0, 1, 2))):
                if not lives(client, outcome):
                    break
                client.interrupt_answers += rng.random() < 0.05
                deeper = yield nested
                if deeper.how != "ok" or deeper.value is False:
                    self.scene.saw("rlock: lost on the way deeper", int(deeper.how == "lost"))
                    break
                assert deeper.session is outcome.session, "a lost RLock was reacquired inside its outer block"
                depth, outcome = depth + 1, deeper
                assert deeper.value[1] == depth, f"{depth} deep, and the answer is {deeper.value}"
            self.inside.enter(me, client, outcome)
            yield Sleep(rng.choice((0.0, 0.01, 0.1)))
            self.inside.leave(me)
            fence = outcome.value[0]
            if rng.random() < 0.3 and lives(client, outcome):
                saved = yield Ask(lock, "release_save", (number, fence), calls.RELEASE)
                if saved.how == "ok":
                    assert saved.value == (depth, fence), saved
                    yield Sleep(rng.choice((0.0, 0.05)))
                    outcome = yield Ask(lock, "acquire_restore", (number, depth), calls.RESTORE)
                    if outcome.how != "ok":
                        continue
                    self.scene.saw("rlock: restored", int(depth > 1))
                    fence = outcome.value
                    self.inside.enter(me, client, outcome)
                    yield Sleep(0.01)
                    self.inside.leave(me)
                # An interrupted release may or may not have happened. Releasing a free lock only raises an error.
            while depth and lives(client, outcome):
                left = yield Ask(lock, "release", (fence, number), calls.RELEASE)
                if left.how not in {"ok", "interrupted"}:
                    break
                depth -= 1
                assert left.how == "interrupted" or left.value == depth, (left, depth)
