# SPDX-License-Identifier: Apache-2.0
"""Makes, reads and removes the sessions' files of marks: see `wire/session_marks.py`."""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from dthreading._system.embedded_folder import EmbeddedFolder
from dthreading._system.platforms import IS_LINUX
from dthreading.wire.session_marks import (
    DESCRIPTOR_FIELD,
    FILE_BYTES,
    IS_IN_USE,
    PID_FIELD,
    Marks,
    file_name,
    memory_name,
)
from replicas.daemon.embedded.presence import Presence
from replicas.daemon.process.log_output import log

__all__ = ["MarkFiles"]


class MarkFiles:
    """The files in the group's `directory`. A session without one ends by its lease."""

    def __init__(self, directory: Path, presence: Presence) -> None:
        self._folder = Path(EmbeddedFolder(directory).marks)
        self._presence = presence
        self._nonces: set[bytes] = set()
        """The nonces whose files `remove_ended` has yet to remove."""
        with contextlib.suppress(OSError):
            self._folder.mkdir(exist_ok=True)

    def make(self, nonce: bytes, pid: int) -> bool:
        """Makes the file for a session that is being opened. Returns whether the session may outlast its lease.

        `pid` is the client's process id as this replica sees it, or 0 if that is unknown.
        """
        if not self._presence.is_running(nonce):
            return False
        path = self._folder / file_name(nonce)
        self._nonces.add(nonce)
        contents = bytearray(FILE_BYTES)
        if IS_LINUX and Path(f"/proc/{pid}/exe").exists():  # this link needs the same permission as the descriptors
            contents[PID_FIELD] = pid.to_bytes(len(contents[PID_FIELD]))
        try:
            # The zeros are written, since a client that wrote to a hole of the file would crash on a full disk.
            with path.open("xb") as file:
                file.write(contents)
        except FileExistsError:
            pass  # the `Open` is a repetition
        except OSError as error:
            log.warning("a program will lose its locks if it is stopped, since %s cannot be made: %s", path, error)
            return False
        return True

    def read(self, nonce: bytes) -> Marks | None:
        """The session's marks, if its process is alive and writes them."""
        try:
            data = (self._folder / file_name(nonce)).read_bytes()
        except OSError:
            return None
        if len(data) != FILE_BYTES or not data[IS_IN_USE] or not self._presence.is_running(nonce):
            return None
        pid, descriptor = int.from_bytes(data[PID_FIELD]), int.from_bytes(data[DESCRIPTOR_FIELD])
        in_memory = _read_memory(pid, descriptor, nonce) if descriptor else None
        return Marks(memoryview(in_memory or data))

    def remove_ended(self, nonces: Iterable[bytes]) -> None:
        """Removes the files of the ended sessions that this replica has opened. `nonces` are those still needed."""
        ended = self._nonces.difference(nonces)
        self._nonces -= ended
        for nonce in ended:
            with contextlib.suppress(OSError):  # Windows refuses while the file is mapped; `sweep` tries again
                (self._folder / file_name(nonce)).unlink()

    def sweep(self, nonces: Iterable[bytes]) -> None:
        """Removes all files but those of `nonces`, including any that an earlier replica has left."""
        needed = set(map(file_name, nonces))
        with contextlib.suppress(OSError):
            for file in self._folder.iterdir():
                if file.name not in needed:
                    with contextlib.suppress(OSError):
                        file.unlink()


def _read_memory(pid: int, descriptor: int, nonce: bytes) -> bytes | None:
    """Returns the contents of a client's file in memory, or None if that descriptor does not lead to it.

    The program may have closed the descriptor, and reused its number for a pipe or a device, which must not be read.
    `O_PATH` pins the file without opening it, so the file whose name is checked is also the one that is read.
    """
    assert IS_LINUX
    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
        pinned = os.open(f"/proc/{pid}/fd/{descriptor}", os.O_PATH)
        stack.callback(os.close, pinned)
        path = Path(f"/proc/self/fd/{pinned}")
        if path.readlink().name == f"{memory_name(nonce)} (deleted)":
            data = path.read_bytes()
            return data if len(data) == FILE_BYTES else None
    return None
