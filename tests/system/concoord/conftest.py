# SPDX-License-Identifier: Apache-2.0
"""The distribution in compat/concoord, installed as its users have it."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.concoord.terminals import Desk

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture(scope="session")
def installed(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Install it, and return the environment in which a process finds its packages and commands."""
    site = tmp_path_factory.mktemp("concoord") / "site-packages"
    offline = ["--no-deps", "--no-index", "--no-build-isolation"]
    install = [sys.executable, "-m", "pip", "install", *offline, "--target", site, ROOT / "compat" / "concoord"]
    subprocess.run(install, check=True, capture_output=True)
    return {"PYTHONPATH": str(site), "PATH": f"{site / 'bin'}{os.pathsep}{os.environ['PATH']}"}


@pytest.fixture
def desk(tmp_path: Path, installed: dict[str, str]) -> Iterator[Desk]:
    with Desk(tmp_path, installed) as made:
        yield made
