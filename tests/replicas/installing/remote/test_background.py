# SPDX-License-Identifier: Apache-2.0
"""Running a replica without systemd. A shell script stands for the replica."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from replicas.installing.remote import background, survey
from tests.call_helpers import until
from tests.cluster import ROOT

START = """
import pathlib, sys
from replicas.installing.remote import background
background.RESTART_S = 0
background.start(pathlib.Path(sys.argv[1]))
"""


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "bin").mkdir()
    for name in ("pid", "log"):
        (tmp_path / name).touch()
    yield tmp_path
    background.stop(tmp_path)


def install(folder: Path, script: str) -> None:
    (folder / "bin/dthreading-server").write_text(f"#!/bin/sh\nexec >&2\n{script}\n")
    (folder / "bin/dthreading-server").chmod(0o755)


def start(folder: Path) -> None:
    """Returns only when the watcher has closed its output, as ssh does."""
    subprocess.run([sys.executable, "-c", START, folder], cwd=ROOT, capture_output=True, check=True)


def is_running(folder: Path) -> bool:
    return survey.facts(str(folder), "unit", "identity")["is_running"]


def test_replica_starts_once_and_stop_waits_for_its_exit(folder: Path) -> None:
    install(folder, """trap 'echo stopped; exit' TERM; echo "$@"; while test -e pid; do sleep 0.1; done 2>&-""")
    start(folder)
    until((folder / "log").read_text)
    watcher = (folder / "pid").read_text()
    start(folder)
    assert (folder / "pid").read_text() == watcher
    background.stop(folder)
    assert not is_running(folder)
    assert (folder / "log").read_text() == f"--config {folder}/server.toml\nstopped\n"


def test_replica_is_restarted_after_failure_or_signal_but_not_after_refusal(folder: Path) -> None:
    install(folder, "echo run; case $(grep -c run log) in 1) exit 1;; 2) kill -KILL $$;; 3) exit 2;; esac")
    start(folder)
    until(lambda: not is_running(folder))
    assert (folder / "log").read_text() == "run\n" * 3


def test_long_log_is_rotated_at_start(folder: Path) -> None:
    install(folder, "echo run")
    os.truncate(folder / "log", background.LOG_BYTES_MAX + 1)
    start(folder)
    until(lambda: not is_running(folder))
    assert ((folder / "log").read_text(), (folder / "log.1").stat().st_size) == ("run\n", background.LOG_BYTES_MAX + 1)
