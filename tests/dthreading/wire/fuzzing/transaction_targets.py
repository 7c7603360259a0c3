# SPDX-License-Identifier: Apache-2.0
"""Fuzzes transactions. Random bytes would fail the first check, so this builds valid ones and mutates their steps.

No transaction may break the quotas' check or an object, or change anything unless it is accepted. One that the quotas
never refuse must store nothing. A replica that starts from a snapshot must reach the same state.
"""

import random
from collections import Counter
from typing import Any

from dthreading.errors import DThreadingError
from dthreading.wire.codec import pack
from dthreading.wire.kinds import containers as verbs
from dthreading.wire.messages import Call
from dthreading.wire.values import encode_item
from replicas.machine.core import Machine
from replicas.replica.clients.quotas import demand_of, used_objects
from tests.dthreading.wire.fuzzing import generators
from tests.replicas.machine.harness import Handle, bench_of
from tests.replicas.machine.random_log import check
from tests.replicas.objects.containers.test_entries import at

KINDS = ("Dict", "Set", "Value", "List", "Queue", "LifoQueue", "PriorityQueue")
TRANSACTIONS_PER_CASE = 20

OUTCOMES: Counter[str] = Counter()
"""How the transactions of this process have ended, for the report."""

Step = tuple[Any, ...]


class Case:
    """One session with an object of each kind, which is named after that kind."""

    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.bench = bench_of()
        self.client = self.bench.open()
        self.handles: dict[str, Handle] = {}
        for kind in KINDS:
            arguments = (rng.choice((0, 0, 4)), False) if kind.endswith("Queue") else ()
            self.handles[kind] = self.client.attach(kind, kind, *arguments)

    def valid_steps(self, kinds: list[str]) -> list[Step]:
        """Returns steps on these objects. It may take a job from the last, in order to finish it."""
        steps = [(index, *self._step(kind)) for index, kind in enumerate(kinds) for _ in range(self.rng.randint(1, 2))]
        last = self.handles[kinds[-1]]
        if kinds[-1].endswith("Queue") and last.qsize():
            block = self.bench.machine.applied
            last.get_many(False, 1, 1, block)
            steps.append((len(kinds) - 1, verbs.FINISH, block))
        return steps

    def _step(self, kind: str) -> Step:
        rng = self.rng
        key, value = encode_item(rng.randrange(3)), encode_item(rng.choice((1, -2, 0.5)))
        if kind == "List":
            return verbs.APPEND, value
        if kind.endswith("Queue"):
            return verbs.PUT, value, rng.randrange(3) if kind == "PriorityQueue" else None, rng.choice((0, 0, 5))
        stored = next((entry.value for entry in self.bench.object(kind).first_entries(1, (key,))), None)
        ttl_us = rng.choice((None, 5))
        writes = (verbs.SET, key, value, ttl_us), (verbs.SET, key, None, None), (verbs.INCREMENT, key, value, ttl_us)
        return rng.choice([(verbs.EXPECT, key, stored), *writes])

    def is_accepted(self, kinds: list[str], packed: bytes) -> bool:
        """Applies a transaction, and checks what it has changed."""
        machine = self.bench.machine
        handles = [self.handles[kind].number for kind in kinds]
        arguments = verbs.pack_step_numbers(handles), packed, b"", False, 0
        call = Call(self.client.id, 0, 0, self.rng.choice(handles), verbs.TRANSACT, arguments, False)
        demand = demand_of(call, used_objects(machine.sessions[call.session], call, {}))
        before, bytes_before = self._contents(kinds), machine.registry.usages["n"].bytes
        try:
            is_accepted = self.client.call(call.handle, verbs.TRANSACT, *arguments) is True
        except DThreadingError, TypeError, ValueError:
            is_accepted = False
        assert is_accepted or self._contents(kinds) == before, "a refused transaction has changed an object"
        if demand is None or "n" not in demand.stores_in:
            assert machine.registry.usages["n"].bytes <= bytes_before, "a transaction has escaped the quota"
        return is_accepted

    def _contents(self, kinds: list[str]) -> Any:
        return generators.sight([(obj.dump(), list(obj.dump_rows())) for obj in map(self.bench.object, kinds)])


def mutated(rng: random.Random, steps: list[Step]) -> bytes:
    """Packs the steps after changing one of them, most often in a single field that keeps its type."""
    position = rng.randrange(len(steps))
    step = list(steps[position])
    place = rng.randrange(len(step))
    match rng.randrange(8), step[place]:
        case 0, _:
            return generators.damaged(rng, pack(steps))
        case 1, _:
            return pack([*steps, step])
        case 2, _:
            step = list(generators.misfit(rng, tuple(step)))
        case 3, _:
            step[place] = generators.plain(rng)
        case _, bytes(data):
            step[place] = generators.damaged(rng, data)
        case _:
            step[place] = generators.integer(rng)
    return pack([*steps[:position], step, *steps[position + 1 :]])


def transactions(rng: random.Random) -> int:
    """Applies valid and mutated transactions while time passes, and returns their number."""
    case = Case(rng)
    machine = case.bench.machine
    for number in range(TRANSACTIONS_PER_CASE):
        if number == TRANSACTIONS_PER_CASE // 2:
            follower = Machine.restore([machine.dump()])
        kinds = rng.sample(KINDS, rng.randint(1, 3))
        steps = case.valid_steps(kinds)
        form, packed = ("mutated", mutated(rng, steps)) if rng.random() < 0.75 else ("valid", pack(steps))
        outcome = "accepted" if case.is_accepted(kinds, packed) else "refused"
        OUTCOMES[f"{form} transactions {outcome}"] += 1
        at(case.bench, number)
    check(machine)
    for entry in case.bench.log[follower.applied :]:
        follower.apply(entry)
    assert follower.dump() == machine.dump() == Machine.restore([machine.dump()]).dump()
    return TRANSACTIONS_PER_CASE


STATEFUL = {"transactions": transactions}
