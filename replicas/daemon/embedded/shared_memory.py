# SPDX-License-Identifier: Apache-2.0
"""Maintains the files that the embedded replica and its clients map into memory.

`ChangeCounts` writes a file from which clients see that an object has not changed, which saves them a round trip.
`MarkFiles` makes a file for each session, in which the client records its own state. With that file, the session of a
stopped process can outlast its lease. `dthreading/wire/shared_memory.py` has the formats of both.
"""

import contextlib
import mmap
import os
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final, Protocol

from dthreading._system.embedded_folder import EmbeddedFolder
from dthreading._system.platforms import BINARY, IS_LINUX
from dthreading.wire.messages import Call, QueryAnswer
from dthreading.wire.shared_memory import (
    CHECK_S,
    COUNTED_KINDS,
    COUNTS,
    COUNTS_FILE_BYTES,
    DESCRIPTOR_FIELD,
    IS_IN_USE,
    MARKS_FILE_BYTES,
    OFFER,
    PID_FIELD,
    TOKEN_INDEX,
    Marks,
    file_name,
    index_of,
    memory_name,
)
from replicas.daemon.embedded.program_lifetimes import ProgramPresence
from replicas.daemon.process.log_output import log
from replicas.daemon.process.memory_files import memory_file
from replicas.machine.core import Machine

# --- counts of changes

_PREFIX: Final = "counts-"

_TOKEN_BYTES: Final = 7
"""The size of the random token, by which a client checks that it has mapped the offered file. It fits one count."""


class _NamedObject(Protocol):
    """The attributes of a replicated object that `ChangeCounts` reads."""

    @property
    def kind(self) -> str: ...
    @property
    def name(self) -> str: ...


class ChangeCounts:
    """Counts the changes of events and containers in a file that clients map, so that they can reuse their answers.

    A client notes an object's count before it sends a read, and reuses the answer while the count stays the same. A
    change is counted before it is applied, and so before anybody can learn of it. In the other order, one process could
    return from `event.set()` and tell a second one, whose `is_set()` would still reuse the answer False. To keep an
    answer from being reused, the read itself is counted as a change. A client learns the file's path from a message,
    the *offer*.

    A process that touches a truncated mapping, or writes to one on a full disk, gets SIGBUS. On Linux the file is
    therefore in memory alone. Elsewhere it is written in full under a new name, and never changes its size.

    Each start of a replica makes new counts. `folder` is the embedded group's, and this process must hold its lock.
    """

    def __init__(self, folder: Path) -> None:
        # Clients may trust the counts of a killed predecessor for this long (a millisecond), so nothing may change yet.
        time.sleep(CHECK_S)
        self._folder = folder
        self._resources = contextlib.ExitStack()
        self._counts = _unshared_counts()
        self._offer: QueryAnswer | None = None
        """The message that tells a client where the file is; None if no answer may be reused."""
        self._offered_to: set[int] = set()
        try:
            self._share()
        except (OSError, ValueError, ImportError) as error:
            log.info(
                "every read takes a round trip, since the change counters cannot be put in shared memory: %s", error
            )

    def count(self, obj: _NamedObject) -> None:
        """Counts a change. To be called before the object changes."""
        if obj.kind in COUNTED_KINDS:
            self._counts[index_of(obj.name)] += 1

    def on_read(self, connection: int, call: Call, machine: Machine) -> QueryAnswer | None:
        """To be called when one of the `REUSABLE_CALLS` arrives. Returns the offer, once for each connection."""
        session = machine.sessions.get(call.session)
        if session is not None:
            obj = session.handles.get(call.handle)  # None while its `Attach` is pending, which counts as a change
            if obj is not None and not isinstance(obj, Exception):
                # `may_defer` is set while a container depends on the clock. Its entries may then expire before any
                # change is logged, so its count does not prove that an answer is still right.
                is_reusable = not obj.may_defer and self._offer is not None
                if not is_reusable:
                    self.count(obj)
        if connection in self._offered_to:
            return None
        self._offered_to.add(connection)
        return self._offer

    def client_gone(self, connection: int) -> None:
        """Forgets a connection that has ended."""
        self._offered_to.discard(connection)

    def revoke(self) -> None:
        """Lets clients reuse no answer from now on, because another replica may apply a change before this one."""
        self._offer = None
        for index in range(COUNTS):
            self._counts[index] += 1

    def close(self) -> None:
        """Revokes the counts, and removes the file."""
        self.revoke()
        self._counts = _unshared_counts()  # dropping the last reference unmaps the file
        self._resources.close()

    def _share(self) -> None:
        """Creates and maps the file, and prepares the offer."""
        token = int.from_bytes(os.urandom(_TOKEN_BYTES))
        if IS_LINUX:
            descriptor = memory_file()
            path = Path(f"/proc/{os.getpid()}/fd/{descriptor}")
        else:
            for stale in self._folder.glob(f"{_PREFIX}*"):
                _remove(stale)
            path = self._folder.absolute() / f"{_PREFIX}{token:x}"
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | BINARY, 0o600)
            self._resources.callback(_remove, path)
        self._resources.callback(os.close, descriptor)
        os.write(descriptor, bytes(COUNTS_FILE_BYTES))  # after a short write, `mmap` raises
        self._counts = memoryview(mmap.mmap(descriptor, COUNTS_FILE_BYTES)).cast("Q")
        self._counts[TOKEN_INDEX] = token
        self._offer = QueryAnswer(OFFER, (os.fsencode(path), token))


def _unshared_counts() -> memoryview:
    """Returns counts that no client sees, so that `count` needs no check while there is no file."""
    return memoryview(bytearray(COUNTS_FILE_BYTES)).cast("Q")


def _remove(path: Path) -> None:
    with contextlib.suppress(OSError):  # Windows refuses while a client has it mapped; a later start removes it
        path.unlink()


# --- sessions' marks


class MarkFiles:
    """Makes, reads and removes the sessions' files of marks in `directory`. A session without one ends by its lease."""

    def __init__(self, directory: Path, presence: ProgramPresence) -> None:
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
        contents = bytearray(MARKS_FILE_BYTES)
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
        """Returns the session's marks if its process is alive and writes them, and otherwise None."""
        try:
            data = (self._folder / file_name(nonce)).read_bytes()
        except OSError:
            return None
        if len(data) != MARKS_FILE_BYTES or not data[IS_IN_USE] or not self._presence.is_running(nonce):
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
            return data if len(data) == MARKS_FILE_BYTES else None
    return None
