# SPDX-License-Identifier: Apache-2.0
"""Items of a script's own classes and sentinels, between the script and a worker that gets its code by cloudpickle."""

import os
import subprocess
import sys
import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.system.released import revisions

WORKER = """
import pickle, sys, cloudpickle
function, arguments = pickle.load(sys.stdin.buffer)
try:
    result = function(*arguments)
except TypeError as error:
    result = f"refused: {error}"
sys.stdout.buffer.write(cloudpickle.dumps(result))
"""

SCRIPT = """
import enum, pickle, subprocess, sys, cloudpickle
from dataclasses import dataclass
from dthreading.wire.values import decode_item as get, encode_item as put
import common
from common import HALT, END as FINISH

STOP = object()

@dataclass
class Job:
    number: int

    def doubled(self):
        return 2 * self.number

class Colour(enum.Enum):
    RED = 1

class Failure(Exception):
    pass

class Marks:
    LAST = object()

def triple(number):
    return 3 * number

def spawned(task):
    function, arguments = pickle.loads(task)
    try:
        return function(*arguments)
    except TypeError as error:
        return f"refused: {error}"

def in_worker(function, *arguments):
    task = cloudpickle.dumps((function, arguments))
    if sys.argv[1] == "spawn":  # as Dask's local workers, which have imported the script besides
        import multiprocessing
        with multiprocessing.get_context("spawn").Pool(1) as pool:
            return pool.apply(spawned, (task,))
    return pickle.loads(subprocess.run([sys.executable, "worker.py"], input=task, stdout=-1, check=True).stdout)

if __name__ == "__main__":
"""

Run = Callable[..., None]


@pytest.fixture
def run(tmp_path: Path) -> Run:
    """Runs these lines at the end of SCRIPT; they must not raise."""
    (tmp_path / "worker.py").write_text(WORKER)
    (tmp_path / "common.py").write_text("HALT, END = object(), object()\n")

    def run_lines(lines: str, worker: str = "plain") -> None:
        (tmp_path / "script.py").write_text(SCRIPT + textwrap.indent(textwrap.dedent(lines), "    "))
        environment = os.environ | {"PYTHONPATH": str(revisions.ROOT)}
        command = [sys.executable, "script.py", worker]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr

    return run_lines


@pytest.mark.parametrize("worker", ["plain", "spawn"])
def test_worker_gets_and_puts_with_its_own_copies(run: Run, worker: str) -> None:
    lines = """
        def items():
            return [Job(1), Colour.RED, STOP, HALT, Marks.LAST, triple, Job]
        def work(body, failure):
            return get(body) == items(), type(get(failure)) is Failure, put(items()), put(Failure("why"))
        equal, same, body, failure = in_worker(work, put(items()), put(Failure("why")))
        assert equal and same
        assert get(body) == items()
        assert type(get(failure)) is Failure
    """
    run(lines, worker)


def test_worker_without_copy_uses_definition(run: Run) -> None:
    lines = """
        def work(first, second):
            job, colour, function = get(first)
            return job.doubled(), colour.name, function(1), type(get(second)) is type(job), put([job, colour])
        *seen, body = in_worker(work, put([Job(2), Colour.RED, triple]), put(Job(3)))
        assert seen == [4, "RED", 3, True], seen
        assert get(body) == [Job(2), Colour.RED]
    """
    run(lines)


@pytest.mark.parametrize("worker", ["plain", "spawn"])
def test_class_of_argument_is_found_for_item_without_definition(run: Run, worker: str) -> None:
    lines = """
        hidden = sys.modules.pop("cloudpickle")
        body = put(Job(1))
        sys.modules["cloudpickle"] = hidden
        assert len(body) < len(put(Job(1)))
        assert in_worker(lambda body, job: get(body) == job, body, Job(1)) is True
    """
    run(lines, worker)


@pytest.mark.parametrize("worker", ["plain", "spawn"])
def test_sentinel_under_another_name_is_refused(run: Run, worker: str) -> None:
    lines = """
        for sentinel in STOP, HALT:
            said = in_worker(lambda body, stop: get(body) is stop, put(sentinel), sentinel)
            assert str(said).startswith("refused: the item is the object()"), said
        assert str(in_worker(lambda body: get(body) is FINISH, put(FINISH))).startswith("refused")
    """
    run(lines, worker)


def test_sentinel_reached_through_its_module_is_the_original(run: Run) -> None:
    run("assert in_worker(lambda body: get(body) is common.HALT and STOP is not None, put(HALT)) is True")


def test_definition_is_left_out_if_it_is_large_or_would_share_a_lock(run: Run) -> None:
    lines = """
        import os, dthreading
        TABLE, lock = os.urandom(100_000), (lambda: dthreading.Lock())()
        local = type(lock)
        class Large:
            def size(self): return len(TABLE)
        class Locked:
            def use(self): return lock
        for cls in Large, Locked:
            body = put(cls())
            assert len(body) < 300 and type(get(body)) is cls
            assert "Define it in a module that both import" in in_worker(lambda body: get(body), body)
        assert type(lock) is local
    """
    run(lines)


def test_definition_of_another_python_version_is_not_loaded(run: Run) -> None:
    lines = """
        tag = sys.implementation.cache_tag.encode()
        body = put(Job(1)).replace(tag + b":", tag[:-1] + b"x:")
        assert "Job is defined in" in in_worker(lambda body: get(body).number, body)
    """
    run(lines)


def test_local_class_and_lambda_are_still_refused(run: Run) -> None:
    lines = """
        def work():
            class Local: pass
            return put(Local())
        for function in work, lambda: put(lambda: 1):
            assert "cannot be put into a shared object" in in_worker(function)
    """
    run(lines)
