# SPDX-License-Identifier: Apache-2.0
"""Builds the DNS records for a view of the group, without I/O. For the domain `locks.example.org` they are:

    locks.example.org.                    SOA, NS, A, AAAA, TXT
    _dthreading._tcp.locks.example.org.   SRV: where each member listens
    _concoord._tcp.locks.example.org.     SRV: the same, where ConCoord's users look for it
    replica-3.locks.example.org.          A, AAAA: member 3, if it has no full name of its own

If a member has a fully qualified host name (`one.example.org`), the SRV and NS records point to that name, since its
certificate has it and another zone resolves it. A member with a numeric address or a local name (`one`) gets a name
`replica-N` in this zone.
"""

import ipaddress
from collections.abc import Callable, Container, Iterable, Sequence
from typing import Final, NamedTuple

import dns.exception
import dns.name
import dns.rdata
import dns.rdataclass
import dns.rdatatype
import dns.rdtypes.ANY.TXT
import dns.rrset
from dns.name import Name
from dns.rdatatype import RdataType
from dns.rrset import RRset

from dthreading._system.config_files import is_numeric
from replicas.dns.view import ReachableMember, View

TTL_S: Final = 30
"""How long an answer may be cached, and so how long a new program may be sent to former members."""

SOA_TIMERS: Final = "3600 600 86400"
"""Refresh, retry and expiry, in seconds. They matter only to secondary servers, and no zone is transferred."""

SERVICES: Final = ("_dthreading", "_concoord")

TEXT_BYTES_MAX: Final = 255
"""The longest string in a TXT record. A longer text is split into several."""

type _Records = dict[RdataType, RRset]


class Zone(NamedTuple):
    """All records of one domain."""

    domain: Name
    names: dict[Name, _Records]
    """The records by name and type. A name that exists only as the parent of others has no records."""


def zone_of(
    domain: Name, view: View, addresses: Callable[[str], Sequence[str]], private: Container[str] = frozenset()
) -> Zone:
    """Returns the zone with the records for that view.

    Args:
        domain: the zone's name.
        view: the members.
        addresses: returns a host's numeric addresses. A host without any gets no A or AAAA record.
        private: hosts whose names look fully qualified, but resolve only locally.

    """
    zone = Zone(domain, {domain: {}})
    targets = {node: _target_name(node, domain, private) for node in view.nodes}
    for node, target in targets.items():
        if target.is_subdomain(domain):
            _add_addresses(zone, target, addresses(node.host))
    _add_addresses(zone, domain, [address for node in view.nodes for address in addresses(node.host)])
    _add_authority(zone, list(targets.values()), serial=view.epoch)
    zone.names[domain][RdataType.TXT] = _texts(domain, view)
    _add_services(zone, targets)
    return zone


def _add(zone: Zone, name: Name, kind: RdataType, values: Iterable[str]) -> None:
    """Sets the records of that name and type, unless there are no `values`. They have the syntax of a zone file."""
    distinct = list(dict.fromkeys(values))
    if distinct:
        zone.names.setdefault(name, {})[kind] = dns.rrset.from_text_list(name, TTL_S, "IN", kind, distinct)


def _add_addresses(zone: Zone, name: Name, addresses: Iterable[str]) -> None:
    parsed = [ipaddress.ip_address(address) for address in addresses]
    _add(zone, name, RdataType.A, (str(address) for address in parsed if address.version == 4))
    _add(zone, name, RdataType.AAAA, (str(address) for address in parsed if address.version == 6))


def _add_authority(zone: Zone, name_servers: list[Name], serial: int) -> None:
    """Adds the NS and SOA records."""
    _add(zone, zone.domain, RdataType.NS, map(str, name_servers))
    primary = name_servers[0] if name_servers else zone.domain
    mailbox = _subdomain(zone.domain, "hostmaster")
    _add(zone, zone.domain, RdataType.SOA, [f"{primary} {mailbox} {serial} {SOA_TIMERS} {TTL_S}"])


def _add_services(zone: Zone, targets: dict[ReachableMember, Name]) -> None:
    """Adds the SRV records."""
    zone.names[_subdomain(zone.domain, "_tcp")] = {}  # NXDOMAIN for this name would deny the names below it too
    endpoints = [f"0 0 {node.port} {target}" for node, target in targets.items()]  # equal priorities and weights
    for service in SERVICES:
        _add(zone, _subdomain(zone.domain, service, "_tcp"), RdataType.SRV, endpoints)


def _target_name(node: ReachableMember, domain: Name, private: Container[str]) -> Name:
    """The name by which SRV and NS records refer to the member."""
    if node.host not in private and (full_name := _full_name(node.host)) is not None:
        return full_name
    return _subdomain(domain, f"replica-{node.id}")


def _subdomain(domain: Name, *labels: str) -> Name:
    return dns.name.Name([*(label.encode() for label in labels), *domain.labels])


def _full_name(host: str) -> Name | None:
    """The host's fully qualified name; None for an address, or a name without a domain."""
    if is_numeric(host) or "." not in host.strip("."):
        return None
    try:
        return dns.name.from_text(host)
    except dns.exception.DNSException, UnicodeError:
        return None


def _texts(domain: Name, view: View) -> RRset:
    """The TXT records: which group owns the domain, and each member's id and address."""
    texts = [f"group={view.group} epoch={view.epoch}", *(f"replica={node.id} address={node}" for node in view.nodes)]
    records = []
    for text in map(str.encode, texts):
        parts = [text[start : start + TEXT_BYTES_MAX] for start in range(0, len(text), TEXT_BYTES_MAX)]
        records.append(dns.rdtypes.ANY.TXT.TXT(dns.rdataclass.IN, dns.rdatatype.TXT, parts))
    return dns.rrset.from_rdata_list(domain, TTL_S, records)
