# SPDX-License-Identifier: Apache-2.0
"""A user's home folder and programs. Unlike `tests.system.programs`, it uses nothing that macOS or Windows lacks."""

import contextlib
import os
import subprocess
import sys
import textwrap
from pathlib import Path

import psutil

from tests.system.programs import until

ROOT = Path(__file__).resolve().parents[3]

TIMEOUT_S = 180
LEASE_S = 300
"""Longer than a test's waits, so that a lock which passes on has not simply expired, and a busy machine causes neither
a lost session nor a warning.
"""

PRELUDE = "import os, sys, time, dthreading, dthreading.queue\n"


def is_running(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def kill(process: psutil.Process) -> None:
    with contextlib.suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # Windows denies access to one that is exiting
        process.kill()
    until(lambda: not is_running(process))


class Started:
    """A process whose standard output and error go to one file."""

    def __init__(self, command: list[str], log: Path, **options) -> None:
        self._log = log
        with log.open("wb") as file:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file, **options)

    @property
    def output(self) -> str:
        return self._log.read_text(encoding="utf-8", errors="replace").strip()

    def wait_for(self, text: str) -> None:
        until(lambda: text in self.output or self.process.poll() is not None, TIMEOUT_S)
        assert text in self.output, self.output

    def finish(self, code: int = 0, timeout_s: float = TIMEOUT_S) -> str:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(timeout_s)
        assert self.process.returncode == code, self.output
        return self.output

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Laptop:
    """Starts programs in one project of a user who has configured no servers."""

    def __init__(self, home: Path) -> None:
        self.project = home / "Project"
        self.state = home / ".local/state/dthreading/local"
        self.python = sys.executable
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        self.environment.update(HOME=str(home), USERPROFILE=str(home), PYTHONUNBUFFERED="1")
        self.environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
        self.environment["DTHREADING_LEASE"] = str(LEASE_S)
        self._home = home
        self._started: list[Started] = []
        self.project.mkdir(parents=True)
        (self.project / "pyproject.toml").touch()

    def write(self, source: str, name: str = "") -> str:
        """Saves a program, after `PRELUDE`, and returns its path."""
        path = self.project / (name or f"program{len(list(self.project.glob('*.py')))}.py")
        path.write_text(PRELUDE + textwrap.dedent(source), encoding="utf-8")
        return str(path)

    def start(self, *arguments: str, folder: str = "", **variables: str) -> Started:
        """Starts the interpreter."""
        log = self._home / f"{len(self._started)}.log"
        options = {"cwd": self.project / folder, "env": self.environment | variables}
        self._started.append(Started([self.python, *arguments], log, **options))
        return self._started[-1]

    def run(self, source: str, **variables: str) -> str:
        """Runs a program, and returns its output."""
        return self.start(self.write(source), **variables).finish()

    def command(self, *words: str, **variables: str) -> Started:
        return self.start("-m", "dthreading", *words, **variables)

    def hold(self, name: str) -> Started:
        """Starts a program that holds that lock until it is killed."""
        source = f"with dthreading.Lock(name={name!r}):\n    print('holding')\n    time.sleep(600)"
        holder = self.start(self.write(source))
        holder.wait_for("holding")
        return holder

    def replica(self) -> psutil.Process:
        """The process of the embedded group."""
        process = psutil.Process(int((self.state / "replica/lock").read_text()))
        if str(self.state) not in process.cmdline():
            raise psutil.NoSuchProcess(process.pid)
        return process

    def close(self) -> None:
        for started in self._started:
            started.kill()
        with contextlib.suppress(FileNotFoundError, psutil.Error):
            kill(self.replica())
