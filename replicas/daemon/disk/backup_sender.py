# SPDX-License-Identifier: Apache-2.0
"""A backup of the group, for an operator: this replica's state as of one slot, which it goes on from at once.

It is the durable snapshot that is sent, made anew when somebody asks, so the state is written once and read beside the
loop. A file that was opened is read to its end, whatever snapshot has taken its place meanwhile.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from dthreading.errors import ProtocolError
from dthreading.wire.backup_format import sealed
from dthreading.wire.messages import Answer, Query
from replicas.machine.snapshot import without_secrets

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from dthreading.wire.messages import ToClient
    from dthreading.wire.rights import Rights
    from replicas.daemon.disk.snapshot_thread import SnapshotKeeper
    from replicas.replica.core import Replica
    from replicas.storage import MemoryStorage, Storage

__all__ = ["Backups"]


class Backups:
    """Those that are being fetched, by the operator's connection.

    Args:
        storage: holds the snapshot.
        keeper: whose thread reads it.
        send: says something on a connection, if it is still there.

    """

    def __init__(
        self, storage: Storage | MemoryStorage, keeper: SnapshotKeeper, send: Callable[[int, ToClient], None]
    ) -> None:
        self._storage = storage
        self._keeper = keeper
        self._send = send
        self._wanted: dict[int, int] = {}
        """The slot that the snapshot must have reached."""
        self._parts: dict[int, Iterator[bytes]] = {}

    def asked(self, connection: int, query: Query, core: Replica, rights: Rights) -> None:
        """`backup.begin`: the answer is a slot, or why there will be no backup. Then `backup.next` again and again:
        None as long as the snapshot is not there, then the file part by part, and b"" at its end.

        Raises:
            ProtocolError: nobody of ours asks like this.

        """
        match query.question, query.arguments:
            case "backup.begin", () if rights.namespaces:
                self._send(connection, Answer(query.number, f"{rights.whose} is not for all namespaces"))
            case "backup.begin", () if not core.machine.applied:
                self._send(connection, Answer(query.number, "nothing of the group's state has reached it yet"))
            case "backup.begin", ():
                self.gone(connection)
                self._wanted[connection] = core.machine.applied
                core.cut()
                self._send(connection, Answer(query.number, core.machine.applied))
            case "backup.next", () if connection in self._wanted:
                self._next(connection, query.number, core.paxos.configuration.cluster)
            case _:
                raise ProtocolError(f"no question {query.question[:40]!r} is known here")

    def gone(self, connection: int) -> None:
        """Nobody fetches there any more."""
        self._wanted.pop(connection, None)
        self._parts.pop(connection, None)

    def _next(self, connection: int, number: int, group: str) -> None:
        parts = self._parts.get(connection)
        if parts is None:
            header = self._storage.snapshot
            if header is None or header.slot < self._wanted[connection]:
                self._send(connection, Answer(number, None))
                return
            state = without_secrets(self._storage.whole_snapshot())
            parts = self._parts[connection] = sealed(state, group, int(time.time()))
        self._keeper.beside(lambda: next(parts, b""), lambda part: self._send(connection, Answer(number, part)))
