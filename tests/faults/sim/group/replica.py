# SPDX-License-Identifier: Apache-2.0
"""A whole replica as a simulated host's program: the real Replica, Machine and Storage on a simulated disk.

The daemon's work with threads and sockets is reimplemented here in its simplest form, and makes no decisions.
"""

import contextlib
import random
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from dthreading.wire import codec, messages
from replicas.machine.core import Machine
from replicas.paxos.consensus import Timing
from replicas.paxos.core import Paxos
from replicas.paxos.values import Configuration
from replicas.replica.core import Replica
from replicas.replica.formation import Formation, FormationStatus
from replicas.replica.members.known_peers import Admission
from replicas.replica.output import (
    BeginSnapshot,
    FinishSnapshot,
    KeepSnapshotPart,
    ReplicaOutput,
    ServeSnapshot,
    SnapshotChunk,
    SnapshotWork,
)
from replicas.replica.peer_messages import SnapshotPart
from replicas.replica.snapshots import SnapshotTaker
from replicas.storage import (
    SnapshotDamaged,
    SnapshotFileWriter,
    SnapshotHeader,
    Storage,
    StorageFailed,
    StorageRefused,
)
from tests.faults.sim.core.disk import PowerCut, SimulatedDisk
from tests.faults.sim.core.host import Gone
from tests.faults.sim.core.wall_clocks import MachineClocks
from tests.faults.sim.group.formation import Forming, formation_of, formed_record

SEGMENT_BYTES = 64 * 1024
"""Small, so that a simulation fills several."""
PART_BYTES = 4096
"""Small, so that a fetched snapshot has many parts."""


class ToReplica(NamedTuple):
    """A message from a client. `count` numbers the messages, since a stream must have no gaps."""

    connection: int
    count: int
    body: bytes


class ToClient(NamedTuple):
    """A message to a client, numbered like `ToReplica`."""

    connection: int
    count: int
    body: bytes


class ConnectionEnded(NamedTuple):
    """The end of a connection, sent by either side."""

    connection: int


class Dialed(NamedTuple):
    """A client's half of a handshake."""

    connection: int


class Greeted(NamedTuple):
    """The answer to `Dialed`."""

    connection: int
    welcome: messages.Welcome


PLACES = ("the log", "a snapshot", "a fetched snapshot", "the log after a fetched snapshot", "recovery")
"""The disk activities during which the power can be cut."""


class _Connection:
    """The replica's end of a client connection."""

    def __init__(self, node: int) -> None:
        self.node = node
        self.heard = 0
        self.said = 0


