# SPDX-License-Identifier: Apache-2.0
"""Runs one replica as a process of a test, and asks replicas about their state.

A `Replica` runs at a *site*: a name and an address that outlive its process, together with the way to start a process
there. So a replica that is killed and started again keeps its address. The sites here are ports of this machine;
`machines` adds network namespaces and ssh hosts.

Windows has no signals to kill, pause or resume a process, so `send_signal` imitates them there.
"""

import os
import random
import signal
import socket
import subprocess
import sys
import time
import weakref
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, Protocol, Self

from dthreading._client.discovery import admin_client
from dthreading._client.settings import config
from dthreading._system.modules.project_root import is_installed
from dthreading._system.platforms import IS_POSIX
from dthreading.errors import DThreadingError
from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.pipes import close_pipes, wait_readable

# --- Signals

if sys.platform != "win32":
    SIGKILL, SIGCONT, SIGSTOP = signal.SIGKILL, signal.SIGCONT, signal.SIGSTOP

    REPLICA_INPUT: Final = subprocess.DEVNULL
    """The standard input of a replica. On Windows it is a pipe, whose closing stands for SIGTERM (see `slow_disk`)."""

    def send_signal(process: subprocess.Popen[Any], number: int) -> None:
        """Sends the signal, unless the process has exited."""
        process.send_signal(number)

else:
    import psutil

    SIGKILL, SIGCONT, SIGSTOP = 9, 18, 19  # Windows lacks these signals; the numbers are those of Linux

    REPLICA_INPUT: Final = subprocess.PIPE

    _paused: Final[weakref.WeakSet[subprocess.Popen[Any]]] = weakref.WeakSet()
    """The suspended processes. No process is suspended twice, since Windows would then need two calls to resume it."""

    def send_signal(process: subprocess.Popen[Any], number: int) -> None:
        """Imitates the effect that the signal has on POSIX."""
        if number == signal.SIGTERM and process.stdin is not None:
            process.stdin.close()
        elif number == SIGKILL:
            psutil.wait_procs(_call_on_tree(process, psutil.Process.kill))
        elif number == SIGSTOP:
            if process not in _paused:
                _paused.add(process)
                _call_on_tree(process, psutil.Process.suspend)
        elif number == SIGCONT:
            if process in _paused:
                _paused.remove(process)
                _call_on_tree(process, psutil.Process.resume)
        else:
            process.send_signal(number)

    def _call_on_tree(process: subprocess.Popen[Any], method: Callable[[psutil.Process], None]) -> list[psutil.Process]:
        """Calls a method of `psutil.Process` on the process and its descendants, and returns them.

        Descendants are included because the `python.exe` of a virtual environment only starts the real interpreter.
        """
        tree = []
        if process.poll() is None:
            with suppress(psutil.NoSuchProcess):
                root = psutil.Process(process.pid)
                tree = [root, *root.children(recursive=True)]
        for member in tree:
            with suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # it has exited, or is exiting
                method(member)
        return tree


# --- Sites

PORTABLE_PORTS: Final = range(20_000, 32_000)
"""Ports that neither macOS nor Windows gives to outgoing connections."""

PORT_ATTEMPTS_MAX: Final = 100
"""How many of those ports are tried, at random, before the range counts as full."""


class Site:
    """The place where a replica runs. Its address, HOST:PORT, stays the same while the replica is down."""

    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self._address = address

    @property
    def address(self) -> str:
        return self._address

    def listening(self) -> AbstractContextManager[socket.socket | None]:
        """Returns a context manager that gives the socket for the replica, or None if the replica binds its own."""
        return nullcontext()

    def start(self, keeper: Reaper, command: list[str], **options: Any) -> subprocess.Popen[Any]:
        """Starts a process at this site. The options are those of `subprocess.Popen`."""
        return keeper.start(command, **options)

    def signal(self, process: subprocess.Popen[Any], number: int) -> None:
        """Sends a signal to a process that `start` returned."""
        send_signal(process, number)

    def close(self) -> None:
        """Releases the address."""


class Loopback(Site):
    """A free port of this machine, reserved until `close`.

    A socket with SO_REUSEPORT keeps the port bound. That socket never listens, so connections are refused while the
    replica is down. Each start passes the replica a new socket on the same port.
    """

    def __init__(self, name: str) -> None:
        self._reservation = _bind(port=0)
        host, self._port = self._reservation.getsockname()
        super().__init__(name, f"{host}:{self._port}")

    def listening(self) -> socket.socket:
        return _bind(self._port)

    def close(self) -> None:
        self._reservation.close()


class PortableLoopback(Site):
    """A free port of this machine, for systems other than Linux. The replica binds the port itself.

    The reservation of `Loopback` does not work there: macOS does not refuse connections to a port that is only bound,
    and Windows cannot share a port. Instead, the UDP port with the same number serves as a lock between tests.
    """

    def __init__(self, name: str) -> None:
        self._reservation = _reserve_port()
        host, port = self._reservation.getsockname()
        super().__init__(name, f"{host}:{port}")

    def close(self) -> None:
        self._reservation.close()


