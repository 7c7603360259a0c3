# SPDX-License-Identifier: Apache-2.0
"""The key in a page's address: a signed token that gives a browser an operator's read access for a day.

It is signed with the secret that authenticated the operator, so nothing is stored and every replica accepts it. It
expires with the operator's own credentials: when that secret is replaced, the grant ends or is revoked, or the
certificate's rights change. Where no secret was needed, it is signed with one that ends with this process.

A page key is the URL-safe base64 of a signature followed by its `_Claims`. It is unrelated to the class `Key`, which
holds a secret of the group. A *ticket* is a short-lived random string that can be exchanged for a page key once.
"""

import base64
import hmac
import os
from typing import Final, NamedTuple

import msgpack

from dthreading.wire.auth.grants import moment_of
from replicas.daemon.sockets.clients import ConnectionProof
from replicas.daemon.sockets.credentials import Credentials

KEY_VALID_S: Final = 86400
"""How long a key is valid: enough for a shift or an incident, and an address that leaks soon expires."""

SIGNATURE_BYTES: Final = 16
"""The length of the truncated HMAC, and of a ticket: too long to guess, and short enough for an address."""

OWN_SECRET_BYTES: Final = 32
"""The length of the secret that signs for operators who have authenticated without one."""

TICKET_VALID_S: Final = 300
"""How long a ticket is valid: enough for a browser to start, and its user to read a certificate warning."""

TICKETS_MAX: Final = 16
"""The most unredeemed tickets; beyond that the oldest is dropped."""


type _CertificateRights = tuple[str, tuple[str, ...]]
"""A role and its namespace patterns. It is a plain tuple, as msgpack returns it, and is only compared."""


class _Claims(NamedTuple):
    """The signed contents of a page key."""

    ends_s: int
    namespaces: tuple[str, ...]
    grant_id: str
    """Empty if the operator has used no grant."""
    certificate_name: str
    rights: _CertificateRights | None
    """The rights of that certificate when the key was made; None if the operator has used no certificate."""


class _Ticket(NamedTuple):
    """The page key that a ticket can be exchanged for, and the Unix time at which the ticket expires."""

    page_key: str
    ends_s: float


class PageKeys:
    """Issues and verifies page keys and tickets."""

    def __init__(self, credentials: Credentials) -> None:
        self._credentials = credentials
        self._own_secret = os.urandom(OWN_SECRET_BYTES)
        self._tickets: dict[str, _Ticket] = {}
        """The unredeemed tickets, the oldest first."""

    def issue(self, proof: ConnectionProof, namespaces: tuple[str, ...], now_s: float) -> str:
        """Returns a page key to these namespace patterns, for an operator who has authenticated with `proof`."""
        ends_s = now_s + KEY_VALID_S
        grant_id = ""
        if proof.grant is not None:
            ends_s = min(ends_s, moment_of(proof.grant.until))
            grant_id = proof.grant.id
        name = proof.certificate_name
        payload = msgpack.packb(_Claims(int(ends_s), namespaces, grant_id, name, self._certificate_rights(name)))
        secret = self._own_secret if proof.key is None else proof.key.secret
        signature = _sign(secret, payload)
        return base64.urlsafe_b64encode(signature + payload).decode().rstrip("=")

    def verify(self, page_key: str, now_s: float) -> tuple[str, ...] | None:
        """Returns the namespace patterns that the key may see, or () for all; None if it is invalid or has expired."""
        try:
            data = base64.urlsafe_b64decode(page_key + "==")  # `issue` strips the padding; an excess is ignored
        except ValueError:
            return None
        signature, payload = data[:SIGNATURE_BYTES], data[SIGNATURE_BYTES:]
        keys = self._credentials.keys
        secrets = [self._own_secret]
        if keys is not None:
            secrets += [key.secret for key in keys.all]
        if not any(hmac.compare_digest(signature, _sign(secret, payload)) for secret in secrets):
            return None
        claims = _Claims(*msgpack.unpackb(payload, use_list=False))
        if self._credentials.is_revoked(claims.grant_id):
            return None
        if now_s >= claims.ends_s or claims.rights != self._certificate_rights(claims.certificate_name):
            return None
        return tuple(claims.namespaces)

    def issue_ticket(self, page_key: str, now_s: float) -> str:
        """Issues a ticket for the page key. A browser's command line gets the ticket, since all users can read that
        line.
        """
        if len(self._tickets) >= TICKETS_MAX:
            del self._tickets[next(iter(self._tickets))]
        ticket = os.urandom(SIGNATURE_BYTES).hex()
        self._tickets[ticket] = _Ticket(page_key, now_s + TICKET_VALID_S)
        return ticket

    def redeem(self, ticket: str, now_s: float) -> str:
        """Uses up the ticket, and returns its page key; "" if the ticket is unknown or has expired."""
        entry = self._tickets.pop(ticket, None)
        if entry is None or now_s >= entry.ends_s:
            return ""
        return entry.page_key

    def _certificate_rights(self, name: str) -> _CertificateRights | None:
        """Returns the present rights of the certificate with that name, or None if the operator has used none."""
        rights = self._credentials.rights(name)
        if rights is None:
            return None
        return rights.role, rights.namespaces


def _sign(secret: bytes, payload: bytes) -> bytes:
    return hmac.digest(secret, b"dthreading page" + payload, "sha256")[:SIGNATURE_BYTES]
