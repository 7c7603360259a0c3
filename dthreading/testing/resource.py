# SPDX-License-Identifier: Apache-2.0
"""Defines a stand-in for the resource that a lock guards. It refuses stale fences, and detects lost updates.

    store = Resource(folder / "balance", 0)
    with lock:
        balance = store.read(lock.fence)
        store.write(balance + 10, lock.fence)   # Outdated, if a later holder has been here
    store.check()                               # AssertionError, if a write was lost

Without a fence it accepts everything, as most files and databases do, and `check` reports the consequences.

The resource is a file, to which each process appends one line for each read or write. A lock around the file would not
do, since a test may pause a process at any moment, and all others would then wait for it. Instead, the outcome of a
line follows from the lines before it. Every process applies the same lines in the same order, and so arrives at the
same state.
"""

# ruff: noqa: SLF001 - the fork handler resets the private state of resources

import itertools
import json
import os
import threading
import time
import weakref
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple

from dthreading._client.holds.lock_holds import LockHolds
from dthreading._client.holds.records import nonempty_records
from dthreading._client.process.threads import thread_token
from dthreading._system.platforms import IS_POSIX
from dthreading.testing import NotHere
from dthreading.testing.history.recorded import from_plain, to_plain
from dthreading.testing.local import clients
from dthreading.testing.timeline import Event

__all__ = ["LOST_MAX", "Line", "Outdated", "Resource", "State", "events_of", "in_use", "parse"]


# --- The lines of the file, and the state that follows from them

LOST_MAX: Final = 10
"""How many lost writes are reported."""

VALUE_CHARS_MAX: Final = 80
"""How much of a value the timeline shows."""


class Line(NamedTuple):
    """One read or write, as it stands in the file. Earlier releases wrote the first four fields only."""

    id: str
    """PID.OBJECT.NUMBER, unique in the file."""
    who: str
    fence: int | None
    """The fence that the caller passed. Only this fence is checked."""
    written: list[object]
    """A list of the one new value, which may be None; empty for a read."""
    held: int | None = None
    """The fence that the caller held, whether it passed it or not."""
    at: float = 0.0
    """The caller's `time.monotonic()`."""

    @property
    def is_write(self) -> bool:
        return bool(self.written)

    @property
    def pid(self) -> int:
        pid, _, _ = self.id.partition(".")
        return int(pid)


class _Seen(NamedTuple):
    """The version that a client last read or wrote, and the fence that it passed then."""

    version: int
    fence: int | None


@dataclass
class State:
    """The value, the refusals and the lost writes that follow from the lines up to some point. It does no I/O."""

    value: object
    highest_fence: int = 0
    version: int = 0
    """How many writes were accepted."""
    writer: str = ""
    """The name of the client that wrote the present value."""
    writer_held: int | None = None
    """The fence that `writer` held."""
    last_seen: dict[str, _Seen] = field(default_factory=dict)
    """The version that each client has last seen, by the client's name."""
    lost: list[str] = field(default_factory=list)
    """A description of each lost write."""
    refused: int = 0
    """How many reads and writes had a stale fence."""
    reading: dict[int, bool] = field(default_factory=dict)
    """By process id, whether its last operation was a read."""

    def apply(self, line: Line) -> bool:
        """Applies one line. Returns whether it was accepted."""
        self.reading[line.pid] = not line.is_write
        if line.fence is not None:
            if line.fence < self.highest_fence:
                self.refused += 1
                return False
            self.highest_fence = line.fence
        if line.is_write:
            self._write(line)
        self.last_seen[line.who] = _Seen(self.version, line.fence)
        return True

    def _overwrites_unseen(self, line: Line) -> bool:
        """Whether the write is based on a value that another client has replaced since."""
        seen = self.last_seen.get(line.who)
        if seen is None or seen.version == self.version:
            return False
        # What the client saw under another fence belongs to an earlier hold, and is not the basis of this write.
        return seen.fence in {line.fence, None}

    def _is_from_earlier_hold(self, line: Line) -> bool:
        """Whether the caller is known to have held a smaller fence than the writer of the present value."""
        if line.held is None or self.writer_held is None:
            return False
        return line.held < self.writer_held

    def _write(self, line: Line) -> None:
        (value,) = map(from_plain, line.written)
        if self._overwrites_unseen(line):
            lost = f"{line.who} wrote {value!r} over {self.value!r} of {self.writer}, which it had never seen"
            if self._is_from_earlier_hold(line):
                lost += f": the fence went back from {self.writer_held} to {line.held}"
            self.lost.append(lost)
        self.version += 1
        self.value = value
        self.writer = line.who
        self.writer_held = line.held


