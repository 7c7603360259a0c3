# SPDX-License-Identifier: Apache-2.0
"""Runs a replica or a client with per-function bytecode counting, and fetches the counts.

As a replica (with this module as `Node.program`) it writes its counts on SIGUSR1 to the Unix socket named in the
environment. As a client (run with `python -m` and `--client`) it is a worker with one extra command.

All threads are counted; the counter and the benchmark's own code are not. Counting is about thirty times slower.
Specialised instructions are run and counted as the unspecialised instructions they replace.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from queue import SimpleQueue
from types import CodeType, FrameType
from typing import Any, Self

from benchmarks.harness.worker import Client, Worker, obey
from tests.cluster import ROOT, Cluster, Node

PROGRAM = "benchmarks.harness.bytecode_counter"
SOCKET_VARIABLE = "BENCHMARK_COUNTS_TO"
ANSWER_S = 60.0
Gate = SimpleQueue[None]
"""A queue on which threads wait without running any bytecode."""
OWN = str(Path(__file__).parents[1])
SLOWER = 30
"""The approximate slowdown while bytecodes are counted."""


@dataclass(slots=True)
class Counts:
    """Bytecodes and Python calls, keyed by `file:function`. Resuming a generator counts as a call."""

    steps: Counter[str] = field(default_factory=Counter)
    calls: Counter[str] = field(default_factory=Counter)

    def since(self, before: Counts) -> Counts:
        return Counts(self.steps - before.steps, self.calls - before.calls)

    def files(self) -> Counter[str]:
        """Return the bytecodes of each file."""
        found: Counter[str] = Counter()
        for name, steps in self.steps.items():
            found[name.rpartition(":")[0]] += steps
        return found

    def to_json(self) -> str:
        return json.dumps([self.steps, self.calls])

    @classmethod
    def from_json(cls, text: str) -> Counts:
        steps, calls = json.loads(text)
        return cls(Counter(steps), Counter(calls))


# --- in the process that is counted


class Cell:
    """The counts of one function.

    Threads can share it without a lock, because the interpreter switches threads only at calls and backward jumps,
    never within `+=`.
    """

    __slots__ = ("calls", "code", "step", "steps")

    def __init__(self, code: CodeType) -> None:
        self.code = code
        self.calls = self.steps = 0

        def step(_frame: FrameType, event: str, _argument: Any) -> Any:
            if event == "opcode":
                self.steps += 1
            return step

        self.step = step


_cells: dict[int, Cell] = {}
"""Keyed by the id of the code object, which the cell keeps alive, because hashing a code object is slow."""

_paused = False


def watch() -> None:
    """Start counting in this thread, from its next call, and in all threads started later.

    Counting cannot be turned off: setting a tracer while another thread is traced crashes early versions of 3.12.
    """
    if sys.version_info >= (3, 12):
        _monitor()
    else:
        threading.settrace(_called)
        sys.settrace(_called)


def _called(frame: FrameType, _event: str, _argument: Any) -> Any:
    code = frame.f_code
    if _paused or code.co_filename.startswith(OWN):
        return None
    cell = _cells.get(id(code)) or _cells.setdefault(id(code), Cell(code))
    frame.f_trace_opcodes = True
    frame.f_trace_lines = False
    cell.calls += 1
    return cell.step


def _monitor() -> None:
    monitoring: Any = getattr(sys, "monitoring")  # noqa: B009 - the oldest version that we support has none
    events = monitoring.events

    def instruction(code: CodeType, _offset: int) -> Any:
        if code.co_filename.startswith(OWN):
            return monitoring.DISABLE
        if not _paused:
            cell = _cells.get(id(code)) or _cells.setdefault(id(code), Cell(code))
            cell.steps += 1
        return None

    def start(code: CodeType, _offset: int) -> None:
        if not _paused and not code.co_filename.startswith(OWN):
            cell = _cells.get(id(code)) or _cells.setdefault(id(code), Cell(code))
            cell.calls += 1

    monitoring.use_tool_id(monitoring.PROFILER_ID, PROGRAM)
    monitoring.register_callback(monitoring.PROFILER_ID, events.INSTRUCTION, instruction)
    for event in (events.PY_START, events.PY_RESUME):
        monitoring.register_callback(monitoring.PROFILER_ID, event, start)
    monitoring.set_events(monitoring.PROFILER_ID, events.INSTRUCTION | events.PY_START | events.PY_RESUME)


@contextlib.contextmanager
def _unwatched() -> Iterator[None]:
    global _paused  # noqa: PLW0603
    _paused = True
    try:
        yield
    finally:
        _paused = False


def counts_so_far() -> Counts:
    """Return the counts of all threads."""
    found = Counts()
    for cell in list(_cells.values()):
        name = f"{_label(cell.code.co_filename)}:{cell.code.co_qualname}"
        found.steps[name] += cell.steps
        found.calls[name] += cell.calls
    return found


@cache
def _label(file: str) -> str:
    """Return a short name for a file that does not depend on where the tree or the standard library is."""
    path = Path(file)
    if path.is_relative_to(ROOT) and ".venv" not in file:
        return path.relative_to(ROOT).as_posix()
    return "/".join(path.parts[-2:]) if path.is_absolute() else file


def _send_counts(*_: object) -> None:
    with _unwatched(), socket.socket(socket.AF_UNIX) as connection:
        connection.connect(os.environ[SOCKET_VARIABLE])
        connection.sendall(counts_so_far().to_json().encode())


class CountedClient(Client):
    """A client that reports the bytecodes of its calls."""

    def __init__(self) -> None:
        super().__init__()
        watch()  # this includes the service thread, which starts later

    def counted(self, threads: int, pairs: int) -> str:
        """Make `pairs` pairs in each of `threads` threads, each on its own lock, or in this thread if there are none.

        Returns:
            The counts as JSON, including those of the service thread.

        """
        begin, end, ready = (Gate() for _ in range(3))
        crew = [threading.Thread(target=self._crew, args=(i, pairs, begin, end, ready)) for i in range(threads)]
        for thread in crew:
            thread.start()
        for _ in crew:
            ready.get()
        with _unwatched():
            before = counts_so_far()
        for _ in crew:
            begin.put(None)
        for _ in crew:
            ready.get()
        if not crew:
            self._pairs(0, pairs)
        with _unwatched():
            found = counts_so_far().since(before).to_json()
        for _ in crew:
            end.put(None)
        for thread in crew:
            thread.join()
        return found

    def _crew(self, number: int, pairs: int, begin: Gate, end: Gate, ready: Gate) -> None:
        ready.put(None)
        begin.get()
        self._pairs(number, pairs)
        ready.put(None)
        end.get()  # the start and the end of a thread must not be counted

    def _pairs(self, number: int, pairs: int) -> None:
        lock = self._locks[number]
        for _ in range(pairs):
            lock.acquire()
            lock.release()


# --- in the benchmark


class CountedWorker(Worker):
    """The benchmark's handle to a `CountedClient` process."""

    command = (PROGRAM, "--client")

    def counted(self, threads: int, pairs: int) -> Counts:
        return Counts.from_json(self.ask("counted", threads, pairs))


