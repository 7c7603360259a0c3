# SPDX-License-Identifier: Apache-2.0
"""Event workload: an Event is set and cleared repeatedly, and each set releases all current waiters."""

import random
from collections.abc import Iterable

from dthreading._client.session import calls
from tests.faults.sim.clients.client import Ask, SimulatedClient, Sleep, Thread
from tests.faults.sim.workloads.base import Workload, repeat_until_done, target


class EventUse(Workload):
    """Uses an Event. Every thread that clears it finally sets it, so that no thread is left waiting."""

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        yield self._signaller(client, rng, think_s)
        yield self._waiter(client, rng, think_s)

    def _signaller(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        event = target("Event", f"event {self.name}")
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            yield Ask(event, "set", (), calls.CHANGE)
            self.scene.tell_another(rng, client, event, "is_set")
            yield Sleep(rng.choice((0.0, 0.0, 0.1, 1.0)))
            yield Ask(event, "clear", (), calls.CHANGE)
            self.scene.tell_another(rng, client, event, "is_set")
        yield from repeat_until_done(Ask(event, "set", (), calls.CHANGE))

    def _waiter(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        event = target("Event", f"event {self.name}")
        while self.scene.busy():
            yield self.scene.thinks(rng, think_s)
            if rng.random() < 0.25:
                yield Ask(event, "is_set", (), calls.READ)
                continue
            patience = rng.choice((None, None, 0.3))
            outcome = yield Ask(event, "wait", (number,), calls.WAIT_EVENT, patience)
            assert outcome.how == "interrupted" or outcome.value is True or patience is not None, outcome
