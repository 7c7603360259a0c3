# SPDX-License-Identifier: Apache-2.0
"""How a replica enters its group, and which peers it accepts: the base class of the daemon in server.py.

A replica starts in one of three ways: it forms a group with others, it asks to join a running one, or its directory
already says what it is.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Final, Protocol

from replicas.daemon.entering.bootstrap import Bootstrap
from replicas.daemon.entering.join_request import JoinRequest
from replicas.daemon.exits import ExitCode
from replicas.daemon.log_output import log
from replicas.daemon.sockets.clients import Clients
from replicas.daemon.sockets.peers import Introduction, Peers
from replicas.paxos.core import Paxos
from replicas.replica.admission import Admission
from replicas.replica.corruption_mark import CorruptionMark
from replicas.replica.formation import Formation, Phase, data_gone
from replicas.replica.known_peers import GIVEN_UP, LATER, Objection, given_up
from replicas.storage import StorageFailed

if TYPE_CHECKING:
    from collections.abc import Callable

    from replicas.daemon.loop import Loop
    from replicas.daemon.settings.options import Options
    from replicas.paxos.consensus import Consensus
    from replicas.paxos.values import Configuration
    from replicas.replica.core import Replica
    from replicas.replica.peer_messages import PeerMessage
    from replicas.storage import MemoryStorage, Storage

__all__ = ["Gatekeeper", "ReplicaHost"]

LOOKS_S: Final = 4.0
"""A peer that has not dialed us for this long has stopped looking for a member here: links are redialed every second or
two.
"""


class ReplicaHost(Protocol):
    """What a replica needs of the process around it."""

    def core(self, admission: Admission) -> Replica:
        """Makes the replica's core, once the group is formed or this replica is admitted."""

    def ready(self) -> None:
        """Clients may come: told once, at the start, or when a newcomer has become a member."""

    def ended(self, code: ExitCode, sentence: str) -> None:
        """The replica cannot go on."""


