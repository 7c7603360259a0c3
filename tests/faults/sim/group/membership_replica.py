# SPDX-License-Identifier: Apache-2.0
"""A simulated replica of a group whose members change: it may join late, move, or be removed.

The log assigns its id, so a replica and its machine are numbered separately here. The replica chooses whom to
connect to; `admit_peer` decides at connection time whom it listens to, as in the daemon. Both sides of a
handshake are read from the two programs when its first message arrives.
"""

import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from dthreading.wire import messages as wire
from replicas.daemon.sockets.link_protocol import Introduction, admit_peer
from replicas.replica.core import Replica
from replicas.replica.formation import FormationStatus
from replicas.replica.members.known_peers import LATER, REMOVED, Admission
from replicas.replica.peer_messages import Learning
from tests.faults.sim.checkers.instrumented import MonitoredProgram
from tests.faults.sim.core.host import Gone
from tests.faults.sim.group.formation import Forming
from tests.faults.sim.group.join_requests import Asking, JoinRequest, Queries, node_of
from tests.faults.sim.group.replica import ConnectionEnded, ToClient

if TYPE_CHECKING:
    from replicas.paxos.values import Configuration
    from replicas.replica.output import ReplicaOutput
    from replicas.storage import Storage
    from tests.faults.sim.checkers.invariants.members import MembersMonitor
    from tests.faults.sim.core.disk import SimulatedDisk
    from tests.faults.sim.core.kernel import Kernel

__all__ = ["Join", "MembershipProgram", "Objected"]

KNOCK_US = 2_000_000
"""The idle time after which a link is probed."""
DIAL_MS = (50, 1_000)
"""The range of back-off for a refused link, as in `sockets/peers.py`."""


class Objected(NamedTuple):
    """A refusal of the replica that connected."""

    code: str
    reason: str
    to: int
    life: int


class Knock(NamedTuple):
    """A probe on a link that is new or has long been idle."""

    to: int


class Join(NamedTuple):
    """The options of a machine that joined after the group was formed."""

    servers: tuple[str, ...]
    replaces: str = ""


class Neighbourhood(NamedTuple):
    """What one machine needs from the rest of the simulation."""

    kernel: Kernel
    programs: dict[int, MembershipProgram]
    redial: Callable[[int, int], None]
    """Replaces the connection from one node to another with a new one."""


