# SPDX-License-Identifier: Apache-2.0
"""`dthreading objects`: on a group of several replicas, an operator installs the classes."""

import shlex
import subprocess
import sys
from pathlib import Path

from tests.system.operations.test_commands import run
from tests.system.programs import PATIENCE_S, Group

TEXT = """
from dthreading.objects import named, replicated, when

@replicated
class Jobs:
    def __init__(self):
        self.waiting = []
    def put(self, job):
        self.waiting.append(job)
    @when(lambda self: self.waiting)
    def take(self):
        return self.waiting.pop(0)

if __name__ == "__main__":
    jobs = named("jobs", Jobs)
"""

EARLY = """    import sys
    for line in sys.stdin:
        try:
            jobs.put(line)
            print("put", flush=True)
        except TypeError as error:
            print(error, flush=True)
"""


def test_class_is_added_used_shown_and_removed(group: Group, tmp_path: Path) -> None:
    file = tmp_path / "jobs.py"

    def start(lines: str) -> subprocess.Popen[str]:
        file.write_text(f"{TEXT}    {lines}\n", encoding="utf-8")
        return subprocess.Popen(
            [sys.executable, file.name], cwd=tmp_path, env=group.environment(), text=True,
            stdout=subprocess.PIPE, stderr=subprocess.PIPE,
        )  # fmt: skip

    _, stderr = start("jobs.put('a')").communicate(timeout=PATIENCE_S)
    assert "an operator runs `dthreading objects add " in stderr.splitlines()[-1]
    words = stderr.splitlines()[-1].rpartition("`dthreading ")[2].rstrip("`").split(" ")
    words[2] = f"{file}:Jobs"
    added = run(group, "dthreading.commands", *[word.strip("'") for word in words])
    assert (added.returncode, added.stderr) == (0, "")
    assert added.stdout == "the group has version 1 of jobs.Jobs\n"
    waiter = start("print(jobs.take())")
    group.until_waiting("jobs", 1)
    shown = run(group, "dthreading.commands", "locks", "jobs").stdout
    assert "in Jobs.take" in shown
    assert start("jobs.put('b')").communicate(timeout=PATIENCE_S) == ("", "")
    assert waiter.communicate(timeout=PATIENCE_S) == ("b\n", "")
    assert "jobs.Jobs" in run(group, "dthreading.commands", "objects", "list").stdout
    removed = run(group, "dthreading.commands", "objects", "remove", "jobs.Jobs", "--namespace", group.namespace)
    assert (removed.returncode, removed.stdout) == (0, "the group knows no class jobs.Jobs\n")
    again = run(group, "dthreading.commands", "objects", "remove", "jobs.Jobs")
    assert (again.returncode, again.stderr) == (2, "dthreading: the class jobs.Jobs is not there; `list` shows all\n")


def test_running_program_continues_once_class_is_added(group: Group, tmp_path: Path) -> None:
    """It gets an error until an operator runs the suggested command, and needs no restart after that."""
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "early.py").write_text(f"{TEXT}{EARLY}", encoding="utf-8")
    early = subprocess.Popen(
        [sys.executable, "-m", "shop.early"], cwd=tmp_path, env=group.environment(), text=True,
        stdin=subprocess.PIPE, stdout=subprocess.PIPE,
    )  # fmt: skip
    assert early.stdin is not None
    assert early.stdout is not None
    for _ in range(2):
        early.stdin.write("a\n")
        early.stdin.flush()
        _, _, command = early.stdout.readline().strip("`\n").partition("an operator runs `dthreading ")
    added = run(group, "dthreading.commands", *shlex.split(command), PYTHONPATH=str(tmp_path))
    assert (added.returncode, added.stderr) == (0, "")
    assert early.communicate("b\n", timeout=PATIENCE_S)[0] == "put\n"


def test_adding_non_replicated_class_is_refused(group: Group, tmp_path: Path) -> None:
    file = tmp_path / "plain.py"
    file.write_text("class Plain: pass\n", encoding="utf-8")
    for place, why in (
        (f"{file}:Plain", "is not replicated: decorate the class with @replicated"),
        (f"{file}:Other", "AttributeError"),
        ("Plain", "names no class: write jobs.py:Jobs, or shop.jobs:Jobs"),
    ):
        done = run(group, "dthreading.commands", "objects", "add", place)
        assert done.returncode == 2
        assert why in done.stderr
        assert done.stderr.count("\n") == 1
