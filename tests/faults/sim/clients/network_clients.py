# SPDX-License-Identifier: Apache-2.0
"""Simulated network clients and their credentials: the group's secret, a grant, or something invalid.

The session, the dialer and the handshake are the real ones. Of an encrypted connection, only the replica's
certificate is simulated.
"""

import datetime as dt
import random
from collections.abc import Callable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from dthreading._client.session import calls
from dthreading._client.session.core import ClientSession
from dthreading._client.transport.link import Link
from dthreading.errors import DThreadingError, NotAllowed, NotAuthenticated
from dthreading.wire.auth.handshake import Binding, Connector, refusal
from dthreading.wire.auth.keys import Key
from dthreading.wire.messages import BoundChallenge, ConnectorRole, Lifetime, Message, Proof, Rejected
from tests.faults.sim.clients.client import Ask, Outcome, SimulatedClient, Sleep, Thread
from tests.faults.sim.clients.connection import Line, SimulatedLink
from tests.faults.sim.group.replica import ConnectionEnded, ToClient

if TYPE_CHECKING:
    from tests.faults.sim.checkers.invariants.access_rights import AccessRights
    from tests.faults.sim.clients.threads import Running

EPOCH_S: Final = 1_800_000_000.0
"""The wall-clock time at which simulations with guests start."""


class Kind(NamedTuple):
    """A kind of guest: its credentials, and the expected treatment."""

    refused: type[DThreadingError] | None = None
    """The error that it gets once it has no access, or None if it always has access."""
    granted: str = ""
    """The role in its grant, or "" if it has a secret."""
    patterns: tuple[str, ...] = ()
    namespace: str = "orders-1"
    asks: ConnectorRole = ConnectorRole.CLIENT
    begins: bool = True
    """Whether it has access at the start."""
    insists: bool = False
    """Whether it continues the handshake even if the replica fails to prove that it knows the secret."""


KINDS: Final[dict[str, Kind]] = {
    "the secret": Kind(),
    "a grant": Kind(granted="client", patterns=("bills", "orders*")),
    "a grant that ends": Kind(NotAllowed, "client"),
    "a grant that is revoked": Kind(NotAllowed, "client", ("orders*",)),
    "a secret that is replaced": Kind(NotAuthenticated),
    "a former secret": Kind(NotAuthenticated, begins=False),
    "a made-up proof": Kind(NotAuthenticated, begins=False, insists=True),
    "a grant of a former secret": Kind(NotAuthenticated, "client", begins=False),
    "a grant for others": Kind(NotAllowed, "client", ("orders*",), "wages", begins=False),
    "an operator's clothes": Kind(NotAllowed, "client", asks=ConnectorRole.ADMIN, begins=False),
    "a peer's clothes": Kind(NotAllowed, "operator", asks=ConnectorRole.REPLICA, begins=False),
    "another group's secret": Kind(NotAuthenticated, asks=ConnectorRole.REPLICA, begins=False),
}


SOMETIMES: Final = (
    *(f"guest: let in with {what}" for what, kind in KINDS.items() if kind.begins),
    *(f"guest: refused with {what}" for what, kind in KINDS.items() if kind.refused),
    "guest: refused one object",
)
"""The coverage goals for guests."""


class AsksForCertificate(NamedTuple):
    """The first message on an encrypted connection, which requests a certificate."""

    connection: int
    group: str


class ShowsCertificate(NamedTuple):
    """The answer to `AsksForCertificate`."""

    connection: int
    binding: Binding


def certificate_of(group: str) -> Binding:
    """Return the certificate of a replica that knows that group's secret."""
    return Binding.to_certificate(f"the certificate of {group}".encode())


def address_of(replica: int) -> Binding:
    """Return the binding of an unencrypted connection, which is the same at both ends."""
    return Binding.to_address(("127.0.0.1", 7000 + replica))


def until(moment_s: float) -> str:
    """Format a time as a grant does."""
    return dt.datetime.fromtimestamp(moment_s, dt.UTC).replace(tzinfo=None).isoformat()


