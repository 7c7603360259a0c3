# SPDX-License-Identifier: Apache-2.0
"""Scenario in which programs read many keys at once, as the cache of Django does, while others write and remove them.

The reference model checks the reads that go through the log. Most do not, so this file checks every result against the
model's history: each key has a value that it had during the call.
"""

import random
from bisect import bisect_right
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final
from unittest import mock

from dthreading._client.containers.cache_dict import ManyKeys
from dthreading.wire.kinds.containers import unpack_strings
from replicas.objects.containers import container
from tests.faults.sim.checkers.models import containers as container_models
from tests.faults.sim.clients.programs import LOSSES, Program
from tests.faults.sim.scenarios import user_programs
from tests.internals import implementation_of

if TYPE_CHECKING:
    from tests.faults.sim.checkers.call_outcomes import CallChecker
    from tests.faults.sim.clients.processes import Process
    from tests.faults.sim.group.plan import Plan
    from tests.faults.sim.workloads.base import Scene

__all__ = ["ManyKeysSimulation", "plan_of"]

USE: Final = "caching"
NAME: Final = "cache"
KEYS: Final = tuple("abcdefgh")
VALUE_BYTES: Final = (8, 40)
PAGE_BYTES: Final = 100
"""So small that a read of all keys takes several calls."""


def plan_of(seed: int) -> Plan:
    """Return the plan of a seed: that of user programs, with the program below."""
    plan = user_programs.plan_of(seed)
    return plan._replace(clients=tuple(part._replace(uses=(USE,), think_s=0.2) for part in plan.clients))


class Caching(Program):
    """`get_many` returns no value that is older than a write or a read that had ended before it began."""

    def __init__(self, scene: Scene, told: CallChecker) -> None:
        super().__init__(scene)
        self._told = told
        self._tokens = count()

    def begin(self, process: Process, rng: random.Random) -> Callable[[], None]:
        return partial(self._turn, process, rng, ManyKeys(name=NAME))

    def _turn(self, process: Process, rng: random.Random, cache: ManyKeys) -> None:
        way = rng.random()
        with suppress(*LOSSES):
            if way < 0.6:
                self._read(process, cache, rng.sample(KEYS, rng.randint(1, len(KEYS))))
                return
            keys = rng.sample(KEYS, rng.randint(1, 4))
            if way < 0.8:
                cache.set_many({key: self._new_value(rng) for key in keys}, None, lambda write, _: write())
            elif way < 0.9:  # one key, since several with a time to live are awaited outside the simulated time
                cache.set_many({keys[0]: self._new_value(rng)}, 0.3, lambda write, _: write())
            else:
                cache.delete_many(keys)
            self._note_write(process)

    def _new_value(self, rng: random.Random) -> bytes:
        return str(next(self._tokens)).encode().ljust(rng.choice(VALUE_BYTES))

    def _note_write(self, process: Process) -> None:
        """Record that later reads must see the write that this thread has just made."""
        call = process.thread().asked[-1]
        assert call.session is not None
        assert call.call_slot is not None
        self._note_seen(self._told.calls[call.session.id, call.call_slot.index, call.number].slot)

    def _note_seen(self, slot: int) -> None:
        self._told.told_slot = max(self._told.told_slot, slot)

    def _read(self, process: Process, cache: ManyKeys, keys: list[str]) -> None:
        since = self._told.told_slot
        found = cache.get_many(keys)
        assert set(found) <= set(keys), f"{found} for {keys}"
        history = self._contents_since(since, cache)
        for key in keys:
            slots = [slot for slot, content in history.items() if content.get(key) == found.get(key)]
            assert slots, f"{key!r} was read as {found.get(key)!r}, which it has not been since slot {since}"
            self._note_seen(slots[0])
        if sum(map(len, found.values())) > PAGE_BYTES:
            process.saw("many keys: the values came in pages")
        if 0 < len(found) < len(keys):
            process.saw("many keys: some were missing")

    def _contents_since(self, since: int, cache: ManyKeys) -> dict[int, dict[str, bytes]]:
        """Return what the model had at that slot and after it, by the slot of each change."""
        slots, views = self._told.views["simulated", NAME]
        first = max(0, bisect_right(slots, since) - 1)
        return {slot: _content(view, cache) for slot, view in zip(slots[first:], views[first:], strict=True)}


def _content(view: tuple[Any, ...], cache: ManyKeys) -> dict[str, bytes]:
    """Decode a view of the model, which is empty while the Dict does not exist."""
    if not view:
        return {}
    _size, (_version, _numbers, batch, _order) = view
    strings = unpack_strings(batch, len(batch))
    pairs = zip(strings[::2], strings[1::2], strict=True)
    return {implementation_of(cache).decode_key(key): implementation_of(cache).decode(value) for key, value in pairs}


class ManyKeysSimulation(user_programs.ProgramsSimulation):
    """A simulation of programs that share a cache."""

    def __init__(self, plan: Plan, story: Callable[[str], None] | None = None) -> None:
        super().__init__(plan, story)
        self._programs[USE] = Caching(self.scene, self.watch.told)

    def run(self) -> None:
        with (
            mock.patch.object(container, "VALUES_BYTES_MAX", PAGE_BYTES),
            mock.patch.object(container_models, "VALUES_BYTES_MAX", PAGE_BYTES),
        ):
            super().run()
