# SPDX-License-Identifier: Apache-2.0
"""The examples of docs/objects.md on the embedded group: all its Python runs, and its job queue in two processes."""

import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster import ROOT
from tests.system.programs import PATIENCE_S, temporary_home, unconfigured_environment

PAGE = (ROOT / "docs" / "objects.md").read_text(encoding="utf-8")
BLOCKS = re.findall(r"(?:<!-- program (\S+) -->\n)?```python\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
PROGRAMS = {name: text for name, text in BLOCKS if name}


@pytest.fixture(scope="module")
def home() -> Iterator[Path]:
    with temporary_home() as folder:
        yield folder


def start(folder: Path, home: Path, name: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-W", "error", name], cwd=folder, env=unconfigured_environment(home, PYTHONPATH=str(ROOT)),
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
    )  # fmt: skip


def said(folder: Path, home: Path, name: str, text: str) -> str:
    """Run a program with this text, and return its output."""
    (folder / name).write_text(text, encoding="utf-8")
    return start(folder, home, name).communicate(timeout=PATIENCE_S)[0]


def test_first_example_upgrades_to_second_version(home: Path, tmp_path: Path) -> None:
    first, second = [text for name, text in BLOCKS if not name]
    assert said(tmp_path, home, "visits.py", first) == "1\n"
    assert said(tmp_path, home, "visits.py", first) == "2\n"
    newer = (
        f"from dthreading.objects import named, replicated\n{second}print(named('page visits', Visits).count('/'))\n"
    )
    assert said(tmp_path, home, "visits.py", newer) == "3\n"


def test_job_queue_example_shares_jobs_between_two_workers(home: Path, tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text(PROGRAMS["jobs.py"], encoding="utf-8")
    both = [start(tmp_path, home, "jobs.py") for _ in range(2)]
    lines = [line for program in both for line in program.communicate(timeout=PATIENCE_S)[0].splitlines()]
    assert [program.returncode for program in both] == [0, 0], lines
    assert sorted(lines) == sorted([f"done: picture {number}" for number in range(3)] * 2)


def test_copy_example_prints_what_its_comment_says(home: Path, tmp_path: Path) -> None:
    text = PROGRAMS["carts.py"]
    assert said(tmp_path, home, "carts.py", text) == text.rpartition("# ")[2]


HANDED = """
from multiprocessing import get_context
from dthreading.objects.ready import Counter

def work(counter): counter.add()

if __name__ == "__main__":
    counter = Counter()
    process = get_context("{}").Process(target=work, args=(counter,))
    process.start()
    process.join()
    print(counter.value())
"""


@pytest.mark.parametrize("how", ["fork", "spawn"])
def test_unused_object_can_be_passed_to_process(how: str, home: Path, tmp_path: Path) -> None:
    """The group does not know the object's class yet."""
    assert said(tmp_path, home, "handed.py", HANDED.format(how)) == "1\n"
