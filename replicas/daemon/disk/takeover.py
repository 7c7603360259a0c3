# SPDX-License-Identifier: Apache-2.0
"""Opens the embedded group's data directory, after stopping a replica of an earlier release that has locked it.

An embedded replica of any release stops cleanly when its socket is removed. That needs no signal, so it works on every
system and across containers. The old replica's clients then start a replica of their own release. To get the lock
before that one, the new replica removes the socket itself, when it is ready to take the lock.
"""

from __future__ import annotations

import asyncio
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from dthreading._system.platforms import IS_LINUX
from dthreading._system.version_file import has_older_replica, write_version
from dthreading.errors import DThreadingError
from replicas import __version__
from replicas.daemon.process.log_output import log
from replicas.daemon.process.loop import Loop
from replicas.daemon.sockets.admin_client import AdminConnection
from replicas.daemon.sockets.connections import Outgoing
from replicas.daemon.sockets.streams import connect
from replicas.storage import Storage, StorageLocked
from replicas.storage.disk import Directory

__all__ = ["take_over"]

SNAPSHOT_S: Final = 4.0
"""How long the old replica may take for a snapshot. The first call of the new program is waiting meanwhile."""

STOP_S: Final = 10.0
"""How long the old replica may take to stop. After that this replica exits, and its client starts another."""

POLL_S: Final = 0.01
"""The pause between attempts to lock the data: far less than another replica takes to start."""


def take_over(data_dir: Path) -> Storage:
    """As `Storage.open`, but replaces an older replica instead of raising StorageLocked."""
    directory = str(data_dir.parent)
    socket = data_dir.with_name("socket")
    # Any older replica is stopped below, but only those up to 0.4.0 need the snapshot, and they ran only on Linux.
    if IS_LINUX and has_older_replica(directory, __version__):
        with asyncio.Runner(loop_factory=Loop) as runner:
            runner.run(_request_snapshot(socket))
    deadline = time.monotonic()  # no waiting, unless an older replica is asked to stop
    while True:
        try:
            storage = Storage.open(Directory(data_dir))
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
            return storage


def _ask_to_stop(socket: Path) -> None:
    """Removes the old replica's socket."""
    log.info("version %s replaces a replica of an earlier release", __version__)
    with closing(Directory(str(socket.parent))) as folder, suppress(FileNotFoundError):
        folder.remove(socket.name)  # on Windows this waits for a client that is reading the file


async def _request_snapshot(socket: Path) -> None:
    """Has the old replica write a snapshot while it still serves, by beginning a backup.

    Without a snapshot we would replay its log. A log of a release up to 0.4.0 can take longer than a lease to replay,
    so the running programs would lose their locks.
    """
    loop = asyncio.get_running_loop()
    assert isinstance(loop, Loop)
    connection = AdminConnection(Outgoing(loop.soon), identity=None, server=str(socket))
    try:
        async with asyncio.timeout(SNAPSHOT_S):
            await connect(loop, str(socket), connection)
            await connection.ask("backup.begin")
            while await connection.ask("backup.next") is None:  # noqa: ASYNC110 - it has to be polled
                await asyncio.sleep(POLL_S)
    except (OSError, DThreadingError) as error:
        log.info("the replica of an earlier release has written no snapshot: %r", error)
    finally:
        connection.abort()
