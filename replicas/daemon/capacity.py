# SPDX-License-Identifier: Apache-2.0
"""Measures a replica's *capacity*: how many bytes of data fit both its memory and its disk.

The group refuses data beyond the capacity of its members (`replicas/replica/members/capacity.py`), so that no replica
is killed for lack of memory, or stopped by a full disk.

The capacity in memory is computed from the process's limit, which a control group or `ulimit` sets, or else from the
machine's memory. The memory that is in use would be no guide: a control group's figure includes the page cache, and
Python's need not fall after a queue is drained. The `*_FACTOR` constants for memory give a replica's peak as a multiple
of its data, as `python -m benchmarks peak_memory` measures it.

The parameter `root` is the folder that has `proc` and `sys`. Tests pass another one than `/`.
"""

import mmap
import re
import shutil
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

from dthreading._system.platforms import IS_LINUX
from replicas.daemon.disk.data_directory import disk_bytes
from replicas.daemon.settings.options import Options
from replicas.replica.clients.quota_limits import NO_LIMIT
from replicas.storage.disk import file_system_of

# --- memory

MB: Final = 1024 * 1024

RESERVED_MB: Final = 64
"""The memory for the program and its buffers."""

SINGLE_FACTOR: Final = 4
"""A single replica holds its state, its log, what changes during a snapshot, and the copies of large writes."""

GROUP_FACTOR: Final = 5
"""A replica that catches up also loads a peer's state beside its own."""

DISKLESS_FACTOR: Final = 9
"""With `--memory` or `--database`, the last snapshot is in memory too, and the next one twice."""

THREADS: Final = 10
"""The threads for whose stacks a resource limit must have room: those of the disk, and those that look up names."""

STACK_MB: Final = 8
"""The most that a thread's stack takes if `ulimit -s` is unlimited. Otherwise it takes as much as that allows."""

LIBRARIES_MB: Final = 80
"""The address space for the files of Python and its libraries, and for what they reserve without using it."""

_UNLIMITED_BYTES: Final = 1 << 60
"""For no limit, version 1 shows a number above this, which depends on the page size. Version 2 shows "max"."""


