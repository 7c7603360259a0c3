# SPDX-License-Identifier: Apache-2.0
"""Simulates the real storage alone through many crashes, with small segments on a simulated disk.

A process writes, syncs, makes and fetches snapshots, and is killed or loses power between or during these steps;
sometimes the last write is damaged. The next process continues from what it finds, which is checked against
everything promised so far (checkers/invariants/durability.py). So an error in repairing a log's tail that shows
only two restarts later is found without a whole group that happens to crash twice.
"""

import random
from collections.abc import Callable
from typing import Final

from replicas.paxos.values import Ballot, ChosenTo, Configuration, Entry, EntryKind, Member, Promised, Record
from replicas.storage import SnapshotHeader, Storage, StorageRefused
from replicas.storage.files import SECTOR
from replicas.storage.segments import SEGMENT_BYTES_MIN
from tests.faults.sim.checkers.invariants.durability import DurabilityChecker
from tests.faults.sim.core.disk import PowerCut, SimulatedDisk
from tests.faults.sim.core.kernel import Kernel

__all__ = ["Directory"]

LIVES: Final = 25
DEEDS_MAX: Final = 8
SIZES: Final = (1, 20, 300, 900, 2_500)
"""The sizes of values, from many per sector to many sectors each."""
AHEAD_MAX: Final = 20
"""How far a fetched snapshot may be ahead of the log."""
_CONFIGURATION: Final = Configuration("simulated", 1, (Member(1, "r1", b"1"),), b"")