def parse(text: bytes) -> list[Line]:
    """Decodes whole lines of the file, each of which is a JSON array."""
    return [Line(*json.loads(line)) for line in text.splitlines()]


def events_of(lines: list[Line], name: str, initial: object) -> Iterator[Event]:
    """Yields an event for each line of the resource `name`, whose first value was `initial`."""
    state = State(initial)
    for at, line in _dated(lines):
        lost_before = len(state.lost)
        accepted = state.apply(line)
        has_lost_write = len(state.lost) > lost_before
        process = f"process {line.pid}"
        if not accepted:
            yield Event(at, process, f"is refused by {name}: fence {line.fence} after {state.highest_fence}")
        elif has_lost_write and lost_before < LOST_MAX:
            what = state.lost[-1].removeprefix(f"{line.who} ")
            yield Event(at, process, f"LOST WRITE in {name}: {what}")
        else:
            yield Event(at, process, _describe_access(line, name, state.value), routine=True)


def _describe_access(line: Line, name: str, value: object) -> str:
    verb = "writes" if line.is_write else "reads"
    description = f"{verb} {name} = {value!r:.{VALUE_CHARS_MAX}}"
    if line.held:
        description += f", holding fence {line.held}"
    return description


def _dated(lines: list[Line]) -> Iterator[tuple[float, Line]]:
    """Yields each line with a time that never goes back."""
    at = 0.0
    for line, following in itertools.zip_longest(lines, lines[1:]):
        if line.at >= at:
            at = line.at
        elif following is not None:
            # A process that was paused between reading the clock and writing is dated just before the next line.
            at = max(at, following.at)
        yield at, line


# --- The resource

_instance_numbers: Final = itertools.count(1)
_instances: Final[weakref.WeakValueDictionary[int, Resource]] = weakref.WeakValueDictionary()

READ_BYTES: Final = 1 << 20


class Outdated(PermissionError):
    """Raised when a `Resource` refuses a read or a write, because it has already seen a larger fence."""


class _Answer(NamedTuple):
    """Whether a line was accepted, and the state after it."""

    accepted: bool
    value: object
    highest_fence: int


