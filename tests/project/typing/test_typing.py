# SPDX-License-Identifier: Apache-2.0
"""The annotations of users' programs hold under mypy --strict."""

import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent


def test_user_programs_pass_mypy_strict() -> None:
    """`x: threading.Lock` and `Queue[int]` work as annotations, and misuse is an error."""
    pytest.importorskip("mypy")
    command = [
        sys.executable,
        "-m",
        "mypy",
        "--strict",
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
