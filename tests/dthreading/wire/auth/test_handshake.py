# SPDX-License-Identifier: Apache-2.0
"""The handshake: it requires the secret, detects a man in the middle and never sends the secret."""

import hashlib
import hmac
from contextlib import nullcontext
from typing import Any

import pytest

from dthreading._system import VERSION
from dthreading.errors import NotAuthenticated, ProtocolError
from dthreading.wire.auth.handshake import (
    ENCRYPT,
    KEYLESS_NONCE_PREFIX,
    UNIX,
    UNIX_OF_OTHER_USER,
    Binding,
    Connector,
    HandshakeAcceptor,
    Relayed,
    is_loopback,
    refusal,
)
from dthreading.wire.auth.keys import Key, Keys
from dthreading.wire.auth.rights import Rights
from dthreading.wire.messages import BoundChallenge, Challenge, ConnectorRole, Hello, Message, Proof, Rejected, Welcome

A, B = b"a" * 16, b"b" * 16
SECRET, OTHER = b"s" * 32, b"o" * 32
HERE = Binding.to_address(("127.0.0.1", 7450))
SEALED = Binding.to_certificate(b"the server's")
CERTIFIED = Binding.to_certificate(b"the server's", certified=True)


def connector(role: ConnectorRole = ConnectorRole.CLIENT, secret: bytes | None = SECRET) -> Connector:
    return Connector(role, None if secret is None else Key.of(secret), A)


def acceptor(*secrets: bytes, nonce: bytes = B, binding: Binding = HERE) -> HandshakeAcceptor:
    return HandshakeAcceptor(Keys.of(*(secrets or (SECRET,))), nonce, binding)


def challenge_of(acceptor: HandshakeAcceptor, connector: Connector, binding: Binding = HERE) -> BoundChallenge:
    challenge = acceptor.step(connector.hello(binding))
    assert isinstance(challenge, BoundChallenge)
    return challenge


@pytest.mark.parametrize("binding", [HERE, SEALED], ids=["plain", "encrypted"])
def test_handshake_succeeds_with_shared_secret(binding: Binding) -> None:
    one, other = connector(ConnectorRole.REPLICA), acceptor(binding=binding)
    assert other.step(one.answer_challenge(challenge_of(other, one, binding))) is None
    assert other.role is ConnectorRole.REPLICA
    assert other.key == Key.of(SECRET)


def test_unix_socket_needs_no_secret() -> None:
    one, other = connector(secret=None), HandshakeAcceptor(None, B, UNIX)
    challenge = other.step(one.hello(UNIX))
    assert isinstance(challenge, Challenge)
    assert other.step(one.answer_challenge(challenge)) is None
    assert other.role is ConnectorRole.CLIENT


def test_unix_socket_between_users_requires_secret() -> None:
    """Anybody may open such a socket. A client with a secret may still use its own replica that has none."""
    one, other = connector(), acceptor(binding=UNIX)
    assert other.step(one.answer_challenge(challenge_of(other, one, UNIX_OF_OTHER_USER))) is None
    assert other.key == Key.of(SECRET)
    own, without_secret = HandshakeAcceptor(None, B, UNIX), connector(secret=None)
    challenge = own.step((one := connector()).hello(UNIX))
    assert isinstance(challenge, Challenge)
    assert own.step(one.answer_challenge(challenge)) is None
    asked = acceptor(binding=UNIX).step(without_secret.hello(UNIX_OF_OTHER_USER))
    assert isinstance(asked, BoundChallenge)
    with pytest.raises(NotAuthenticated):
        without_secret.answer_challenge(asked)


def test_server_with_wrong_secret_gets_no_proof() -> None:
    """The acceptor proves first: a program that took the server's port gets a nonce and no proof."""
    one = connector()
    with pytest.raises(NotAuthenticated, match="secret"):
        one.answer_challenge(challenge_of(acceptor(OTHER), one))
    assert not one.trusts_acceptor


@pytest.mark.parametrize("binding", [HERE, SEALED, UNIX_OF_OTHER_USER], ids=["plain", "encrypted", "another user's"])
def test_client_with_secret_rejects_server_without_proof(binding: Binding) -> None:
    one = connector()
    challenge = HandshakeAcceptor(None, B, UNIX if binding == UNIX_OF_OTHER_USER else binding).step(one.hello(binding))
    assert isinstance(challenge, Challenge)
    with pytest.raises(NotAuthenticated):
        one.answer_challenge(challenge)


