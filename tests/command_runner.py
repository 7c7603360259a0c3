# SPDX-License-Identifier: Apache-2.0
"""Runs the project's commands in a subprocess that inherits none of this process's settings."""

import os
import subprocess
import sys

from tests.cluster import ROOT

TIMEOUT_S = 60


def run(
    arguments: list[str], environment: dict[str, str], timeout_s: float = TIMEOUT_S
) -> subprocess.CompletedProcess[str]:
    base = {name: value for name, value in os.environ.items() if not name.startswith(("DTHREADING_", "PYTHON"))}
    return subprocess.run(
        [sys.executable, *arguments],
        cwd=ROOT,
        env={**base, "PYTHONPATH": str(ROOT), **environment},
        capture_output=True,
        text=True,
        timeout=timeout_s,
        check=False,
    )
