# SPDX-License-Identifier: Apache-2.0
"""The process around a worker: its pipes, shared memory, limits and output."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

from replicas.classes.worker_messages import BOARD, Done, Tag, frame, frames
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


def serve(folder: Path, method: str) -> Outcome:
    """Runs a worker whose input is one object and one call, and then ends."""
    messages = (Tag.LOAD, 5, 0, stored_object(PROBE, folder)), call_message(5, 8, method)
    (folder / "board").write_bytes(bytes(BOARD.size))
    with (folder / "board").open("r+b") as board:
        code = f"from replicas.classes.worker_process import main; main(0, 1, {board.fileno()}, ['/program'])"
        done = subprocess.run(
            [sys.executable, "-c", code],
            input=b"".join(map(frame, messages)),
            capture_output=True,
            pass_fds=[board.fileno()],
            env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
            check=False,
        )
        steps = [step for fields in frames(bytearray(done.stdout)) for step in Done(*fields).steps]
        assert len(steps) <= 1, "the call was answered twice"
        return Outcome(done.returncode, answers(steps), done.stderr.decode(), BOARD.unpack(board.read()))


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
