# SPDX-License-Identifier: Apache-2.0
"""Asks name servers for the SRV records of a group's name, and for addresses. Only this module uses dnspython.

The C library has no call for SRV records, so dnspython reads the system's configuration and the replies. This module
chooses whom to ask, because dnspython's resolver takes a referral for the answer that there are no records, gives up at
the first name of the search list that fails, and waits for a dead server again with each query.

A query may block for seconds, so the client's service thread must never make one.
"""

import io
import math
import os
import socket
import time
from typing import Final, NamedTuple

import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.query
import dns.rcode
import dns.rdatatype
import dns.resolver
import dns.rrset

from dthreading._system.config_files import family_of, is_numeric, rows_of
from dthreading._system.modules.lazy_import import looking_up

SERVICE: Final = "_dthreading._tcp"
"""The prefix of a group's SRV records."""

RESOLV_CONF: Final = "/etc/resolv.conf"

PORT: Final = 53

DEFAULT_NDOTS: Final = 1
"""A name with at least this many dots is tried as it is before the search list, as in the C library."""

LOCAL_SERVER: Final = "127.0.0.1"
"""The name server of a system that names none, as in the C library."""

ATTEMPTS: Final = 2
"""How often a name server may fail to answer before it is skipped: a packet may get lost."""

SYSTEM_TRY_S: Final = 2.0
"""The timeout for a name server of the system, which may have to ask others."""

CHOSEN_TRY_S: Final = 0.6
"""The timeout for a name server that the settings choose.

Those may be the replicas themselves, some of which may be down, so three timeouts must fit into `endpoints.LOOK_UP_S`.
"""


class ServiceRecord(NamedTuple):
    """Where one replica listens."""

    host: str
    """A fully qualified name, with its final dot."""
    port: int
    ttl_s: float
    """The record's TTL."""


class _SystemConfiguration(NamedTuple):
    servers: list[tuple[str, int]]
    """The address and port of each name server."""
    search: list[str]
    """The domains that are appended to a name which is not fully qualified."""
    ndots: int
    """See `DEFAULT_NDOTS`."""


class NameServers:
    """The name servers of one lookup. The system's are read again for each, since a laptop changes networks.

    Args:
        configured: the name servers of the client's settings, which replace the system's.

    """

    def __init__(self, configured: tuple[tuple[str, int], ...]) -> None:
        self._system = _system_configuration()
        self._servers = list(configured or self._system.servers) * ATTEMPTS
        """Each server once for each attempt that it has left. A failure removes one, except for an AAAA query."""
        self._aaaa_failures = 0
        """How many AAAA queries in a row have gone unanswered. Some name servers drop just those (RFC 4074)."""
        self._try_s = CHOSEN_TRY_S if configured else SYSTEM_TRY_S
        self.last_error = ""
        """The error of the last query to which no name server gave a definite answer."""

    def services(self, domain: str) -> list[ServiceRecord]:
        """Returns the replicas of that domain in the order to try, or an empty list if no SRV records are found."""
        for name in self._candidates(domain):
            if answer := self._ask(f"{SERVICE}.{name}", "SRV"):
                records = sorted(answer, key=lambda record: (record.priority, -record.weight))
                return [ServiceRecord(record.target.to_text(), record.port, answer.ttl) for record in records]
        return []

    def addresses(self, host: str) -> list[str]:
        """Returns all addresses of the host. They are asked for, since those in an SRV answer may be incomplete."""
        for name in self._candidates(host):
            ipv4 = self._ask(name, "A") or ()
            # Each failure takes a timeout, so all attempts are worth making only for a host that has no other address.
            # For any other host, each server gets one, and one more makes up for a lost packet.
            failures_max = len(set(self._servers)) + 1 if ipv4 else len(self._servers)
            ipv6 = self._ask(name, "AAAA", aaaa_failures_max=failures_max) or ()
            if ipv4 or ipv6:
                return [record.address for record in (*ipv4, *ipv6)]
        return []

    def _candidates(self, name: str) -> list[str]:
        """Returns the fully qualified candidates for `name`, in the system's order."""
        if name.endswith("."):
            return [name]
        searched = [f"{name}.{domain}." for domain in self._system.search]
        if name.count(".") >= self._system.ndots:
            return [f"{name}.", *searched]
        return [*searched, f"{name}."]

    def _ask(self, name: str, kind: str, aaaa_failures_max: float = math.inf) -> dns.rrset.RRset | None:
        """Returns the records from the first name server that gives a definite answer, or None if there are none.

        It also gives up once `aaaa_failures_max` AAAA queries in a row have gone unanswered.
        """
        try:
            query = dns.message.make_query(name, kind)
        except dns.exception.DNSException, UnicodeError:  # an invalid name, which getaddrinfo reports later
            return None
        failure = self.last_error  # earlier queries may have used up all attempts
        for host, port in list(self._servers):  # a copy, since a failure removes an entry
            if self._aaaa_failures >= aaaa_failures_max:
                break
            try:
                reply = self._exchange(query, host, port)
                if reply.rcode() not in {dns.rcode.NOERROR, dns.rcode.NXDOMAIN}:
                    why = dns.rcode.to_text(reply.rcode())
                elif _is_referral(reply):
                    why = "it only refers to other name servers"
                else:
                    assert isinstance(reply, dns.message.QueryMessage)  # a response has the opcode of its query
                    answer = reply.resolve_chaining().answer
                    if kind == "AAAA":
                        self._aaaa_failures = 0
                    return answer
            except (OSError, EOFError, dns.exception.DNSException) as error:
                self._servers.remove((host, port))
                if kind == "AAAA":
                    self._servers.append((host, port))  # it may still answer other queries
                    self._aaaa_failures += 1
                why = getattr(error, "strerror", None) or str(error)
            failure = f"asking the name server {host} for {name} failed: {why}"
        self.last_error = failure
        return None

    def _exchange(self, query: dns.message.Message, host: str, port: int) -> dns.message.Message:
        """Sends the query to one name server over UDP, and again over TCP if the reply is truncated.

        Datagrams that are no reply to this query are ignored.
        """
        with socket.socket(family_of(host) or socket.AF_INET, socket.SOCK_DGRAM) as udp:
            udp.setblocking(False)
            # Connected, so that a closed port fails at once. getaddrinfo parses a scope such as `%eth0`.
            with looking_up():
                *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_DGRAM)[0]
            udp.connect(address)
            udp.send(query.to_wire())
            try:
                reply: dns.message.Message = dns.query.receive_udp(
                    udp, expiration=time.time() + self._try_s, raise_on_truncation=True, ignore_errors=True, query=query
                )[0]
            except dns.message.Truncated:
                return dns.query.tcp(query, host, self._try_s, port)
        return reply


