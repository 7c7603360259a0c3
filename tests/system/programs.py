# SPDX-License-Identifier: Apache-2.0
"""Runs client programs as real processes: start, exchange lines, signal, kill, and check their output.

A program is source text as a user would write it, run from its own file. It writes lines to standard output and
reads lines from standard input, so that a test waits for events and never sleeps.
"""

import contextlib
import os
import re
import selectors
import shutil
import signal
import subprocess
import tempfile
import textwrap
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any, Self

from tests.cluster import READY_S, Cluster, Node, interpreter_for

PATIENCE_S = READY_S
"""The timeout for anything that is certain to happen."""

PRELUDE = """\
import os, signal, sys, time
import dthreading as threading
import dthreading.queue as queue

def say(*words):
    os.write(1, (" ".join(map(str, words)) + "\\n").encode())  # in one piece, whatever else is written

def told():
    line = sys.stdin.readline()
    assert line, "nobody is left to tell us"
    return line.strip()
"""

FORK_WARNING = re.compile(
    r"^.*:\d+: DeprecationWarning: This process .* is multi-threaded, .*\n(  .*\n)?", re.MULTILINE
)
"""Python's warning about a fork beside threads, with its line of source.

A fork waits only briefly for the client's threads to end, so any program may print this on an overloaded machine.
`tests/system/processes/test_fork_without_threads.py` lifts that time limit, and makes the warning an error.
"""


def until(condition: Callable[[], object], timeout_s: float = PATIENCE_S) -> None:
    """Poll until `condition` is true, and fail after `timeout_s`."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, f"the condition is still false after {timeout_s} s"
        time.sleep(0.01)


class Program:
    """A client process.

    Args:
        arguments: the interpreter's arguments, such as the path of a script.
        environment: its complete environment.
        folder: its working directory, where its standard error is also saved.
        label: the name of the file for its standard error.
        python: the interpreter, if not the one for that environment.

    """

    def __init__(
        self,
        arguments: list[str],
        environment: Mapping[str, str],
        folder: Path,
        label: str,
        python: str = "",
    ) -> None:
        self.errors = folder / f"{label}.stderr"
        with self.errors.open("a") as errors:
            self.process = subprocess.Popen(
                [python or interpreter_for(environment), *arguments],
                env=dict(environment),
                cwd=folder,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                start_new_session=True,
            )
        assert self.process.stdout is not None
        self._buffer = b""
        os.set_blocking(self.process.stdout.fileno(), False)
        self.pid = self.process.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def hears(self, *expected: str) -> str:
        """Read one line of output for each expected line and check it, or one unchecked line. Return the last."""
        for line in expected or (None,):
            said = self._line()
            assert line is None or said == line, f"said {said!r}, not {line!r}\n{self.complaints()}"
        return said

    def tell(self, line: str = "go") -> None:
        """Write a line to its standard input."""
        assert self.process.stdin is not None
        self.process.stdin.write(line.encode() + b"\n")
        self.process.stdin.flush()

    def signal(self, number: int) -> None:
        """Send it a signal."""
        self.process.send_signal(number)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        self.process.kill()
        self.process.wait(PATIENCE_S)

    def stop(self) -> None:
        """Send SIGSTOP and wait until the process is stopped."""
        self.process.send_signal(signal.SIGSTOP)
        until(lambda: state_of(self.pid) == "T")

    def go_on(self) -> None:
        """Send SIGCONT."""
        self.process.send_signal(signal.SIGCONT)

    def ends(self, status: int = 0, *, says: tuple[str, ...] = (), complains: str | None = "") -> None:
        """Wait for the program to exit, and check how it ended.

        Args:
            status: the expected exit status.
            says: the expected remaining lines of output.
            complains: text that its standard error must contain; "" requires it to be empty, and None skips the check.

        """
        for line in says:
            self.hears(line)
        try:
            code = self.process.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"the program did not exit\n{self.complaints()}") from None
        complaints = self.complaints()
        assert code == status, f"exit status {code}\n{complaints}"
        rest = self._rest()
        assert not rest, f"unexpected output at exit: {rest!r}"
        if complains is not None:
            assert (complains in complaints) if complains else not complaints, complaints

    def complaints(self) -> str:
        """Return what the program has written to standard error, except `FORK_WARNING`."""
        return FORK_WARNING.sub("", self.errors.read_text(errors="replace"))

    def close(self) -> None:
        """Kill the program if it is still running, and close its pipes."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGCONT)
            self.process.kill()
            self.process.wait()
        for stream in (self.process.stdin, self.process.stdout):
            assert stream is not None
            with contextlib.suppress(BrokenPipeError):  # it may have been killed before it read its input
                stream.close()

    def _line(self) -> str:
        assert self.process.stdout is not None
        deadline = time.monotonic() + PATIENCE_S
        with selectors.DefaultSelector() as selector:
            selector.register(self.process.stdout, selectors.EVENT_READ)
            while b"\n" not in self._buffer:
                ready = selector.select(max(0.0, deadline - time.monotonic()))
                assert ready, f"the program printed no line in time\n{self.complaints()}"
                read = os.read(self.process.stdout.fileno(), 65536)
                assert read, f"the program exited after printing {self._buffer!r}\n{self.complaints()}"
                self._buffer += read
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line.decode()

    def _rest(self) -> str:
        assert self.process.stdout is not None
        return (self._buffer + (self.process.stdout.read() or b"")).decode()


