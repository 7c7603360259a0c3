# SPDX-License-Identifier: Apache-2.0
"""Runs the replicas, programs and commands of the table of faults, and restores their files between its cells."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from dthreading.testing.groups.replicas import replica_environment
from dthreading.testing.pipes import wait_readable
from replicas.storage.directory import ANCHOR_NAME
from tests.cluster import ROOT
from tests.system.damage.faults import DISPENSABLE_FILES, Fault, source_of
from tests.system.programs import PATIENCE_S, processes_with, state_of, temporary_home, until

KEYS = 100
KEYS_IN_SNAPSHOT = 40
FIRST_FOREIGN_KEY = 900

WRITE = """
import os, sys, dthreading
first, last, *victims = map(int, sys.argv[1:])
data = dthreading.Dict(name="data")
for key in range(first, last):
    if key == last - 1:  # so that a log which loses its end also loses this grant
        with (lock := dthreading.Lock(name="lock")):
            print(lock.fence, flush=True)
    data[key] = f"value-{key:03}"
if victims:  # so that the last write is one that was acknowledged
    for pid in victims:
        os.kill(pid, 9)
    os._exit(0)
"""

READ = """
import dthreading
data = dict(dthreading.Dict(name="data").items())
assert all(value == f"value-{key:03}" for key, value in data.items())
with (lock := dthreading.Lock(name="other")):
    print(len(data), max(data, default=0), lock.fence)
"""

SMALL_SEGMENTS = "tests.system.damage.small_segments"

OBEYING_MODES = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.getuid() == 0 else []
"""The prefix with which root gives up its right to read any file."""


class Result(NamedTuple):
    code: int
    output: str


class Server:
    """A replica's process."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process = process
        self.log = log

    def has_started(self) -> bool:
        """Waits until it is ready or has exited."""
        assert self.process.stdout is not None
        assert wait_readable(self.process.stdout.fileno(), PATIENCE_S), f"it hangs:\n{self.log.read_text()}"
        if b"ready" in self.process.stdout.readline():
            return True
        assert self.process.wait(PATIENCE_S) != 0
        return False

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(PATIENCE_S) == 0