class Directory:
    """The simulation of one seed."""

    def __init__(self, seed: int, story: Callable[[str], None] | None = None) -> None:
        self.kernel = Kernel(seed, story)
        """No time passes here, so the kernel only keeps the trace."""
        self._rng = rng = random.Random(f"{seed}/directory")
        self.disk = SimulatedDisk(random.Random(rng.random()))
        self.kept = DurabilityChecker()
        self._segment_bytes = rng.choice((1, 1, 2, 16)) * SEGMENT_BYTES_MIN
        self._storage = Storage.open(self.disk, segment_bytes=self._segment_bytes)
        self._storage.format(b"1")
        self._storage.form(b"formed")
        self._promised = Ballot(1, 1)
        self._last = self._chosen = self._floor = 0
        self._story: list[str] = []
        self._unwritten: tuple[Record, ...] = ()

    def run(self) -> None:
        """Run, and raise AssertionError with the recent steps if durable data is missing."""
        try:
            for _ in range(LIVES):
                if not self._live():
                    break
        except Exception as error:
            error.add_note(", ".join(self._story[-40:]))
            raise
        finally:
            for step in self._story:
                self.kernel.note(step)

    def describe(self) -> str:
        """Describe the log, for a failure message."""
        return f"the log has the slots after {self._floor} up to {self._last}, and is chosen up to {self._chosen}"

    def _live(self) -> bool:
        """Run one process until it dies, and check the recovery. Return False if the directory may be given up."""
        rng = self._rng
        damages = rng.random() < 0.2
        try:
            for _ in range(rng.randint(0, DEEDS_MAX)):
                self._do()
            if damages and rng.random() < 0.5:
                self._write_again()
            elif rng.random() < 0.5:
                self.disk.cut_power_after = rng.randint(0, 5)
                rng.choice((self._write, self._cut, self._fetch))()
        except PowerCut:
            self._story.append("in the middle")
        damage = self._last_batch() if damages else None
        self._fall(crash=damage is None and rng.random() < 0.5)
        if damage is not None:
            self._damage(*damage)
        if rng.random() < 0.2:
            # The next process dies early too.
            self.disk.cut_power_after = rng.randint(0, 3)
            try:
                Storage.open(self.disk, segment_bytes=self._segment_bytes)
            except PowerCut:
                self._story.append("fell while it recovered")
            self._fall(crash=rng.random() < 0.5)
        return self._begin(damaged=damage is not None)

    def _fall(self, *, crash: bool) -> None:
        self._story.append("crash" if crash else "kill")
        (self.disk.crash if crash else self.disk.kill)()

    def _begin(self, *, damaged: bool) -> bool:
        try:
            self._storage = storage = Storage.open(self.disk, segment_bytes=self._segment_bytes)
        except StorageRefused:
            assert damaged
            return False
        if storage.recovered.rot is not None:
            assert damaged, storage.recovered.rot
            return False
        durable, self._unwritten = storage.recovered.durable, ()
        self.kept.found(durable, damaged=damaged or bool(self.kept.doubted))
        self._promised, self._floor, self._chosen = durable.promised, durable.snapshot_slot, durable.chosen
        self._last = durable.entries[-1].slot if durable.entries else self._floor
        self._story.append(f"found {self._floor}..{self._last}, doubts {sorted(durable.doubtful)}")
        return True

    # --- what a process does

    def _do(self) -> None:
        (deed,) = self._rng.choices((self._write, self._write_again, self._cut, self._fetch), (6, 2, 1, 1))
        deed()

    def _write(self) -> None:
        """Append entries in the next slots."""
        self._accept(self._last + 1, self._rng.randint(1, 4))

    def _write_again(self) -> None:
        """Overwrite the latest slots with values of the same length, under a newly promised ballot."""
        self._promised = _turn(_count(self._promised) + 1)
        first = max(self._floor + 1, self._last - self._rng.randint(0, 5))
        self._accept(first, self._last - first + 1)
        self._promised = _turn(_count(self._promised) + 1)
        self._accept(first, max(1, self._last - first + 1))

    def _accept(self, first: int, count: int) -> None:
        rng = self._rng
        records: list[Record] = [Promised(self._promised)] if rng.random() < 0.5 else []
        for slot in range(first, first + count):
            size = random.Random(f"{slot}").choice(SIZES)
            value = b"%d.%d " % (slot, _count(self._promised)) + bytes([rng.randint(1, 255)]) * size
            records.append(Entry(slot, self._promised, EntryKind.COMMAND, value))
        if rng.random() < 0.5:
            self._chosen = max(self._chosen, first + count - 1 - rng.randint(0, 3))
            records.append(ChosenTo(self._chosen))
        self._story.append(f"write {first}..{first + count - 1}")
        self.kept.wrote(records)
        self._storage.sync([*self._unwritten, *records])
        self._unwritten = ()
        self.kept.synced(records)
        self._last = max(self._last, first + count - 1)
        self._storage.prepare()

    def _cut(self) -> None:
        """Take a local snapshot, while the log continues."""
        slot = self._rng.randint(max(self._floor, self._last - 3), self._last)
        if slot <= self._floor:
            return
        writer = self._storage.begin_snapshot(self._header(slot, self._promised))
        if self._rng.random() < 0.5:
            writer.write(b"a state")
            self._write()
        writer.write(b"x" * self._rng.choice(SIZES))
        self._story.append(f"snapshot of {slot}")
        self._installed(writer.finish())

    def _fetch(self) -> None:
        """Install a peer's snapshot, whose promise may be higher or lower than this replica's."""
        slot = self._rng.randint(self._floor + 1, self._last + AHEAD_MAX)
        promised = _turn(max(1, _count(self._promised) + self._rng.randint(-2, 2)))
        source = SimulatedDisk(random.Random(0))
        theirs = Storage.open(source, segment_bytes=SEGMENT_BYTES_MIN)
        theirs.format(b"2")
        theirs.form(b"formed")
        written = theirs.begin_snapshot(self._header(slot, promised))
        written.write(b"y" * self._rng.choice(SIZES))
        header = written.finish()
        writer = self._storage.receive_snapshot(header)
        writer.write(theirs.read_snapshot(0, header.size))
        self._story.append(f"fetch {slot} {promised}")
        self._installed(writer.finish())
        self.kept.said(promised)
        if promised > self._promised:
            self._promised = promised
            self._unwritten = (Promised(promised),)  # written with the next batch

    def _header(self, slot: int, promised: Ballot) -> SnapshotHeader:
        return SnapshotHeader(slot, _CONFIGURATION, slot, b"%d" % slot, promised)

    def _installed(self, header: SnapshotHeader) -> None:
        self.kept.covers(header.slot)
        self._floor, self._last = header.slot, max(self._last, header.slot)
        self._chosen = max(self._chosen, header.slot)

    # --- disk faults

    def _last_batch(self) -> tuple[str, int, int] | None:
        if self.disk.last_durable is None:
            return None
        inode, offset, length = self.disk.last_durable
        names = [name for name, named in sorted(self.disk._names.items()) if named is inode]
        return (names[0], offset, length) if names else None

    def _damage(self, name: str, offset: int, length: int) -> None:
        """Flip bits in a batch, or overwrite one of its sectors with that of an earlier batch."""
        rng, contents = self._rng, self.disk.contents(name)
        self._story.append("damage")
        if length <= offset and length > SECTOR and rng.random() < 0.7:
            at = offset + SECTOR * rng.randint(1, length // SECTOR - 1)
            for place, byte in enumerate(contents[at - length : at - length + SECTOR]):
                self.disk.flip(name, at + place, contents[at + place] ^ byte)
            return
        for _ in range(rng.choice((1, 1, 3))):
            self.disk.flip(name, offset + rng.randrange(length), 1 << rng.randrange(8))


def _count(ballot: Ballot) -> int:
    """Return a ballot's ordinal, from 1. Three replicas rotate, so consecutive ballots often share a round."""
    return (ballot.round - 1) * 3 + ballot.replica


def _turn(count: int) -> Ballot:
    """Return the ballot with that ordinal; the inverse of `_count`."""
    return Ballot((count - 1) // 3 + 1, (count - 1) % 3 + 1)
