# SPDX-License-Identifier: Apache-2.0
"""Starts the embedded group, from the first process that needs it. It runs as

    python -m replicas.cli --embedded DIRECTORY

but finds both packages and msgpack where this program did, and nothing else of the program's. It takes the lock on
DIRECTORY, which is the only election, and prints a line once it listens. When it is no longer needed it stops
listening, then unlocks. A client that finds no listener starts a replica and dials again. A replica that finds the lock
taken exits at once, and its client goes on dialing.
"""

# ruff: noqa: UP020, UP029 - tests that replace the builtin `open` mean files of their own

from __future__ import annotations

import contextlib
import os
import re
import sys
from io import open
from typing import Final

import msgpack

from dthreading._client.discovery.embedded import directory, private_folder
from dthreading._system.modules.lazy_import import loading
from dthreading._system.modules.project_root import PACKAGE_FOLDER
from dthreading._system.os_calls import Descriptor, raised
from dthreading.errors import GroupUnreachable

__all__ = ["RETRY_S", "Starter"]

RETRY_S: Final = 0.02
"""Between two dials while the group starts: a try costs 20 us."""

START_AGAIN_S: Final = 3.0
"""The pause before a start without result is repeated: the replica that held the lock may have been exiting."""

LOG_BYTES_MAX: Final = 1024 * 1024
"""A larger log of the embedded replica is deleted at the next start."""

LOG_NAME: Final = "log"


class Starter:
    """Starts the group when it is not there. `ensure` may be called with every failed dial."""

    def __init__(self) -> None:
        self._started_at: float | None = None
        self._output: Descriptor | None = None
        """The read end of the replica's standard output, which reaches EOF when the replica exits."""
        self._printed = b""
        """Its output so far: that it is ready, or why it exits, even if its log cannot be written."""
        self.hint = ""
        """A suffix for timeout errors: the usually harmless reason why the last start exited. May be empty."""

    def ensure(self, now: float) -> None:
        """Starts the group, unless it is starting.

        Raises:
            GroupUnreachable: it cannot be started.

        """
        if self._output is not None and self._output.is_ours():
            self._check()
        elif self._started_at is None or now - self._started_at > START_AGAIN_S:
            self._started_at = now
            self._printed = b""
            self._output = Descriptor(raised(start(directory())))

    def found(self) -> None:
        """Notes that the group is running."""
        self._started_at = None
        self.hint = ""
        if self._output is not None:
            self._output.close()
            self._output = None

    def _check(self) -> None:
        """Raises if the replica has failed to start. Finding the lock taken is not a failure."""
        assert self._output is not None
        try:
            data = os.read(self._output.number, 4096)
        except BlockingIOError:
            return
        if data:
            self._printed += data
            return
        self._output.close()
        self._output = None
        line = _last_of(self._printed)
        if not line.startswith(REFUSAL):
            line = _last_line(f"{directory()}/{LOG_NAME}")
        if line.startswith(REFUSAL) and "another process" in line:
            self.hint = f"; {line.removeprefix(REFUSAL)}"
        elif line.startswith(REFUSAL):
            self._started_at = None
            advice = f" Removing {directory()} starts an empty group." if "damaged" in line else ""
            raise GroupUnreachable(f"the embedded group did not start: {line.removeprefix(REFUSAL)}{advice}")
        if re.match(TRACEBACK_END, line):
            self._started_at = None
            raise GroupUnreachable(f"the embedded group did not start: {line} (more in {directory()}/{LOG_NAME})")


REFUSAL: Final = "dthreading-server: "
"""The prefix of the message with which the server refuses to start."""

TRACEBACK_END: Final = r"[\w./-]*(Error|Exception)\b|\S*python\S*: |sh: "
"""Matches the last line of a traceback, and the messages for a missing module or interpreter. (Log lines start with a
date.)
"""


MAIN: Final = (
    "import sys, site; end = sys.argv.index('--'); sys.path += sys.argv[1:end]; del sys.argv[1 : end + 1]; site.main();"
    " from replicas.cli import main; sys.exit(main())"
)
"""Our paths go after the standard library. Before it, where PYTHONPATH would put them, a backport in site-packages
would shadow the module that it once stood in for.
"""


def start(data: str) -> int:
    """Starts the replica in a session and process group of its own, with none of our files; returns the read end of its
    standard output.

    It must not be our child, since a program may wait for all its children. So a shell starts it, and exits.
    """
    if getattr(sys, "frozen", False) or not sys.executable:
        raise GroupUnreachable("a frozen program cannot start the embedded group: name servers in DTHREADING_SERVERS")
    with loading():
        import subprocess  # noqa: PLC0415 - slow, and the group is usually running

    private_folder(data)
    command = [sys.executable, "-P", "-S", "-c", MAIN, *_import_paths(), "--", "--embedded", data]
    log = f"{data}/{LOG_NAME}"
    with contextlib.suppress(OSError):
        if os.stat(log).st_size > LOG_BYTES_MAX:
            os.unlink(log)
    reading, writing = os.pipe()
    try:
        descriptor = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        try:
            shell = subprocess.run(  # noqa: S603 - our own interpreter and module
                ["/bin/sh", "-c", '"$@" </dev/null &', "sh", *command],
                check=False,
                stdin=subprocess.DEVNULL,
                stdout=writing,
                stderr=descriptor,
                cwd="/",
                env=_environment(),
                start_new_session=True,
                close_fds=True,
            )
        finally:
            os.close(descriptor)
        if shell.returncode > 0:  # if it was killed, the next attempt may succeed
            shell.check_returncode()
    except (OSError, subprocess.SubprocessError) as error:
        os.close(reading)
        raise GroupUnreachable(f"the embedded group could not be started: {error}") from None
    finally:
        os.close(writing)
    os.set_blocking(reading, False)
    return reading


def _import_paths() -> list[str]:
    """The folders from which this program imported both packages and msgpack."""
    packages = PACKAGE_FOLDER, os.path.dirname(msgpack.__file__)
    return list(dict.fromkeys(os.path.dirname(os.path.realpath(package)) for package in packages))


def _environment() -> dict[str, str]:
    """Our environment without what would affect the replica, and without systemd's socket, which it would notify."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("DTHREADING_")}
    for name in ("PYTHONOPTIMIZE", "PYTHONPATH", "NOTIFY_SOCKET"):
        environment.pop(name, None)
    return environment


def _last_line(path: str) -> str:
    try:
        with open(path, "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - 4096))
            return _last_of(file.read())
    except OSError:
        return ""


def _last_of(text: bytes) -> str:
    lines = text.decode(errors="replace").strip().splitlines()
    return lines[-1] if lines else ""
