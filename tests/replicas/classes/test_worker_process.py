# SPDX-License-Identifier: Apache-2.0
"""The process around a worker: its pipes, shared memory, limits and output."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from replicas.classes.worker_messages import (
    BOARD,
    MAKING,
    Change,
    Done,
    Stored,
    Tag,
    WorkerFailed,
    frame,
    frames,
    unpack,
)
from replicas.objects.user_object import PickledState
from tests.replicas.classes.harness import answers, call_message, stored_object

PROBE = """
import os, resource, sys
class A:
    def probe(self):
        print("two\\nlines")
        return sys.path[0], resource.getrlimit(resource.RLIMIT_CORE)
    def crash(self): os._exit(3)
    def fork(self):
        if os.fork() == 0:
            sys.exit()
        os.wait()
        return "parent"
"""


class Outcome(NamedTuple):
    code: int
    answers: dict[int, Any]
    errors: str
    board: tuple[int, ...]


@contextmanager
def worker_process(folder: Path, first: str = "") -> Iterator[subprocess.Popen[bytes]]:
    """A worker on its standard input and output, with the file "board". It runs the statements `first` at its start."""
    (folder / "board").write_bytes(bytes(BOARD.size))
    with (folder / "board").open("r+b") as board:
        code = f"{first}\nfrom replicas.classes.worker_process import main; main(0, 1, {board.fileno()}, ['/program'])"
        with subprocess.Popen(
            [sys.executable, "-c", code],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            pass_fds=[board.fileno()],
            env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
        ) as process:
            yield process


def serve(folder: Path, method: str) -> Outcome:
    """Runs a worker whose input is one object and one call, and then ends."""
    messages = (Tag.LOAD, 5, 0, stored_object(PROBE, folder)), call_message(5, 8, method)
    with worker_process(folder) as process:
        output, errors = process.communicate(b"".join(map(frame, messages)))
    steps = [step for fields in frames(bytearray(output)) for step in Done(*fields).steps]
    assert len(steps) <= 1, "the call was answered twice"
    board = BOARD.unpack((folder / "board").read_bytes())
    return Outcome(process.returncode, answers(steps), errors.decode(), board)


def test_worker_answers_prefixes_output_and_exits_at_end_of_input(tmp_path: Path) -> None:
    outcome = serve(tmp_path, "probe")
    assert (outcome.code, outcome.errors) == (0, "'it': two\n'it': lines\n")
    assert outcome.answers == {8: ("/program", (0, 0))}


def test_child_forked_by_method_does_not_answer(tmp_path: Path) -> None:
    assert serve(tmp_path, "fork").answers == {8: "parent"}


def test_board_names_call_that_ended_process(tmp_path: Path) -> None:
    outcome = serve(tmp_path, "crash")
    _, run, *key = outcome.board
    assert (outcome.code, run, key) == (3, 5, [1, 0, 8])


# --- objects near the worker's memory limit

STORE = """
class A:
    def __init__(self): self.entries, self.items = {}, []
    def add_entries(self, count, size):
        for number in range(len(self.entries), len(self.entries) + count):
            self.entries[number] = bytes([number % 256]) * size
    def add_items(self, count, size): self.items += [bytes([number % 256]) * size for number in range(count)]
    def count(self): return len(self.entries) + len(self.items)
"""

LIMIT_BYTES = 64 * 2**20

SMALL_HOST = f"""
import os
real = os.sysconf
os.sysconf = lambda name: 4 * {LIMIT_BYTES} // real("SC_PAGE_SIZE") if name == "SC_PHYS_PAGES" else real(name)
"""

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="a worker limits its own memory only on Linux")


def exchange(process: subprocess.Popen[bytes], message: tuple[Any, ...]) -> Done | WorkerFailed:
    """Sends one message, and returns the next result."""
    with suppress(BrokenPipeError), open(process.stdin.fileno(), "wb", closefd=False) as pipe:
        pipe.write(frame(message))
    size = int.from_bytes(process.stdout.read(8), "big")
    assert size, process.stderr.read().decode()
    fields = unpack(process.stdout.read(size))
    return Done(*fields) if len(fields) == len(Done._fields) else WorkerFailed(*fields)


def grow_to_limit(folder: Path, method: str, each: int, size: int) -> tuple[Stored, int]:
    """Calls the method until the worker fails. Returns the object as the log has it, and its number of elements."""
    stored = stored_object(STORE, folder)
    state = PickledState()
    with worker_process(folder, SMALL_HOST) as process:
        result = exchange(process, (Tag.LOAD, 5, 0, stored))
        for calls in count():
            change = Change(*unpack(result.change))
            state.apply(change)
            result = exchange(process, call_message(5, calls, method, each, size))
            if isinstance(result, WorkerFailed):
                break
    assert "has run out of memory" in result.why
    return stored._replace(image=state.image, tables=state.tables, written_by=change.written_by), calls * each


@on_linux
@pytest.mark.parametrize(
    ("method", "each", "size"), [("add_entries", 256, 4096), ("add_entries", 2000, 8), ("add_items", 128, 4096)]
)
def test_object_that_has_grown_to_the_memory_limit_is_loaded_again(
    tmp_path: Path, method: str, each: int, size: int
) -> None:
    stored, elements = grow_to_limit(tmp_path, method, each, size)
    with worker_process(tmp_path, SMALL_HOST) as process:
        assert isinstance(exchange(process, (Tag.LOAD, 6, 0, stored)), Done)
        assert answers(exchange(process, call_message(6, 1, "count")).steps) == {1: elements}


@on_linux
def test_object_whose_message_exceeds_the_memory_limit_is_blamed(tmp_path: Path) -> None:
    entries = dict.fromkeys(range(2 * LIMIT_BYTES // 2**16), bytes(2**16))
    with worker_process(tmp_path, SMALL_HOST) as process:
        failure = exchange(process, (Tag.LOAD, 5, 0, stored_object(STORE, tmp_path, tables={1: entries})))
    assert (failure.load_id, failure.key, failure.code) == (5, MAKING, "limit")
