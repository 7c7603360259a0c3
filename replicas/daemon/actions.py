# SPDX-License-Identifier: Apache-2.0
"""The rarer actions that a replica asks of its shell, beside sending messages and writing records."""

from __future__ import annotations

from typing import TYPE_CHECKING

from replicas.daemon.log_output import log
from replicas.daemon.sockets.peers import Peers, dialable

if TYPE_CHECKING:
    from replicas.daemon.disk.snapshot_thread import SnapshotKeeper
    from replicas.daemon.neighbours.process_watch import ProcessWatch
    from replicas.daemon.sockets.clients import Clients
    from replicas.replica.output import ReplicaOutput

__all__ = ["grant"]


def grant(
    output: ReplicaOutput,
    digest: bytes,
    clients: Clients,
    peers: Peers,
    snapshots: SnapshotKeeper,
    deaths: ProcessWatch,
) -> None:
    """Performs them. `digest` is that of the replica's machine."""
    for connection, reason in output.hang_up:
        clients.hang_up(connection, reason)
    for fault in output.faults:
        log.error("an object of ours broke and is quarantined", exc_info=fault)
    for work in output.snapshot:
        snapshots.do(work, digest)
    for notice in output.notices:
        log.info("%s", notice)
    if output.processes:
        deaths.watch(output.processes)
    if output.links is not None:
        peers.link(dialable(output.links))
