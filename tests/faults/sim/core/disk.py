# SPDX-License-Identifier: Apache-2.0
"""An in-memory disk that guarantees no more than POSIX does, for the simulator and the storage tests.

`crash` may lose anything unsynced: each sector written since its file's last sync may revert to any of its
versions, each name change since the directory's last sync may or may not have happened, and a file that grew may
be short again. All randomness comes from the rng passed in, so a seed reproduces everything.

Faults on demand: `cut_power_after` (power fails during that operation, which may be partly done), `fail_after`
(that write or sync raises EIO, and the system then treats the data as written, as Linux does), `capacity` (ENOSPC
beyond it), and `flip` for bit rot.

A power cut may revert or empty the end mark too. But writing it is no operation at which a fault is scheduled, and it
draws nothing from the rng, so that a recorded seed has the same faults with and without the mark.
"""

import errno
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from replicas.storage.end_mark import END_MARK_NAME
from replicas.storage.files import SECTOR, StorageLocked

__all__ = ["PowerCut", "SimulatedDisk", "SimulatedFile"]

NEWEST_SURVIVES: Final = (0.0, 0.1, 0.5, 0.9, 1.0)
"""The probability that a sector's newest version survives a power cut. One is drawn for each file and crash."""


class PowerCut(BaseException):
    """The machine has lost power, which no code on it may catch. `SimulatedDisk.crash` decides what survives."""