class Resource:
    """A stand-in for a database that checks fences, which keeps one value in a file for any number of processes.

    Args:
        path: The path of the file, which is created if it does not exist.
        initial: The value that is read before the first write.

    """

    def __init__(self, path: str | os.PathLike[str], initial: Any = None) -> None:
        if not hasattr(os, "pread"):
            raise NotHere("a fenced resource needs the atomic appends of Linux or macOS")
        self.path = Path(path)
        self._file = os.open(path, os.O_CREAT | os.O_RDWR | os.O_APPEND, 0o666)
        weakref.finalize(self, os.close, self._file).atexit = False  # daemon threads may write during the exit
        self._initial = initial
        self._state = State(initial)
        self._offset = 0
        """How many bytes of the file have been applied to `_state`."""
        self._line_numbers = itertools.count(1)
        self._instance_number = next(_instance_numbers)
        self._answers: dict[str, _Answer] = {}
        """The answers to this object's lines, by their ids, until their callers take them."""
        self._state_lock = threading.Lock()
        """Lets one thread at a time apply lines."""
        _instances[self._instance_number] = self

    def __reduce__(self) -> tuple[object, ...]:
        return Resource, (self.path.absolute(), self._initial)

    def read(self, fence: int | None = None, *, who: str = "") -> Any:
        """Return a copy of the value, and record `fence`, so that all smaller fences are refused from now on.

        Args:
            fence: The fence of the lock that the caller holds, or None to skip the check.
            who: The caller's name in the report of `check()`. The default names its process and thread.

        Raises:
            Outdated: The resource has already seen a larger fence.

        """
        return _copy_containers(self._append_line(fence, who, written=[]))

    def write(self, value: Any, fence: int | None = None, *, who: str = "") -> None:
        """Store `value`, which must be plain data such as numbers, strings, lists and dicts.

        `fence` and `who` have the same meaning as in `read()`.

        Raises:
            Outdated: The resource has already seen a larger fence.

        """
        self._append_line(fence, who, written=[to_plain(value)])

    @property
    def refused(self) -> int:
        """The number of reads and writes that were refused because of an outdated fence."""
        self._catch_up()
        return self._state.refused

    @property
    def writes(self) -> int:
        """The number of writes that were accepted."""
        self._catch_up()
        return self._state.version

    def check(self) -> None:
        """Check that no update was lost, which means that each writer had read or written the value that it replaced.

        Raises:
            AssertionError: A writer has overwritten a value that it had not seen.

        """
        self._catch_up()
        if lost := self._state.lost:
            lines = lost[:LOST_MAX]
            if len(lost) > LOST_MAX:
                lines.append(f"and {len(lost) - LOST_MAX} more")
            raise AssertionError(f"{self.path.name}: " + "\n    ".join(lines))

    def readers(self) -> dict[int, bool]:
        """Return a dict that says which processes have read the resource and not written to it since.

        Its keys are the ids of all processes that have used the resource, and each value is True or False.
        """
        self._catch_up()
        with self._state_lock:
            return dict(self._state.reading)

    def events(self) -> Iterator[Event]:
        """Yield all reads and writes of the resource, as events for the timeline of a test."""
        yield from events_of(parse(self._read_whole_lines(0)), self.path.name, self._initial)

    @property
    def _prefix(self) -> str:
        """The prefix of the ids of this object's lines. It is not cached, since a forked child inherits the object."""
        return f"{os.getpid()}.{self._instance_number}"

    def _append_line(self, fence: int | None, who: str, written: list[object]) -> object:
        """Appends an operation, and applies the file to learn its outcome. Returns the value, or raises Outdated."""
        who = who or f"{threading.current_thread().name} of {clients.process_label()}"
        held = fence or _fence_held()
        line = Line(f"{self._prefix}.{next(self._line_numbers)}", who, fence, written, held, time.monotonic())
        os.write(self._file, json.dumps(line).encode() + b"\n")
        self._catch_up()
        answer = self._answers.pop(line.id)
        if not answer.accepted:
            raise Outdated(
                f"{self.path.name}: fence {fence} is out of date, since fence {answer.highest_fence} has been seen"
            )
        return answer.value

    def _catch_up(self) -> None:
        """Applies the lines that any process has appended since the last time."""
        with self._state_lock:
            data = self._read_whole_lines(self._offset)
            self._offset += len(data)
            own = f"{self._prefix}."
            for line in parse(data):
                accepted = self._state.apply(line)
                if line.id.startswith(own):
                    self._answers[line.id] = _Answer(accepted, self._state.value, self._state.highest_fence)

    def _read_whole_lines(self, start: int) -> bytes:
        """Returns the file from offset `start` on, without a last line that is still being written."""
        assert IS_POSIX  # tells type checkers that `os.pread` exists
        data = b""
        while part := os.pread(self._file, READ_BYTES, start + len(data)):
            data += part
        return data[: data.rfind(b"\n") + 1]


def _after_fork_in_child() -> None:
    """Resets each resource whose lines a thread of the parent was applying, so that its file is read again."""
    for resource in list(_instances.values()):
        if resource._state_lock.locked():
            resource._state_lock = threading.Lock()
            resource._state = State(resource._initial)
            resource._offset = 0


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)


def in_use() -> list[Resource]:
    """Returns the resources of this process, one for each file."""
    by_path = {resource.path: resource for resource in list(_instances.values())}
    return list(by_path.values())


def _fence_held() -> int | None:
    """Returns the fence of the calling thread's latest hold, even of a lost one, for which `lock.fence` would raise."""
    locks = [
        record for record in list(nonempty_records) if isinstance(record, LockHolds) and record.kind != "ReadWriteLock"
    ]
    holds = [record.of(thread_token()) for record in locks]
    return max((hold.fence for hold in holds if hold is not None), default=None)


def _copy_containers(value: Any) -> Any:
    """Copies nested built-in containers. Other objects stay as they are, since they may be compared by identity."""
    cls = type(value)
    if cls is dict:
        return {key: _copy_containers(element) for key, element in value.items()}
    if cls in {list, tuple}:
        return cls(map(_copy_containers, value))
    if cls in {set, bytearray}:
        return cls(value)
    return value
