# SPDX-License-Identifier: Apache-2.0
"""The workers of joblib belong to the project of their driver."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

DRIVER = """
import os, sys
from joblib import Parallel, delayed

def project():
    from dthreading._client.settings import projects
    return projects.program()

if sys.argv[1:]:
    os.chdir(sys.argv[1])
print(*Parallel(2)([delayed(project)()]))
"""


@pytest.mark.parametrize("arguments", [["-c", DRIVER], ["job.py", "/"]], ids=["without a file", "after chdir"])
def test_worker_finds_its_drivers_project(tmp_path: Path, arguments: list[str]) -> None:
    pytest.importorskip("joblib")
    (tmp_path / "pyproject.toml").touch()
    folder = tmp_path / "jobs"
    folder.mkdir()
    (folder / "job.py").write_text(DRIVER)
    environment = os.environ | {"PWD": str(folder)}
    done = subprocess.run([sys.executable, *arguments], cwd=folder, env=environment, capture_output=True, check=True)
    assert done.stdout.decode().strip() == str(tmp_path.resolve())