def fitting_mb(limit_mb: int, *, is_single: bool, has_disk: bool, files_factor: int = 0) -> int:
    """Returns the most data, in MiB, with which a replica stays within the memory limit `limit_mb`.

    `files_factor` is the size of the replica's files as a multiple of its data, if those are in memory too.
    """
    if not has_disk:
        factor = DISKLESS_FACTOR
    elif is_single:
        factor = SINGLE_FACTOR
    else:
        factor = GROUP_FACTOR
    return max((limit_mb - RESERVED_MB) // (factor + files_factor), 1)


def memory_limit_mb(root: Path = Path("/")) -> int | None:
    """Returns the lowest of the resource limits and of the limits of our control groups, or None if there is none.

    That includes `memory.high`, at which the kernel throttles a process. It is no more than the machine's memory.
    """
    limits_mb = _lowest_mb(root, ("memory.max", "memory.high")), resource_limit_mb(root)
    limit_mb = min((one for one in limits_mb if one is not None), default=None)
    if limit_mb is None:
        return None
    return min(limit_mb, _machine_mb(root, "MemTotal") or limit_mb)


def resource_limit_mb(root: Path = Path("/")) -> int | None:
    """Returns the memory that `ulimit -v` and `ulimit -d` leave for use, or None if neither is set.

    Unlike a control group's limit, they also count memory that is mapped but never touched, so that is subtracted.
    """
    found = re.findall(r"^Max ([a-z ]+?) +(\d+) ", _read(root / "proc/self/limits"), re.MULTILINE)
    soft_mb = {name: int(size) // MB for name, size in found}
    stacks_mb = THREADS * soft_mb.get("stack size", STACK_MB)
    unused_mb = {"data size": stacks_mb, "address space": stacks_mb + LIBRARIES_MB}
    return min((max(soft_mb[name] - unused, 1) for name, unused in unused_mb.items() if name in soft_mb), default=None)


def machine_mb() -> int:
    """The memory of the machine; 0 if it is unknown."""
    if IS_LINUX:
        return _machine_mb(Path("/"), "MemTotal")
    import psutil  # noqa: PLC0415 - only other systems depend on it

    return int(psutil.virtual_memory().total) // MB


def killing_limit_mb(root: Path = Path("/")) -> int | None:
    """Returns the memory at which the kernel kills a process. None: there is no limit, or swap extends it."""
    if _machine_mb(root, "SwapTotal") and _lowest_mb(root, ("memory.swap.max",)) != 0:
        return None
    return _lowest_mb(root, ("memory.max",))


def may_end_calls(root: Path = Path("/")) -> bool:
    """Whether the daemon may kill a worker whose method has nearly reached `killing_limit_mb`.

    On a host with swap, or with several controllers in one hierarchy, programs may rely on using all of the limit.
    """
    has_joint_controllers = any("," in controllers for controllers, _ in _own_groups(root))
    return not has_joint_controllers and not _machine_mb(root, "SwapTotal")


def used_mb(pid: int) -> int:
    """The resident private memory of a process: neither files' pages, nor what is only reserved.

    Shared memory is left out. It would count once for each mapping, and may be charged to another control group.
    """
    pages = _read(Path(f"/proc/{pid}/statm")).split()
    if not pages:
        return 0
    _, resident, shared, *_ = map(int, pages)
    return (resident - shared) * mmap.PAGESIZE // MB


def shared_mb(root: Path = Path("/")) -> int:
    """Returns the shared memory of our control group, which includes its files on tmpfs. The kernel cannot drop it."""
    for controllers, own in _own_groups(root):
        for group in (own, *own.parents):  # as in `_limits`
            statistics = _read(root / "sys/fs/cgroup" / controllers / group / "memory.stat")
            if found := re.search(r"^shmem (\d+)", statistics, re.MULTILINE):
                return int(found[1]) // MB
    return 0


def _machine_mb(root: Path, field: str) -> int:
    """A figure of /proc/meminfo, or 0 if it cannot be read."""
    found = re.search(rf"^{field}:\s*(\d+) kB", _read(root / "proc/meminfo"), re.MULTILINE)
    return int(found[1]) // 1024 if found else 0


def _lowest_mb(root: Path, files: tuple[str, ...]) -> int | None:
    """Returns the lowest of the limits that `_limits` finds, or None if there is none."""
    return min((size // MB for size in map(int, _limits(root, files)) if size < _UNLIMITED_BYTES), default=None)


def _own_groups(root: Path) -> Iterator[tuple[str, PurePosixPath]]:
    """Our control groups that can limit memory: the list of controllers, which is empty in version 2, and the path."""
    for controllers, path in re.findall(r"^\d+:([^:]*):/(.*)", _read(root / "proc/self/cgroup"), re.MULTILINE):
        if not controllers or "memory" in controllers.split(","):
            yield controllers, PurePosixPath(path)


def _limits(root: Path, files: tuple[str, ...]) -> Iterator[str]:
    """Yields the memory limits of our control groups, in bytes. Those of cgroups version 2 are read from `files`."""
    mount = root / "sys/fs/cgroup"
    for controllers, own in _own_groups(root):
        if ".." in own.parts:
            continue  # our group is outside the part that is mounted
        # A container may be told its path on the host, while its own group is mounted as the top.
        for group in (own, *own.parents):
            if controllers:  # version 1, whose figure also covers the groups that a container cannot see
                for folder in {controllers, "memory"}:  # a joint hierarchy is mounted under either name
                    statistics = _read(mount / folder / group / "memory.stat")
                    yield from re.findall(r"hierarchical_memory_limit (\d+)", statistics)
            else:
                for file in files:
                    yield from re.findall(r"\d+", _read(mount / group / file))


def _read(path: Path) -> str:
    """Returns the text of a file, or "" if it cannot be read."""
    try:
        return path.read_text(encoding="utf-8", errors="surrogateescape")
    except OSError:
        return ""


# --- memory and disk together

DISK_RESERVED_MB: Final = 100
"""The space for the log's preallocated segments, and for the entries that are not applied yet."""

DISK_FACTOR: Final = 5
"""A disk holds the last snapshot, the next one, one that a peer is sending, and the log."""

IN_MEMORY: Final = frozenset({"tmpfs", "ramfs"})
"""The file systems whose files take memory. It counts against the limit of the process that has written them."""

EMBEDDED_SHARE: Final = 0.75
"""The part of the memory on which the embedded group counts, since it shares that with its programs."""

LEAST_MB: Final = 8
"""The lowest capacity. It fits into the reserves, and lets locks work on a disk that is nearly full."""


def capacity_bytes(options: Options, *, is_single: bool) -> int:
    """Returns the replica's capacity at this moment, or the value of `--total-mb-max` if that is given.

    `is_single` says that the group has no other member.
    """
    if options.total_mb_max is not None:
        return options.total_mb_max * MB or NO_LIMIT
    fitting = []
    if memory_mb := memory_limit_mb() or machine_mb():
        if options.embedded:
            memory_mb = int(memory_mb * EMBEDDED_SHARE)
        files_factor = 0
        if not options.memory and file_system_of(options.data_dir) in IN_MEMORY:
            memory_mb -= DISK_RESERVED_MB
            files_factor = DISK_FACTOR
        fitting.append(
            fitting_mb(memory_mb, is_single=is_single, has_disk=not options.memory, files_factor=files_factor)
        )
    if not options.memory and (disk_mb := _usable_disk_mb(options.data_dir)) is not None:
        fitting.append((disk_mb - DISK_RESERVED_MB) // DISK_FACTOR)
    return max(min(fitting), LEAST_MB) * MB if fitting else NO_LIMIT


def _usable_disk_mb(directory: Path) -> int | None:
    """Returns the free space plus the size of the replica's own files. None if the file system reports no size."""
    try:
        usage = shutil.disk_usage(directory)
    except OSError:
        return None
    return (usage.free + disk_bytes(directory)) // MB if usage.total else None