class Gatekeeper(ABC):
    """A replica from its start until it is in a group. Implements `PeersHost`, `BootstrapHost` and `JoinRequestHost`.

    Args:
        options: the operator's choices, with the address that is really listened on.
        storage: open and formatted.
        beginning: its part in forming the group, or its stored admission; None: it has to ask to join.
        host: the process.

    """

    clients: Clients
    peers: Peers

    def __init__(
        self,
        options: Options,
        storage: Storage | MemoryStorage,
        beginning: Formation | Admission | None,
        host: ReplicaHost,
        loop: Loop,
    ) -> None:
        self.core: Replica | None = None
        """None until this replica is in a group."""
        self.options = options
        self.storage = storage
        self._loop = loop
        self._formation = beginning if isinstance(beginning, Formation) else None
        self._admission = beginning if isinstance(beginning, Admission) else None
        self._make_core = host.core
        self._ready: Callable[[], None] | None = host.ready
        self._end = host.ended
        # Invariant: once this is set, nothing is stepped, sent or written any more.
        self._failed = False
        self.joining: Bootstrap | None = None
        self.join_request: JoinRequest | None = None
        self._sought: tuple[Introduction, float] | None = None
        """The last peer of another group that looked for one of its members at this address, and when."""

    @abstractmethod
    def _wake(self) -> None:
        """Something is about to be stepped into the core."""

    @abstractmethod
    def stop_dead(self) -> None:
        """Sends nothing from now on."""

    @abstractmethod
    def disk_failed(self, error: StorageFailed) -> None:
        """Ends the process after a disk error."""

    @abstractmethod
    def peer_said(self, source: int, message: PeerMessage) -> None:
        """Another replica said something."""

    @abstractmethod
    def luck(self) -> float:
        """A number in [0, 1)."""

    # --- the beginning

    def start(self) -> None:
        """Dial the others and begin."""
        if self._formation is not None:
            self.joining = Bootstrap(self._formation, self.storage, self.peers, self._loop, self)
            if self._formation.phase is not Phase.FORMED:
                # Once it is formed, the core says with whom to be linked.
                others = dict(enumerate(self.options.cluster, 1))
                others.pop(self.replica, None)
                self.peers.link(others)
            self.joining.start()
            self._say_ready()
        elif self._admission is not None:
            self.admitted(self._admission)
        if self.options.join:
            self.join_request = self._make_join_request()
            self.join_request.start()

    def consensus(self, admission: Admission) -> Consensus:
        """Makes this replica's consensus, from what its storage has recovered."""
        paxos = Paxos(
            replica=admission.replica,
            configuration=admission.genesis,
            durable=self.storage.recovered.durable,
            timing=self.options.timing,
            luck=self.luck,
            now_ms=int(self._loop.time() * 1000),
        )
        if paxos.configuration.ids == (paxos.replica,):  # a group of one may have changed its address
            (member,) = paxos.configuration.members
            moved = member._replace(address=str(self.options.address))
            paxos.configuration = paxos.configuration._replace(members=(moved,))
        return paxos

    def about_database(self) -> dict[str, Any]:
        """Extra fields of the status, if a database keeps the log."""
        return {}

    def _say_ready(self) -> None:
        if self._ready is not None:
            ready, self._ready = self._ready, None
            ready()

    @property
    def awaited(self) -> str:
        """What a newcomer waits for before clients may come, in words; "": for nothing."""
        if self._ready is None:
            return ""
        if self.core is None and self.join_request is not None:
            whom = ", ".join(map(str, self.options.join))
            return self.join_request.hindrance or f"asking {whom} to be let into the group"
        return "learning what the group knows, to become a member"

    def _make_join_request(self) -> JoinRequest:
        identity, known, formation = self.storage.identity, self._admission, self._formation
        assert identity is not None
        replica, cluster = 0, ""
        if known is not None:
            replica, cluster = known.replica, known.genesis.cluster
        elif formation is not None:
            replica, cluster = formation.replica, formation.configuration.cluster
        return JoinRequest(
            self.options,
            identity.incarnation,
            replica,
            cluster,
            credentials=self.peers.credentials,
            outgoing=self.peers.outgoing,
            loop=self._loop,
            host=self,
        )

    # --- what forming the group, or asking to be let in, brings

    def formed(self, configuration: Configuration) -> None:
        self.core = self._make_core(Admission(self.replica, configuration, ()))
        self.peers.introduce_again()
        self._wake()

    def refused(self, sentence: str) -> None:
        self.stop_dead()
        self._end(ExitCode.DATA_GONE, sentence)

    def admitted(self, admission: Admission) -> None:
        if self.core is not None:
            # It is admitted already; only the others' addresses may be new.
            for replica, address in admission.seeds:
                if replica != self.replica:
                    self.core.known_peers.met(replica, address, self.core.machine)
            self._wake()
            return
        if self._admission is None:
            try:
                self.storage.form(admission.encode())
            except StorageFailed as error:
                self.disk_failed(error)
                return
            log.info("admitted to the group %s as replica %d", admission.genesis.cluster, admission.replica)
            self._admission = admission
        self.core = self._make_core(self._admission)
        self._wake()

    def unwelcome(self, code: ExitCode, sentence: str) -> None:
        self._end(code, sentence)

    def is_led(self) -> bool:
        return self.core is not None and self.core.paxos.leader is not None

    # --- whom it listens to

    @property
    def replica(self) -> int:
        """The id of this one; 0 as long as it has none."""
        if self._formation is not None:
            return self._formation.replica
        return 0 if self._admission is None else self._admission.replica

    def introduction(self, to: int) -> Introduction:
        cluster = self.core.paxos.configuration.cluster if self.core is not None else ""
        assert self.storage.identity is not None
        return Introduction(cluster, self.replica, self.storage.identity.incarnation, to, str(self.options.address))

    def looked_for(self, introduction: Introduction) -> None:
        """Takes a peer's introduction. If the peer is in a group and this replica is not in that one, then a member
        once had this address, and its data is not here.
        """
        theirs, ours = introduction.cluster, self.core.paxos.configuration.cluster if self.core is not None else ""
        if not theirs or theirs == ours or self._failed:
            return
        self._sought = introduction, self._loop.time()
        if self._formation is not None and self._formation.phase is Phase.EMPTY:
            self.refused(data_gone(theirs, introduction.to))
        elif self.core is None and self.join_request is not None:
            self.join_request.looked_for_by(introduction.address)

    @property
    def sought(self) -> tuple[str, int] | None:
        """The group that looks for a member here in vain, and that member's id."""
        if self._sought is None or self._loop.time() > self._sought[1] + LOOKS_S:
            return None
        return self._sought[0].cluster, self._sought[0].to

    def refusal(self, introduction: Introduction) -> Objection | None:
        source, own = introduction.replica, self.replica
        if not own:
            return Objection(LATER, "this replica is being admitted")
        group = self.core.paxos.configuration.cluster if self.core is not None else ""
        if group and introduction.cluster and (sentence := given_up(source, introduction.cluster, group)):
            return Objection(GIVEN_UP, sentence)
        if group and introduction.cluster not in {"", group}:
            reason = f"replica {source} belongs to the group {introduction.cluster}, this one to {group}"
        elif introduction.to < own and introduction.cluster and self._formation is None:
            return Objection(LATER, f"replica {own} is about to take the place of replica {introduction.to} here")
        elif introduction.to != own:
            reason = f"replica {source} means to reach replica {introduction.to}, and this is replica {own}"
        elif source == own:
            reason = f"it calls itself replica {own}, as this one does"
        elif self._formation is None and not (group and introduction.cluster):
            reason = f"replica {source if group else own} is in no group"
        elif self.core is None or not introduction.cluster:
            return None
        else:
            return self._judged(self.core, introduction)
        return Objection("wrong_group", reason)

    def _judged(self, core: Replica, introduction: Introduction) -> Objection | None:
        objection = core.known_peers.objection(introduction.replica, introduction.incarnation, core.machine)
        if objection is None:
            core.known_peers.met(introduction.replica, introduction.address, core.machine)
            self._wake()
        return objection

    def removed(self, sentence: str) -> None:
        """Another member says that this replica is one no more."""
        if self.core is not None and not self._failed:
            self.clients.move_on("this replica was removed from the group")
            self._end(ExitCode.REMOVED, sentence)

    def given_up(self, sentence: str) -> None:
        """A member's address answers for a group that was recovered from ours. If ours still has a leader, it is alive
        and the recovery was a mistake; otherwise this replica ends.
        """
        if self.core is not None and self.core.paxos.leader is None:
            self.removed(sentence)

    def diverged(self, sentence: str) -> None:
        """Marks the directory and ends: this replica's state differs from the majority's, so it cannot be trusted."""
        log.error("%s", sentence)
        self.clients.move_on("this replica is stopping")
        self.stop_dead()
        known = self.storage.identity
        assert known is not None
        assert known.formation is not None
        try:
            self.storage.form(CorruptionMark(sentence, known.formation).encode())
        except StorageFailed as error:
            log.error("and its directory cannot be marked: %s", error)
        self._end(ExitCode.DIVERGED, sentence)

    def link_up(self, replica: int) -> None:
        if self.joining is not None:
            self.joining.link_up()
        if self.core is not None:
            self._wake()
            self.core.peer_linked(replica)
