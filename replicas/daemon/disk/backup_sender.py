# SPDX-License-Identifier: Apache-2.0
"""Serves `dthreading backup`: sends an operator this replica's state as of one slot, without pausing the replica.

A request triggers a new snapshot, which is then read on the snapshots' thread. The open file is read to its end even if
a newer snapshot replaces it meanwhile.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

from dthreading.errors import ProtocolError
from dthreading.wire.admin.backup_format import sealed
from dthreading.wire.auth.rights import Rights
from dthreading.wire.messages import Query, QueryAnswer, ToClient
from replicas.daemon.disk.snapshot_thread import SnapshotKeeper
from replicas.machine.snapshot import without_secrets
from replicas.replica.core import Replica
from replicas.storage import MemoryStorage, Storage

__all__ = ["Backups"]


class Backups:
    """The backups that are being fetched, by the operator's connection.

    Args:
        storage: holds the snapshot.
        keeper: its thread reads the snapshot.
        send: sends a message on a connection, if it is still open.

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
        """`backup.begin` is answered with a slot, or with a reason for refusal. `backup.next` is answered with None
        until the snapshot is written, then with the file part by part, and with b"" at its end.

        Raises:
            ProtocolError: the query is invalid.

        """
        match query.name, query.arguments:
            case "backup.begin", () if rights.namespaces:
                self._send(connection, QueryAnswer(query.number, f"{rights.whose} is not for all namespaces"))
            case "backup.begin", () if not core.machine.applied:
                self._send(connection, QueryAnswer(query.number, "nothing of the group's state has reached it yet"))
            case "backup.begin", ():
                self.gone(connection)
                self._wanted[connection] = core.paxos.chosen  # a follower may not have applied all of it yet
                core.request_snapshot()
                self._send(connection, QueryAnswer(query.number, core.paxos.chosen))
            case "backup.next", () if connection in self._wanted:
                self._next(connection, query.number, core.paxos.configuration.cluster)
            case _:
                raise ProtocolError(f"no question {query.name[:40]!r} is known here")

    def gone(self, connection: int) -> None:
        """Drops that connection's backup."""
        self._wanted.pop(connection, None)
        self._parts.pop(connection, None)

    def _next(self, connection: int, number: int, group: str) -> None:
        parts = self._parts.get(connection)
        if parts is None:
            header = self._storage.snapshot
            if header is None or header.slot < self._wanted[connection]:
                self._send(connection, QueryAnswer(number, None))
                return
            state = without_secrets(self._storage.whole_snapshot())
            parts = self._parts[connection] = sealed(state, group, int(time.time()))
        self._keeper.run_then(lambda: next(parts, b""), lambda part: self._send(connection, QueryAnswer(number, part)))