class GroupProgram:
    """One replica of a group. It contains the disk, and so survives crashes."""

    part_bytes = PART_BYTES
    """The size of the parts in which it serves its snapshot."""
    clocks: MachineClocks | None = None
    """Its machine's clocks, in simulations with times of day."""
    upgrades = True
    """Whether its next process takes part in upgrades. One that does not stands in for an earlier release."""
    call_log_files: Any = None
    """The folder of the shared call logs, in simulations of those."""

    def __init__(
        self,
        replica: int,
        configuration: Configuration,
        rng: random.Random,
        *,
        timing: Timing,
        snapshot_every: int,
        seen: Counter[str] | None = None,
    ) -> None:
        self.replica = replica
        self.disk = SimulatedDisk(random.Random(rng.random()))
        self.core: Replica | Forming | None = None
        self.audit_ms = 0
        """The interval between state audits. They are off by default, so that recorded seeds are unchanged."""
        self.machine_id = b""
        """The machine id of its process; see `nonces`."""
        self.watched: dict[int, int] = {}
        """For each session, the local process whose exit the replica is watching for."""
        self.faults: list[Exception] = []
        self.class_workers: Any = None
        """The workers, in simulations with user classes."""
        self.damaged = False
        """Whether its disk was tampered with, so that recovery may find it damaged."""
        self.rotten = False
        """Whether the damage to its disk may be discovered at any later time."""
        self.cuts: dict[str, int] = {}
        """The pending power cuts: for some of `PLACES`, the number of disk operations before the cut."""
        self._seen: Counter[str] = seen if seen is not None else Counter()
        self._place = ""
        self._formation: Formation | None = None
        self._configuration = configuration
        self._own = next(member for member in configuration.members if member.id == replica)
        self._formed = False
        self._lives = 0
        self._rng = rng
        self._timing = timing
        self._snapshot_every = snapshot_every
        self._storage: Storage | None = None
        self._pending: list[list[Any]] = []
        self._connections: dict[int, _Connection] = {}
        self._writing: SnapshotFileWriter | None = None
        self._receiving: SnapshotFileWriter | None = None
        self._fetched = False
        """Whether nothing was written to the log since a fetched snapshot was installed."""
        self._to_send: list[tuple[int, Any]] = []

    # --- the host's side

    def boot(self, now_ms: int) -> Replica | Forming:
        """Recover from the disk. Raise Gone where the daemon would permanently refuse to serve."""
        self._pending = []
        self._connections = {}
        self._writing = self._receiving = None
        self._fetched = False
        self._to_send = []
        self._storage = storage = self._opened()
        self.core = self._beginning(storage, now_ms)
        return self.core

    def _beginning(self, storage: Storage, now_ms: int) -> Replica | Forming:
        """Return the core to run for this directory."""
        self._formation = formation_of(storage, self._configuration, self.replica, now_ms)
        if self._formation.take().formed is None:
            self._seen["disk: an empty replica asks for its group"] += 1
            return Forming(self._formation, now_ms)
        return self._member(storage, Admission(self.replica, self._configuration, ()), now_ms)

    def _member(self, storage: Storage, admission: Admission, now_ms: int) -> Replica:
        """Create a replica that is a member of the group, as `daemon/server.py` does."""
        if storage.snapshot is not None:
            machine = Machine.restore(self._contents())
            assert machine.digest == storage.snapshot.digest, "a snapshot does not match the digest in its header"
        else:
            machine = Machine(admission.genesis)
        durable = storage.recovered.durable
        if durable.doubtful:
            self._seen["disk: slots in doubt after a restart"] += 1
        paxos = Paxos(
            replica=admission.replica,
            configuration=admission.genesis,
            durable=durable,
            timing=self._timing,
            rng=self._rng.random,
            now_ms=now_ms,
        )
        self._lives += 1
        life = now_ms << 28 | self._lives << 20
        beginning = {"now_ms": now_ms, "life": life, "genesis": admission.genesis, "seeds": admission.seeds}
        options = {"namespace_term_ms": 5_000, "audit_ms": self.audit_ms, "upgrades": self.upgrades}
        options["call_log_files"] = self.call_log_files
        core = Replica(paxos=paxos, machine=machine, clocks=self.clocks and self.clocks.read, **options, **beginning)
        self.watched = {}
        core.set_pid_space(self.machine_id)
        return core

    def _opened(self) -> Storage:
        """Open the storage, which belongs to the formed group unless the disk was replaced."""
        self._enter("recovery")
        try:
            storage = Storage.open(self.disk, segment_bytes=SEGMENT_BYTES)
        except StorageRefused as error:
            if not self.damaged:
                raise
            raise Gone(str(error)) from error
        if storage.recovered.rot is not None:
            assert self.damaged, storage.recovered.rot
            raise Gone(storage.recovered.rot)
        self._set_up(storage)
        return storage

    def _set_up(self, storage: Storage) -> None:
        """Format an empty directory. Simulated groups are already formed when their simulations start."""
        if storage.identity is None:
            storage.format(b"another life" if self._formed else self._own.incarnation)
        assert storage.identity is not None
        if storage.identity.formation is None and storage.identity.incarnation == self._own.incarnation:
            storage.form(formed_record(self._configuration))
            self._formed = True

    def lose_disk(self) -> None:
        """Replace the disk with an empty one."""
        self.disk = SimulatedDisk(self.disk.rng)

    def _enter(self, place: str) -> None:
        """Record the current disk activity, and arm a power cut that is pending for it."""
        self._place = place
        if place in self.cuts:
            self.disk.cut_power_after = self.cuts.pop(place)

    def _contents(self) -> Any:
        assert self._storage is not None
        offset = 0
        while part := self._storage.read_snapshot(offset, PART_BYTES):
            yield part
            offset += len(part)

    def write(self, records: list[Any]) -> None:
        self._pending.append(records)

    def sync(self, batches: int) -> None:
        assert self._storage is not None
        self._enter("the log after a fetched snapshot" if self._fetched else "the log")
        self._fetched = False
        now, self._pending = self._pending[:batches], self._pending[batches:]
        self._storage.sync([record for records in now for record in records])
        self._storage.prepare()

    def crash(self) -> None:
        """Cut the power, possibly during a write that was never acknowledged."""
        if self.disk.is_off:
            self._seen[f"crash: in the middle of {self._place}"] += 1
        elif self._pending and self._storage is not None and self._rng.random() < 0.7:
            self.disk.cut_power_after = self._rng.randint(0, 3)
            with contextlib.suppress(PowerCut, StorageFailed):
                self.sync(len(self._pending))
        self.disk.crash()
        self._gone()

    def end(self) -> None:
        """End the process, possibly during an unacknowledged write or before its sync.

        The operating system keeps what was written, which is readable but not yet durable.
        """
        if self._pending and self._storage is not None and not self.disk.is_off and self._rng.random() < 0.7:
            self.disk.cut_power_after = self._rng.randint(0, 3)
            with contextlib.suppress(PowerCut, StorageFailed):
                self.sync(len(self._pending))
            self._seen["kill: in the middle of the log"] += self.disk.is_off
        self.disk.kill()
        self._gone()

    def heal(self) -> None:
        self.cuts.clear()
        self.disk.capacity = self.disk.fail_after = self.disk.cut_power_after = None

    def _gone(self) -> None:
        self.core = self._storage = None
        self.cuts.clear()

    def sent(self, message: Any) -> None:
        """Do nothing: the consensus simulations check that no message is retracted."""

    def arrived(self, source: int, message: Any) -> bool:
        core = self.core
        assert core is not None
        match message:
            case ToReplica():
                self._from_client(core, source, message)
            case ConnectionEnded(connection=connection):
                if not self.drop(connection):
                    self._seen["network: a connection's end came late"] += 1
            case Dialed(connection=connection):
                if isinstance(core, Replica):
                    welcome = messages.Welcome("", self.replica, core.leader_address, core.servers)
                    self._to_send.append((source, Greeted(connection, welcome)))
            case FormationStatus():
                self._answer(core, source, message)
            case _:
                core.on_peer_message(source, message)
        return True

    def _answer(self, core: Replica | Forming, source: int, status: FormationStatus) -> None:
        if isinstance(core, Forming):
            core.on_peer_message(source, status)
            return
        assert self._formation is not None
        self._formation.step(source, status)
        self._to_send += self._formation.take().send

    def _from_client(self, core: Replica | Forming, source: int, message: ToReplica) -> None:
        if not isinstance(core, Replica):
            self._to_send.append((source, ConnectionEnded(message.connection)))
            return
        known = self._connections.get(message.connection)
        if known is None and message.count == 1:
            known = self._connections[message.connection] = _Connection(source)
            self._greet(core, message.connection, known)
        if known is None or message.count != known.heard + 1:
            # An earlier message was lost in a crash or a partition, so the stream is broken.
            self._seen["network: a client's connection is found to be half open"] += 1
            self.drop(message.connection)
            self._to_send.append((source, ConnectionEnded(message.connection)))
            return
        known.heard += 1
        self._hear(core, message)

    def _hear(self, core: Replica, message: ToReplica) -> None:
        """Handle the next message on a client's connection."""
        said: Any = codec.decode(message.body)
        if type(said) is messages.Query:
            self._seen[f"query: {said.name}"] += 1
        core.on_client_message(message.connection, said, message.body)

    def _greet(self, core: Replica, connection: int, known: _Connection) -> None:
        """Send the part of a Welcome that the simulation uses."""
        self._say(connection, known, messages.Leader(core.leader_address))

    def drop(self, connection: int) -> bool:
        """Drop a connection at this end. Return False if it was unknown."""
        known = self._connections.pop(connection, None)
        if known is not None and isinstance(self.core, Replica):
            self.core.client_gone(connection)
        return known is not None

    def _say(self, connection: int, known: _Connection, message: messages.ToClient) -> None:
        known.said += 1
        self._to_send.append((known.node, ToClient(connection, known.said, codec.encode(message))))

    def handle(self, output: ReplicaOutput) -> None:
        core = self.core
        assert core is not None
        assert not output.faults, output.faults
        assert not output.exit_reason, output.exit_reason
        self.faults += output.faults
        self.watched |= output.processes
        if output.to_workers:
            self.class_workers.tell(core, output.to_workers)
        for connection, message in output.to_clients:
            known = self._connections.get(connection)
            if known is not None:
                self._say(connection, known, message)
        for connection, _ in output.disconnect:
            known = self._connections.pop(connection, None)
            if known is not None:
                self._to_send.append((known.node, ConnectionEnded(connection)))
            if isinstance(core, Replica) and core.clients.is_here(connection):  # by messages that were read since
                core.client_gone(connection)
        for work in output.snapshot:
            self._snapshot(core, work)  # type: ignore[arg-type]
        output.send_now += self._to_send
        self._to_send = []
        if isinstance(core, Replica):
            self._cut_often(core._snapshots)

    def _cut_often(self, cutting: SnapshotTaker) -> None:
        """Trigger snapshots early, since a simulation never reaches the product's 50 000 entries."""
        if not cutting.busy and cutting._entries >= self._snapshot_every:
            cutting.count_applied(10**9)

    def _snapshot(self, core: Replica, work: SnapshotWork) -> None:
        self._submit(work, partial(self._do_snapshot_work, core, work, core.machine.digest))

    def _submit(self, work: SnapshotWork, job: Callable[[], None]) -> None:
        """Run a job of the daemon's snapshot thread. It takes no time, unless a scenario overrides this."""
        job()

    def _do_snapshot_work(self, core: Replica, work: SnapshotWork, digest: bytes) -> None:
        storage = self._storage
        assert storage is not None
        if not isinstance(work, ServeSnapshot):
            self._enter("a fetched snapshot" if isinstance(work, KeepSnapshotPart) else "a snapshot")
        match work:
            case BeginSnapshot(slot=slot, configuration=configuration, chain=chain, promised=promised):
                header = SnapshotHeader(slot, configuration, chain, digest, promised)
                if self._writing is not None:
                    self._writing.abort()
                self._writing = storage.begin_snapshot(header)
                self._header = header
            case SnapshotChunk(data=data):
                assert self._writing is not None
                self._writing.write(data)
            case FinishSnapshot(slot=slot):
                assert self._writing is not None
                self._writing.finish()
                self._writing = None
                if storage.snapshot is not None and storage.snapshot.slot == slot:
                    core.snapshot_saved(slot, self._header.chain)
            case ServeSnapshot(replica=replica, request=request):
                snapshot = storage.snapshot
                if snapshot is not None:
                    offset = request.offset if request.slot == snapshot.slot else 0
                    data = storage.read_snapshot(offset, self.part_bytes)
                    last = offset + len(data) >= snapshot.size
                    part = SnapshotPart(snapshot.slot, snapshot.encode(), offset, data, last)
                    self._to_send.append((self._node_of(replica), part))
            case KeepSnapshotPart(part=part):
                self._keep(core, storage, part)

    def _node_of(self, replica: int) -> int:
        """Return the network node of a replica."""
        return replica

    def _keep(self, core: Replica, storage: Storage, part: SnapshotPart) -> None:
        if part.offset == 0:
            if self._receiving is not None:
                self._receiving.abort()
            self._receiving = storage.receive_snapshot(SnapshotHeader.decode(part.header))
            self._header_received = part.slot
        if self._receiving is None or self._header_received != part.slot or self._receiving.offset != part.offset:
            return
        try:
            self._receiving.write(part.data)
            if part.last:
                header = self._receiving.finish()
                self._receiving = None
                self._fetched = True
                self._seen["a fetched snapshot is installed"] += 1
                machine = Machine.restore(self._contents())
                core.snapshot_installed(header.slot, header.configuration, header.chain, header.promised, machine)
        except SnapshotDamaged:
            self._receiving = None
            self._seen["a fetched snapshot was refused"] += 1