@pytest.mark.parametrize("proof", [b"", b"x" * 32])
def test_client_without_secret_is_rejected(proof: bytes) -> None:
    other = acceptor()
    challenge_of(other, connector())
    answer = other.step(Proof(proof))
    assert isinstance(answer, Rejected)
    assert answer.code == "not_authenticated"
    assert other.role is None


def test_proof_is_bound_to_role_nonces_and_side() -> None:
    """A replayed proof, the acceptor's own proof and a proof for another role are all rejected."""
    one, other = connector(), acceptor()
    proof = one.answer_challenge(challenge_of(other, one))
    replayed = acceptor(nonce=b"c" * 16)
    replayed.step(one.hello(HERE))
    assert isinstance(replayed.step(proof), Rejected)
    reflected = acceptor()
    own = challenge_of(reflected, one)
    assert isinstance(reflected.step(Proof(own.proofs[0])), Rejected)
    promoted = acceptor()
    promoted.step(one.hello(HERE)._replace(role=ConnectorRole.REPLICA))
    assert isinstance(promoted.step(proof), Rejected)


# --- somebody in between -------------------------------------------------------------------------------------------


def test_handshake_relayed_from_other_address_fails() -> None:
    """Another program listens at a dead replica's address, and forwards the handshake to a live one."""
    one, other = connector(), acceptor(binding=Binding.to_address(("127.0.0.1", 7451)))
    challenge = challenge_of(other, one)
    with pytest.raises(Relayed, match="forwarded by a proxy"):
        one.answer_challenge(challenge)
    with pytest.raises(NotAuthenticated, match="secret"):
        one.answer_challenge(challenge._replace(binding=HERE.text))
    assert not one.trusts_acceptor


def test_handshake_relayed_with_other_certificate_fails() -> None:
    """The relay could read the traffic."""
    one, other = connector(), acceptor(binding=SEALED)
    challenge = challenge_of(other, one, Binding.to_certificate(b"the relay's"))
    with pytest.raises(Relayed, match="certificate of its own"):
        one.answer_challenge(challenge)


def test_handshake_with_changed_nonce_fails() -> None:
    """The connector's nonce says whether it has a key, and each proof covers that nonce."""
    one, other = connector(), acceptor(binding=Binding.to_address(("127.0.0.1", 7451)))
    hello = one.hello(HERE)
    challenge = other.step(hello._replace(nonce=KEYLESS_NONCE_PREFIX.ljust(16, b"x")))
    assert isinstance(challenge, BoundChallenge)
    with pytest.raises(NotAuthenticated):
        one.answer_challenge(challenge)


def test_remote_connection_requires_encryption() -> None:
    far = Binding.to_address(("10.0.0.1", 7450))
    told = acceptor(binding=far).step(connector().hello(far))
    assert isinstance(told, Rejected)
    assert isinstance(refusal(told, "10.0.0.1:7450"), Relayed), "the client comes again, encrypted"
    assert told.code == ENCRYPT
    told = acceptor(binding=far).step(connector().hello(far)._replace(nonce=A))
    assert isinstance(told, Rejected)
    assert "upgrade" in told.reason, "version 0.1.0 cannot"


def test_connector_rejection_reason_reaches_acceptor() -> None:
    for error, said in ((NotAuthenticated(), "its secret differs"), (Relayed(), "reconnects with TLS")):
        other = acceptor()
        challenge_of(other, connector())
        with pytest.raises(ProtocolError, match=said):
            other.step(connector().rejection(error))


# --- what the connection itself proves ------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("host", "is_local"),
    [
        ("127.0.0.1", True),
        ("127.1.2.3", True),
        ("::1", True),
        ("::ffff:127.0.0.1", True),
        ("10.0.0.1", False),
        ("::ffff:10.0.0.1", False),
        ("::11", False),
        ("1.127.0.1", False),
    ],
)
def test_only_loopback_address_is_local(host: str, is_local: bool) -> None:
    assert Binding.to_address((host, 7450)).local is is_loopback(host) is is_local


def test_ipv4_client_and_ipv6_listener_see_the_same_binding() -> None:
    assert Binding.to_address(("::ffff:127.0.0.1", 7450, 0, 0)) == HERE


