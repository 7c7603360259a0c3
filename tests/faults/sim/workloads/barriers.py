# SPDX-License-Identifier: Apache-2.0
"""Barriers among threads of all clients: they fill, break, are reset and aborted, and run actions."""

import random
from collections.abc import Iterable

from dthreading._client.session import calls
from dthreading._client.session.calls import CHANGE_IN_ORDER
from tests.faults.sim.clients.client import Ask, SimulatedClient, Sleep, Thread
from tests.faults.sim.workloads.base import Scene, Workload, lives, repeat_until_done, target


class BarrierUse(Workload):
    """Uses a barrier. Every client finally aborts it, so that no thread is left waiting."""

    parties = 3

    def __init__(self, name: str, scene: Scene) -> None:
        super().__init__(name, scene)
        self.indices = [0] * self.parties
        self.acting: tuple[SimulatedClient, object] | None = None

    def threads(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Iterable[Thread]:
        for _ in range(2):
            yield self._party(client, rng, think_s)
        yield self._closer(client)

    def gone(self, client: SimulatedClient) -> None:
        if self.acting is not None and self.acting[0] is client:
            self.acting = None

    def _party(self, client: SimulatedClient, rng: random.Random, think_s: float) -> Thread:
        number = self.scene.thread_number()
        barrier = target("Barrier", f"barrier {self.name}", self.parties)
        outcome = None
        while self.scene.busy():
            if outcome is None or outcome.how != "lost" or rng.random() < 0.3:  # otherwise it retries immediately
                yield self.scene.thinks(rng, think_s / 2)
            has_action = rng.random() < 0.3
            patience = rng.choice((None, None, 3.0, 0.5, 0.1))
            outcome = yield Ask(barrier, "wait", (has_action, number), calls.WAIT_BARRIER, patience)
            if outcome.how == "ok":
                index, runs = outcome.value
                assert has_action or not runs
                self.indices[index] += 1
                if runs:
                    yield from self._act(client, barrier, outcome, rng)
                self.scene.saw("barrier: all came", int(index == self.parties - 1))
            elif (
                outcome.how != "interrupted"
                and self.scene.busy()
                and rng.random() < (0.3 if outcome.how == "lost" else 0.7)
            ):
                assert outcome.how == "lost" or outcome.value == "broken", outcome
                self.scene.saw("barrier: lost a session that waited", int(outcome.how == "lost"))
                yield Ask(barrier, "reset", (), CHANGE_IN_ORDER, None)
            elif rng.random() < 0.1:
                yield Ask(barrier, "abort", (), CHANGE_IN_ORDER, None)
            elif rng.random() < 0.2:
                yield Ask(barrier, "state", (), calls.READ)
        yield from repeat_until_done(Ask(barrier, "abort", (), CHANGE_IN_ORDER))

    def _closer(self, client: SimulatedClient) -> Thread:
        """Abort the barrier at the end, or the only two parties of a small simulation would wait for a third."""
        barrier = target("Barrier", f"barrier {self.name}", self.parties)
        while self.scene.busy():
            yield Sleep(1.0)
        yield from repeat_until_done(Ask(barrier, "abort", (), CHANGE_IN_ORDER))

    def _act(self, client: SimulatedClient, barrier: calls.Target, outcome: object, rng: random.Random) -> Thread:
        """Run the barrier's action, and check that no other party with a live session is running it."""
        me = (client, object())
        self.acting = me
        self.scene.saw("barrier: a party runs the action")
        yield Sleep(rng.choice((0.0, 0.05, 0.4, 1.5)))
        well = rng.random() < 0.8
        if lives(client, outcome):  # type: ignore[arg-type]
            assert self.acting is me, "two actions ran at the same time"
            done = yield Ask(barrier, "action_done", (well,), calls.END_ACTION)
            self.scene.saw("barrier: an action failed", int(done.how == "ok" and not well))


class BarrierOfTwo(BarrierUse):
    """A barrier of two parties."""

    parties = 2


class BarrierOfOne(BarrierUse):
    """A barrier of one party, at which a thread waits only for another's action to end."""

    parties = 1