class Programs:
    """Starts the programs of one test against one group and namespace, and kills them afterwards.

    Args:
        environment: the variables that locate the group.
        folder: where the scripts are written; they may write their own files there.

    """

    def __init__(self, environment: Mapping[str, str], folder: Path) -> None:
        self.environment = dict(environment)
        self.folder = folder
        self._started: list[Program] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __call__(
        self, lines: str, *arguments: str, options: tuple[str, ...] = (), script: str = "program", **environment: Any
    ) -> Program:
        """Start a script that consists of `PRELUDE` and these lines.

        Args:
            lines: the source of the program.
            arguments: its `sys.argv[1:]`.
            options: options for the interpreter.
            script: the script's name, which must be the same for programs that share unnamed objects.
            environment: extra variables, such as DTHREADING_LEASE=1; None removes a variable.

        """
        path = self.folder / f"{script}.py"
        written = path.with_suffix(".new")
        written.write_text(PRELUDE + textwrap.dedent(lines))
        written.rename(path)  # atomically, since another program of that name may be reading the file
        return self.run([*options, str(path), *arguments], script, **environment)

    def run(self, arguments: list[str], label: str = "program", **environment: Any) -> Program:
        """Start the interpreter with these arguments."""
        merged = {**self.environment, **environment}
        given = {name: str(value) for name, value in merged.items() if value is not None}
        program = Program(arguments, given, self.folder, f"{len(self._started)}-{label}")
        self._started.append(program)
        return program

    def close(self) -> None:
        """Kill the programs that are still running."""
        for program in self._started:
            program.close()


class Group:
    """A group of replicas, as seen by the tests of one namespace."""

    def __init__(self, cluster: Cluster, namespace: str) -> None:
        self.cluster = cluster
        self.namespace = namespace

    def environment(self, *nodes: Node, **more: str) -> dict[str, str]:
        """Return a client's environment. With `nodes`, the client knows only those servers."""
        given = self.cluster.client_environment(DTHREADING_NAMESPACE=self.namespace, **more)
        if nodes:
            given["DTHREADING_SERVERS"] = ",".join(node.address for node in nodes)
        return given

    def rows(self, name: str = "") -> list[dict[str, Any]]:
        """Return the leader's listing of this namespace's objects, as `dthreading locks --json` shows it."""
        rows = self.cluster.leader().ask("locks", name)
        return [row for row in rows if row["namespace"] == self.namespace]

    def row(self, name: str) -> dict[str, Any]:
        """Return the listing of the object with that name, or {} if there is none."""
        rows = [row for row in self.rows(name) if row["name"] == name]
        assert len(rows) <= 1, rows
        return rows[0] if rows else {}

    def until(self, condition: Callable[[], object]) -> None:
        """Poll until `condition` is true."""
        self.cluster.until(condition)

    def until_waiting(self, name: str, count: int) -> None:
        """Wait until the object has `count` waiters."""
        self.until(lambda: self.row(name).get("waiting") == count)

    def until_free(self, name: str) -> None:
        """Wait until the object has no holder."""
        self.until(lambda: not self.row(name).get("holders"))

    def followers(self) -> list[Node]:
        """Return the running replicas other than the leader."""
        leader = self.cluster.leader()
        return [node for node in self.cluster.nodes if node.running and node is not leader]


@contextlib.contextmanager
def temporary_home() -> Iterator[Path]:
    """Yield a temporary home folder with a path short enough for a socket, then stop its embedded group."""
    folder = Path(tempfile.mkdtemp(prefix="dth-", dir="/tmp"))
    try:
        yield folder
    finally:
        end_embedded(folder)
        shutil.rmtree(folder, ignore_errors=True)


def end_embedded(home: Path, number: int = signal.SIGTERM) -> None:
    """Stop the embedded group of that home folder, and wait for it. After SIGTERM it removes its socket."""
    for pid in processes_with("--embedded", str(home)):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
        until(lambda pid=pid: state_of(pid) in {"", "Z"})


def unconfigured_environment(home: Path, **more: str) -> dict[str, str]:
    """Return the environment of a user who has configured nothing."""
    ours = ("DTHREADING_", "XDG_", "PYTHON")
    outside = {name: value for name, value in os.environ.items() if not name.startswith(ours)}
    return {**outside, "HOME": str(home), **more}


def state_of(pid: int) -> str:
    """Return the state of a process (R, S, T or Z), or "" if it does not exist."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return ""
    return text.rpartition(")")[2].split()[0]


def processes_with(*words: str) -> list[int]:
    """Return the ids of the processes whose command line contains all of these words."""
    found = []
    for entry in Path("/proc").iterdir():
        try:
            line = (entry / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
        except OSError:  # not a process, or one that has just exited
            continue
        if entry.name.isdigit() and all(word in line for word in words):
            found.append(int(entry.name))
    return found
