# SPDX-License-Identifier: Apache-2.0
"""The authentication handshake: both ends as state machines without I/O.

    connector                              acceptor
    Hello(nonce a)                  ->
                                    <-     BoundChallenge(nonce b, binding, MAC("acceptor", a, b, binding))
    Proof(MAC("connector", a, b, binding)) ->
                                    <-     Welcome | Rejected

Both prove that they know the secret and neither sends it. The acceptor proves first, so a client gives nothing to an
unauthenticated peer on its server's port. The *binding* is a property of the connection that a relay cannot make the
same for both ends: the certificate that the acceptor showed or, without encryption, the address that was dialed. This
exposes a relay that takes the port of a stopped replica and passes the handshake on to a live one. On a Unix socket in
a folder that only its user can enter, the kernel has checked already, and neither side uses a key.

A connector with a grant instead of the secret sends GrantHello, with its text, instead of Hello, and proves that it
knows the grant's key. It has to see the certificate that the grant names, so it always encrypts.
"""

import hashlib
import hmac
import time
from typing import TYPE_CHECKING, Final, NamedTuple, Self

from dthreading._system.modules.lazy_import import loading
from dthreading.errors import DThreadingError, NotAuthenticated, ProtocolError, from_wire
from dthreading.wire.auth.keys import Identity, Key, Keys
from dthreading.wire.auth.rights import Rights
from dthreading.wire.messages import (
    PROTOCOL_MAGIC,
    PROTOCOL_VERSION,
    BoundChallenge,
    Challenge,
    ConnectorRole,
    GrantHello,
    Hello,
    Message,
    Proof,
    Rejected,
    Welcome,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from dthreading.wire.auth.grants import Grant

__all__ = [
    "ENCRYPT",
    "UNIX",
    "UNIX_OF_OTHER_USER",
    "Binding",
    "Connector",
    "HandshakeAcceptor",
    "Relayed",
    "is_loopback",
    "refusal",
]

NONCE_BYTES: Final = 16

BINDS: Final = b"binds\0"
"""The prefix of the nonce of a connector that has a key. Those of version 0.1.0, which knew no binding, have none."""

NEWER: Final = b"newer\0"
"""The prefix if the connector has no secret to prove: on the embedded group's socket, or with a certificate."""

ENCRYPT: Final = "encrypt"
"""The code of a refusal that asks for an encrypted connection."""


class Relayed(NotAuthenticated):
    """The other end knows the secret, but a relay stands in between, or it accepts only encrypted connections. A relay
    is harmless on an encrypted connection, since it can read nothing.
    """


class Binding(NamedTuple):
    """What one end sees of a connection."""

    text: str
    encrypted: bool = False
    local: bool = True
    """Whether it stays on this machine."""
    certified: bool = False
    """Whether the other end is already authenticated by a verified certificate."""

    @classmethod
    def to_certificate(cls, certificate: bytes, *, certified: bool = False) -> Self:
        """An encrypted connection, by the certificate (DER) that the acceptor showed."""
        return cls(f"tls {hashlib.sha256(certificate).hexdigest()}", encrypted=True, certified=certified)

    @classmethod
    def to_address(cls, address: tuple[str | int, ...]) -> Self:
        """A plain TCP connection, by the socket address of the acceptor's end."""
        host = str(address[0]).removeprefix("::ffff:")
        return cls(f"tcp {host} {address[1]}", local=is_loopback(host))


UNIX: Final = Binding("")
"""A Unix socket, which no relay can reach."""

UNIX_OF_OTHER_USER: Final = Binding("", local=False)
"""A Unix socket that another user listens on: the listener has to prove itself."""


def is_loopback(host: str) -> bool:
    """Whether what is sent to this numeric address stays on this machine."""
    return host.startswith(("127.", "::ffff:127.")) or host == "::1"


def refusal(rejected: Rejected, name: str) -> DThreadingError:
    """The exception for a refusal by the server `name`. A server may choose among our errors, not the standard
    library's.
    """
    if rejected.code == ENCRYPT:
        return Relayed(f"{name}: {rejected.reason}")
    error = from_wire(rejected.code, f"{name}: {rejected.reason}")
    return error if isinstance(error, DThreadingError) else ProtocolError(f"{name} refused us: {rejected.reason}")


def _mac(key: bytes, *fields: bytes) -> bytes:
    """Each field is prefixed with its length, so that different lists of fields never give the same text."""
    text = b"dthreading 2" + b"".join(len(field).to_bytes(4, "big") + field for field in fields)
    return hmac.digest(key, text, "sha256")


_WHY_ABORTED: Final = {
    "not_authenticated": "its secret is another than this server's",
    ENCRYPT: "something passes it on between the two, so it comes again encrypted",
}


class Connector:
    """The side that dialed: it sends `hello`, and passes each message to `step` until that returns the Welcome.

    `nonce` is fresh random bytes, handed in because this module does no I/O of its own.
    """

    def __init__(self, role: ConnectorRole, identity: Identity | None, nonce: bytes) -> None:
        assert len(nonce) == NONCE_BYTES
        self._role = role
        self._key = key = identity if isinstance(identity, Key) else None  # a certificate is shown before all this
        self._nonce = (NEWER if key is None else BINDS) + nonce[len(BINDS) :]
        self._binding = UNIX
        self.satisfied = False
        """Whether the acceptor has proved itself. Nothing else that it sends is trusted before that."""

    def hello(self, binding: Binding) -> Hello | GrantHello:
        """The first frame, once there is a connection.

        Raises:
            NotAuthenticated: the acceptor has shown another certificate than our grant names.

        """
        self._binding = binding
        hello = Hello(PROTOCOL_MAGIC, PROTOCOL_VERSION, self._role, self._nonce)
        if self._key is None or not self._key.grant:
            return hello
        with loading():
            from dthreading.wire.auth.grants import Grant  # noqa: PLC0415 - imports datetime, which few programs need

        if Grant.parse(self._key.grant).certificate != binding.text.removeprefix("tls "):
            raise NotAuthenticated(
                "the server shows another certificate than this client's grant names: something stands between them, or"
                " the group has changed its secret since (`dthreading grant` makes a new one)"
            )
        return GrantHello(*hello, self._key.grant)

    def step(self, message: object, send: "Callable[[Message], object]") -> Welcome | None:
        """Handles one message of the acceptor, and replies through `send`. Returns the Welcome once it is trusted.

        Raises:
            NotAuthenticated: as `challenged`. The acceptor has been told why.
            ProtocolError: a message out of place.

        """
        match message:
            case Challenge() | BoundChallenge() if not self.satisfied:
                try:
                    send(self.challenged(message))
                except NotAuthenticated as error:
                    send(self.rejection(error))
                    raise
                return None
            case Welcome() if self.satisfied:  # or an impostor could skip the challenge
                return message
            case _:
                raise ProtocolError(f"{type(message).__name__} in the middle of a handshake")

    def challenged(self, challenge: Challenge | BoundChallenge) -> Proof:
        """The answer to the acceptor's challenge.

        Raises:
            Relayed: it knows our secret, and sees another connection than we do.
            NotAuthenticated: it could not show that it knows our secret.

        """
        proof = self._without_key(challenge) if isinstance(challenge, Challenge) else self._bound(challenge)
        if proof is None:
            raise NotAuthenticated(
                "the server could not prove that it knows this client's secret: it was started by another user or with"
                " another secret file; give both the same one (DTHREADING_SECRET_FILE, dthreading-server --secret-file)"
            )
        self.satisfied = True
        return Proof(proof)

    @staticmethod
    def rejection(error: NotAuthenticated) -> Rejected:
        """The last message to an acceptor whose challenge was not accepted, for its log."""
        return Rejected(ENCRYPT if isinstance(error, Relayed) else "not_authenticated", "")

    def _bound(self, challenge: BoundChallenge) -> bytes | None:
        if self._key is None:
            return None
        secret, binding = self._key.secret, challenge.binding.encode()
        fields = (b"%d" % self._role, self._nonce, challenge.nonce, binding)
        expected = _mac(secret, b"acceptor", *fields)
        if not any(hmac.compare_digest(expected, proof) for proof in challenge.proofs):
            return None
        if challenge.binding != self._binding.text:
            raise Relayed(
                "something between this client and the server shows a certificate of its own, and would read along"
                if self._binding.encrypted
                else "the connection is passed on by something between this client and the server"
            )
        return _mac(secret, b"connector", *fields)

    def _without_key(self, challenge: Challenge) -> bytes | None:
        """Answers an acceptor that proves nothing, if the kernel or a certificate has vouched for it, or if there is
        no secret on this machine's connection.
        """
        binding = self._binding
        is_known = binding.certified if binding.encrypted else binding.local
        return b"" if not challenge.proof and (binding == UNIX or (is_known and self._key is None)) else None


class HandshakeAcceptor:
    """The side that listens. `step` takes each frame and returns the answer; in the end `role` is set.

    Args:
        keys: the secrets that it accepts; None on a Unix socket.
        nonce: fresh random bytes.
        rights: of the connector, if it has shown a certificate that was checked.
        binding: how it sees the connection.
        now_s: the time, in seconds since 1970.

    """

    def __init__(
        self, keys: Keys | None, nonce: bytes, binding: Binding, *, rights: Rights | None = None, now_s: float = 0.0
    ) -> None:
        assert len(nonce) == NONCE_BYTES
        self._keys = keys
        self._nonce = nonce
        self._binding = binding
        self._now_s = now_s
        self.rights = rights or Rights()
        """What the connector may do, once it is authenticated."""
        self._expected: dict[bytes, Key | None] = {}
        """The valid proofs, each with the key that it proves."""
        self._role: ConnectorRole | None = None
        """The role that the connector asked for in its Hello."""
        self.role: ConnectorRole | None = None
        """The connector's role, once it is authenticated."""
        self.key: Key | None = None
        """The secret that the connector has proved, or that its grant derives from; None if no proof is required."""
        self.grant: Grant | None = None
        """The connector's grant, if it has one instead of the secret."""

    def step(self, message: object) -> Challenge | BoundChallenge | Rejected | None:
        """One handshake frame; None means that the connector is authenticated: answer with Welcome.

        Raises:
            ProtocolError: a message out of place.

        """
        match message:
            case Hello() | GrantHello() if self._role is None:
                return self._greet(message)
            case Proof() if self._role is not None and self.role is None:
                return self._check(self._role, message)
            case Rejected(code=code) if self._role is not None and self.role is None:
                raise ProtocolError(_WHY_ABORTED.get(code, "it ended the handshake"))
            case _:
                raise ProtocolError(f"{type(message).__name__} in the middle of a handshake")

    def _greet(self, hello: Hello | GrantHello) -> Challenge | BoundChallenge | Rejected:
        if hello.magic != PROTOCOL_MAGIC or len(hello.nonce) != NONCE_BYTES or hello.role not in set(ConnectorRole):
            raise ProtocolError("not a dthreading client")
        if hello.version != PROTOCOL_VERSION:
            reason = (
                f"this server speaks version {PROTOCOL_VERSION} of the protocol, the client version {hello.version}"
            )
            return Rejected("protocol", f"{reason}: install the same dthreading on both")
        binds = hello.nonce.startswith(BINDS)
        if not self._binding.encrypted and not self._binding.local:
            why = "beyond its own machine this server takes encrypted connections only"
            return Rejected(ENCRYPT, why) if binds else Rejected("protocol", f"{why}: upgrade dthreading on the client")
        self._role = ConnectorRole(hello.role)
        if self._keys is None or (self._binding.certified and not binds):
            self._expected = {b"": None}
            return Challenge(PROTOCOL_VERSION, self._nonce, b"")
        if not self._keys.all and self._binding == UNIX:
            return Rejected("not_authenticated", "this server knows no secret, and takes its own user alone")
        if not self._keys.all:
            return Rejected("not_authenticated", "this server knows no secret: it asks for a certificate (tls_cert)")
        if not hello.nonce.startswith((BINDS, NEWER)):
            return Rejected("protocol", "this server takes no handshake of version 0.1.0: upgrade the client")
        if isinstance(hello, GrantHello):
            return self._challenge_granted(hello, self._keys)
        return self._challenge(hello, [(key.secret, key) for key in self._keys.all])

    def _challenge(self, hello: Hello | GrantHello, candidates: list[tuple[bytes, Key]]) -> BoundChallenge:
        """`candidates`: each key that the connector may know, with the secret that it derives from."""
        fields = (b"%d" % hello.role, hello.nonce, self._nonce, self._binding.text.encode())
        self._expected = {_mac(known, b"connector", *fields): key for known, key in candidates}
        return BoundChallenge(
            self._nonce, self._binding.text, tuple(_mac(known, b"acceptor", *fields) for known, _ in candidates)
        )

    def _challenge_granted(self, claim: GrantHello, keys: Keys) -> BoundChallenge | Rejected:
        if not self._binding.encrypted:
            return Rejected(ENCRYPT, "who has a grant encrypts")
        from dthreading.wire.auth.grants import Grant, key_of  # noqa: PLC0415 - as above

        self.grant = grant = Grant.parse(claim.grant)
        derived = [(key_of(claim.grant, key.secret), key) for key in keys.all if key.group == grant.group]
        if not derived:
            return Rejected("not_authenticated", f"the grant {grant.id} was made of another secret than this server's")
        return self._challenge(claim, derived)

    def _check(self, role: ConnectorRole, proof: Proof) -> Rejected | None:
        for expected, key in self._expected.items():
            if hmac.compare_digest(expected, proof.proof):
                if why := self._refusal_reason(role):
                    return Rejected("not_allowed", why)
                self.role, self.key = role, key
                return None
        return Rejected("not_authenticated", "this server's secret is another than the client's")

    def _refusal_reason(self, role: ConnectorRole) -> str:
        """Why the connector is refused although it is authenticated; "" if it is admitted."""
        grant = self.grant
        if grant is not None:
            assert self._keys is not None
            if grant.id in self._keys.revoked:
                return f"the grant {grant.id} was revoked"
            if grant.has_ended(self._now_s):
                clock = time.strftime("%Y-%m-%dT%H:%M", time.gmtime(self._now_s))
                return f"the grant {grant.id} has ended: it was good until {grant.until}, and here it is {clock} (UTC)"
            self.rights = grant.rights
        return self.rights.forbids(role)
