# SPDX-License-Identifier: Apache-2.0
"""An in-memory disk that records every operation, for the crash search.

It loses nothing itself; crash_model.py defines what a power cut may leave. A durable write is recorded as a write
and a sync of that range, so that a crash can fall between them. `during` lets a workload simulate another
thread's action in the middle of an operation, without a thread.

A write of the end mark is no operation, but is noted on the one before it. So every crash state has the newest mark,
which is the one most likely to cause a false refusal.
"""

import errno
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from replicas.storage.end_mark import END_MARK_NAME
from replicas.storage.files import StorageLocked

__all__ = ["CHANGES", "Files", "Inode", "Killed", "Op", "RecordedFile", "RecordingDisk"]

Files = dict[str, bytes]
"""A whole directory as it is after a reboot. States share the contents, so these are immutable."""

CHANGES: Final = frozenset({"create", "truncate", "write", "rename", "remove"})
"""The operations that a crash can undo until a sync covers them. All others are syncs."""


class Killed(BaseException):
    """Stands for SIGKILL, which the code under test cannot catch."""


class Op(NamedTuple):
    """One operation. If it `failed` with EIO or ENOSPC, its effect on the disk is unknown."""

    kind: str
    inode: int
    name: str
    offset: int = 0
    data: bytes = b""
    new: str = ""
    failed: bool = False
    end_mark: bytes = b""
    """What was written to the end mark between this operation and the next."""

    def __str__(self) -> str:
        end = "  FAILED" if self.failed else ""
        match self.kind:
            case "write":
                return f"write        {self.name} [{self.offset}:{self.offset + len(self.data)}]{end}"
            case "sync range":
                return f"sync range   {self.name} from {self.offset}{end}"
            case "rename":
                return f"rename       {self.name} -> {self.new}{end}"
            case "sync names":
                return f"sync names{end}"
            case kind:
                return f"{kind:12} {self.name}{end}"


@dataclass(slots=True, eq=False)
class Inode:
    """One file as the kernel shows it. `number` identifies it across renames."""

    number: int
    name: str
    data: bytes | bytearray = b""

    def put(self, offset: int, data: bytes) -> None:
        if type(self.data) is not bytearray:
            self.data = bytearray(self.data)
        if offset > len(self.data):
            self.data.extend(bytes(offset - len(self.data)))
        self.data[offset : offset + len(data)] = data


class RecordedFile:
    """Implements `replicas.storage.File`."""

    __slots__ = ("_disk", "_inode", "_life")

    def __init__(self, disk: RecordingDisk, inode: Inode) -> None:
        self._disk = disk
        self._inode = inode
        self._life = disk.life

    def size(self) -> int:
        return len(self._inode.data)

    def read(self, offset: int, length: int) -> bytes:
        return bytes(self._inode.data[offset : offset + length])

    def write(self, offset: int, data: bytes) -> None:
        data = bytes(data)
        if self._inode.name == END_MARK_NAME:
            self._disk.ops[-1] = self._disk.ops[-1]._replace(end_mark=data)
        else:
            self._record("write", offset, data)
        self._inode.put(offset, data)

    def write_durable(self, offset: int, data: bytes) -> None:
        assert offset + len(data) <= len(self._inode.data), "a durable write must not make a file grow"
        self.write(offset, data)
        self._disk.pause()
        self._record("sync range", offset, bytes(data))

    def sync(self) -> None:
        self._record("sync")

    def try_to_allocate(self, offset: int, length: int) -> bool:
        self.write(offset, bytes(length))
        return True

    def forget_cached(self) -> None:
        pass

    def close(self) -> None:
        pass

    def _record(self, kind: str, offset: int = 0, data: bytes = b"") -> None:
        assert self._life == self._disk.life, "a file that was opened before the end of its process is used after it"
        self._disk.record(Op(kind, self._inode.number, self._inode.name, offset, data))


@dataclass(slots=True, eq=False)
class RecordingDisk:
    """Implements `replicas.storage.Disk`. `base` holds the durable files before the first operation."""

    base: Mapping[str, bytes] = field(default_factory=dict)
    ops: list[Op] = field(default_factory=list)
    fail_at: int | None = None
    """The operation with this index fails with `fail_with`, once."""
    fail_with: int = errno.EIO
    kill_at: int | None = None
    """The process is killed before the operation with this index."""
    kill_before: str | None = None
    """The process is killed before the next operation of this kind."""
    during: Callable[[], None] | None = None
    """Called, once, between the next durable write and its sync."""
    life: int = 0
    inodes: dict[str, Inode] = field(default_factory=dict)
    _made: int = 0
    _locked: bool = False

    def __post_init__(self) -> None:
        for name in sorted(self.base):
            self.inodes[name] = self._inode(name, self.base[name])

    # --- replicas.storage.Disk ------------------------------------------------------------------------------------

    @property
    def name(self) -> str:
        return "the recorded disk"

    def lock(self) -> None:
        if self._locked:
            raise StorageLocked(f"{self.name} is in use by another process (pid 1).")
        self._locked = True

    def names(self) -> list[str]:
        return sorted(self.inodes)

    def open(self, name: str) -> RecordedFile:
        return RecordedFile(self, self._find(name))

    def create(self, name: str) -> RecordedFile:
        inode = self.inodes.get(name)
        if name == END_MARK_NAME:
            inode = self.inodes[name] = Inode(0, name)
        elif inode is None:
            inode = self._inode(name)
            self.record(Op("create", inode.number, name))
            self.inodes[name] = inode
        else:
            self.record(Op("truncate", inode.number, name))
            inode.data = b""
        return RecordedFile(self, inode)

    @property
    def replaces_open_files(self) -> bool:
        return True

    def rename(self, old: str, new: str) -> None:
        inode = self._find(old)
        self.record(Op("rename", inode.number, old, new=new))
        del self.inodes[old]
        self.inodes[new] = inode
        inode.name = new

    def remove(self, name: str) -> None:
        self.record(Op("remove", self._find(name).number, name))
        del self.inodes[name]

    def sync(self) -> None:
        self.record(Op("sync names", 0, ""))

    def close(self) -> None:
        self._locked = False

    # --- fault injection ----------------------------------------------------------------------------------------------

    def kill(self) -> None:
        """Kills the process. Its completed system calls keep their effect."""
        self.life += 1
        self._locked = False
        self.during = self.kill_at = self.kill_before = None

    def files(self) -> Files:
        """The files as the kernel shows them now."""
        return {name: bytes(inode.data) for name, inode in self.inodes.items()}

    def record(self, op: Op) -> None:
        if op.kind == self.kill_before or (self.kill_at is not None and len(self.ops) >= self.kill_at):
            raise Killed
        if self.fail_at is not None and len(self.ops) >= self.fail_at:
            self.fail_at = None  # only once: a retry succeeds
            self.ops.append(op._replace(failed=True))
            raise OSError(self.fail_with, "The disk was told to fail")
        self.ops.append(op)

    def pause(self) -> None:
        if self.during is not None:
            during, self.during = self.during, None
            during()

    def _inode(self, name: str, data: bytes = b"") -> Inode:
        self._made += 1
        return Inode(self._made, name, data)

    def _find(self, name: str) -> Inode:
        if name not in self.inodes:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", name)
        return self.inodes[name]
