# SPDX-License-Identifier: Apache-2.0
"""DNS queries for the SRV records of a group's name, and for addresses. The only user of dnspython.

The C library has no call for SRV records, so this follows the rules of resolv.conf(5) itself. dnspython's resolver
gives up at the first name of the search list that fails, and waits for a dead server again with each query.

It may block for seconds, so no thread that others wait for calls it.
"""

from __future__ import annotations

import os
import socket
from typing import Any, Final, NamedTuple

import dns.exception
import dns.message
import dns.query
import dns.rcode

from dthreading._system.text import family_of, is_numeric, rows_of

__all__ = ["NameServers", "Service"]

SERVICE: Final = "_dthreading._tcp"
"""The prefix of a group's SRV records."""

RESOLV_CONF: Final = "/etc/resolv.conf"

PORT: Final = 53

ATTEMPTS: Final = 2
"""How often a name server may fail to answer before it is skipped: a packet may get lost."""

SYSTEM_TRY_S: Final = 2.0
"""The timeout for a name server of the system, which may have to ask others."""

CHOSEN_TRY_S: Final = 0.6
"""The timeout for a configured one, so that three fit into `discovery.LOOK_UP_S`. They may be replicas, of which one is
down.
"""


class Service(NamedTuple):
    """Where one replica listens."""

    host: str
    """A fully qualified name, with its final dot."""
    port: int
    lives_s: float
    """The record's TTL."""


class NameServers:
    """The name servers of one lookup. The system's are read again for each, since a laptop changes networks.

    Args:
        chosen: the configured name servers, which replace the system's.

    """

    def __init__(self, chosen: tuple[tuple[str, int], ...]) -> None:
        system, self._search, self._ndots = _resolv_conf()
        self._servers = list(chosen or system) * ATTEMPTS
        self._try_s = CHOSEN_TRY_S if chosen else SYSTEM_TRY_S
        self.trouble = ""
        """Why the last failed query failed."""

    def services(self, domain: str) -> list[Service]:
        """The replicas of that domain in the order to try; empty if no SRV records are found."""
        for name in self._candidates(domain):
            if found := self._ask(f"{SERVICE}.{name}", "SRV"):
                records = sorted(found, key=lambda record: (record.priority, -record.weight))
                return [Service(record.target.to_text(), record.port, found.ttl) for record in records]
        return []

    def addresses(self, host: str) -> list[str]:
        """All addresses of the host. (The additional records of an SRV answer may be incomplete.)"""
        for name in self._candidates(host):
            if found := [record.address for kind in ("A", "AAAA") for record in self._ask(name, kind) or ()]:
                return found
        return []

    def _candidates(self, name: str) -> list[str]:
        """The fully qualified candidates for `name`, in the system's order."""
        if name.endswith("."):
            return [name]
        searched = [f"{name}.{domain}." for domain in self._search]
        return [f"{name}.", *searched] if name.count(".") >= self._ndots else [*searched, f"{name}."]

    def _ask(self, name: str, kind: str) -> Any:
        """The records from the first name server that gives a definite answer; None if there are none."""
        try:
            question = dns.message.make_query(name, kind)
        except (dns.exception.DNSException, UnicodeError):  # too long, say, which the system's lookup reports too
            return None
        for host, port in list(self._servers):
            try:
                reply = self._exchange(question, host, port)
                if reply.rcode() in {dns.rcode.NOERROR, dns.rcode.NXDOMAIN}:
                    return reply.resolve_chaining().answer
                why = dns.rcode.to_text(reply.rcode())
            except (OSError, EOFError, dns.exception.DNSException) as error:
                self._servers.remove((host, port))
                why = getattr(error, "strerror", None) or str(error)
            self.trouble = f"asking the name server {host} for {name} failed: {why}"
        return None

    def _exchange(self, question: dns.message.Message, host: str, port: int) -> Any:
        with socket.socket(family_of(host) or socket.AF_INET, socket.SOCK_DGRAM) as udp:
            udp.settimeout(self._try_s)
            # Connected, so that a closed port fails at once. getaddrinfo parses a scope such as `%eth0`.
            udp.connect(socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0][4])
            udp.send(question.to_wire())
            try:
                reply = dns.message.from_wire(udp.recv(65535), raise_on_truncation=True)
            except dns.message.Truncated:
                return dns.query.tcp(question, host, self._try_s, port)
        if not question.is_response(reply):
            raise dns.query.BadResponse
        return reply


def _resolv_conf() -> tuple[list[tuple[str, int]], list[str], int]:
    """The system's name servers, search list and `ndots`."""
    servers, search, ndots = [], [socket.gethostname().partition(".")[2]], 1
    rows = [*rows_of(RESOLV_CONF), ["options", *os.environ.get("RES_OPTIONS", "").split()]]
    for keyword, *values in rows:
        if keyword == "nameserver" and values and is_numeric(values[0]):
            servers.append((values[0], PORT))
        elif keyword in {"search", "domain"}:
            search = values
        elif keyword == "options":
            for option, _, number in (value.partition(":") for value in values):
                if option == "ndots" and number.isdecimal():
                    ndots = int(number)
    search = os.environ.get("LOCALDOMAIN", " ".join(search)).split()
    return servers or [("127.0.0.1", PORT)], [domain.strip(".") for domain in search if domain.strip(".")], ndots
