# SPDX-License-Identifier: Apache-2.0
"""Names the files in the embedded group's folder, and tells from them whether a replica runs, and of which release.

The clients and the replica have to agree on this layout, even if they are of different releases.

The file `version` contains `VERSION PID`. Releases up to 0.4.0 neither write nor remove it, so it may be left over from
an earlier replica. It counts only if its pid is also in `replica/lock`, where every release records its process.
"""

# ruff: noqa: PTH110, UP020, UP029 - pathlib is slow to import, and a user's test may patch the builtin `open`

import contextlib
import os
import re
from io import open

from dthreading._system.processes import find, is_stopped


class EmbeddedFolder:
    """The paths in the folder. They are strings, since clients use them and pathlib is slow to import."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        prefix = os.path.join(path, "")  # noqa: PTH118
        self.socket = f"{prefix}socket"
        self.log = f"{prefix}log"
        """The replica's messages."""
        self.data = f"{prefix}replica"
        """The replica's data directory."""
        self.lock = f"{self.data}{os.sep}lock"
        """The file with the pid of the replica that has last locked the data."""
        self.marks = f"{prefix}marks"
        """The folder with a file for each session: see `wire/shared_memory.py`."""
        self.call_logs = f"{prefix}call-logs"
        """The folder with a file for each busy queue: see `wire/call_log.py`."""
        self.version = f"{prefix}version"
        """The file with the release of the replica that has last locked the data."""
        self.starting = f"{prefix}starting"
        """An empty file, which shows that the replica has not served a session yet. It may listen already, as while it
        replays.
        """
        self.marker = f"{prefix}dthreading-embedded"
        """An empty file, which tells this folder from one in which a server's data directory has the same name."""
        self.no_named_data = f"{prefix}no-named-data"
        """An empty file, which the replica keeps for as long as the group has no named data."""
        self.unchosen = f"{prefix}unchosen"
        """An empty file. The group began after the host's name had changed, and nobody had asked for a new one."""


# --- Inspecting the replica


def write_version(directory: str, version: str) -> None:
    """Records this replica's version. Call it after locking the group's data, and before listening for clients.

    A failure to write is ignored, since the replica works without the file.
    """
    with contextlib.suppress(OSError), open(EmbeddedFolder(directory).version, "wb") as file:
        file.write(f"{version} {os.getpid()}\n".encode())


def has_unmarked_release(directory: str) -> bool:
    """Returns whether the file `version` is from a release from 0.5.0 to 0.11.0.

    Those made no `EmbeddedFolder.marker`.
    """
    try:
        text = " ".join(_words(EmbeddedFolder(directory).version))
    except OSError, ValueError:
        return False
    return re.fullmatch(r"0\.([5-9]|10|11)\.[0-9]+\S* [0-9]+", text) is not None


def has_listening_replica(directory: str) -> bool:
    """Returns whether the group has a socket, and a replica that still runs. False if that cannot be known."""
    try:
        is_running = find(int(_replica_pid(directory))) is not None
    except OSError, ValueError:
        return False
    return is_running and os.path.exists(EmbeddedFolder(directory).socket)


def has_stopped_replica(directory: str) -> bool:
    """Returns whether a signal has stopped the replica that has last locked the data. False if that cannot be known."""
    try:
        return is_stopped(int(_replica_pid(directory)))
    except (OSError, ValueError) as error:
        if isinstance(error, OSError) and error.errno is None:  # a signal handler's exception, such as TimeoutError
            raise
        return False


def has_older_replica(directory: str, version: str) -> bool:
    """Returns whether the group's socket was made by a release before `version`. False if that cannot be known."""
    try:
        is_older = _release_of(directory, _replica_pid(directory)) < _numbers(version)
    except OSError, ValueError:  # a file is being written, or the disk was full
        return False
    return is_older and os.path.exists(EmbeddedFolder(directory).socket)


def _replica_pid(directory: str) -> str:
    """Returns the pid of the replica that has last locked the data. Raises ValueError if the file is being written."""
    (pid,) = _words(EmbeddedFolder(directory).lock)
    return pid


def _release_of(directory: str, pid: str) -> list[int]:
    """The version that the replica with this pid has recorded; else an empty list, which sorts before all versions."""
    with contextlib.suppress(FileNotFoundError):
        version, writer = _words(EmbeddedFolder(directory).version)
        if writer == pid:
            return _numbers(version)
    return []


def _numbers(version: str) -> list[int]:
    """Returns the major, minor and patch numbers of a version."""
    return [int(digits) for digits in re.findall("[0-9]+", version)[:3]]


def _words(path: str) -> list[str]:
    with open(path, "rb") as file:
        return file.read().decode().split()
