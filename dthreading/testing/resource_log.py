# SPDX-License-Identifier: Apache-2.0
"""The lines in the file of a `Resource`, and what follows from them: its value, the refusals and the lost writes.

Nothing here does I/O. Every process applies the same lines in the same order, and so arrives at the same state.
"""

import itertools
import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from dthreading.testing.history.recorded import from_plain
from dthreading.testing.story import Event

__all__ = ["LOST_MAX", "Line", "State", "events_of", "parse"]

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
    """The fence that the caller passed, which is the one that is checked."""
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
    """The result of the lines up to some point."""

    value: object
    highest_fence: int = 0
    version: int = 0
    """How many writes were accepted."""
    writer: str = ""
    """Who wrote the present value."""
    writer_held: int | None = None
    """The fence that `writer` held."""
    last_seen: dict[str, _Seen] = field(default_factory=dict)
    """By the name of the client."""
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