class GuestLink(SimulatedLink):
    """A simulated link that starts with the real handshake."""

    _send = Link._send
    insists = False

    def __init__(self, name: str, number: int, carry: Callable[[SimulatedLink, bytes | None], None], key: Key) -> None:
        super().__init__(name, number, carry)
        self.key = key
        self.binding: Binding | None = None
        """The connection's binding, until the handshake has used it."""
        self._decoder = SimpleNamespace(body_bytes_max=0)
        self._connector: Connector

    def begin(self, role: ConnectorRole, nonce: bytes) -> None:
        """Start the handshake for that role."""
        self._connector = Connector(role, self.key, nonce)

    def read(self, *, receive: bool) -> list[Message]:
        assert receive
        if self.binding is not None:
            binding, self.binding = self.binding, None
            self._send(self._connector.hello(binding))  # type: ignore[misc]
        said, self.inbox = self.inbox, []
        messages = []
        for message in said:
            if type(message) is Rejected:
                raise refusal(message, self.name)
            if self.welcome is not None:
                messages.append(message)
            else:
                self._answer(message)
        return messages

    def _answer(self, message: Message) -> None:
        if self.insists and isinstance(message, BoundChallenge):
            self._send(Proof(message.proofs[0]))  # type: ignore[misc]
            self._connector.trusts_acceptor = True
        else:
            Link._handshake(self, message)  # type: ignore[arg-type]


class GuestLine(Line):
    """The connection of a guest, which presents its current key each time it connects."""

    guest: Guest

    def tend(self, session: ClientSession, now: float) -> None:
        self.dialer.tick(session, now)
        for link in self.links:
            if isinstance(link, GuestLink) and link.binding is not None:
                self._take_in(link, session, now)

    def _connect(self, server: str) -> SimulatedLink:
        guest = self.guest
        link = GuestLink(server, self._kernel.fresh(), self._write, guest.access_rights.key(guest))
        link.insists = guest.kind.insists
        link.begin(guest.kind.asks, guest.rng.randbytes(16))
        guest.access_rights.dialed(link.number, guest, link.key)
        if guest.encrypts:
            self._network.send(
                self._node, int(server[1:]), AsksForCertificate(link.number, link.key.group), link.number
            )
        else:
            link.binding = address_of(int(server[1:]))
        return link

    def heard(self, message: ToClient | ConnectionEnded | ShowsCertificate, session: ClientSession, now: float) -> bool:
        if not isinstance(message, ShowsCertificate):
            return super().heard(message, session, now)
        link = self._link_of(message.connection)
        if not isinstance(link, GuestLink):
            return False
        link.binding = message.binding
        self._take_in(link, session, now)
        return True


class Guest(SimulatedClient):
    """A network client that repeatedly acquires a lock in its namespace, as long as it is admitted.

    Args:
        access_rights: knows its access rights, and checks its results.
        recovering: returns whether the faults are over and all secret files are final.

    """

    def __init__(
        self,
        kind: str,
        seed: int,
        access_rights: AccessRights,
        recovering: Callable[[], bool],
        *arguments: Any,
        **named: Any,
    ) -> None:
        self.kind, self.what = KINDS[kind], kind
        self.rng = random.Random(seed)
        self.access_rights = access_rights
        self._recovering = recovering
        self.encrypts = bool(self.kind.granted) or self.rng.random() < 0.3
        super().__init__(*arguments, **named)
        kernel, network, node, replicas = arguments
        self.line = line = GuestLine(kernel, network, node, replicas, named["ttl_ms"], self.rng)
        line.guest = self
        self.spawn(self._work())

    def _new_session(self, former: ClientSession | None) -> ClientSession:
        return ClientSession(
            namespace=self.kind.namespace, label=self.name, ttl_ms=self._ttl_ms, news=self._news, former=former
        )

    def _settled(self, running: Running, call: calls.PendingCall) -> None:
        if call.error is None:
            super()._settled(running, call)
            return
        del self._owner[id(call)]
        running.call = None
        self.access_rights.refused(self, call.error)
        self._go_on(running, Outcome("refused", call.error, None))

    def _work(self) -> Thread:
        """Make calls until one made after the faults has ended correctly. If none does, the simulation fails."""
        rng, done = self.rng, False
        thread = 1000 + int(self.name[1:])  # the reference needs thread numbers that are unique across clients
        lock = calls.Target(self.kind.namespace, "gate", "Lock", (), Lifetime.NAMED)
        beyond = calls.Target("wages", "gate", "Lock", (), Lifetime.NAMED)
        while not done:
            yield Sleep(rng.uniform(0.05, 1.0))
            last = self._recovering()
            outcome = yield Ask(lock, "acquire", (True, thread), calls.ACQUIRE)
            done = last and outcome.how == ("ok" if self.kind.refused is None else "refused")
            if outcome.how == "ok":
                yield Sleep(rng.choice((0.0, 0.01, 0.3)))
                yield Ask(lock, "release", (outcome.value,), calls.RELEASE)
                if self.kind.patterns and (rng.random() < 0.3 or last):
                    self.access_rights.went_beyond(self, (yield Ask(beyond, "locked", (), calls.READ)))
