# SPDX-License-Identifier: Apache-2.0
"""The programs of the scenario `large` that change containers."""

import random
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import dthreading
import dthreading.asyncio
from dthreading import Transaction, queue
from dthreading.errors import Conflict, LimitExceeded
from tests.faults.sim.checkers.invariants.writes import INITIAL, Writes, is_small, token_of, value_of
from tests.faults.sim.scenarios.interrupted_programs import InterruptedProgram

if TYPE_CHECKING:
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.workloads.base import Scene

__all__ = ["KEYS", "Splicing", "Storing", "Updating"]

KEYS: Final = 6
"""How many keys an update has."""
RUN: Final = 3
"""How many elements each write adds to a List."""


def _filled(token: int, first_key: int = 0) -> dict[int, bytes]:
    return dict.fromkeys(range(first_key, first_key + KEYS), value_of(token))


def _perhaps_put(rng: random.Random, t: Transaction) -> None:
    """A transaction that is sent to a queue is not deferred there, so it meets the busy container itself."""
    if rng.random() < 0.5:
        t.put(queue.Queue(name="notes"), 0)


class Updating(InterruptedProgram):
    """Each write gives all keys of a Dict the same value, so no read and no expectation may meet two."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._writes = Writes()

    def act(self, process: Process, rng: random.Random) -> None:
        shared = self.proxy(process, dthreading.Dict, _filled(INITIAL), name="shared")
        other = self.proxy(process, dthreading.Dict, _filled(INITIAL), name="other")
        way = rng.random()
        if way < 0.35:
            self._update(rng, shared)
        elif way < 0.42:
            with suppress(LimitExceeded):
                other.update(_filled(INITIAL, first_key=rng.choice((0, 0, KEYS))))
        elif way < 0.45:
            other.clear()
        elif way < 0.6:
            self._commit(rng, shared, other)
        elif way < 0.7:
            self._expect_two_writes(rng, shared, other)
        elif way < 0.8:
            since = self._writes.now()
            self._writes.check_current(self._writes.saw(shared[rng.randrange(KEYS)]), since)
        else:
            self._copy(shared)

    def _update(self, rng: random.Random, shared: Any) -> None:
        """An update is answered before it is complete, and a transaction must see it in full all the same."""
        with self._writes.writing() as token:
            shared.update(_filled(token))
        if token in self._writes.acknowledged and is_small(token):  # a large value cannot be expected
            try:
                with Transaction() as t:
                    _perhaps_put(rng, t)
                    t.expect(shared, KEYS - 1, value_of(token))
            except Conflict:
                assert self._writes.has_rival(token), f"{token} was written last, and is not there"

    def _commit(self, rng: random.Random, shared: Any, other: Any) -> None:
        with self._writes.writing() as token, Transaction() as t:
            t.set(other, 0, value_of(token))
            _perhaps_put(rng, t)
            for key in range(KEYS):
                t.set(shared, key, value_of(token))

    def _expect_two_writes(self, rng: random.Random, shared: Any, other: Any) -> None:
        new, old = max(self._writes.began), max(self._writes.acknowledged)
        with suppress(Conflict):
            with Transaction() as t:
                _perhaps_put(rng, t)
                t.discard(other, "nothing")
                t.expect(shared, 0, value_of(new))
                t.expect(shared, KEYS - 1, value_of(old))
            assert new == old, f"a transaction has seen half of the update from {old} to {new}"

    def _copy(self, shared: Any) -> None:
        since = self._writes.now()
        found = shared.copy()
        assert [*found] == [*range(KEYS)], f"keys are missing or out of order: {[*found]}"
        tokens = {self._writes.saw(value) for value in found.values()}
        assert len(tokens) == 1, f"half an update: {tokens}"
        self._writes.check_current(tokens.pop(), since)


class Splicing(InterruptedProgram):
    """A List consists of whole *runs*, each from one write. A run is there once, and never comes back."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._writes = Writes()
        self._first_seen: dict[int, int] = {}
        self._first_missed: dict[int, int] = {}
        """For each run that was seen and then missed, the moment at which that read ended."""

    def act(self, process: Process, rng: random.Random) -> None:
        runs = self.proxy(process, dthreading.List, name="runs")
        way = rng.random()
        if way < 0.35:
            self._add_run(rng, runs)
        elif way < 0.5:
            del runs[rng.choice((slice(RUN), slice(2 * RUN, None), slice(-RUN, None)))]
        elif way < 0.53:
            runs.clear()
        elif way < 0.63:
            runs.sort(key=lambda element: element[0][::-1])  # it is stable, so runs stay whole
        elif way < 0.67:
            assert len(runs) % RUN == 0, "half a change"
        elif way < 0.72:
            assert [index for _, index in runs[RUN : 2 * RUN]] in ([], [*range(RUN)]), "half a change"
        else:
            self._copy(runs)

    def _add_run(self, rng: random.Random, runs: Any) -> None:
        way = rng.random()
        with self._writes.writing() as token:
            run = [[value_of(token), index] for index in range(RUN)]
            if way < 0.4:
                runs.extend(run)
            elif way < 0.8:
                runs[RUN : rng.randint(1, 3) * RUN] = run
            else:
                with Transaction() as t:
                    for element in run:
                        t.append(runs, element)

    def _copy(self, runs: Any) -> None:
        since = self._writes.now()
        found = [(self._writes.saw(value), index) for value, index in runs.copy()]
        now = self._writes.now()
        tokens = [token for token, _ in found[::RUN]]
        assert found == [(token, index) for token in tokens for index in range(RUN)], f"half a change: {found}"
        assert len({*tokens}) == len(tokens), f"a run is there twice: {found}"
        assert all(self._first_missed.get(token, now) > since for token in tokens), f"a run has come back: {tokens}"
        for token, seen_at in self._first_seen.items():
            if seen_at < since and token not in tokens:
                self._first_missed.setdefault(token, now)
        for token in tokens:
            self._first_seen.setdefault(token, now)


