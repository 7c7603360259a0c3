# SPDX-License-Identifier: Apache-2.0
"""Finding and stopping a replica by its command line, after its folder was removed."""

import contextlib
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from replicas.installing.remote import leftovers

Start = Callable[..., subprocess.Popen[bytes]]


@pytest.fixture
def start() -> Iterator[Start]:
    """Starts a shell whose command line ends with these words, and which waits until the test ends."""
    with contextlib.ExitStack() as stack:

        def start(*words: str, prelude: str = ":") -> subprocess.Popen[bytes]:
            command = ["sh", "-c", f"{prelude}; echo; read line", "sh", *words]
            process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
            stack.callback(process.kill)
            process.stdout.readline()
            return process

        yield start


def replica_in(folder: object) -> tuple[str, ...]:
    return "-m", "replicas.cli", "--config", f"{folder}/server.toml"


def test_find_matches_only_replica_and_watcher_of_that_folder(start: Start, tmp_path: Path) -> None:
    background = "-m", "replicas.installing.remote.background"
    ours = start(*replica_in(tmp_path)), start(*background, "start", str(tmp_path))
    start(*replica_in(tmp_path / "other"))
    start(*background, "stop", str(tmp_path))
    start("--edit", f"{tmp_path}/server.toml")
    assert set(leftovers.find(str(tmp_path))["processes"]) == {process.pid for process in ours}


def test_stop_terminates_only_replica_of_that_folder(start: Start, tmp_path: Path) -> None:
    ours, other = start(*replica_in(tmp_path)), start(*replica_in(tmp_path / "other"))
    assert leftovers.stop(str(tmp_path)) == {"processes": []}
    assert (ours.wait(), other.poll()) == (-signal.SIGTERM, None)


def test_stop_kills_replica_that_ignores_sigterm(start: Start, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leftovers, "STOP_S", 0)
    process = start(*replica_in(tmp_path), prelude="trap '' TERM")
    leftovers.stop(str(tmp_path))
    assert process.wait(60) == -signal.SIGKILL
