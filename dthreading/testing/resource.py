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

from __future__ import annotations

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

from dthreading._client.process.thread_ids import thread_token
from dthreading._client.proxies.holding.holds import Holds
from dthreading._client.proxies.process_records import outliving
from dthreading.testing.history.recorded import from_plain, to_plain
from dthreading.testing.local import current_client
from dthreading.testing.story import Event

__all__ = ["Outdated", "Resource", "in_use"]

_instances: Final = itertools.count(1)
_alive: Final[weakref.WeakValueDictionary[int, Resource]] = weakref.WeakValueDictionary()

LOST_MAX: Final = 10
"""How many lost writes are reported."""


class Outdated(PermissionError):
    """The read or write was refused, because the resource has already seen a larger fence."""


class _Line(NamedTuple):
    """One read or write, as it stands in the file. Earlier releases wrote the first four fields only."""

    id: str
    """PID.OBJECT.NUMBER, unique in the file."""
    who: str
    fence: int | None
    written: list[Any]
    """The new value; empty for a read."""
    held: int | None = None
    """The fence that the caller held, whether it passed it or not."""
    at: float = 0.0

    @property
    def pid(self) -> int:
        return int(self.id.partition(".")[0])


@dataclass
class _State:
    """The result of the lines up to some point."""

    value: Any
    highest: int = 0
    """The highest fence that was seen."""
    version: int = 0
    """How many writes were accepted."""
    writer: str = ""
    known: dict[str, tuple[int, int | None]] = field(default_factory=dict)
    """By client, the last version that it saw, and the fence that it used then."""
    lost: list[str] = field(default_factory=list)
    refused: int = 0
    """How many reads and writes had a stale fence."""

    writers_fence: int | None = None
    reading: dict[int, bool] = field(default_factory=dict)
    """By process id, whether its last operation was a read."""

    def apply(self, line: _Line) -> bool:
        """Applies one line. Returns whether it was accepted."""
        _, who, fence, written, held, _ = line
        self.reading[line.pid] = not written
        if fence is not None and fence < self.highest:
            self.refused += 1
            return False
        self.highest = max(self.highest, fence or 0)
        if written:
            value = from_plain(written[0])
            version, with_fence = self.known.get(who, (self.version, fence))
            if version != self.version and with_fence in {fence, None}:  # else it read under an earlier grant
                lost = f"{who} wrote {value!r} over {self.value!r} of {self.writer}, which it had never seen"
                if held is not None and held < (self.writers_fence or 0):
                    lost += f": the fence went back from {self.writers_fence} to {held}"
                self.lost.append(lost)
            self.version += 1
            self.value, self.writer, self.writers_fence = value, who, held
        self.known[who] = self.version, fence
        return True


