# SPDX-License-Identifier: Apache-2.0
"""The DNS records for a view of the group. No I/O.

    locks.example.org.                    SOA, NS, A, AAAA, TXT
    _dthreading._tcp.locks.example.org.   SRV: where each member listens
    _concoord._tcp.locks.example.org.     SRV: the same, where ConCoord's users look for it
    replica-3.locks.example.org.          A, AAAA: member 3, if it has no full name of its own

A member that the group knows by a full name (`one.example.org`) is called by that: its certificate names it, and the
zone of that name says where it is. Any other (an address, or `one`, which only its neighbours know) gets a name here.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Container, Iterable, Sequence
from typing import Final, NamedTuple, TypeAlias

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

from dthreading._system.text import is_numeric
from replicas.dns.view import View

__all__ = ["TTL_S", "Zone", "zone_of"]

TTL_S: Final = 30
"""How long an answer may be cached, and so how long a new program may be sent to former members."""

SERVICES: Final = ("_dthreading", "_concoord")

TEXT_BYTES_MAX: Final = 255
"""Of one string in a TXT record."""

_Records: TypeAlias = dict[RdataType, RRset]


class Zone(NamedTuple):
    """All records of one domain."""

    domain: Name
    names: dict[Name, _Records]
    """By name, and by type. A name may have no records, only others below it."""


def zone_of(
    domain: Name, view: View, addresses: Callable[[str], Sequence[str]], private: Container[str] = frozenset()
) -> Zone:
    """The zone for that view.

    Args:
        domain: its name.
        view: the members.
        addresses: the numeric ones of a host, as far as they are known; none is as good as any.
        private: hosts whose names look fully qualified, but resolve only locally.

    """
    names: dict[Name, _Records] = {domain: {}}

    def add(name: Name, kind: RdataType, texts: Iterable[str]) -> None:
        distinct = list(dict.fromkeys(texts))
        if distinct:
            names.setdefault(name, {})[kind] = dns.rrset.from_text_list(name, TTL_S, "IN", kind, distinct)

    def add_addresses(name: Name, hosts: Iterable[str]) -> None:
        found = [ipaddress.ip_address(address) for host in hosts for address in addresses(host)]
        add(name, RdataType.A, (str(address) for address in found if address.version == 4))
        add(name, RdataType.AAAA, (str(address) for address in found if address.version == 6))

    targets = {}
    for node in view.nodes:
        full = _full_name(node.host) if node.host not in private else None
        targets[node] = full or dns.name.Name([f"replica-{node.id}".encode(), *domain.labels])
        if targets[node].is_subdomain(domain):
            add_addresses(targets[node], [node.host])
    add_addresses(domain, [node.host for node in view.nodes])
    add(domain, RdataType.NS, map(str, targets.values()))
    first = next(iter(targets.values()), domain)
    add(domain, RdataType.SOA, [f"{first} {_below(domain, 'hostmaster')} {view.epoch} 3600 600 86400 {TTL_S}"])
    names[domain][RdataType.TXT] = _texts(domain, view)
    names[_below(domain, "_tcp")] = {}
    places = [f"0 0 {node.port} {target}" for node, target in targets.items()]
    for service in SERVICES:
        add(_below(domain, service, "_tcp"), RdataType.SRV, places)
    return Zone(domain, names)


def _below(domain: Name, *labels: str) -> Name:
    return dns.name.Name([*(label.encode() for label in labels), *domain.labels])


def _full_name(host: str) -> Name | None:
    """The host's fully qualified name; None for an address, or a name without a domain."""
    if is_numeric(host) or "." not in host.strip("."):
        return None
    try:
        return dns.name.from_text(host)
    except (dns.exception.DNSException, UnicodeError):
        return None


def _texts(domain: Name, view: View) -> RRset:
    """The TXT records: which group owns the domain, and each member's id and address."""
    texts = [f"group={view.group} epoch={view.epoch}", *(f"replica={node.id} address={node}" for node in view.nodes)]
    records = []
    for text in map(str.encode, texts):
        parts = [text[at : at + TEXT_BYTES_MAX] for at in range(0, len(text), TEXT_BYTES_MAX)]
        records.append(dns.rdtypes.ANY.TXT.TXT(dns.rdataclass.IN, dns.rdatatype.TXT, parts))
    return dns.rrset.from_rdata_list(domain, TTL_S, records)