@dataclass(slots=True, eq=False)
class Inode:
    """The contents of a file, both as the operating system shows them and as they may be after a power cut.

    It keeps every version of each sector that is not durable: in `unsynced` those that the next sync writes, and in
    `poisoned` those of a failed sync, which no later sync writes.
    """

    data: bytearray = field(default_factory=bytearray)
    unsynced: dict[int, list[bytes]] = field(default_factory=dict)
    poisoned: dict[int, list[bytes]] = field(default_factory=dict)
    durable_size: int = 0

    def write(self, offset: int, data: bytes) -> None:
        sectors = range(offset // SECTOR, -(-(offset + len(data)) // SECTOR))
        for sector in sectors:
            before = self.poisoned.pop(sector, None) or [self._sector(sector)]
            self.unsynced.setdefault(sector, before)
        self.put(offset, data)
        for sector in sectors:
            self.unsynced[sector].append(self._sector(sector))

    def put(self, offset: int, data: bytes) -> None:
        self.data.extend(bytes(max(0, offset - len(self.data))))
        self.data[offset : offset + len(data)] = data

    def sync(self) -> None:
        self.unsynced.clear()
        self.durable_size = len(self.data)

    def sync_range(self, offset: int, length: int) -> None:
        for sector in range(offset // SECTOR, -(-(offset + length) // SECTOR)):
            self.unsynced.pop(sector, None)
            self.poisoned.pop(sector, None)

    def fail_sync(self) -> None:
        self.poisoned.update(self.unsynced)
        self.unsynced.clear()

    def drop_failed_writes(self, rng: random.Random) -> None:
        """Drop the cached sectors of a failed sync, so that reads return what is really on the disk."""
        for sector in sorted(self.poisoned):
            room = max(0, len(self.data) - sector * SECTOR)
            self.data[sector * SECTOR : (sector + 1) * SECTOR] = rng.choice(self.poisoned[sector])[:room]
        self.poisoned.clear()

    def settle(self, rng: random.Random) -> None:
        """Reduce the file to what survives a power cut."""
        size = rng.choice(
            (self.durable_size, len(self.data), rng.randint(*sorted((self.durable_size, len(self.data)))))
        )
        uncertain = self.poisoned | self.unsynced
        in_order = rng.random() < 0.3
        reached = rng.randint(0, len(uncertain))
        likely = rng.choice(NEWEST_SURVIVES)
        for count, sector in enumerate(sorted(uncertain)):
            versions = uncertain[sector]
            newest = count < reached if in_order else rng.random() < likely
            version = versions[-1] if newest else rng.choice(versions[:-1])
            room = max(0, len(self.data) - sector * SECTOR)
            self.data[sector * SECTOR : (sector + 1) * SECTOR] = version[:room]
        del self.data[size:]
        self.data.extend(bytes(size - len(self.data)))
        self.poisoned.clear()
        self.sync()

    def copy(self) -> Inode:
        unsynced = {sector: list(versions) for sector, versions in self.unsynced.items()}
        poisoned = {sector: list(versions) for sector, versions in self.poisoned.items()}
        return Inode(bytearray(self.data), unsynced, poisoned, self.durable_size)

    def _sector(self, sector: int) -> bytes:
        return bytes(self.data[sector * SECTOR : (sector + 1) * SECTOR]).ljust(SECTOR, b"\0")


@dataclass(frozen=True, slots=True)
class NameChange:
    """A directory change: `name` now refers to `inode` (None if deleted), and a rename has removed `freed`."""

    name: str
    inode: Inode | None
    freed: str | None = None

    def apply(self, names: dict[str, Inode]) -> None:
        if self.freed is not None:
            if names.get(self.freed) is not self.inode:
                return  # the source of the rename did not survive
            del names[self.freed]
        if self.inode is None:
            names.pop(self.name, None)
        else:
            names[self.name] = self.inode


class SimulatedFile:
    """Implements `replicas.storage.File`. It is unusable after a crash or a kill."""

    def __init__(self, disk: SimulatedDisk, inode: Inode) -> None:
        self._disk = disk
        self._inode = inode
        self._life = disk.life
        if not disk.replaces_open_files:
            disk.open_files.add(self)

    def keeps_open(self, inode: Inode | None) -> bool:
        return self._inode is inode and self._life == self._disk.life

    def size(self) -> int:
        self._check()
        return len(self._inode.data)

    def read(self, offset: int, length: int) -> bytes:
        self._check()
        return bytes(self._inode.data[offset : offset + length])

    def write(self, offset: int, data: bytes) -> None:
        self._check()
        power_goes = self._disk.begin_operation()
        self._disk.maybe_fail()
        self._disk.make_room(offset + len(data) - len(self._inode.data))
        self._inode.write(offset, data)
        if power_goes:
            raise PowerCut

    def write_durable(self, offset: int, data: bytes) -> None:
        assert offset + len(data) <= len(self._inode.data), "a durable write must not make a file grow"
        if self._disk.is_fault_free:  # no fault can occur between the write and the sync
            self._check()
            self._disk.operations += 2
            self._inode.put(offset, data)
        else:
            self.write(offset, data)
            self._begin_sync()
        self._inode.sync_range(offset, len(data))
        self._disk.last_durable = self._inode, offset, len(data)

    def sync(self) -> None:
        self._begin_sync()
        self._inode.sync()

    def _begin_sync(self) -> None:
        self._check()
        power_goes = self._disk.begin_operation()
        try:
            self._disk.maybe_fail()
        except OSError:
            self._inode.fail_sync()
            raise
        if power_goes:
            raise PowerCut

    def try_to_allocate(self, offset: int, length: int) -> bool:
        self.write(offset, bytes(length))
        return True

    def forget_cached(self) -> None:
        self._check()
        self._inode.drop_failed_writes(self._disk.rng)

    def close(self) -> None:
        self._disk.open_files.discard(self)

    def _check(self) -> None:
        assert self._life == self._disk.life, "a file that was opened before the end of its process is used after it"


class SimulatedEndMark(SimulatedFile):
    """The end mark's file, whose writes take no room and never fail."""

    def write(self, offset: int, data: bytes) -> None:
        self._check()
        self._inode.write(offset, data)


class SimulatedDisk:
    """Implements `replicas.storage.Disk`, with extra members for injecting faults."""

    def __init__(self, rng: random.Random, *, capacity: int | None = None) -> None:
        self.rng = rng
        self.capacity = capacity
        """The capacity in bytes, or None for no limit."""
        self.cut_power_after: int | None = None
        """How many more writes, syncs and directory changes succeed before the power is cut; None for no cut."""
        self.fail_after: int | None = None
        """How many more writes and syncs succeed before one fails; None for no failure."""
        self.observer: Callable[[], None] | None = None
        """Called before each operation, for example to crash a clone at that point."""
        self.replaces_open_files = True
        """False gives it the rule of Windows, for which it tracks `open_files`."""
        self.open_files: set[SimulatedFile] = set()
        self.operations = 0
        self.last_durable: tuple[Inode, int, int] | None = None
        """The file, offset and length of the last durable write."""
        self.life = 0
        self._locked = False
        self._off = False
        self._names: dict[str, Inode] = {}
        self._durable_names: dict[str, Inode] = {}
        self._changes: list[NameChange] = []
        self._end_mark: Inode | None = None

    # --- replicas.storage.Disk ------------------------------------------------------------------------------------

    @property
    def name(self) -> str:
        return "the simulated disk"

    def lock(self) -> None:
        if self._locked:
            raise StorageLocked(f"{self.name} is in use by another process (pid 1).")
        self._locked = True

    def names(self) -> list[str]:
        return sorted(self._names if self._end_mark is None else [*self._names, END_MARK_NAME])

    def open(self, name: str) -> SimulatedFile:
        return SimulatedFile(self, self._find(name))

    def create(self, name: str) -> SimulatedFile:
        inode = Inode()
        if name == END_MARK_NAME:
            self._end_mark = inode
            return SimulatedEndMark(self, inode)
        self._change(NameChange(name, inode))
        return SimulatedFile(self, inode)

    def rename(self, old: str, new: str) -> None:
        if any(file.keeps_open(self._names.get(new)) for file in self.open_files):
            raise PermissionError(errno.EACCES, f"{new} is open")
        self._change(NameChange(new, self._find(old), freed=old))

    def remove(self, name: str) -> None:
        self._find(name)
        if name == END_MARK_NAME:
            self._end_mark = None
        else:
            self._change(NameChange(name, None))

    def sync(self) -> None:
        power_goes = self.begin_operation()
        self.maybe_fail()
        if power_goes:
            raise PowerCut
        self._durable_names = dict(self._names)
        self._changes.clear()

    def close(self) -> None:
        self._locked = False

    # --- faults -----------------------------------------------------------------------------------------------------

    def kill(self) -> None:
        """Kill the process but keep its writes. A pending or ongoing power cut becomes this kill."""
        self.life += 1
        self._locked = self._off = False
        self.cut_power_after = None

    def crash(self) -> None:
        """Cut and restore the power. Synced data survives, and a random part of the rest."""
        self.kill()
        self.fail_after = None
        names = dict(self._durable_names)
        likely = self.rng.choice(NEWEST_SURVIVES)
        for change in self._changes:
            if self.rng.random() < likely:
                change.apply(names)
        for name in sorted(names):
            names[name].settle(self.rng)
        self._names, self._durable_names, self._changes = names, dict(names), []
        if self._end_mark is not None:
            self._end_mark.settle(random.Random(self.operations))

    def clone(self, rng: random.Random) -> SimulatedDisk:
        """Return an independent copy of the disk with its own rng."""
        other = SimulatedDisk(rng, capacity=self.capacity)
        counterparts: dict[Inode, Inode] = {}

        def counterpart(inode: Inode) -> Inode:
            if inode not in counterparts:
                counterparts[inode] = inode.copy()
            return counterparts[inode]

        other._names = {name: counterpart(inode) for name, inode in self._names.items()}
        other._durable_names = {name: counterpart(inode) for name, inode in self._durable_names.items()}
        for change in self._changes:
            inode = counterpart(change.inode) if change.inode is not None else None
            other._changes.append(NameChange(change.name, inode, change.freed))
        other._end_mark = self._end_mark and self._end_mark.copy()
        return other

    def contents(self, name: str) -> bytes:
        """Return a file's bytes, as the operating system shows them."""
        return bytes(self._find(name).data)

    def flip(self, name: str, offset: int, mask: int = 0x01) -> None:
        """Flip bits in a file, to simulate corruption at rest."""
        self._find(name).data[offset] ^= mask

    def used_bytes(self) -> int:
        """Return the total size of all files."""
        return sum(len(inode.data) for inode in self._names.values())

    # --- for its files ----------------------------------------------------------------------------------------------

    @property
    def is_off(self) -> bool:
        """Whether the power was cut during an operation and is not back yet."""
        return self._off

    @property
    def is_fault_free(self) -> bool:
        """Whether no fault or observer can intervene between two operations."""
        no_orders = self.cut_power_after is None and self.fail_after is None and self.observer is None
        return no_orders and not self._off

    def begin_operation(self) -> bool:
        """Count an operation, and return whether the power is cut during it."""
        if self._off:
            raise PowerCut
        if self.observer is not None:
            self.observer()
        self.operations += 1
        if self.cut_power_after is None:
            return False
        self.cut_power_after -= 1
        self._off = self.cut_power_after < 0
        return self._off

    def maybe_fail(self) -> None:
        if self.fail_after is not None:
            self.fail_after -= 1
            if self.fail_after < 0:
                self.fail_after = None  # it fails once, and a retry reports success
                raise OSError(errno.EIO, "Input/output error")

    def make_room(self, growth: int) -> None:
        if self.capacity is not None and growth > 0 and self.used_bytes() + growth > self.capacity:
            raise OSError(errno.ENOSPC, "No space left on device")

    def _find(self, name: str) -> Inode:
        if name == END_MARK_NAME and self._end_mark is not None:
            return self._end_mark
        if name not in self._names:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", name)
        return self._names[name]

    def _change(self, change: NameChange) -> None:
        power_goes = self.begin_operation()
        self._changes.append(change)
        change.apply(self._names)
        if power_goes:
            raise PowerCut