class Host:
    """A home folder whose name needs quoting. Replicas listen on sockets in it, so that each cell has their address."""

    def __init__(self, base: Path) -> None:
        self.home = base / "Ada's home"
        self.home.mkdir(mode=0o700)
        self._saved = base / "saved"
        inherited = {name: value for name, value in replica_environment().items() if not name.startswith("XDG_")}
        self.environment = inherited | {
            "HOME": str(self.home),
            "DTHREADING_NAMESPACE": "damage",
            "DTHREADING_KEEP_LOCKS": "0",
        }
        self.prefix = OBEYING_MODES
        """The words before each command."""
        self.python = sys.executable
        """The interpreter of its replicas."""
        self.fence = 0
        """The last that was granted before the fault."""
        self._servers: list[Server] = []

    def address(self, number: int) -> str:
        return f"unix:{self.home / f'socket-{number}'}"

    def directory(self, number: int) -> Path:
        return self.home / f"replica-{number}"

    # --- processes

    def run(self, *command: object, servers: str = "", told: str = "") -> Result:
        environment = self.environment | ({"DTHREADING_SERVERS": servers} if servers else {})
        result = subprocess.run(
            [*self.prefix, *map(str, command)],
            cwd=self.home, env=environment, input=told, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            timeout=PATIENCE_S, check=False,
        )  # fmt: skip
        return Result(result.returncode, result.stdout)

    def serve(self, *options: object, program: str = "replicas.cli") -> Server:
        log = self.home / f"server-{len(self._servers)}.log"
        with log.open("w") as errors:
            command = [*self.prefix, self.python, "-m", program, *map(str, options)]
            process = subprocess.Popen(command, cwd=ROOT, env=self.environment, stdout=subprocess.PIPE, stderr=errors)
        self._servers.append(Server(process, log))
        return self._servers[-1]

    def close(self) -> None:
        """Kills its replicas, and the embedded one if a program has started that."""
        for server in self._servers:
            server.process.kill()
            server.process.communicate()
        self._servers.clear()
        for pid in processes_with("--embedded", str(self.home)):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            until(lambda pid=pid: state_of(pid) in {"", "Z"})

    # --- before the fault

    def write_snapshot(self, directory: Path, servers: str = "") -> None:
        """Writes the first keys, and has the leader take a snapshot, which replaces its first segment.

        `directory` is the leader's. Another group's directory and an older copy are made beside it.
        """
        foreign = self.serve("--listen", self.address(0), "--data-dir", source_of(directory, "foreign"))
        assert foreign.has_started()
        self._write(FIRST_FOREIGN_KEY, FIRST_FOREIGN_KEY + KEYS_IN_SNAPSHOT, servers=self.address(0))
        self.back_up(self.address(0))
        foreign.stop()
        for log in source_of(directory, "foreign").glob("log-*"):  # it is large, and each cell would copy it
            log.unlink()
        self._write(0, KEYS_IN_SNAPSHOT // 2, servers=servers)
        self.back_up(servers)
        shutil.copytree(directory, source_of(directory, "older"), ignore=shutil.ignore_patterns("log*", "*.new"))
        self._write(KEYS_IN_SNAPSHOT // 2, KEYS_IN_SNAPSHOT, servers=servers)
        self.back_up(servers)

    def back_up(self, servers: str = "") -> None:
        backup = self.run(sys.executable, "-m", "dthreading", "backup", self.home / "backup", servers=servers)
        assert backup.code == 0, backup.output

    def write_rest(self, *, killing: list[Server], servers: str = "") -> None:
        self._write(KEYS_IN_SNAPSHOT, KEYS, *(server.process.pid for server in killing), servers=servers)

    def _write(self, *arguments: int, servers: str) -> None:
        result = self.run(sys.executable, "-c", WRITE, *arguments, servers=servers)
        assert result.code == 0, result.output
        self.fence = int(next(line for line in result.output.splitlines() if line.isdigit()))  # not a warning

    def save(self) -> None:
        self.close()
        for path in list(self.home.rglob("socket-*")):
            path.unlink()
        _link_or_copy_tree(self.home, self._saved)

    @contextlib.contextmanager
    def cell(self) -> Iterator[None]:
        """Puts the saved files back, and afterwards ends all processes."""
        shutil.rmtree(self.home)
        _link_or_copy_tree(self._saved, self.home)
        try:
            yield
        finally:
            self.close()

    # --- after the fault

    def check(self, directory: Path) -> Result:
        before = _files(directory)
        result = self.run(sys.executable, "-m", "replicas.cli", "--check", directory)
        assert _files(directory) == before
        assert "Traceback" not in result.output
        assert (result.code == 0) == ("no damage was found" in result.output)
        return result

    def read(self, servers: str = "") -> Result:
        return self.run(sys.executable, "-c", READ, servers=servers)

    def count_keys(self, result: Result) -> int:
        """The number of keys that `read` has found. Its fence must be a new one."""
        assert result.code == 0, result.output
        keys, highest_key, fence = map(int, result.output.splitlines()[-1].split())
        assert highest_key < FIRST_FOREIGN_KEY
        assert fence > self.fence
        return keys

    def run_cure(self, refusal: str) -> str:
        """Runs the line of shell that a refusal has in backquotes, and returns its output."""
        (line,) = set(re.findall(r"`([^`]+)`", refusal))
        result = self.run("sh", "-c", line, told="lose\n")
        assert result.code == 0, result.output
        return result.output


@contextlib.contextmanager
def new_host() -> Iterator[Host]:
    if OBEYING_MODES and not shutil.which("setpriv"):
        pytest.skip("root needs setpriv to find a file unreadable")
    with temporary_home() as base, contextlib.closing(Host(Path(base))) as host:
        yield host


def outcome_of_start(fault: Fault, check: Result, keys: int, warnings: str) -> str:
    """Judges a lone replica that has started by itself."""
    if "damaged" in warnings:
        assert check.code != 0
        return "starts with a warning"
    assert (keys, check.code) == (KEYS, 0), f"{fault} went unnoticed"
    return "starts with all data"


def outcome_of_cure(fault: Fault, check: Result, keys: int, report: str) -> str:
    """Judges a lone replica that has refused to start, after the cure that it has named."""
    assert check.code != 0
    assert fault.file not in DISPENSABLE_FILES or fault.damage == "unreadable", "the refusal was needless"
    if fault.file == "identity" or fault.damage == "unreadable":
        assert keys == KEYS
    elif fault.file == "snapshot":
        assert keys >= KEYS - KEYS_IN_SNAPSHOT
    else:
        assert keys >= (KEYS - 1 if fault.damage == "flipped" else KEYS_IN_SNAPSHOT)
    if keys == KEYS:
        return "refuses, and the cure keeps all"
    assert "lost: whatever was done in slot" in report
    return "refuses, and the cure reports a loss"


def _link_or_copy_tree(source: Path, target: Path) -> None:
    """Copies a folder as a snapshot of its volume does, so that no replica notices.

    The stale socket of a killed replica cannot be copied, so it is linked.
    """

    def copy(old: str, new: str) -> None:
        (os.link if Path(old).is_socket() else shutil.copy2)(old, new)

    shutil.copytree(source, target, copy_function=copy, ignore=shutil.ignore_patterns(ANCHOR_NAME))


def _files(directory: Path) -> dict[str, tuple[int, int, int]]:
    """The inode, size and time of change of the directory and its files, some of which may be unreadable."""
    statuses = {path.name: path.stat() for path in (directory, *directory.iterdir())}
    return {name: (status.st_ino, status.st_size, status.st_ctime_ns) for name, status in statuses.items()}
