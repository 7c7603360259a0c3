# SPDX-License-Identifier: Apache-2.0
"""The programs of the pages on locks, queues and data print what they show, and the fence loses no update."""

import re
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from dthreading.testing.groups import Group
from tests.system.guides.reader import Reader, blocks
from tests.system.programs import temporary_home

pytestmark = pytest.mark.deep


@pytest.mark.parametrize("page", ["locks.md", "queues.md", "data.md", "semaphores.md"])
def test_core_page_runs_from_start_to_end(page: str) -> None:
    with temporary_home() as home, Reader(page, home) as reader:
        reader.follow()
        assert "Traceback" not in reader.errors()


@pytest.mark.parametrize("order", [("former", "successor"), ("successor", "former")], ids=" before ".join)
def test_fence_example_sells_once_when_two_holders_have_read(order: tuple[str, str], tmp_path: Path) -> None:
    """Each holder stops after its read, and the first loses the lock there. Then they write in the given order."""
    (example,) = [text for text in blocks("locks.md", "python") if text.startswith("# fenced.py")]
    program = re.sub(r"fetchone\(\)\n", r"\g<0>    print(items, flush=True); input()\n", example)
    with Group(1) as group, ExitStack() as stack:

        def start(*arguments: str) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=tmp_path,
                env=group.environment(),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                text=True,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        holders = {"former": start("-c", program)}
        assert holders["former"].stdout.readline() == "10\n"
        assert start("-m", "dthreading.commands", "release", "--force", "stock").wait() == 0
        holders["successor"] = start("-c", program)
        assert holders["successor"].stdout.readline() == "10\n"
        printed = {name: "".join(holders[name].communicate("\n")) for name in order}

    assert "RuntimeError: not sold" in printed["former"]
    assert "9 left" in printed["successor"]
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        assert database.execute("SELECT items FROM stock").fetchall() == [(9,)]
