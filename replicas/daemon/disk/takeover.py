# SPDX-License-Identifier: Apache-2.0
"""Opens the embedded group's data directory, after stopping a replica of an earlier release that has locked it.

An embedded replica of any release stops cleanly when its socket is removed. That needs no signal, so it works on every
system and across containers. The old replica's clients then start a replica of their own release. To get the lock
before that one, the new replica removes the socket itself, when it is ready to take the lock.
"""

import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from dthreading._system.embedded_folder import EmbeddedFolder
from dthreading._system.version_file import has_older_replica, write_version
from replicas import __version__
from replicas.daemon.process.log_output import log
from replicas.storage import Storage, StorageLocked
from replicas.storage.disk import Directory
from replicas.storage.store import DamageCheck

__all__ = ["take_over"]

STOP_S: Final = 10.0
"""How long the old replica may take to stop. After that this replica exits, and its client starts another."""

POLL_S: Final = 0.01
"""The pause between attempts to lock the data: far less than another replica takes to start."""


def take_over(data_dir: Path, check: DamageCheck) -> Storage:
    """As `Storage.open`, but replaces an older replica instead of raising StorageLocked."""
    directory = str(data_dir.parent)
    folder = EmbeddedFolder(directory)
    socket = Path(folder.socket)
    deadline = time.monotonic()  # no waiting, unless an older replica is asked to stop
    while True:
        disk = Directory(data_dir)  # this makes the folder if it is missing
        with suppress(OSError):  # before the data is read, since the advice for damaged data depends on the marker
            Path(folder.marker).touch(0o600)
        try:
            storage = Storage.open(disk, check=check)
        except StorageLocked:
            # This is false once the socket is removed, so the deadline is set once for each older replica.
            if has_older_replica(directory, __version__):
                _ask_to_stop(socket)
                deadline = time.monotonic() + STOP_S
            elif socket.exists() or time.monotonic() >= deadline:
                raise  # a replica that is not older serves the group, or the old one has not stopped in time
            time.sleep(POLL_S)
        else:
            write_version(directory, __version__)
            with suppress(OSError):  # without the file, the rest of this start counts against clients' deadlines
                Path(folder.starting).touch(0o600)
            return storage


def _ask_to_stop(socket: Path) -> None:
    """Removes the old replica's socket."""
    log.info("version %s replaces a replica of an earlier release", __version__)
    with closing(Directory(str(socket.parent))) as folder, suppress(FileNotFoundError):
        folder.remove(socket.name)  # on Windows this waits for a client that is reading the file
