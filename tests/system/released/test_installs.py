# SPDX-License-Identifier: Apache-2.0
"""Processes go on rightly, or say to restart, when another release is installed over their files."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.system.programs import Group, Programs
from tests.system.released.revisions import PREVIOUS, RELEASES, ROOT
from tests.system.released.sites import Site

RESTART = "restart this process"

SQUARES = """
    from dthreading.futures import Executor

    if __name__ == "__main__":
        say("imported")
        told()
        with Executor(1, time_limit=600) as pool:
            try:
                say(list(pool.map(pow, range(100), [2] * 100, timeout=30)) == [n * n for n in range(100)])
            except Exception as error:
                say(repr(error), repr(error.__cause__))
                pool.kill_workers()
"""

TODAY = "today"
PAIRS = [
    pytest.param(PREVIOUS, TODAY, id="upgrade"),
    pytest.param(TODAY, PREVIOUS, id="rollback"),
    pytest.param(RELEASES["0.12.0"], TODAY, id="upgrade from 0.12.0", marks=pytest.mark.deep),
    pytest.param(TODAY, RELEASES["0.12.0"], id="rollback to 0.12.0", marks=pytest.mark.deep),
]


@pytest.fixture
def tree_of(unpacked: Callable[[str], Path]) -> Callable[[str], Path]:
    return lambda revision: ROOT if revision == TODAY else unpacked(revision)


@pytest.mark.parametrize(("running", "installed"), PAIRS)
def test_executor_with_time_limit_gives_right_results_after_an_install(
    group: Group, tmp_path: Path, tree_of: Callable[[str], Path], running: str, installed: str
) -> None:
    site = Site(tmp_path / "site", tree_of(running))
    with Programs(group.environment(), tmp_path) as start:
        program = start(SQUARES, **site.environment)
        program.hears("imported")
        site.install(tree_of(installed))
        program.tell()
        program.ends(says=("True",))


RUNNER_CHANGES = {
    "format": ("SERVED_FORMATS: Final = (1,)", "SERVED_FORMATS: Final = (2,)"),
    "greeting": ('FORMATS: Final = b"f"', 'FORMATS: Final = b"F"'),
    "message": ('STARTED: Final = b"s"', 'STARTED: Final = b"S"'),
    "entry point": ("def main(", "def serve("),
}


@pytest.mark.parametrize("change", RUNNER_CHANGES)
def test_executor_says_to_restart_if_it_does_not_know_its_runner(group: Group, tmp_path: Path, change: str) -> None:
    site = Site(tmp_path / "site", ROOT)
    with Programs(group.environment(), tmp_path) as start:
        program = start(SQUARES, **site.environment)
        program.hears("imported")
        site.raise_version()
        site.edit("dthreading/futures/_runner_main.py", *RUNNER_CHANGES[change])
        program.tell()
        assert RESTART in program.hears()
