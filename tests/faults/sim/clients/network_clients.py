# SPDX-License-Identifier: Apache-2.0
"""Simulated network clients and their credentials: the group's secret, a grant, or something invalid.

The session, the dialer and the handshake are the real ones. Of an encrypted connection, only the replica's
certificate is simulated.
"""

from __future__ import annotations

import datetime as dt
import random
from collections.abc import Callable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from dthreading._client.connection.link import Link
from dthreading._client.session import calls
from dthreading._client.session.core import ClientSession
from dthreading.errors import DThreadingError, NotAllowed, NotAuthenticated
from dthreading.wire.auth.handshake import Binding, Connector, refusal
from dthreading.wire.auth.keys import Key
from dthreading.wire.messages import BoundChallenge, Lifetime, Message, Proof, Rejected, Role
from tests.faults.sim.clients.client import Ask, Outcome, SimulatedClient, Sleep, Thread
from tests.faults.sim.clients.connection import Line, SimulatedLink
from tests.faults.sim.group.replica import ConnectionEnded, ToClient

if TYPE_CHECKING:
    from tests.faults.sim.checkers.invariants.access_rights import Rightful
    from tests.faults.sim.clients.threads import Running

EPOCH_S: Final = 1_800_000_000.0
"""When simulations with guests begin."""


class Kind(NamedTuple):
    """What a guest has, and what is asked of the group with it."""

    refused: type[DThreadingError] | None = None
    """What it hears once it has no right; None: it always has."""
    granted: str = ""
    """The role in its grant; "": it has a secret."""
    patterns: tuple[str, ...] = ()
    namespace: str = "orders-1"
    asks: Role = Role.CLIENT
    begins: bool = True
    """Whether it has the right in the beginning."""
    insists: bool = False
    """It goes on though the replica could not prove that it knows its secret, as if that were all the same to it."""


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
    "an operator's clothes": Kind(NotAllowed, "client", asks=Role.ADMIN, begins=False),
    "a peer's clothes": Kind(NotAllowed, "operator", asks=Role.REPLICA, begins=False),
    "another group's secret": Kind(NotAuthenticated, asks=Role.REPLICA, begins=False),
}


SOMETIMES: Final = (
    *(f"guest: let in with {what}" for what, kind in KINDS.items() if kind.begins),
    *(f"guest: refused with {what}" for what, kind in KINDS.items() if kind.refused),
    "guest: refused one object",
)
"""What a long run has to meet."""


class AsksForCertificate(NamedTuple):
    """The first word on an encrypted connection: whose certificate is wanted."""

    connection: int
    group: str


class ShowsCertificate(NamedTuple):
    """And its answer."""

    connection: int
    binding: Binding


def certificate_of(group: str) -> Binding:
    """What a replica shows that knows that group's secret."""
    return Binding.to_certificate(f"the certificate of {group}".encode())


def address_of(replica: int) -> Binding:
    """How both ends see a connection that is not encrypted."""
    return Binding.to_address(("127.0.0.1", 7000 + replica))


def until(moment_s: float) -> str:
    """As a grant says it."""
    return dt.datetime.fromtimestamp(moment_s, dt.UTC).replace(tzinfo=None).isoformat()


class GuestLink(SimulatedLink):
    """One that begins with the shipping Link's handshake."""

    _send = Link._send
    insists = False

    def __init__(self, name: str, number: int, carry: Callable[[SimulatedLink, bytes | None], None], key: Key) -> None:
        super().__init__(name, number, carry)
        self.key = key
        self.binding: Binding | None = None
        """What the connection is bound to, until that was used."""
        self._decoder = SimpleNamespace(body_bytes_max=0)
        self._connector: Connector

    def begin(self, role: Role, nonce: bytes) -> None:
        """It is to become a connection of that role."""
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
            self._connector.satisfied = True
        else:
            Link._handshake(self, message)  # type: ignore[arg-type]


class GuestLine(Line):
    """The connection of a guest, which shows what its file holds when it dials."""

    guest: Guest

    def tend(self, session: ClientSession, now: float) -> None:
        self.dialer.tick(session, now)
        link = self.link
        if isinstance(link, GuestLink) and link.binding is not None:
            self._take_in(session, now)

    def _connect(self, server: str) -> SimulatedLink:
        guest = self.guest
        link = GuestLink(server, self._kernel.fresh(), self._write, guest.rightful.key(guest))
        link.insists = guest.kind.insists
        link.begin(guest.kind.asks, guest.rng.randbytes(16))
        guest.rightful.dialed(link.number, guest, link.key)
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
        link = self.link
        if not isinstance(link, GuestLink) or link.number != message.connection or link.broken is not None:
            return False
        link.binding = message.binding
        self._take_in(session, now)
        return True


class Guest(SimulatedClient):
    """A program that takes a lock of its namespace again and again, as far as it is let in.

    Args:
        rightful: knows what it may do, and judges what it hears.
        peace: whether nothing goes wrong any more, and all files hold what they will.

    """

    def __init__(
        self, kind: str, seed: int, rightful: Rightful, peace: Callable[[], bool], *arguments: Any, **named: Any
    ) -> None:
        self.kind, self.what = KINDS[kind], kind
        self.rng = random.Random(seed)
        self.rightful = rightful
        self._peace = peace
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
        self.rightful.refused(self, call.error)
        self._go_on(running, Outcome("refused", call.error, None))

    def _work(self) -> Thread:
        """Until its last call, made without faults, has ended correctly. If it never does, the simulation fails."""
        rng, done = self.rng, False
        thread = 1000 + int(self.name[1:])  # the reference tells threads of all clients by their numbers
        lock = calls.Target(self.kind.namespace, "gate", "Lock", (), Lifetime.NAMED)
        beyond = calls.Target("wages", "gate", "Lock", (), Lifetime.NAMED)
        while not done:
            yield Sleep(rng.uniform(0.05, 1.0))
            last = self._peace()
            outcome = yield Ask(lock, "acquire", (True, thread), calls.ACQUIRE)
            done = last and outcome.how == ("ok" if self.kind.refused is None else "refused")
            if outcome.how == "ok":
                yield Sleep(rng.choice((0.0, 0.01, 0.3)))
                yield Ask(lock, "release", (outcome.value,), calls.RELEASE)
                if self.kind.patterns and (rng.random() < 0.3 or last):
                    self.rightful.went_beyond(self, (yield Ask(beyond, "locked", (), calls.READ)))