class MembershipProgram(MonitoredProgram):
    """A replica that may join, move or be removed. `replica` is its id, or 0 until it has one.

    Args:
        watch: the log monitor.
        node: its machine.
        configuration: the group's initial configuration.
        join: its options for joining, unless it is a founding member.

    """

    def __init__(
        self,
        watch: MembersMonitor,
        node: int,
        configuration: Configuration,
        rng: random.Random,
        *,
        around: Neighbourhood,
        join: Join | None = None,
        **named: Any,
    ) -> None:
        replica = node if join is None else 0
        self._around = around
        super().__init__(watch, replica or configuration.ids[0], configuration, rng, **named)
        self.node = node
        self.address = f"r{node}"
        self.replica = replica
        self.join = join
        self.life = 0
        self.links: dict[int, str] = {}
        """The peers that the core last asked to connect to."""
        self.became: Callable[[Any], None] = lambda core: None
        """Tells the host that its process now runs a different core."""
        self.now_ms: Callable[[], int] = lambda: 0
        self.join_request: JoinRequest | None = None
        self.learning: dict[int, tuple[Learning, int, int]] = {}
        """Each learner's latest report to this process, its time, and the chosen slot at that time."""
        self.former: set[int] = set()
        """The ids of former replicas on this machine, whose data is gone."""
        self._members_watch = watch
        self._admission: Admission | None = None
        self._queries = Queries(around.kernel.fresh, lambda to, message: self._to_send.append((to, message)))
        self._shared = False
        self._spoke_us: dict[int, int] = {}
        self._came: dict[int, tuple[int, int]] = {}
        self._held: dict[int, tuple[int, int]] = {}  # replica -> (until, pause) of a link that was refused

    @property
    def incarnation(self) -> bytes:
        """The incarnation of its directory, or b"" if it has none."""
        identity = self._storage.identity if self._storage is not None else None
        return identity.incarnation if identity is not None else b""

    @property
    def damaged(self) -> bool:
        """Whether its disk was damaged, as in GroupProgram."""
        return self.damaged_us >= 0

    @damaged.setter
    def damaged(self, value: bool) -> None:
        self.damaged_us = self._around.kernel.now_us if value else -1

    def move_in(self, disk: SimulatedDisk, join: Join) -> None:
        """Give it an empty directory, from which it next starts as a new replica."""
        self.disk = disk
        self.join = join

    # --- beginning

    def boot(self, now_ms: int) -> Any:
        self.life += 1
        self.links, self._came, self._held, self.learning = {}, {}, {}, {}
        self._shared = False
        self._spoke_us = {}
        self._queries._connection = 0
        self.join_request = self._admission = None
        core = super().boot(now_ms)
        if isinstance(core, Forming):
            self._link({member.id: member.address for member in self._configuration.members if member.id != self.node})
        return core

    def _set_up(self, storage: Storage) -> None:
        if self.join is None:
            super()._set_up(storage)
        elif storage.identity is None:
            storage.format(b"directory %d" % self._around.kernel.fresh())

    def _beginning(self, storage: Storage, now_ms: int) -> Any:
        if self.join is None:
            return super()._beginning(storage, now_ms)
        self._formation = None
        assert storage.identity is not None
        known = storage.identity.formation
        self._admission = Admission.decode(known) if known is not None else None
        if self._admission is None and self.replica:
            # Its disk is empty, and a supervisor restarts it with the same options, so it is a new replica.
            self.former.add(self.replica)
            self.replica, self.damaged = 0, False
        arguments = (self.address, storage.identity.incarnation, self.join.replaces, self.replica)
        self.join_request = JoinRequest(self._queries, self.join.servers, arguments, now_ms)
        if self._admission is None:
            return Asking(self.join_request, now_ms)
        self.replica = self._admission.replica
        return self._member(storage, self._admission, now_ms)

    def watch_over(self, core: Replica) -> None:
        super().watch_over(core)
        self._members_watch.members.overhear(self, core)

    def _admitted(self, admission: Admission) -> None:
        """Handle the admission, like `Daemon.on_admitted`."""
        self._members_watch.members.admitted(admission.seeds)
        core = self.core
        if isinstance(core, Replica):
            for replica, address in admission.seeds:
                if replica != self.replica:
                    core.known_peers.record_introduction(replica, address, core.machine)
            return
        assert self._storage is not None
        self._storage.form(admission.encode())
        self._seen["members: a learner was admitted"] += 1
        self._admission, self.replica = admission, admission.replica
        self.core = core = self._member(self._storage, admission, self.now_ms())
        self.watch_over(core)
        self.became(core)

    # --- links

    def _link(self, links: dict[int, str]) -> None:
        former = {*self.links.values()}
        for replica, address in links.items():
            if self.links.get(replica) != address and address in former:
                self._around.redial(self.node, node_of(address))
        self.links = links
        self._shared = len(set(links.values())) < len(links)
        self._came = {replica: known for replica, known in self._came.items() if replica in links}

    def _node_of(self, replica: int) -> int:
        address = self.links.get(replica)
        return node_of(address) if address is not None else 0

    def _routed(self, messages: list[tuple[int, Any]]) -> list[tuple[int, Any]]:
        now_us = self._around.kernel.now_us
        routed = []
        for replica, message in messages:
            node = self._node_of(replica)
            if self._shared and self._is_another(node, replica):
                continue
            if node and self._held.get(replica, (0, 0))[0] <= now_us:
                self._spoke_us[replica] = now_us
                routed.append((node, message))
        return routed

    def _knock(self) -> None:
        now_us = self._around.kernel.now_us
        for replica in self.links:
            if self._spoke_us.get(replica, -KNOCK_US) + KNOCK_US <= now_us:
                self._spoke_us[replica] = now_us
                self._to_send.append((self._node_of(replica), Knock(replica)))

    def _is_another(self, node: int, replica: int) -> bool:
        """Return whether a link is meant for a former replica at an address that has a new one, which refuses it."""
        there = self._around.programs.get(node)
        return there is not None and there.replica != replica and self.links.get(there.replica) == there.address

    def introduction(self, to: int) -> Introduction:
        """Return its introduction to a peer, like `Daemon.introduction`."""
        core = self.core
        cluster = core.paxos.configuration.cluster if isinstance(core, Replica) else ""
        return Introduction(cluster, self.replica, self.incarnation, to, self.address)

    def _introduced(self, source: int) -> int:
        """Return the id of the replica on that node, or 0 if it is refused."""
        sender = self._around.programs[source]
        to = self.replica
        if sender.links.get(to) != self.address:
            to = next((replica for replica, address in sender.links.items() if address == self.address), 0)
        known = (sender.life, to)
        if sender.replica and self._came.get(sender.replica) == known:
            return sender.replica
        if not to or sender.core is None:
            return 0  # it has disconnected since
        introduction = sender.introduction(to)
        core = self.core if isinstance(self.core, Replica) else None
        objection = admit_peer(introduction, self.replica, core, is_founder=self._formation is not None)
        if objection is None:
            # A peer without a cluster is only asking about formation, and nothing else is accepted from it.
            if introduction.cluster:
                self._members_watch.members.listens(self.replica, introduction.replica, introduction.incarnation)
            self._came[introduction.replica] = known
            return introduction.replica
        if objection.code == REMOVED:
            assert isinstance(self.core, Replica), "only a member of the group can know who was removed"
            chosen = self.core.paxos.chosen
            self._members_watch.members.check_removal_notice(self.replica, introduction.replica, chosen)
        self._seen[f"members: objected, {objection.code}"] += 1
        self._to_send.append((source, Objected(objection.code, objection.reason, to, sender.life)))
        return 0

    def _objected(self, objected: Objected) -> None:
        if objected.life != self.life or objected.to not in self.links:
            return
        if objected.code == REMOVED and isinstance(self.core, Replica):
            self._seen["members: a removed replica was told"] += 1
            raise Gone(objected.reason)
        pause_ms = min(2 * self._held.get(objected.to, (0, DIAL_MS[0] // 2))[1], DIAL_MS[1])
        pause_ms = pause_ms if objected.code == LATER else DIAL_MS[1]
        self._held[objected.to] = (self._around.kernel.now_us + pause_ms * 1_000, pause_ms)

    # --- messages

    def arrived(self, source: int, message: Any) -> bool:
        if self._queries.owns(message):
            assert self.join_request is not None
            admission = self.join_request.heard(message, self.now_ms())
            if admission is not None:
                self._admitted(admission)
            return True
        match message:
            case ToClient():
                self._to_send.append((source, ConnectionEnded(message.connection)))
            case Objected():
                self._objected(message)
            case _ if source not in self._around.programs or type(message) is ConnectionEnded:
                return super().arrived(source, message)
            case _ if hasattr(message, "connection"):
                return super().arrived(source, message)  # another machine's query
            case _:
                self._from_peer(source, message)
        return True

    def _from_peer(self, source: int, message: Any) -> None:
        replica = self._introduced(source)
        if not replica:
            return
        core = self.core
        if isinstance(message, Learning) and isinstance(core, Replica):
            self.learning[replica] = (message, self.now_ms(), core.paxos.chosen)
        if isinstance(message, FormationStatus):
            if self._formation is not None:
                self._answer(core, replica, message)  # type: ignore[arg-type]
        elif isinstance(core, Replica) and type(message) is not Knock:
            core.on_peer_message(replica, message)

    def _answer(self, core: Any, source: int, status: FormationStatus) -> None:
        if isinstance(core, Forming):
            core.on_peer_message(source, status)
            return
        assert self._formation is not None
        self._formation.step(source, status)
        self._to_send += self._routed(self._formation.take().send)

    def _greet(self, core: Replica, connection: int, known: Any) -> None:
        super()._greet(core, connection, known)
        self._say(connection, known, wire.Servers(core.servers))

    def handle(self, output: ReplicaOutput) -> None:
        if output.links is not None:
            self._link(output.links)
        output.send_now[:] = self._routed(output.send_now)
        output.send_after_sync[:] = self._routed(output.send_after_sync)
        if self.join_request is not None and isinstance(self.core, Replica):
            self.join_request.tick(self.now_ms())
        self._knock()
        super().handle(output)
