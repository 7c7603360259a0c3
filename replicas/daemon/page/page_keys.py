# SPDX-License-Identifier: Apache-2.0
"""The key in a page's address: a signed token that gives a browser an operator's right to look, for a day.

It is signed with the secret that authenticated the operator, so nothing is stored and every replica accepts it. It
expires with the operator's own credentials: when that secret is replaced, the grant ends or is revoked, or the
certificate's rights change. Where no secret was needed, it is signed with one that ends with this process.
"""

from __future__ import annotations

import base64
import hmac
import os
from typing import Final

import msgpack

from dthreading.wire.auth.grants import Grant, moment_of
from dthreading.wire.auth.keys import Key
from replicas.daemon.sockets.credentials import Credentials

__all__ = ["PageKeys"]

GOOD_S: Final = 86400
"""How long a key is valid: enough for a shift or an incident, and an address that leaks soon expires."""

SIGNATURE_BYTES: Final = 16

TICKET_S: Final = 300
"""How long a ticket is valid: enough for a browser to start, and its user to read a certificate warning."""

TICKETS_MAX: Final = 16
"""The most unredeemed tickets; beyond that the oldest is dropped."""


class PageKeys:
    """Issues and checks keys."""

    def __init__(self, credentials: Credentials) -> None:
        self._credentials = credentials
        self._own = os.urandom(32)
        self._tickets: dict[str, tuple[str, float]] = {}

    def make(self, key: Key | None, grant: Grant | None, name: str, namespaces: tuple[str, ...], now_s: float) -> str:
        """A key for an operator with that secret, grant and certificate name."""
        ends_s = int(min(now_s + GOOD_S, moment_of(grant.until if grant else "")))
        terms = msgpack.packb((ends_s, namespaces, grant.id if grant else "", name, self._rights(name)))
        signature = _sign(key.secret if key else self._own, terms)
        return base64.urlsafe_b64encode(signature + terms).decode().rstrip("=")

    def namespaces(self, text: str, now_s: float) -> tuple[str, ...] | None:
        """The namespace patterns that the key may see, or () for all. None: the key is invalid or has expired."""
        try:
            data = base64.urlsafe_b64decode(text + "==")
        except ValueError:
            return None
        signature, terms, keys = data[:SIGNATURE_BYTES], data[SIGNATURE_BYTES:], self._credentials.keys
        secrets = (self._own, *(key.secret for key in (keys.all if keys else ())))
        if not any(hmac.compare_digest(signature, _sign(secret, terms)) for secret in secrets):
            return None
        ends_s, namespaces, grant, name, rights = msgpack.unpackb(terms, use_list=False)
        if now_s >= ends_s or (keys is not None and grant in keys.revoked) or rights != self._rights(name):
            return None
        return tuple(namespaces)

    def ticket(self, key: str, now_s: float) -> str:
        """A ticket that can be exchanged for the key once. For a browser's command line, which all users can read."""
        if len(self._tickets) >= TICKETS_MAX:
            del self._tickets[next(iter(self._tickets))]
        ticket = os.urandom(SIGNATURE_BYTES).hex()
        self._tickets[ticket] = key, now_s + TICKET_S
        return ticket

    def redeem(self, ticket: str, now_s: float) -> str:
        """The ticket's key; "" if it is used up or has expired."""
        key, ends_s = self._tickets.pop(ticket, ("", 0.0))
        return key if now_s < ends_s else ""

    def _rights(self, name: str) -> tuple[str, tuple[str, ...]] | None:
        rights = self._credentials.rights(name)
        return None if rights is None else (rights.role, rights.namespaces)


def _sign(secret: bytes, terms: bytes) -> bytes:
    return hmac.digest(secret, b"dthreading page" + terms, "sha256")[:SIGNATURE_BYTES]