@pytest.mark.parametrize(
    ("binding", "is_trusted"),
    [
        pytest.param(UNIX, True, id="own socket"),
        pytest.param(HERE, True, id="loopback"),
        pytest.param(CERTIFIED, True, id="verified certificate"),
        pytest.param(SEALED, False, id="unverified certificate"),
        pytest.param(UNIX_OF_OTHER_USER, False, id="another user's socket"),
        pytest.param(Binding.to_address(("10.0.0.1", 7450)), False, id="another host"),
    ],
)
def test_client_without_secret_trusts_only_server_that_the_connection_authenticates(
    binding: Binding, is_trusted: bool
) -> None:
    one = connector(secret=None)
    one.hello(binding)
    with nullcontext() if is_trusted else pytest.raises(NotAuthenticated):
        one.answer_challenge(Challenge(1, B, b""))
    assert one.trusts_acceptor is is_trusted


def test_client_without_secret_rejects_server_that_expects_one() -> None:
    one = connector(secret=None)
    one.hello(HERE)
    with pytest.raises(NotAuthenticated, match="secret"):
        one.answer_challenge(Challenge(1, B, b"x" * 32))


@pytest.mark.parametrize("secrets", [(), (SECRET,)], ids=["server without secret", "server with secret"])
@pytest.mark.parametrize(("role", "is_admitted"), [(ConnectorRole.CLIENT, True), (ConnectorRole.ADMIN, False)])
def test_verified_certificate_admits_client_with_its_rights_only(
    secrets: tuple[bytes, ...], role: ConnectorRole, is_admitted: bool
) -> None:
    rights = Rights("client", ("shop",), "the certificate of ada")
    one, other = connector(role, secret=None), HandshakeAcceptor(Keys.of(*secrets), B, CERTIFIED, rights=rights)
    challenge = other.step(one.hello(CERTIFIED))
    assert isinstance(challenge, Challenge)
    assert (other.step(one.answer_challenge(challenge)) is None) is is_admitted
    assert (other.role, other.rights, other.key) == (role if is_admitted else None, rights, None)


def test_client_with_secret_and_certificate_has_to_prove_the_secret() -> None:
    one, other = connector(), acceptor(binding=CERTIFIED)
    assert other.step(one.answer_challenge(challenge_of(other, one, CERTIFIED))) is None
    assert other.key == Key.of(SECRET)


def test_encrypted_connection_may_come_from_another_host() -> None:
    far = SEALED._replace(local=False)
    one, other = connector(), acceptor(binding=far)
    assert other.step(one.answer_challenge(challenge_of(other, one, far))) is None


@pytest.mark.parametrize(("binding", "reason"), [(UNIX, "run as its own user"), (SEALED, "asks for a certificate")])
def test_server_without_secret_says_what_it_accepts(binding: Binding, reason: str) -> None:
    other = HandshakeAcceptor(Keys.of(), B, binding)
    rejected = other.step(connector().hello(binding))
    assert isinstance(rejected, Rejected)
    assert reason in rejected.reason
    assert isinstance(other.step(Proof(b"")), Rejected)


# --- version 0.1.0 --------------------------------------------------------------------------------------------------


def released(secret: bytes, side: bytes, role: int, *nonces: bytes) -> bytes:
    """How version 0.1.0 proves that it knows the secret."""
    text = b"\0".join((b"dthreading 1", side, b"%d" % role, *nonces))
    return hmac.new(secret, text, hashlib.sha256).digest()


@pytest.mark.parametrize("binding", [HERE, SEALED], ids=["plain", "encrypted"])
def test_old_client_is_told_to_upgrade(binding: Binding) -> None:
    other = acceptor(binding=binding)
    told = other.step(Hello("dthreading", 1, ConnectorRole.CLIENT, A))
    assert isinstance(told, Rejected)
    assert "upgrade" in told.reason
    with pytest.raises(ProtocolError):
        other.step(Proof(released(SECRET, b"connector", 0, A, B)))


@pytest.mark.parametrize("binding", [HERE, SEALED, Binding.to_address(("10.0.0.1", 7450))])
def test_old_replica_is_not_trusted(binding: Binding) -> None:
    one = connector(ConnectorRole.REPLICA)
    nonce = one.hello(binding).nonce
    with pytest.raises(NotAuthenticated):
        one.answer_challenge(Challenge(1, B, released(SECRET, b"acceptor", 1, nonce, B)))