class Resource:
    """A stand-in for a database that checks fences. It keeps one value in a file, for any number of processes.

    Args:
        path: the file, which is created if it does not exist.
        initial: the value before the first write.

    """

    def __init__(self, path: str | os.PathLike[str], initial: Any = None) -> None:
        self.path = Path(path)
        self._file = os.open(path, os.O_CREAT | os.O_RDWR | os.O_APPEND | os.O_CLOEXEC, 0o666)
        weakref.finalize(self, os.close, self._file).atexit = False  # daemon threads may write to the last
        self._initial = initial
        self._state = _State(initial)
        self._offset = 0
        self._numbers = itertools.count(1)
        self._instance = next(_instances)
        self._answers: dict[str, tuple[bool, Any]] = {}
        """By the id of a line of this object: whether it was accepted, and the value or highest fence at that point."""
        self._reading = threading.Lock()
        _alive[self._instance] = self

    def __reduce__(self) -> tuple[Any, ...]:
        return Resource, (self.path.absolute(), self._initial)

    def read(self, fence: int | None = None, *, who: str = "") -> Any:
        """Returns the value. With a fence, all smaller fences are refused from now on.

        Args:
            fence: the fence of the lock that the caller holds, or None to skip the check.
            who: the caller's name in the report of `check`; by default its process and thread.

        Raises:
            Outdated: a larger fence was seen here before.

        """
        return self._do(fence, who, [])

    def write(self, value: Any, fence: int | None = None, *, who: str = "") -> None:
        """Stores `value`, which must be plain data. `fence`, `who` and the errors are as for `read`."""
        self._do(fence, who, [to_plain(value)])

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
            more = [f"and {len(lost) - LOST_MAX} more"] if len(lost) > LOST_MAX else []
            raise AssertionError(f"{self.path.name}: " + "\n    ".join([*lost[:LOST_MAX], *more]))

    def readers(self) -> dict[int, bool]:
        """Maps the id of each process that has used it to whether that process has read it and not written since."""
        self._catch_up()
        with self._reading:
            return dict(self._state.reading)

    def events(self) -> Iterator[Event]:
        """All reads and writes, as events for the timeline of a test."""
        state = _State(self._initial)
        lines = _parse(self._whole_lines(0))
        at = 0.0
        for line, following in itertools.pairwise([*lines, *lines[-1:]]):
            # A process that was paused between reading the clock and writing is dated just before the next line.
            at = line.at if line.at >= at else max(at, following.at)
            lost = len(state.lost)
            accepted = state.apply(line)
            process = f"process {line.pid}"
            if not accepted:
                yield Event(at, process, f"is refused by {self.path.name}: fence {line.fence} after {state.highest}")
            elif lost < min(len(state.lost), LOST_MAX):
                what = state.lost[-1].removeprefix(f"{line.who} ")
                yield Event(at, process, f"LOST WRITE in {self.path.name}: {what}")
            else:
                what = f"{'writes' if line.written else 'reads'} {self.path.name} = {state.value!r:.80}"
                yield Event(at, process, what + (f", holding fence {line.held}" if line.held else ""), routine=True)

    @property
    def _prefix(self) -> str:
        """How this object's lines begin. A forked child inherits the object, so the process id is not kept."""
        return f"{os.getpid()}.{self._instance}"

    def _do(self, fence: int | None, who: str, written: list[Any]) -> Any:
        who = who or f"{threading.current_thread().name} of {current_client.known_as()}"
        line = _Line(
            f"{self._prefix}.{next(self._numbers)}", who, fence, written, fence or _fence_held(), time.monotonic()
        )
        os.write(self._file, json.dumps(line).encode() + b"\n")
        self._catch_up()
        accepted, value = self._answers.pop(line.id)
        if not accepted:
            raise Outdated(f"{self.path.name}: fence {fence} is out of date, since fence {value} has been seen")
        return value

    def _catch_up(self) -> None:
        """Applies the lines that any process has appended since the last time."""
        with self._reading:
            data = self._whole_lines(self._offset)
            self._offset += len(data)
            own = f"{self._prefix}."
            for line in _parse(data):
                accepted = self._state.apply(line)
                if line.id.startswith(own):
                    self._answers[line.id] = accepted, self._state.value if accepted else self._state.highest

    def _whole_lines(self, start: int) -> bytes:
        data = b""
        while part := os.pread(self._file, 1 << 20, start + len(data)):
            data += part
        return data[: data.rfind(b"\n") + 1]


def in_use() -> list[Resource]:
    """The resources of this process, one for each file."""
    return list({one.path: one for one in list(_alive.values())}.values())


def _parse(text: bytes) -> list[_Line]:
    return [_Line(*json.loads(line)) for line in text.splitlines()]


def _fence_held() -> int | None:
    """The fence of the calling thread's latest hold, even of a lost one, for which `lock.fence` would raise."""
    holds = [record.of(thread_token()) for record in list(outliving) if isinstance(record, Holds)]
    return max((hold.fence for hold in holds if hold is not None), default=None)
