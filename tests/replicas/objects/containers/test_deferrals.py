# SPDX-License-Identifier: Apache-2.0
"""Transactions beside large changes and turns: neither starves the other, in examples and in a seeded simulation."""

import random
from collections import Counter
from contextlib import suppress
from typing import Any, NamedTuple

import pytest

from dthreading.errors import ObjectGone
from dthreading.wire.codec import pack
from dthreading.wire.kinds.containers import APPEND, SET, WAIT_AT, pack_strings
from dthreading.wire.kinds.containers import pack_step_numbers as pack_numbers
from dthreading.wire.kinds.queue_items import item_ref_of
from dthreading.wire.versions import MACHINE_VERSION
from replicas.machine import alarms, log_commands
from replicas.machine.core import Machine
from replicas.migration.versions import FAIR_TRANSACTIONS_SINCE
from replicas.objects.containers import large_changes
from replicas.objects.containers.turns import TICK_MS
from tests.replicas.machine.harness import PARKED, Bench, Pending, bench_of
from tests.replicas.objects.containers.test_entries import at
from tests.scale import SCALE

KINDS = {"a": "Dict", "b": "Dict", "c": "List"}


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """A change of five entries is large, and a `Time` entry changes six."""
    monkeypatch.setattr(large_changes, "AT_ONCE", 4)
    monkeypatch.setattr(alarms, "WORK_AT_ONCE", 24)


def batch(pairs: int) -> bytes:
    return pack_strings([b"%d" % number for number in range(2 * pairs)])


class Program:
    """A session that has attached all containers."""

    def __init__(self, bench: Bench) -> None:
        self.client = bench.open()
        self.handles = {name: self.client.attach(kind, name).number for name, kind in KINDS.items()}

    def call(self, name: str, operation: str, *arguments: Any) -> Pending:
        self.client.call(self.handles[name], operation, *arguments)
        return Pending(self.client, self.client.last)

    def transact(self, names: str) -> Pending:
        steps = [
            (index, APPEND, b"x") if KINDS[name] == "List" else (index, SET, b"key", b"x", None)
            for index, name in enumerate(names)
        ]
        handles = pack_numbers([self.handles[name] for name in names])
        return self.call(names[0], "transact", handles, pack(steps), b"", False, 0)


def tick(bench: Bench, times: int = 1, step_us: int = 1) -> None:
    for _ in range(times):
        at(bench, bench.machine.clock.now_us + step_us)


def behind_turn(version: int = MACHINE_VERSION) -> tuple[Bench, Program, Pending]:
    """Returns a transaction over all containers, which have entries, and of which only "b" is busy."""
    bench = bench_of(version)
    program = Program(bench)
    for name in KINDS:
        program.call(name, "update", batch(6), False)
    tick(bench, 6)
    program.call("b", "whole_turn", 1000, 0)
    return bench, program, program.transact("abc")


def test_transaction_is_sent_to_busy_container_in_earlier_version() -> None:
    _, _, transaction = behind_turn(FAIR_TRANSACTIONS_SINCE - 1)
    assert transaction.outcome() == (WAIT_AT, 1)


@pytest.mark.parametrize(
    "call",
    [
        ("a", "update", batch(5), False),
        ("a", "revise", batch(5), None),
        ("a", "discard", pack_strings([b"key", b""] * 5), None),
        ("a", "whole_turn", 1000, 0),
        ("c", "splice", 0, 3, batch(1), None),
        ("c", "cut", 1, None),
        ("c", "thin", None, None, 2, None),
    ],
    ids=lambda call: call[1],
)
def test_waiting_transaction_holds_back_later_large_change(call: tuple[Any, ...]) -> None:
    bench, program, transaction = behind_turn()
    change = program.call(*call)
    tick(bench)
    assert change.waits
    program.call("b", "end_turn", None)
    tick(bench, 2)
    assert (transaction.outcome(), change.waits) == (True, False)


def test_waiting_transaction_lets_reads_and_small_writes_pass() -> None:
    _, program, _ = behind_turn()
    for call in ("a", "size"), ("a", "update", batch(4), False), ("c", "update", batch(1), False), ("c", "cut", 0, 4):
        assert not program.call(*call).waits
    assert program.transact("ac").outcome() is True


def test_waiting_transaction_needs_no_time_entries() -> None:
    bench, program, _ = behind_turn()
    program.call("a", "store_for", b"brief", 1, b"x", None)
    program.call("a", "update", batch(5), False)
    tick(bench, 3)
    assert list(bench.machine.clock.alarms.due) == [bench.object("b").number]


def test_waiting_transaction_names_deleted_container() -> None:
    bench, program, transaction = behind_turn()
    change = program.call("a", "update", batch(5), False)
    bench.do(log_commands.Delete("n", "b"))
    with pytest.raises(ObjectGone, match="'b' was deleted"):
        transaction.outcome()
    tick(bench)
    assert not change.waits


class Issued(NamedTuple):
    """A transaction, a large change or a turn, and the names of its containers."""

    pending: Pending
    names: str
    is_transaction: bool


