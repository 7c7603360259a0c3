# SPDX-License-Identifier: Apache-2.0
"""One replica process of a test."""

import os
import signal
import socket
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from dthreading._system.modules.project_root import is_installed
from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.groups.signals import REPLICA_INPUT, SIGCONT, SIGKILL
from dthreading.testing.groups.sites import Site
from dthreading.testing.pipes import close_pipes, wait_readable

__all__ = ["READY_S", "GroupSettings", "Replica", "replica_environment"]

READY_S: Final = 60.0
"""How long a test waits for a replica to start, to exit or to lead. A start takes about 1.5 s when idle."""

SOURCES: Final = Path(__file__).resolve().parents[3]
"""The directory that holds the packages `dthreading` and `replicas`."""


def replica_environment() -> dict[str, str]:
    """Returns the environment for replicas: that of this process, without the variables of dthreading.

    If dthreading runs from a source tree, the tree is added to PYTHONPATH. An installation's directory is not added,
    since all of site-packages would then precede the standard library.
    """
    environment = {name: value for name, value in os.environ.items() if not name.startswith("DTHREADING_")}
    if is_installed(__file__):
        return environment
    paths = [str(SOURCES)]
    if inherited := environment.get("PYTHONPATH"):
        paths.append(inherited)
    return {**environment, "PYTHONPATH": os.pathsep.join(paths)}


@dataclass(kw_only=True)
class GroupSettings:
    """The settings that all replicas of a group share. Most of them are arguments of `Group`."""

    keeper: Reaper
    directory: Path
    """Where data, logs and the secret are."""
    environment: dict[str, str]
    options: tuple[str, ...]
    memory: bool
    has_secret: bool
    secret_file: Path
    formed_with: str = ""
    """The addresses of the first members."""
    database: str = ""
    """The `--database` that keeps the log; "" if the replicas do."""


class Replica:
    """One replica of a group: a site, a data directory, and a process while it runs."""

    def __init__(self, terms: GroupSettings, number: int, site: Site, joins: str = "") -> None:
        self.terms = terms  # the settings of its group
        self.number = number
        self.site = site
        self.joins = joins
        """The addresses of the members through which it joins the group; "" for a founding member."""
        self.options: tuple[str, ...] = ()  # server options for this replica alone
        self.program = "dthreading.testing.slow_disk"
        """The module that is run. The default is the server, with a disk that a test can slow down."""
        self.process: subprocess.Popen[str] | None = None
        self.ready_line = ""  # what the server printed when it became ready
        self.data = terms.directory / f"replica-{number}"
        self.log_file = terms.directory / f"{site.name}.log"

    def __repr__(self) -> str:
        state = "" if self.alive else ", which does not run"
        return f"<Replica {self.name} at {self.address}{state}>"

    @property
    def name(self) -> str:
        """The name of its site: r1, r2, ..."""
        return self.site.name

    @property
    def address(self) -> str:
        """HOST:PORT, the same after each start."""
        return self.site.address

    @property
    def alive(self) -> bool:
        """Whether its process exists, running or paused."""
        return self.process is not None and self.process.poll() is None

    def log(self) -> str:
        """What it has logged over all its starts, including its predecessors at this site."""
        if not self.log_file.exists():
            return ""
        return self.log_file.read_text(encoding="utf-8", errors="replace")

    def start(self, *, wait: bool = True) -> Self:
        """Starts the process; with `wait`, waits until it reports that it is ready."""
        assert not self.alive, f"{self.name} is already running"
        self.forget()
        with self.site.listening() as listening, self.log_file.open("a") as log:
            descriptors = [] if listening is None else [listening.fileno()]
            self.process = self.site.start(
                self.terms.keeper,
                self._command(listening),
                cwd=self.terms.directory,
                env=self.terms.environment,
                stdin=REPLICA_INPUT,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                pass_fds=descriptors,
            )
        if wait:
            self.wait_ready()
        return self

    def _command(self, listening: socket.socket | None) -> list[str]:
        """The server's command line. Without a `listening` socket to inherit, the server binds its address itself."""
        command = [sys.executable, "-m", self.program]
        if listening is None:
            command += ["--listen", self.address]
        else:
            command += ["--listen-fd", str(listening.fileno())]
        command += self._group_and_storage_options()
        if self.terms.has_secret:
            command += ["--secret-file", str(self.terms.secret_file)]
        return [*command, *self.terms.options, *self.options]

    def _group_and_storage_options(self) -> list[str]:
        """The options for its group and its storage."""
        terms = self.terms
        if terms.database:
            return ["--database", terms.database]
        options = []
        if self.joins:
            options += ["--join", self.joins]
        elif "," in terms.formed_with:  # a group of one needs no list of members
            options += ["--cluster", terms.formed_with]
        if terms.memory:
            return [*options, "--memory"]
        return [*options, "--data-dir", str(self.data)]

    def wait_ready(self) -> None:
        """Waits until it reports that it is ready: it listens and, if it joins a group, is a member."""
        assert self.process is not None
        assert self.process.stdout is not None
        if not wait_readable(self.process.stdout.fileno(), READY_S):
            raise TimeoutError(f"{self.name} is not ready after {READY_S:g} s\n{self.log()}")
        self.ready_line = self.process.stdout.readline().strip()
        if not self.ready_line:
            code = self.process.wait()
            raise RuntimeError(f"{self.name} ended with code {code}\n{self.log()}")

    def forget(self) -> None:
        """Waits for the last process, if there was one, and closes its pipes."""
        if self.process is not None:
            self.wait()

    def signal(self, number: int) -> None:
        """Sends the signal `number` to the process."""
        assert self.process is not None, f"{self.name} does not run"
        self.site.signal(self.process, number)

    def kill(self) -> None:
        """Sends SIGKILL, and waits."""
        self.end(SIGKILL)

    def stop(self) -> int:
        """Sends SIGTERM, waits, and returns the exit code."""
        return self.end(signal.SIGTERM)

    def end(self, number: int) -> int:
        """Sends the signal `number`, resumes the process if it is paused, and returns its exit code."""
        self.signal(number)
        self.signal(SIGCONT)
        return self.wait()

    def wait(self) -> int:
        """Waits until the process has exited, and returns its exit code."""
        assert self.process is not None, f"{self.name} does not run"
        try:
            code = self.process.wait(READY_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise TimeoutError(f"{self.name} did not end\n{self.log()}") from None
        close_pipes(self.process)
        self.process = None
        return code
