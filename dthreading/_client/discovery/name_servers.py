# SPDX-License-Identifier: Apache-2.0
"""DNS queries for the SRV records of a group's name, and for addresses. The only user of dnspython.

The C library has no call for SRV records, so dnspython reads the system's configuration. Its resolver does not send the
queries: it gives up at the first name of the search list that fails, and waits for a dead server again with each query.

It may block for seconds, so no thread that others wait for calls it.
"""

from __future__ import annotations

import io
import os
import socket
from typing import Any, Final, NamedTuple

import dns.exception
import dns.message
import dns.name
import dns.query
import dns.rcode
import dns.resolver

from dthreading._system.text import family_of, is_numeric, rows_of

__all__ = ["NameServers", "ServiceRecord"]

SERVICE: Final = "_dthreading._tcp"
"""The prefix of a group's SRV records."""

RESOLV_CONF: Final = "/etc/resolv.conf"

PORT: Final = 53

LOCAL_SERVER: Final = "127.0.0.1"
"""The name server of a system that names none, as in the C library."""

ATTEMPTS: Final = 2
"""How often a name server may fail to answer before it is skipped: a packet may get lost."""

SYSTEM_TRY_S: Final = 2.0
"""The timeout for a name server of the system, which may have to ask others."""

CHOSEN_TRY_S: Final = 0.6
"""The timeout for a configured one, so that three fit into `discovery.LOOK_UP_S`. They may be replicas, of which one is
down.
"""


class ServiceRecord(NamedTuple):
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
        system, self._search, self._ndots = _system_configuration()
        self._servers = list(chosen or system) * ATTEMPTS
        self._try_s = CHOSEN_TRY_S if chosen else SYSTEM_TRY_S
        self.last_error = ""
        """Why the last failed query failed."""

    def services(self, domain: str) -> list[ServiceRecord]:
        """The replicas of that domain in the order to try; empty if no SRV records are found."""
        for name in self._candidates(domain):
            if found := self._ask(f"{SERVICE}.{name}", "SRV"):
                records = sorted(found, key=lambda record: (record.priority, -record.weight))
                return [ServiceRecord(record.target.to_text(), record.port, found.ttl) for record in records]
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
            query = dns.message.make_query(name, kind)
        except (dns.exception.DNSException, UnicodeError):  # too long, say, which the system's lookup reports too
            return None
        for host, port in list(self._servers):
            try:
                reply = self._exchange(query, host, port)
                if reply.rcode() in {dns.rcode.NOERROR, dns.rcode.NXDOMAIN}:
                    return reply.resolve_chaining().answer
                why = dns.rcode.to_text(reply.rcode())
            except (OSError, EOFError, dns.exception.DNSException) as error:
                self._servers.remove((host, port))
                why = getattr(error, "strerror", None) or str(error)
            self.last_error = f"asking the name server {host} for {name} failed: {why}"
        return None

    def _exchange(self, query: dns.message.Message, host: str, port: int) -> Any:
        with socket.socket(family_of(host) or socket.AF_INET, socket.SOCK_DGRAM) as udp:
            udp.settimeout(self._try_s)
            # Connected, so that a closed port fails at once. getaddrinfo parses a scope such as `%eth0`.
            udp.connect(socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0][4])
            udp.send(query.to_wire())
            try:
                reply = dns.message.from_wire(udp.recv(65535), raise_on_truncation=True)
            except dns.message.Truncated:
                return dns.query.tcp(query, host, self._try_s, port)
        if not query.is_response(reply):
            raise dns.query.BadResponse
        return reply


def _system_configuration() -> tuple[list[tuple[str, int]], list[str], int]:
    """The system's name servers, search list and `ndots`: from the registry on Windows, else from resolv.conf."""
    try:
        resolver = dns.resolver.Resolver(_resolv_conf())  # type: ignore[arg-type,unused-ignore]
    except (dns.exception.DNSException, OSError, ValueError, NotImplementedError):
        return [(LOCAL_SERVER, PORT)], [], 1
    servers = [(str(server), PORT) for server in resolver.nameservers or [LOCAL_SERVER]]
    search = [domain.to_text().strip(".") for domain in resolver.search or [resolver.domain]]
    return servers, [domain for domain in search if domain], 1 if resolver.ndots is None else resolver.ndots


def _resolv_conf() -> io.StringIO:
    """resolv.conf as the C library takes it. dnspython ignores its variables, and rejects a file with one bad line."""
    rows = [row for row in rows_of(RESOLV_CONF) if row[0] != "nameserver" or is_numeric("".join(row[1:2]))]
    if not any(row[0] == "nameserver" for row in rows):
        rows.append(["nameserver", LOCAL_SERVER])
    rows.append(["options", *os.environ.get("RES_OPTIONS", "").split()])
    if "LOCALDOMAIN" in os.environ:
        rows.append(["search", *(os.environ["LOCALDOMAIN"].split() or ["."])])
    rows = [[word for word in row if _is_valid(word)] for row in rows]
    return io.StringIO("\n".join(map(" ".join, rows)))


def _is_valid(word: str) -> bool:
    """Whether dnspython can parse it as a name, which also holds for keywords, options and addresses."""
    try:
        dns.name.from_text(word)
    except (dns.exception.DNSException, UnicodeError):
        return False
    return True