# --- two secrets ----------------------------------------------------------------------------------------------------


def test_both_secrets_are_accepted_during_rotation() -> None:
    for secret in (SECRET, OTHER):
        one, other = connector(secret=secret), acceptor(SECRET, OTHER)
        assert other.step(one.answer_challenge(challenge_of(other, one))) is None
        assert other.key == Key.of(secret)


# --- what is none of it ---------------------------------------------------------------------------------------------


def test_version_mismatch_rejection_names_version() -> None:
    answer = acceptor().step(connector().hello(HERE)._replace(version=99))
    assert isinstance(answer, Rejected)
    assert "version 99" in answer.reason


def test_out_of_order_messages_raise_protocol_error() -> None:
    with pytest.raises(ProtocolError):
        acceptor().step(Proof(b""))
    with pytest.raises(ProtocolError):
        acceptor().step(Hello("redis", 1, 0, A))
    with pytest.raises(ProtocolError):
        acceptor().step(Rejected("not_authenticated", ""))


def test_step_accepts_welcome_only_after_one_challenge() -> None:
    one, other, welcome = connector(), acceptor(), Welcome("group", 1, "", ())
    sent: list[Message] = []
    challenge = challenge_of(other, one)
    with pytest.raises(ProtocolError, match="Welcome in the middle"):
        one.step(welcome, sent.append)
    assert one.step(challenge, sent.append) is None
    assert [other.step(message) for message in sent] == [None]
    with pytest.raises(ProtocolError, match="BoundChallenge in the middle"):
        one.step(challenge, sent.append)
    assert one.step(welcome, sent.append) is welcome


def test_step_tells_acceptor_with_another_secret_why_it_ends() -> None:
    one = connector()
    sent: list[Message] = []
    with pytest.raises(NotAuthenticated):
        one.step(challenge_of(acceptor(OTHER), one), sent.append)
    assert sent == [Rejected("not_authenticated", "")]


@pytest.mark.parametrize("fields", [{"nonce": KEYLESS_NONCE_PREFIX}, {"nonce": 2 * A}, {"role": 99}], ids=str)
def test_malformed_hello_raises_protocol_error(fields: dict[str, Any]) -> None:
    with pytest.raises(ProtocolError, match="not a dthreading client"):
        acceptor().step(connector().hello(HERE)._replace(**fields))


def test_proofs_are_those_of_earlier_releases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dthreading.wire.auth.handshake.VERSION", "")  # they state none
    """A change at both ends would pass the other tests, and split a group during its upgrade. 0.13.0 gave these."""
    one = connector()
    challenge = challenge_of(acceptor(), one)
    proof = one.answer_challenge(challenge)
    assert challenge.proofs[0].hex() == "0c5a5187ff57dd411626aa0270d7d9065480011cb8a86750f200457ed002d29d"
    assert proof.proof.hex() == "79d553ac6d2395c9b936d1b27b88be107db7c8d8e009de4958ce33612a7f5ec4"


@pytest.mark.parametrize("secret", [SECRET, None], ids=["secret", "unix"])
def test_both_ends_state_their_release(secret: bytes | None) -> None:
    one = connector(secret=secret)
    other, binding = (acceptor(), HERE) if secret else (HandshakeAcceptor(None, B, UNIX), UNIX)
    challenge = other.step(one.hello(binding))
    assert isinstance(challenge, Challenge | BoundChallenge)
    assert other.step(one.answer_challenge(challenge)) is None
    assert (one.acceptor_release, other.connector_release) == (VERSION, VERSION)


def test_acceptor_that_states_no_release_gets_a_plain_proof() -> None:
    one = connector(secret=None)
    one.hello(UNIX)
    assert type(one.answer_challenge(Challenge(1, B, b""))) is Proof
    assert not one.acceptor_release


def test_connector_that_states_no_release_is_admitted() -> None:
    one, other = connector(), acceptor()
    assert other.step(Proof(one.answer_challenge(challenge_of(other, one)).proof)) is None
    assert (other.role, other.connector_release) == (ConnectorRole.CLIENT, "")


def test_proof_covers_the_release_of_the_acceptor() -> None:
    one = connector()
    with pytest.raises(NotAuthenticated):
        one.answer_challenge(challenge_of(acceptor(), one)._replace(nonce=B))
