# SPDX-License-Identifier: Apache-2.0
"""The interpreter and the import paths with which a worker starts."""

import sys
from pathlib import Path

import pytest

from replicas.daemon import class_workers


def interpreter_and_users_paths(environment: tuple[str, ...]) -> tuple[str, list[str]]:
    python, _, _, _, count, *paths = class_workers._command_line(environment, [])
    return python, paths[int(count) :]


def test_worker_runs_in_the_interpreter_and_with_the_paths_of_the_program(tmp_path: Path) -> None:
    python = tmp_path / "python"
    python.touch(0o700)
    assert interpreter_and_users_paths((str(python), "/srv/shop")) == (str(python), ["/srv/shop"])


@pytest.mark.parametrize("environment", [(), ("/nowhere/python", "/srv/shop")], ids=["none", "removed"])
def test_worker_falls_back_to_the_environment_of_the_replica(environment: tuple[str, ...]) -> None:
    assert interpreter_and_users_paths(environment) == (sys.executable, [path for path in sys.path if path])