def _is_referral(reply: dns.message.Message) -> bool:
    """Whether the server only names others, which does not mean that there are no records (RFC 2308, section 2.2)."""
    if reply.rcode() != dns.rcode.NOERROR or reply.answer or reply.flags & dns.flags.AA:
        return False
    types = {records.rdtype for records in reply.authority}
    return dns.rdatatype.NS in types and dns.rdatatype.SOA not in types


def _system_configuration() -> _SystemConfiguration:
    """The system's name servers, search list and `ndots`: from the registry on Windows, else from resolv.conf."""
    try:
        # dnspython also accepts an open file in place of a file name.
        resolver = dns.resolver.Resolver(_resolv_conf())  # type: ignore[arg-type,unused-ignore]
    except dns.exception.DNSException, OSError, ValueError, NotImplementedError:
        return _SystemConfiguration([(LOCAL_SERVER, PORT)], search=[], ndots=DEFAULT_NDOTS)
    servers = [(str(server), PORT) for server in resolver.nameservers or [LOCAL_SERVER]]
    search = [domain.to_text().strip(".") for domain in resolver.search or [resolver.domain]]
    ndots = DEFAULT_NDOTS if resolver.ndots is None else resolver.ndots
    return _SystemConfiguration(servers, [domain for domain in search if domain], ndots)


def _resolv_conf() -> io.StringIO:
    """Returns the text of resolv.conf, adjusted so that dnspython understands it as the C library does.

    dnspython ignores the environment variables RES_OPTIONS and LOCALDOMAIN, and rejects a whole file for one bad line.
    """
    rows = [row for row in rows_of(RESOLV_CONF) if not _is_invalid_server(row)]
    if not any(keyword == "nameserver" for keyword, *_ in rows):
        rows.append(["nameserver", LOCAL_SERVER])
    rows.append(["options", *os.environ.get("RES_OPTIONS", "").split()])
    if "LOCALDOMAIN" in os.environ:
        domains = os.environ["LOCALDOMAIN"].split() or ["."]  # an empty value turns the search off
        rows.append(["search", *domains])
    lines = [" ".join(filter(_is_parsable, row)) for row in rows]
    return io.StringIO("\n".join(lines))


def _is_invalid_server(row: list[str]) -> bool:
    match row:
        case ["nameserver"]:
            return True
        case ["nameserver", address, *_]:
            return not is_numeric(address)
    return False


def _is_parsable(word: str) -> bool:
    """Returns whether dnspython can parse `word` as a name, which also holds for keywords, options and addresses."""
    try:
        dns.name.from_text(word)
    except dns.exception.DNSException, UnicodeError:
        return False
    return True