class Storing(InterruptedProgram):
    """Large values are whole and are popped once, and no `change` of one is lost. Other entries expire meanwhile."""

    loop_share = 0.4

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene)
        self._writes = Writes()
        self._popped: set[int] = set()
        self._counts = {INITIAL}

    def act(self, process: Process, rng: random.Random) -> None:
        values = self.proxy(process, dthreading.Dict, name="values")
        way, key = rng.random(), rng.randrange(2)
        if way < 0.25:
            with self._writes.writing() as token:
                values[key] = value_of(token)
        elif way < 0.4:
            self._note_pop(values.pop(key, None))
        elif way < 0.6:
            known = max(self._counts)
            self._note_count(values.change("count", _successor, value_of(INITIAL)), known)
        elif way < 0.75:
            for timed_key in range(10, 14):
                values.add(timed_key, value_of(INITIAL), 0.1)
        elif way < 0.85:
            values.update(dict.fromkeys(range(12, 16), value_of(INITIAL)))
        elif way < 0.9:
            with suppress(TimeoutError):
                self._writes.saw(values.wait_for(key, lambda _: True, 0.2))
        else:
            for value in values.copy().values():
                token_of(value)

    async def act_in_task(self, process: Process, rng: random.Random) -> None:
        values = self.proxy(process, dthreading.asyncio.Dict, name="values")
        way, key = rng.random(), rng.randrange(2)
        if way < 0.4:
            with self._writes.writing() as token:
                await values.set(key, value_of(token))
        elif way < 0.7:
            self._note_pop(await values.pop(key, None))
        else:
            known = max(self._counts)
            self._note_count(await values.change("count", _successor, value_of(INITIAL)), known)

    def _note_pop(self, value: bytes | None) -> None:
        if value is not None:
            token = self._writes.saw(value)
            assert token not in self._popped, f"{token} was popped twice"
            self._popped.add(token)

    def _note_count(self, value: bytes, known: int) -> None:
        number = token_of(value)
        assert number > known, f"a change has made {number} after {known}"
        assert number not in self._counts, f"two changes have made {number}"
        self._counts.add(number)


def _successor(value: bytes) -> bytes:
    return value_of(token_of(value) + 1)
