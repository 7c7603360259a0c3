# SPDX-License-Identifier: Apache-2.0
"""Executors and workers of this version beside those of the previous release."""

from pathlib import Path

import pytest

from tests.system.programs import Group, Programs
from tests.system.released import revisions

JOBS = """
import os, time

def in_command(table, index):
    while "IS_COMMAND" not in os.environ and not os.path.exists("done"):
        time.sleep(0.01)
    return table[index]
"""

SUBMITTER = """
import concurrent.futures, functools, itertools, jobs
from dthreading.futures import Executor

if __name__ == "__main__":
    look_up = functools.partial(jobs.in_command, list(range(5000)))
    with Executor(1, name="pool") as pool:
        futures = [pool.submit(look_up, index) for index in range(100)]
        list(itertools.islice(concurrent.futures.as_completed(futures), 99))  # the own worker may hold one call
        os.mkdir("done")
    say([future.result() for future in futures] == list(range(100)))
"""


@pytest.mark.deep
@pytest.mark.parametrize("older", ["worker", "submitter"])
def test_worker_command_serves_executor_of_other_release(
    group: Group, tmp_path: Path, previous_release: Path, older: str
) -> None:
    (tmp_path / "jobs.py").write_text(JOBS)
    environments = {"worker": {}, "submitter": {}, older: revisions.environment(previous_release)}
    with Programs(group.environment(), tmp_path) as start:
        start.run(["-m", "dthreading", "worker", "pool"], IS_COMMAND=1, **environments["worker"])
        program = start("sys.path.append(os.getcwd())" + SUBMITTER, **environments["submitter"])
        program.ends(says=("True",), complains=None)