class Counters:
    """Enables counting in the replicas of a cluster that has not started yet, and fetches their counts."""

    def __init__(self, cluster: Cluster) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._directory = tempfile.TemporaryDirectory(prefix="dthreading-bench-")
        path = str(Path(self._directory.name) / "counts")
        self._socket.bind(path)
        self._socket.listen()
        self._socket.settimeout(ANSWER_S)
        cluster.terms.environment[SOCKET_VARIABLE] = path
        for node in cluster.nodes:
            node.program = PROGRAM

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()
        self._directory.cleanup()

    def of(self, node: Node) -> Counts:
        """Return a replica's counts since its start."""
        node.signal(signal.SIGUSR1)
        connection, _ = self._socket.accept()
        with connection, connection.makefile() as file:
            connection.settimeout(ANSWER_S)
            return Counts.from_json(file.read())


def _replica() -> int:
    from replicas import cli  # noqa: PLC0415
    from replicas.daemon import lifecycle  # noqa: F401, PLC0415 - so that the import is not counted
    from replicas.daemon.disk import logwriter  # noqa: PLC0415
    from replicas.replica import core  # noqa: PLC0415

    # Otherwise the count would depend on other users of the disk, and on the slowdown caused by counting.
    logwriter.SLOW_S = float("inf")  # type: ignore[misc]
    core.PERIODIC_TASKS_MS *= SLOWER  # type: ignore[misc]

    signal.signal(signal.SIGUSR1, _send_counts)
    watch()
    return cli.main()


if __name__ == "__main__":
    if sys.argv[1:] == ["--client"]:
        obey(CountedClient())
    else:
        sys.exit(_replica())
