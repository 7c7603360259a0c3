# SPDX-License-Identifier: Apache-2.0
"""Gets a starting replica into its group: it founds the group with others, asks to join it, or was admitted before."""

from typing import Final, Protocol

from replicas.daemon.disk.data_directory import mark_as_sought
from replicas.daemon.process.log_output import log
from replicas.daemon.startup.bootstrap import Bootstrap, BootstrapHandler
from replicas.daemon.startup.join_request import JoinRequest, JoinRequestHandler
from replicas.replica.formation import Formation, FormationStatus, Phase, data_gone
from replicas.replica.members.admission import Admission
lazy from replicas.daemon.process.loop import Loop
lazy from replicas.daemon.settings.options import Options
lazy from replicas.daemon.sockets.connections import Outgoing
lazy from replicas.daemon.sockets.credentials import Credentials
lazy from replicas.daemon.sockets.introduction import Introduction
lazy from replicas.daemon.sockets.peers import Peers
lazy from replicas.storage import MemoryStorage, Storage

__all__ = ["GroupEntry", "GroupEntryHandler"]

SOUGHT_S: Final = 4.0
"""How long `sought` reports a peer of another group after it last dialed. Peers redial every second or two."""


class GroupEntryHandler(BootstrapHandler, JoinRequestHandler, Protocol):
    """What the entry needs of the daemon around it."""

    def has_core(self) -> bool: ...


class GroupEntry:
    """One replica's way into its group.

    `start_mode` is a `Formation` for a founder, the stored `Admission` of a replica that has joined, or None for one
    that has yet to join.
    """

    def __init__(
        self,
        start_mode: Formation | Admission | None,
        options: Options,
        storage: Storage | MemoryStorage,
        loop: Loop,
        handler: GroupEntryHandler,
    ) -> None:
        self.join_request: JoinRequest | None = None
        self.is_founder = isinstance(start_mode, Formation)
        self._mode = start_mode
        """Becomes an `Admission` in `keep`, and does not change otherwise."""
        self._began_empty = storage.identity is not None and storage.identity.formation is None
        self._options = options
        self._storage = storage
        self._loop = loop
        self._handler = handler
        self._bootstrap: Bootstrap | None = None
        self._foreign_peer: Introduction | None = None
        """The last peer of another group that looked for one of its members at this address."""
        self._foreign_peer_at_s = 0.0

    @property
    def replica(self) -> int:
        """The replica's id; 0 while it has none."""
        if self._mode is None:
            return 0
        return self._mode.replica

    @property
    def sought(self) -> tuple[str, int] | None:
        """The group that wrongly expects one of its members at this address, and that member's id."""
        if self._foreign_peer is None or self._loop.time() > self._foreign_peer_at_s + SOUGHT_S:
            return None
        return self._foreign_peer.cluster, self._foreign_peer.to

    def start(self, peers: Peers, credentials: Credentials, outgoing: Outgoing) -> None:
        """Dials the other replicas, and begins to form or join the group."""
        match self._mode:
            case Formation() as formation:
                self._start_forming(formation, peers)
            case Admission() as admission:
                self._handler.on_admitted(admission)
        if self._options.join:  # even an admitted replica asks, to learn the others' present addresses
            self._request_to_join(credentials, outgoing)

    def stop(self) -> None:
        if self._bootstrap is not None:
            self._bootstrap.stop()
        if self.join_request is not None:
            self.join_request.stop()

    def keep(self, admission: Admission) -> Admission:
        """Stores the admission unless one is stored already, and returns the stored one. Raises StorageFailed."""
        if not isinstance(self._mode, Admission):
            self._storage.form(admission.encode())
            log.info("admitted to the group %s as replica %d", admission.genesis.cluster, admission.replica)
            self._mode = admission
        return self._mode

    def on_status(self, source: int, status: FormationStatus) -> None:
        if self._bootstrap is not None:
            self._bootstrap.step(source, status)

    def link_up(self) -> None:
        if self._bootstrap is not None:
            self._bootstrap.link_up()

    def on_foreign_peer(self, introduction: Introduction, *, is_alone: bool) -> None:
        """Handles a peer whose group this replica is not in: a member once had this address, and its data is gone.

        `is_alone` says that this replica is the only member of a group. If this process has formed that, it is a
        founder that has lost its disk. A group with a longer past is not stopped by a stray member of another.
        """
        self._foreign_peer = introduction
        self._foreign_peer_at_s = self._loop.time()
        if isinstance(self._mode, Formation) and self._mode.phase is Phase.EMPTY:
            self._handler.on_data_gone(data_gone(introduction.cluster, introduction.to))
        elif self.is_founder and self._began_empty and is_alone:
            message = data_gone(introduction.cluster, introduction.to)
            if not self._options.memory:  # a supervisor's restart would otherwise serve the second group for good
                message = mark_as_sought(self._options.data_dir, message)
            self._handler.on_data_gone(message)
        elif self.join_request is not None and not self._handler.has_core():
            self.join_request.on_dialed_by(introduction.address)

    def _start_forming(self, formation: Formation, peers: Peers) -> None:
        self._bootstrap = Bootstrap(formation, self._storage, peers, self._loop, self._handler)
        if formation.phase is not Phase.FORMED:  # once the group is formed, the core chooses the links
            others = dict(enumerate(self._options.cluster, 1))  # a founder's id is its position in the list
            others.pop(formation.replica, None)
            peers.link(others)
        self._bootstrap.start()

    def _request_to_join(self, credentials: Credentials, outgoing: Outgoing) -> None:
        assert self._storage.identity is not None
        self.join_request = JoinRequest(
            self._options,
            self._storage.identity.incarnation,
            self.replica,
            self._stored_group(),
            credentials=credentials,
            outgoing=outgoing,
            loop=self._loop,
            handler=self._handler,
        )
        self.join_request.start()

    def _stored_group(self) -> str:
        """The name of the group that the data directory belongs to; "" if there is none."""
        match self._mode:
            case Formation() as formation:
                return formation.configuration.cluster
            case Admission() as admission:
                return admission.genesis.cluster
            case _:
                return ""
