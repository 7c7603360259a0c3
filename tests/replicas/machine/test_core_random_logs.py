# SPDX-License-Identifier: Apache-2.0
"""Random logs: invariants hold after every entry, replicas agree byte for byte, and snapshots preserve the state."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from dthreading.errors import ProtocolError
from dthreading.wire.codec import encode, pack, unpack
from replicas.machine.core import Effects, Machine
from replicas.machine.faults import NewerFormat
from tests.replicas.machine.random_log import Chaos, check

SEEDS = (*range(15), 53, 95, 104, 184, 264)
"""The first few seeds, and those that have found a bug."""

LENGTH = 1200


def told(effects: Effects) -> object:
    """All effects of an entry, in encoded form."""
    replies = [(session, encode(message)) for session, message in effects.replies]
    return replies, list(effects.opened), list(effects.resumed), list(effects.ended), list(effects.idle)


@pytest.mark.parametrize("seed", SEEDS)
def test_invariants_hold_after_every_entry(seed: int) -> None:
    """A lock has one owner, a waiter is in one queue and has a live session, nothing leaks, and fences increase."""
    chaos = Chaos(seed)
    fence = 0
    for _ in chaos.entries(LENGTH):
        check(chaos.machine)
        assert chaos.machine.fence >= fence
        fence = chaos.machine.fence


def test_random_logs_cover_all_waits_and_outcomes() -> None:
    """A random log that never parks, grants, breaks or expires would prove nothing."""
    seen: set[str] = set()
    for seed in SEEDS:
        chaos = Chaos(seed)
        for _ in chaos.entries(LENGTH):
            for session in chaos.machine.sessions.values():
                seen.update(
                    f"{waiter.owner.kind}.{waiter.operation.name} at {waiter.queue.owner.kind}"  # type: ignore[union-attr]
                    for waiter in session.waits.values()
                )
    assert {
        "Lock.acquire at Lock", "RLock.acquire at RLock", "RLock.acquire_restore at RLock",
        "Condition.wait at Condition", "Condition.wait at RLock", "Condition.wait at Lock",
        "Semaphore.acquire at Semaphore", "BoundedSemaphore.acquire at BoundedSemaphore", "Event.wait at Event",
        "Barrier.wait at Barrier", "Barrier.reset at Barrier", "Barrier.abort at Barrier",
        "Queue.put at Queue", "Queue.get at Queue", "Queue.join at Queue", "LifoQueue.put at LifoQueue",
        "PriorityQueue.get at PriorityQueue", "SimpleQueue.get at SimpleQueue",
    } <= seen  # fmt: skip


@pytest.mark.parametrize("seed", SEEDS)
def test_same_log_gives_same_replies_and_state(seed: int) -> None:
    chaos = Chaos(seed)
    first, second = Machine(), Machine()
    for entry in chaos.entries(LENGTH):
        assert told(first.apply(entry)) == told(second.apply(entry))
    assert first.digest == second.digest == chaos.machine.digest
    assert first.dump() == second.dump() == chaos.machine.dump()


@pytest.mark.parametrize("seed", SEEDS)
def test_sliced_snapshot_holds_state_at_its_start(seed: int) -> None:
    """The snapshot is written a few bytes at a time while commands are applied. This detects a missing `touch`."""
    chance = random.Random(seed)
    entries = list(Chaos(seed, moves=seed % 2 == 1).entries(LENGTH))
    machine = Machine()
    position = 0
    taken = 0
    while position < len(entries):
        at_once = machine.dump()
        writer = machine.snapshot()
        chunks: list[bytes] = []
        while chunk := writer.step(chance.choice([1, 30, 300])):
            chunks.append(chunk)
            for entry in entries[position : position + chance.choice([0, 1, 3])]:
                machine.apply(entry)
                position += 1
        assert b"".join(chunks) == at_once
        taken += 1
        if machine.applied < len(entries):
            machine.apply(entries[position])
            position += 1
    assert taken > 5


@pytest.mark.deep
@pytest.mark.parametrize("seed", SEEDS)
def test_restored_machine_behaves_like_original(seed: int) -> None:
    """It gives the same replies to all later entries, and the same final snapshot."""
    chance = random.Random(seed)
    entries = list(Chaos(seed, moves=seed % 2 == 1).entries(LENGTH))
    machine = Machine()
    restored: list[Machine] = []
    for entry in entries:
        effects = told(machine.apply(entry))
        for other in restored:
            assert told(other.apply(entry)) == effects
        if chance.random() < 0.01:
            whole = machine.dump()
            cut = chance.randrange(1, 40)
            other = Machine.restore(whole[at : at + cut] for at in range(0, len(whole), cut))
            assert other.dump() == whole
            check(other)
            restored = [*restored[-2:], other]
    for other in restored:
        assert other.digest == machine.digest
        assert other.dump() == machine.dump()


def test_truncated_snapshot_is_refused() -> None:
    chaos = Chaos(1)
    for _ in chaos.entries(200):
        pass
    whole = chaos.machine.dump()
    Machine.restore([whole])
    for length in [*range(0, len(whole), 97), len(whole) - 1]:
        with pytest.raises(ProtocolError, match="cut short"):
            Machine.restore([whole[:length]])


def test_snapshot_of_unknown_format_is_refused() -> None:
    """A record of an unknown type is refused as well."""
    whole = Machine().dump()
    length = int.from_bytes(whole[:4], "big")
    kind, _, *rest = unpack(whole[4 : 4 + length])

    def framed(record: object) -> bytes:
        return len(pack(record)).to_bytes(4, "big") + pack(record)

    assert Machine.restore([framed((kind, 1, *rest)), whole[4 + length :]]).dump() == whole
    with pytest.raises(NewerFormat, match="format 99"):
        Machine.restore([framed((kind, 99, *rest)), whole[4 + length :]])
    with pytest.raises(NewerFormat, match="unknown kind 77"):
        Machine.restore([framed((77, 1)), whole])


PRINT_DUMP = """
import sys
sys.path.insert(0, ".")
from tests.replicas.machine.random_log import Chaos
chaos = Chaos(7)
for _ in chaos.entries(600):
    pass
print(chaos.machine.digest.hex(), chaos.machine.dump().hex())
"""


def test_state_is_independent_of_hash_seed() -> None:
    """Nothing depends on the order of a set or on hash()."""
    root = Path(__file__).resolve().parents[3]
    outputs = {
        subprocess.run(
            [sys.executable, "-c", PRINT_DUMP],
            check=True, cwd=root, capture_output=True, timeout=60, env={**os.environ, "PYTHONHASHSEED": seed},
        ).stdout
        for seed in ("0", "1", "4711")
    }  # fmt: skip
    assert len(outputs) == 1
