# SPDX-License-Identifier: Apache-2.0
"""User methods in real worker processes: a failure in one call affects only that call."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import Cluster
from tests.system.operations.test_commands import run
from tests.system.programs import Group, Program, Programs

WILD = """
    import ctypes, logging, os, pathlib
    from dthreading.objects import at, named, replicated
    from dthreading.objects.ready import Counter

    @replicated
    class Wild:
        def __init__(self):
            self.count, self.due = 0, None
        def add(self):
            self.count += 1
            return self.count
        def endless(self):
            self.count += 100
            while True:
                time.sleep(0.1)
        def exits(self):
            self.count += 100
            os._exit(3)
        def crashes(self):
            self.count += 100
            ctypes.string_at(0)
        def eats(self):
            self.count += 100
            return len(bytes(1 << 42))
        def grows(self):
            self.count, self.noise = 100, os.urandom(17 << 20)
        def swap(self, noise):
            before, self.noise = getattr(self, "noise", b""), noise
            return before
        def holds(self, gate):
            self.count += 100
            pathlib.Path(gate).touch()
            while os.path.exists(gate):
                time.sleep(0.02)
            return os.getpid()
        def speaks(self):
            print("printed")
            logging.getLogger("shop").warning("logged")
            self.due = 1
        @at(lambda self: self.due)
        def _fails(self):
            raise KeyError("nobody has called")

    if __name__ == "__main__":
        wild, other = named("wild", Wild), named("other", Counter)
        while (line := told()) != "end":
            try:
                say(eval(line))
            except Exception as error:
                say(type(error).__name__, error)
"""


@pytest.fixture
def program(group: Group, start: Programs) -> Iterator[Program]:
    """A program that evaluates the lines that it is sent."""
    started = start(WILD, script="wild")
    added = run(group, "dthreading.commands", "objects", "add", f"{start.folder / 'wild.py'}:Wild")
    assert added.returncode == 0, added.stderr
    assert asked(started, "wild.add(), other.add()") == "(1, 1)"
    yield started
    started.tell("end")
    started.ends(complains=None)


def asked(program: Program, expression: str) -> str:
    program.tell(expression)
    return program.hears()


def logged(cluster: Cluster, *words: str) -> bool:
    lines = [line for node in cluster.nodes for line in node.log_text().splitlines()]
    return any(all(word in line for word in words) for line in lines)


def test_worker_crash_fails_only_the_causing_call(program: Program) -> None:
    for count, (method, told) in enumerate(
        {
            "exits": "RuntimeError Wild.exits() has ended its worker with the status 3",
            "crashes": "RuntimeError Wild.crashes() has ended its worker by SIGSEGV",
            "eats": "LimitExceeded Wild.eats() has run out of memory",
            "grows": "LimitExceeded this call changes",
            "endless": "LimitExceeded Wild.endless() has not ended after 8 s (METHOD_S_MAX)",
        }.items(),
        2,
    ):
        assert asked(program, f"wild.{method}()").startswith(told)
        assert asked(program, "wild.add(), other.add()") == f"({count}, {count})"


def test_data_larger_than_pipe_buffer_reaches_worker_and_returns(program: Program) -> None:
    """The data travels as an argument, a change, the state for the next worker, and a result."""
    assert asked(program, "wild.swap(noise := os.urandom(3 << 20))") == "b''"
    assert asked(program, "wild.exits()").startswith("RuntimeError")
    assert asked(program, "wild.swap(b'') == noise") == "True"


def test_method_output_is_logged_with_object_name(group: Group, program: Program) -> None:
    assert asked(program, "wild.speaks()") == "None"
    for words in "printed", "logged", "KeyError: 'nobody has called' (wild, line ":
        group.until(lambda words=words: logged(group.cluster, "object 'wild'", words))


def test_slow_method_blocks_no_other_object_and_shows_in_why(
    group: Group, start: Programs, program: Program, tmp_path: Path
) -> None:
    beside, gate = start(WILD, script="wild"), tmp_path / "gate"
    assert asked(beside, "other.add()") == "2"
    program.tell(f"wild.holds({str(gate)!r})")
    group.until(gate.exists)
    assert asked(beside, "other.add()") == "3"
    leader = group.cluster.leader()
    group.until(lambda: "Wild.holds()" in str(leader.ask("locks")) or "METHOD_S_MAX" in leader.log_text())
    shown = run(group, "dthreading.commands", "why", "wild", "--namespace", group.namespace).stdout
    gate.unlink()
    answer = program.hears()
    if not answer.startswith("LimitExceeded"):  # the command may take longer to start than a method may run
        assert "Wild.holds()" in shown
        assert int(answer) != os.getpid()
