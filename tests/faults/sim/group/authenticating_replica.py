# SPDX-License-Identifier: Apache-2.0
"""A simulated replica that authenticates its clients with the daemon's `Clients`, `Credentials` and `CredentialsWatch`.

The transport is simulated messages; the clock and the secret file belong to the simulation.
"""

from collections.abc import Callable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from dthreading.wire.auth.keys import Keys
from dthreading.wire.auth.rights import Rights
from dthreading.wire.codec import FrameDecoder, frame
from dthreading.wire.limits import FRAME_BYTES_MAX
from dthreading.wire.messages import Query, Welcome
from replicas.daemon.sockets.clients import Clients
from replicas.daemon.sockets.connections import Outgoing, shared_buffer
from replicas.daemon.sockets.credentials import Credentials
from replicas.daemon.sockets.revocation import CredentialsWatch
from replicas.replica.core import Replica
from tests.faults.sim.checkers import MonitoredProgram
from tests.faults.sim.clients.network_clients import (
    EPOCH_S,
    AsksForCertificate,
    ShowsCertificate,
    address_of,
    certificate_of,
)
from tests.faults.sim.group.replica import ConnectionEnded, ToClient

if TYPE_CHECKING:
    from tests.faults.sim.checkers.invariants.access_rights import AccessRights
    from tests.faults.sim.core.host import Host
    from tests.faults.sim.core.kernel import Kernel
    from tests.faults.sim.group.replica import ToReplica, _Connection

GUESTS: Final = 7_000
"""The first network node of the guests."""

CONNECTIONS_MAX: Final = 1_000


class Clock:
    """A stand-in for the daemon's `time` module. Each replica sets it before it runs."""

    now_s = EPOCH_S

    def time(self) -> float:
        """Return the running replica's wall clock, in seconds since 1970."""
        return self.now_s


class File(Credentials):
    """A secret file that the simulation writes."""

    def __init__(self, read: Callable[[], Keys]) -> None:
        super().__init__(read())
        self._read = read

    def reload(self) -> bool:
        keys = self._read()
        changed = keys != self.keys
        self.keys = keys
        return changed


class Wire:
    """The transport of a guest's connection."""

    def __init__(self, say: Callable[[bytes], None], **known: Any) -> None:
        self._say = say
        self._known = known
        self._frames = FrameDecoder(FRAME_BYTES_MAX)
        self.protocol: Any = None
        self.ended = False

    def write(self, data: bytes) -> None:
        for body in self._frames.feed(data):
            self._say(body)

    def close(self) -> None:
        self.ended = True

    abort = close

    def set_protocol(self, protocol: Any) -> None:
        self.protocol = protocol

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self._known.get(name, default)

    def set_write_buffer_limits(self, high: int, low: int) -> None:
        """Do nothing: the transport never blocks."""

    def get_write_buffer_size(self) -> int:
        return 0


class Guard:
    """The daemon's authentication layer between the guests and the core, for one run of a replica."""

    def __init__(self, program: GuardedProgram, core: Replica) -> None:
        self._program, self._core = program, core
        self.file = File(lambda: program.access_rights.file(program.replica))
        self.outgoing = Outgoing(lambda _: None)
        limiter: Any = SimpleNamespace(warn=lambda _, why, *__: program.kernel.note(f"{program.replica} {why}"))
        self.clients = Clients(self, self.outgoing, self.file, limiter, CONNECTIONS_MAX)
        self.wires: dict[int, Wire] = {}
        loop: Any = SimpleNamespace(call_later=self._later)
        told = core if program.logs_revocations else None
        CredentialsWatch(self.file, self.clients, loop, SimpleNamespace(core=told, wake_core=lambda: told)).start()

    def _later(self, delay_s: float, action: Callable[[], None]) -> None:
        program = self._program

        def act(_: Any) -> None:
            if program.guard is self:
                program.set_clock()
                action()
                self.bury()

        program.kernel.at(int(delay_s * 1e6 / program.host.rate), program.host.do, act)

    def on_connection_accepted(self) -> None:
        """Set no handshake timeout: a guest that is cut off here disconnects anyway."""

    def open(self, connection: int, binding: Any, say: Callable[[bytes], None]) -> None:
        """Accept a connection."""
        self.clients.numbers = iter((connection,))  # type: ignore[assignment]
        wire = self.wires[connection] = Wire(say, binding=binding)
        wire.protocol = self.clients.accept()
        wire.protocol.connection_made(wire)

    def hear(self, connection: int, body: bytes) -> None:
        """Handle the next message on a connection."""
        wire, data = self.wires[connection], frame(body)
        shared_buffer[: len(data)] = data
        wire.protocol.buffer_updated(len(data))
        self.outgoing.flush()
        self.bury()

    def bury(self) -> None:
        """Clean up the connections that this side has closed."""
        for connection in [connection for connection, wire in self.wires.items() if wire.ended]:
            self._program.ended_here(connection)
            self.lost(connection)

    def lost(self, connection: int) -> None:
        """Handle the end of a connection, whichever side closed it."""
        self.wires.pop(connection).protocol.connection_lost(None)

    # --- ClientsHandler

    def now_s(self) -> float:
        return self._program.host.now_ms() / 1000

    def welcome(self) -> Welcome:
        core = self._core
        return Welcome("simulated", self._program.replica, core.leader_address, core.servers)

    def set_client_rights(self, connection: int, rights: Rights) -> None:
        self._core.set_client_rights(connection, rights)

    def on_client_message(self, connection: int, message: Any, body: bytes) -> None:
        self._program.access_rights.serves(self._program.replica, connection, self._core.machine.applied)
        self._core.on_client_message(connection, message, body)

    def client_gone(self, connection: int) -> None:
        self._core.client_gone(connection)

    def on_query(self, connection: int, query: Query, body: bytes) -> None:
        raise AssertionError("a guest sent an operator's query")

    def on_replica_connected(self, connection: Any) -> None:
        raise AssertionError("a guest was let in as a replica")