class Simulation:
    """Programs compete for the containers, give up and die. A second replica follows from snapshots made in slices."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.bench = bench_of()
        self.programs = [Program(self.bench) for _ in range(4)]
        self.waiting: list[Issued] = []
        """In the order of arrival."""
        self.seen: Counter[str] = Counter()

    def run(self) -> None:
        for _ in range(10):
            self._run_during_snapshot()
        for _ in range(1000):
            if self.waiting:
                self._pass_time()
                self._check_order()
        assert not self.waiting, "calls wait although no container is busy"
        assert self.bench.machine.registry.usages["n"].waiters == 0

    def _run_during_snapshot(self) -> None:
        machine = self.bench.machine
        before = machine.dump()
        writer = machine.snapshot()
        actions = (self._pass_time, self._transact, self._occupy, self._withdraw, self._kill)
        for action in self.rng.choices(actions, weights=(24, 4, 5, 1, 1), k=20):
            action()
            self._check_order()
        follower = Machine.restore(list(iter(lambda: writer.step(1000), b"")))
        assert follower.dump() == before, "the snapshot has a later change"
        for entry in self.bench.log[follower.applied :]:
            follower.apply(entry)
        assert follower.dump() == machine.dump(), "the replicas have diverged"

    def _pass_time(self) -> None:
        tick(self.bench, step_us=TICK_MS * 1000)

    def _transact(self) -> None:
        names = "".join(self.rng.sample(list(KINDS), self.rng.randint(1, 3)))
        pending = self.rng.choice(self.programs).transact(names)
        self.seen["several were busy"] += sum(self.bench.object(name).deferred.is_busy for name in names) > 1
        self.waiting.append(Issued(pending, names, is_transaction=True))

    def _occupy(self) -> None:
        name = self.rng.choice(list(KINDS))
        was_busy = self.bench.object(name).deferred.is_busy
        call = self.rng.choice([("update", batch(self.rng.randint(5, 12)), False), ("whole_turn", 500, 0)])
        pending = self.rng.choice(self.programs).call(name, *call)
        self.seen["a change was held back"] += pending.waits and not was_busy
        self.waiting.append(Issued(pending, name, is_transaction=False))

    def _withdraw(self) -> None:
        if self.waiting:
            issued = self.waiting.pop(self.rng.randrange(len(self.waiting)))
            self.seen["a transaction was withdrawn"] += issued.is_transaction
            with suppress(RuntimeError):
                issued.pending.withdraw(undo=self.rng.random() < 0.5)

    def _kill(self) -> None:
        victim = self.programs.pop(self.rng.randrange(len(self.programs))).client
        self.bench.expire(victim)
        self.waiting = [issued for issued in self.waiting if issued.pending.client is not victim]
        self.programs.append(Program(self.bench))

    def _check_order(self) -> None:
        """Checks that no change has begun ahead of an earlier call, and that none waits only for later calls."""
        earlier: list[Issued] = []
        for issued in self.waiting:
            outcome = issued.pending.outcome()
            is_behind = any(issued.names in other.names for other in earlier)
            if outcome is PARKED:
                earlier.append(issued)
                if not issued.is_transaction and not is_behind:
                    assert self.bench.object(issued.names).number in self.bench.machine.clock.alarms.due
            elif issued.is_transaction:
                assert outcome is True, "a transaction has to try again"
            else:
                assert not is_behind, "a change has overtaken an earlier call"
        self.waiting = earlier


def test_simulated_calls_wait_only_for_earlier_ones() -> None:
    seen: Counter[str] = Counter()
    for seed in range(15 * SCALE):
        print("seed", seed)
        simulation = Simulation(seed)
        simulation.run()
        seen += simulation.seen
    assert seen.keys() == {"several were busy", "a change was held back", "a transaction was withdrawn"}


def test_large_change_stays_behind_a_waiting_transaction_while_entries_expire() -> None:
    bench, program, _ = behind_turn()
    program.call("a", "store_for", b"brief", 1, b"x", None)
    turn = program.call("a", "whole_turn", 1000, 0)
    tick(bench, 3)
    assert turn.waits


def test_time_entry_runs_only_some_of_many_deferred_calls() -> None:
    bench = bench_of()
    program = Program(bench)
    program.call("a", "whole_turn", 1000, 0)
    writes = [program.call("a", "store", b"%d" % number, b"x", None) for number in range(4)]
    program.call("a", "end_turn", None)
    waiting = []
    for _ in range(2):
        tick(bench)
        waiting.append(sum(write.waits for write in writes))
    assert waiting == [2, 0]


@pytest.mark.parametrize("version", [FAIR_TRANSACTIONS_SINCE - 1, FAIR_TRANSACTIONS_SINCE])
def test_turn_overtakes_a_deferred_call_only_in_earlier_version(version: int) -> None:
    """Logs of that version must replay to the same state."""
    program = Program(bench_of(version))
    program.call("a", "whole_turn", 1000, 0)
    program.call("a", "store", b"key", b"x", None)
    program.call("a", "end_turn", None)
    assert program.call("a", "whole_turn", 1000, 0).waits == (version == FAIR_TRANSACTIONS_SINCE)


def test_waiting_transaction_holds_back_a_staged_batch() -> None:
    _, program, _ = behind_turn()
    program.call("a", "stage", item_ref := item_ref_of(bytes(16)), 0, batch(5))
    assert program.call("a", "update", item_ref, False).waits


def test_slice_with_a_step_of_zero_is_refused_beside_a_waiting_transaction() -> None:
    _, program, _ = behind_turn()
    with pytest.raises(ValueError, match="step 0"):
        program.call("c", "thin", None, None, 0, None)


def test_transaction_counts_for_the_container_that_was_called_although_another_has_checked_it() -> None:
    bench = bench_of()
    program = Program(bench)
    for name in "ab":
        program.call(name, "whole_turn", 1000, 0)
    program.transact("ab")
    program.call("b", "end_turn", None)
    tick(bench)
    bench.do(log_commands.Move("n", "a", "other"))
    assert {name: usage.waiters for name, usage in bench.machine.registry.usages.items()} == {"n": 0, "other": 1}
