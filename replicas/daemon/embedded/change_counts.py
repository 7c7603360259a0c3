# SPDX-License-Identifier: Apache-2.0
"""Counts the changes of events and containers in a file that clients map, so that they can reuse their last answers.

A client notes an object's count before it sends a read, and reuses the answer while the count stays the same. A change
is counted before it is applied, and so before anybody can learn of it. To keep an answer from being reused, the read
itself is counted as a change. A client learns the file's path from a message, the *offer*.

A process that touches a truncated mapping, or writes to one on a full disk, gets SIGBUS. On Linux the file is therefore
in memory alone. Elsewhere it is written in full under a new name, and never changes its size.
"""

import contextlib
import mmap
import os
import time
from pathlib import Path
from typing import Final, Protocol

from dthreading._system.platforms import BINARY, IS_LINUX
from dthreading.wire.change_counts import CHECK_S, COUNTED_KINDS, COUNTS, FILE_BYTES, OFFER, TOKEN_INDEX, index_of
from dthreading.wire.messages import Call, QueryAnswer
from replicas.daemon.process.log_output import log
from replicas.daemon.process.memory_files import memory_file
from replicas.machine.core import Machine

__all__ = ["ChangeCounts"]

_PREFIX: Final = "counts-"

_TOKEN_BYTES: Final = 7
"""The size of the random token, by which a client checks that it has mapped the offered file. It fits one count."""


class _Named(Protocol):
    """What the counts need of a replicated object."""

    @property
    def kind(self) -> str: ...
    @property
    def name(self) -> str: ...


class ChangeCounts:
    """The counts of one run of a replica. `folder` is the embedded group's, whose lock this process must have."""

    def __init__(self, folder: Path) -> None:
        # Clients may trust the counts of a killed predecessor for this long (a millisecond), so nothing may change yet.
        time.sleep(CHECK_S)
        self._folder = folder
        self._resources = contextlib.ExitStack()
        self._counts = _unshared_counts()
        self._offer: QueryAnswer | None = None
        """None if no answer may be reused."""
        self._offered_to: set[int] = set()
        try:
            self._share()
        except (OSError, ValueError, ImportError) as error:
            log.info("every read takes a round trip, since the counts of changes cannot be shared: %s", error)

    def count(self, obj: _Named) -> None:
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
        os.write(descriptor, bytes(FILE_BYTES))  # after a short write, `mmap` raises
        self._counts = memoryview(mmap.mmap(descriptor, FILE_BYTES)).cast("Q")
        self._counts[TOKEN_INDEX] = token
        self._offer = QueryAnswer(OFFER, (os.fsencode(path), token))


def _unshared_counts() -> memoryview:
    """Returns counts that no client sees, so that `count` needs no check while there is no file."""
    return memoryview(bytearray(FILE_BYTES)).cast("Q")


def _remove(path: Path) -> None:
    with contextlib.suppress(OSError):  # Windows refuses while a client has it mapped; a later start removes it
        path.unlink()
