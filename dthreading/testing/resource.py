# SPDX-License-Identifier: Apache-2.0
"""A stand-in for what a lock guards: it refuses stale fencing tokens, and detects lost updates.

    store = Resource(folder / "balance", 0)
    with lock:
        balance = store.read(lock.fence)
        store.write(balance + 10, lock.fence)   # Outdated, if a later holder has been here
    store.check()                               # AssertionError, if a write was lost

Without a fence it accepts everything, as most files and databases do, and `check` reports the consequences.

It is a file to which each process appends one line for each operation. The outcome of a line follows from those before
it, so nothing has to be locked, and a process may be killed or stopped at any moment.
"""

# ruff: noqa: SLF001 - the fork handler resets the private state of resources

import itertools
import json
import os
import threading
import time
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from dthreading._client.process.thread_ids import thread_token
from dthreading._client.proxies.holding.holds import Holds
from dthreading._client.proxies.process_records import outliving
from dthreading._system.platforms import IS_POSIX
from dthreading.testing import NotHere
from dthreading.testing.history.recorded import to_plain
from dthreading.testing.local import current_client
from dthreading.testing.resource_log import LOST_MAX, Line, State, events_of, parse
from dthreading.testing.story import Event

__all__ = ["Outdated", "Resource", "in_use"]

_instance_numbers: Final = itertools.count(1)
_instances: Final[weakref.WeakValueDictionary[int, Resource]] = weakref.WeakValueDictionary()

READ_BYTES: Final = 1 << 20


class Outdated(PermissionError):
    """The read or write was refused, because the resource has already seen a larger fence."""


class _Answer(NamedTuple):
    """Whether a line was accepted, and the state after it."""

    accepted: bool
    value: object
    highest_fence: int


class Resource:
    """A stand-in for a database that checks fences. It keeps one value in a file, for any number of processes.

    Args:
        path: the file, which is created if it does not exist.
        initial: the value before the first write.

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
        """Returns a copy of the value. With a fence, all smaller fences are refused from now on.

        Args:
            fence: the fence of the lock that the caller holds, or None to skip the check.
            who: the caller's name in the report of `check`; by default its process and thread.

        Raises:
            Outdated: a larger fence was seen here before.

        """
        return _copy_containers(self._append_line(fence, who, written=[]))

    def write(self, value: Any, fence: int | None = None, *, who: str = "") -> None:
        """Stores `value`, which must be plain data. `fence`, `who` and the errors are as for `read`."""
        self._append_line(fence, who, written=[to_plain(value)])

    @property
    def refused(self) -> int:
        """How many reads and writes had a stale fence."""
        self._catch_up()
        return self._state.refused

    @property
    def writes(self) -> int:
        """How many writes were accepted."""
        self._catch_up()
        return self._state.version

    def check(self) -> None:
        """Checks that each writer had read or written the value that it replaced.

        Raises:
            AssertionError: a write was lost.

        """
        self._catch_up()
        if lost := self._state.lost:
            lines = lost[:LOST_MAX]
            if len(lost) > LOST_MAX:
                lines.append(f"and {len(lost) - LOST_MAX} more")
            raise AssertionError(f"{self.path.name}: " + "\n    ".join(lines))

    def readers(self) -> dict[int, bool]:
        """Maps the id of each process that has used it to whether that process has read it and not written since."""
        self._catch_up()
        with self._state_lock:
            return dict(self._state.reading)

    def events(self) -> Iterator[Event]:
        """All reads and writes, as events for the timeline of a test."""
        yield from events_of(parse(self._read_whole_lines(0)), self.path.name, self._initial)

    @property
    def _prefix(self) -> str:
        """How the ids of this object's lines begin. Not cached, since a forked child inherits the object."""
        return f"{os.getpid()}.{self._instance_number}"

    def _append_line(self, fence: int | None, who: str, written: list[object]) -> object:
        """Appends an operation, and applies the file to learn its outcome. Returns the value, or raises Outdated."""
        who = who or f"{threading.current_thread().name} of {current_client.known_as()}"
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
        """The file from offset `start` on, without a last line that is still being written."""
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
    """The resources of this process, one for each file."""
    by_path = {resource.path: resource for resource in list(_instances.values())}
    return list(by_path.values())


def _fence_held() -> int | None:
    """The fence of the calling thread's latest hold, even of a lost one, for which `lock.fence` would raise."""
    locks = [record for record in list(outliving) if isinstance(record, Holds) and record.kind != "ReadWriteLock"]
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
