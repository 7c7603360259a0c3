# SPDX-License-Identifier: Apache-2.0
"""One replica process of a test, and the site where it runs."""

from __future__ import annotations

import os
import selectors
import signal
import socket
import subprocess
import sys
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Self

from dthreading._system.modules.project_root import is_installed
from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.pipes import close_pipes

__all__ = ["READY_S", "GroupSettings", "Loopback", "Replica", "Site", "replica_environment"]

READY_S: Final = 60.0
"""The timeout for anything that must happen: forty times what a start takes on an idle machine."""

SOURCES: Final = Path(__file__).resolve().parents[3]
"""The directory that holds both packages."""


def replica_environment() -> dict[str, str]:
    """The environment for replicas: ours, plus PYTHONPATH for an uninstalled source tree. An installed one must not be
    added, or all of site-packages would come before the standard library.
    """
    outside = {name: value for name, value in os.environ.items() if not name.startswith("DTHREADING_")}
    if is_installed(__file__):
        return outside
    return {**outside, "PYTHONPATH": os.pathsep.join(filter(None, (str(SOURCES), outside.get("PYTHONPATH"))))}


class Site:
    """Where a replica runs. The address, HOST:PORT, stays the same while the replica is down."""

    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self._address = address

    @property
    def address(self) -> str:
        return self._address

    def listening(self) -> AbstractContextManager[socket.socket | None]:
        """The socket to pass to the replica; None if it binds the address itself."""
        return nullcontext()

    def start(self, keeper: Reaper, command: list[str], **options: Any) -> subprocess.Popen[Any]:
        """Starts a process there. The options are those of `subprocess.Popen`."""
        return keeper.start(command, **options)

    def signal(self, process: subprocess.Popen[Any], number: int) -> None:
        """Sends a signal to a process that `start` returned."""
        process.send_signal(number)

    def close(self) -> None:
        """Releases the address."""


class Loopback(Site):
    """A free port of this machine, reserved until `close`. A socket keeps it bound (with SO_REUSEPORT, never listening,
    so it gets no connections), and each start passes a fresh socket to the replica.
    """

    def __init__(self, name: str) -> None:
        self._reservation = _bound(0)
        super().__init__(name, "{}:{}".format(*self._reservation.getsockname()))

    def listening(self) -> socket.socket:
        return _bound(self._reservation.getsockname()[1])

    def close(self) -> None:
        self._reservation.close()


def _bound(port: int) -> socket.socket:
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    sock.bind(("127.0.0.1", port))
    return sock


@dataclass(kw_only=True)
class GroupSettings:
    """What is the same for all replicas of a group."""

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
        self.terms = terms
        self.number = number
        self.site = site
        self.joins = joins
        """The members that it asks to admit it; "" for a founding member."""
        self.options: tuple[str, ...] = ()
        self.program = "dthreading.testing.slow_disk"
        """The module that is run."""
        self.process: subprocess.Popen[str] | None = None
        self.ready_line = ""
        self.data = terms.directory / f"replica-{number}"
        self.log_file = terms.directory / f"{site.name}.log"

    def __repr__(self) -> str:
        return f"<Replica {self.name} at {self.address}{'' if self.alive else ', which does not run'}>"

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
        return self.log_file.read_text(encoding="utf-8", errors="replace") if self.log_file.exists() else ""

    def start(self, *, wait: bool = True) -> Self:
        """Starts the process; with `wait`, waits until it reports that it is ready."""
        assert not self.alive, f"{self.name} runs already"
        self.forget()
        terms = self.terms
        with self.site.listening() as listening, self.log_file.open("a") as log:
            command = [sys.executable, "-m", self.program]
            command += ["--listen", self.address] if listening is None else ["--listen-fd", str(listening.fileno())]
            command += ["--database", terms.database] if terms.database else self._storage_options()
            command += ["--secret-file", str(terms.secret_file)] if terms.has_secret else []
            self.process = self.site.start(
                terms.keeper,
                [*command, *terms.options, *self.options],
                cwd=terms.directory,
                env=terms.environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
                pass_fds=[] if listening is None else [listening.fileno()],
            )
        if wait:
            self.wait_ready()
        return self

    def _storage_options(self) -> list[str]:
        """The options for its group and its storage."""
        terms = self.terms
        command = ["--join", self.joins] if self.joins else []
        command += ["--cluster", terms.formed_with] if "," in terms.formed_with and not self.joins else []
        return command + (["--memory"] if terms.memory else ["--data-dir", str(self.data)])

    def wait_ready(self) -> None:
        """Waits until it reports that it is ready: it listens and, if it joins a group, is a member."""
        assert self.process is not None
        assert self.process.stdout is not None
        with selectors.DefaultSelector() as selector:
            selector.register(self.process.stdout, selectors.EVENT_READ)
            if not selector.select(READY_S):
                raise TimeoutError(f"{self.name} is not ready after {READY_S:g} s\n{self.log()}")
        self.ready_line = self.process.stdout.readline().strip()
        if not self.ready_line:
            code = self.process.wait()
            raise RuntimeError(f"{self.name} ended with code {code}\n{self.log()}")

    def forget(self) -> None:
        """Closes the pipes of a process that has exited by itself."""
        if self.process is not None:
            self.wait()

    def signal(self, number: int) -> None:
        """Sends the signal `number` to the process."""
        assert self.process is not None, f"{self.name} does not run"
        self.site.signal(self.process, number)

    def kill(self) -> None:
        """Sends SIGKILL, and waits."""
        self.end(signal.SIGKILL)

    def stop(self) -> int:
        """Sends SIGTERM, waits, and returns the exit code."""
        return self.end(signal.SIGTERM)

    def end(self, number: int) -> int:
        """Sends the signal `number`, resumes the process if it is paused, and returns its exit code."""
        self.signal(number)
        self.signal(signal.SIGCONT)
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