class GuardedProgram(MonitoredProgram):
    """A replica that authenticates the connections from guest nodes."""

    host: Host
    kernel: Kernel
    access_rights: AccessRights
    clock: Clock
    guard: Guard | None = None
    logs_revocations = False
    """If false, only its own file revokes grants, as in a group that is still being upgraded."""

    def set_clock(self) -> None:
        """Set the daemon's clock to this machine's, before daemon code runs."""
        self.clock.now_s = self.access_rights.clock_s(self.replica)

    def boot(self, now_ms: int) -> Any:
        core = super().boot(now_ms)
        self._bindings: dict[int, Any] = {}
        self.guard = Guard(self, core) if isinstance(core, Replica) else None
        return core

    def _gone(self) -> None:
        super()._gone()
        self.guard = None

    def arrived(self, source: int, message: Any) -> bool:
        if not isinstance(message, AsksForCertificate):
            return super().arrived(source, message)
        if self.guard is not None:
            keys = self.guard.file.keys
            assert keys is not None
            groups = [key.group for key in keys.all]
            shown = certificate_of(message.group if message.group in groups else groups[0])
            self._bindings[message.connection] = shown
            self._to_send.append((source, ShowsCertificate(message.connection, shown)))
        return True

    def _greet(self, core: Replica, connection: int, known: _Connection) -> None:
        if known.node < GUESTS or self.guard is None:
            super()._greet(core, connection, known)
            return

        def say(body: bytes) -> None:
            known.said += 1
            self._to_send.append((known.node, ToClient(connection, known.said, body)))

        self.guard.open(connection, self._bindings.pop(connection, address_of(self.replica)), say)

    def _hear(self, core: Replica, message: ToReplica) -> None:
        guard, connection = self.guard, message.connection
        if guard is None or connection not in guard.wires:
            super()._hear(core, message)
            return
        self.set_clock()
        known = self._connections[connection]
        before = known.said
        guard.hear(connection, message.body)
        if connection in guard.clients._clients and before != known.said:
            self.access_rights.let_in(self.replica, connection, guard.file.keys, core.machine.applied)

    def _say(self, connection: int, known: _Connection, message: Any) -> None:
        if self.guard is None or connection not in self.guard.wires:
            super()._say(connection, known, message)
        else:
            self.guard.clients.send(connection, message)
            self.guard.outgoing.flush()

    def ended_here(self, connection: int) -> None:
        """Handle a connection that the guard has closed."""
        known = self._connections.pop(connection, None)
        if known is not None:
            self._to_send.append((known.node, ConnectionEnded(connection)))

    def drop(self, connection: int) -> bool:
        if self.guard is None or connection not in self.guard.wires:
            return super().drop(connection)
        del self._connections[connection]
        self.guard.lost(connection)
        return True

    def handle(self, output: Any) -> None:
        super().handle(output)
        for connection, _ in output.disconnect:
            if self.guard is not None and connection in self.guard.wires:
                self.guard.lost(connection)
