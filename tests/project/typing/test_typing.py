# SPDX-License-Identifier: Apache-2.0
"""The annotations of users' programs hold under mypy --strict."""

import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent


@pytest.mark.parametrize("version", ["3.11", "3.13", pytest.param("3.15", marks=pytest.mark.deep)])
def test_user_programs_pass_mypy_strict(version: str) -> None:
    """`x: threading.Lock` and `Queue[int]` work as annotations, misuse is an error, and the names of later Python
    versions exist on all versions.
    """
    pytest.importorskip("mypy")
    command = [
        sys.executable,
        "-m",
        "mypy",
        "--strict",
        f"--python-version={version}",
        "--warn-unused-ignores",
        "--no-incremental",
        str(HERE / "use.py"),
        str(HERE / "use_objects.py"),
        str(HERE / "use_asyncio.py"),
        str(HERE / "use_containers.py"),
        str(HERE / "use_coordination.py"),
        str(HERE / "use_groups.py"),
        str(HERE / "use_swapped.py"),
    ]
    done = subprocess.run(command, cwd=HERE.parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
