# SPDX-License-Identifier: Apache-2.0
"""Runs a whole handshake, for tests of the credentials that a connector presents."""

from contextlib import suppress

from dthreading.errors import NotAuthenticated
from dthreading.wire.auth.handshake import NONCE_BYTES, Binding, Connector, HandshakeAcceptor
from dthreading.wire.auth.keys import Identity, Keys
from dthreading.wire.messages import BoundChallenge, ConnectorRole

__all__ = ["is_admitted"]


def is_admitted(identity: Identity | None, secret: bytes) -> bool:
    """Whether a connector with that identity and an acceptor that knows only that secret trust each other."""
    binding = Binding.to_address(("127.0.0.1", 7))
    connector = Connector(ConnectorRole.CLIENT, identity, b"a" * NONCE_BYTES)
    acceptor = HandshakeAcceptor(Keys.of(secret), b"b" * NONCE_BYTES, binding)
    challenge = acceptor.step(connector.hello(binding))
    assert isinstance(challenge, BoundChallenge)
    with suppress(NotAuthenticated):
        acceptor.step(connector.answer_challenge(challenge))
    return acceptor.role is not None
