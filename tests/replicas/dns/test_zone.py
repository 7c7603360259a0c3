# SPDX-License-Identifier: Apache-2.0
"""The DNS records for a view of the group."""

from collections.abc import Container

import dns.name
import pytest
from dns.rdatatype import RdataType

from replicas.dns.view import ReachableMember, View
from replicas.dns.zone import TEXT_BYTES_MAX, Zone, zone_of

DOMAIN = dns.name.from_text("locks.example.org")


def zone(*hosts: str, private: Container[str] = ()) -> Zone:
    """Each host but "unknown" resolves to the same two addresses."""
    nodes = tuple(ReachableMember(number, host, 7450) for number, host in enumerate(hosts, 1))
    addresses = ["192.0.2.1", "2001:db8::1"]
    return zone_of(DOMAIN, View("1f", 7, nodes, leads=False), lambda host: addresses * (host != "unknown"), private)


def records(of: Zone, name: str, kind: RdataType) -> list[str]:
    return [record.to_text() for record in of.names.get(dns.name.from_text(name, DOMAIN), {}).get(kind, ())]


@pytest.mark.parametrize("host", ["192.0.2.1", "2001:db8::1", "one", "one.", "one..invalid", "one.internal"])
def test_member_without_public_name_gets_name_in_zone(host: str) -> None:
    made = zone(host, private={"one.internal"})
    assert records(made, "_dthreading._tcp", RdataType.SRV) == ["0 0 7450 replica-1.locks.example.org."]
    assert records(made, "replica-1", RdataType.A) == ["192.0.2.1"]
    assert records(made, "replica-1", RdataType.AAAA) == ["2001:db8::1"]


def test_member_with_full_name_keeps_it_and_gets_no_records_of_its_own() -> None:
    made = zone("one.example.net")
    assert records(made, "@", RdataType.NS) == ["one.example.net."]
    assert {str(name.relativize(DOMAIN)) for name in made.names} == {"@", "_tcp", "_dthreading._tcp", "_concoord._tcp"}


def test_address_shared_by_members_is_listed_once() -> None:
    assert records(zone("one", "two"), "@", RdataType.A) == ["192.0.2.1"]


def test_unresolved_member_is_listed_without_address() -> None:
    made = zone("unknown")
    assert records(made, "@", RdataType.NS) == ["replica-1.locks.example.org."]
    assert records(made, "@", RdataType.A) == records(made, "replica-1", RdataType.A) == []


def test_zone_without_members_has_only_soa_and_txt() -> None:
    made = zone()
    assert made.names[DOMAIN].keys() == {RdataType.SOA, RdataType.TXT}
    assert made.names[DOMAIN][RdataType.SOA][0].serial == 7
    assert records(made, "@", RdataType.TXT) == ['"group=1f epoch=7"']


def test_long_text_is_split_into_strings() -> None:
    _, member = zone("h" * 253).names[DOMAIN][RdataType.TXT]
    assert b"".join(member.strings).decode() == f"replica=1 address={'h' * 253}:7450"
    assert max(map(len, member.strings)) == TEXT_BYTES_MAX