def _reserve_port() -> socket.socket:
    """Returns a UDP socket that is bound to a port whose number is free for TCP too."""
    for port in random.SystemRandom().sample(PORTABLE_PORTS, PORT_ATTEMPTS_MAX):
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        try:
            reservation.bind(("127.0.0.1", port))
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
        except OSError:
            reservation.close()
        else:
            return reservation
    raise OSError(f"no free port was found from {PORTABLE_PORTS.start} to {PORTABLE_PORTS.stop}")


def _bind(port: int) -> socket.socket:
    """Returns a loopback socket that may share its port with others. Port 0 selects a free one."""
    assert IS_POSIX  # Windows has no SO_REUSEPORT
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    sock.bind(("127.0.0.1", port))
    return sock


# --- The replica's process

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
    """The folder with the replicas' data, their logs and the secret."""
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
    """One replica of a `Group`, which has an address, a data directory and, while it runs, a process."""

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
        """The replica's name, such as `"r1"`."""
        return self.site.name

    @property
    def address(self) -> str:
        """The replica's address as `"host:port"`, which stays the same when the replica is restarted."""
        return self.site.address

    @property
    def alive(self) -> bool:
        """True if the replica's process exists, whether it is running or paused."""
        return self.process is not None and self.process.poll() is None

    def log(self) -> str:
        """Return the text that the replica has logged over all its starts.

        The text includes the logs of earlier replicas that had the same name and address.
        """
        if not self.log_file.exists():
            return ""
        return self.log_file.read_text(encoding="utf-8", errors="replace")

    def start(self, *, wait: bool = True) -> Self:
        """Start the replica's process, and return the replica.

        If `wait` is true, this method returns only when the replica has reported that it is ready.
        """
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
        """Returns the server's options that say which group it belongs to, and where it stores its log."""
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
        """Wait until the replica is listening and, if it is joining a group, has become a member.

        Raises:
            TimeoutError: The replica has not reported in time that it is ready.
            RuntimeError: The replica's process has exited.

        """
        assert self.process is not None
        assert self.process.stdout is not None
        if not wait_readable(self.process.stdout.fileno(), READY_S):
            raise TimeoutError(f"{self.name} is not ready after {READY_S:g} s\n{self.log()}")
        self.ready_line = self.process.stdout.readline().strip()
        if not self.ready_line:
            code = self.process.wait()
            raise RuntimeError(f"{self.name} ended with code {code}\n{self.log()}")

    def forget(self) -> None:
        """Wait until the replica's last process has exited, if there was one, and close that process's pipes."""
        if self.process is not None:
            self.wait()

    def signal(self, number: int) -> None:
        """Send the signal `number` to the replica's process."""
        assert self.process is not None, f"{self.name} does not run"
        self.site.signal(self.process, number)

    def kill(self) -> None:
        """Send SIGKILL to the replica's process, and wait until it has exited."""
        self.end(SIGKILL)

    def stop(self) -> int:
        """Send SIGTERM to the replica's process, wait until it has exited, and return its exit code."""
        return self.end(signal.SIGTERM)

    def end(self, number: int) -> int:
        """Send the signal `number` to the replica's process, wait until it has exited, and return its exit code.

        A paused process is resumed, so that it can handle the signal.
        """
        self.signal(number)
        self.signal(SIGCONT)
        return self.wait()

    def wait(self) -> int:
        """Wait until the replica's process has exited, and return its exit code.

        Raises:
            TimeoutError: The process did not exit in time, and has been killed.

        """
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


# --- Queries and waits

ANSWER_S: Final = 1.0
"""The timeout for one replica's answer; the replica may be paused or cut off."""

POLL_S: Final = 0.02
"""The pause between two evaluations of the condition of `until`."""

LOG_TAIL_CHARS: Final = 2000
"""How much of each replica's log a TimeoutError shows."""


class _HasLog(Protocol):
    """The interface that `until` needs of a replica, which may belong to another process."""

    @property
    def name(self) -> str: ...

    def log(self) -> str: ...


def ask_each(
    settings: config.Settings, servers: Sequence[str], question: str, about: tuple[object, ...], timeout_s: float
) -> list[Any]:
    """Send an operator's query to several replicas concurrently, and return a list of their answers.

    Args:
        settings: The client's settings, which name the secret.
        servers: The addresses of the replicas.
        question: The name of the query, such as `"status"`.
        about: The arguments of the query.
        timeout_s: The maximum number of seconds to wait for each answer.

    Returns:
        The answers in the order of `servers`, with None for each replica that has not answered.

    """

    def ask(server: str) -> object:
        try:
            return admin_client.ask_server(settings, server, question, about, timeout_s)
        except OSError, DThreadingError:
            return None

    with ThreadPoolExecutor(max(1, len(servers))) as pool:
        return list(pool.map(ask, servers))


def until(condition: Callable[[], Any], replicas: Sequence[_HasLog], timeout_s: float = READY_S) -> Any:
    """Call `condition` repeatedly until it returns a true value, and return that value.

    If `condition` raises `OSError` or `EOFError`, that counts as a false value.

    Raises:
        TimeoutError: `timeout_s` seconds have passed. The message includes the ends of the logs of `replicas`.

    """
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        with suppress(OSError, EOFError):
            if result := condition():
                return result
        time.sleep(POLL_S)
    logs = "\n".join(f"--- {replica.name}\n{replica.log()[-LOG_TAIL_CHARS:]}" for replica in replicas)
    raise TimeoutError(f"the condition is still false after {timeout_s:g} s\n{logs}")
