# SPDX-License-Identifier: Apache-2.0
"""Resolving members' host names on the replica's machine, including failed and machine-local results."""

import asyncio
import errno
import socket
from typing import Any

import dns.name
import pytest
from dns.rdatatype import RdataType

from replicas.dns import dns_main
from replicas.dns.dns_main import HostResolver
from replicas.dns.view import ReachableMember, View
from replicas.dns.zone import zone_of

ONE, TWO = ReachableMember(1, "one", 7450), ReachableMember(2, "two", 7450)

Found = dict[str, list[str] | OSError]


@pytest.fixture
def system(monkeypatch: pytest.MonkeyPatch) -> Found:
    """Replaces the system's resolver for the rest of the test."""
    found: Found = {}

    def look_up(host: str, port: int | None, *_: Any, **__: Any) -> Any:
        known = found.get(host, socket.gaierror(socket.EAI_NONAME, "no such name"))
        if isinstance(known, OSError):
            raise known
        return [(socket.AF_INET6 if ":" in one else socket.AF_INET, 1, 6, "", (one, port)) for one in known]

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    return found


def looked_up(at: HostResolver, *nodes: ReachableMember) -> list[tuple[str, ...]]:
    """Looks the hosts up, and returns their addresses."""
    asyncio.run(at.look_up(nodes))
    return [tuple(at.addresses(node.host)) for node in nodes]


def test_failed_lookup_keeps_previous_addresses(system: Found) -> None:
    at = HostResolver()
    assert at.addresses("one") == ()
    system.update(one=["192.0.2.1", "2001:db8::1"], two=["192.0.2.2"])
    assert looked_up(at, ONE, TWO) == [("192.0.2.1", "2001:db8::1"), ("192.0.2.2",)]
    system.update(one=socket.gaierror(socket.EAI_AGAIN, "later"), two=["192.0.2.7"])
    assert looked_up(at, ONE, TWO) == [("192.0.2.1", "2001:db8::1"), ("192.0.2.7",)]


def test_loopback_address_is_replaced_by_source_address(system: Found, monkeypatch: pytest.MonkeyPatch) -> None:
    """Debian resolves a machine's own name to 127.0.1.1. Others reach it at its source address towards them."""
    system.update(one=["127.0.1.1"], two=["192.0.2.2"])
    monkeypatch.setattr(dns_main, "_source_address", lambda others: ("192.0.2.1",) if others == ["192.0.2.2"] else ())
    assert looked_up(HostResolver(), ONE, TWO) == [("192.0.2.1",), ("192.0.2.2",)]
    assert looked_up(HostResolver(), ONE) == [()]


def test_search_domain_name_is_replaced_by_in_zone_name(system: Found) -> None:
    """A name such as `locks-0.locks.default.svc` resolves only with the cluster's search domain."""
    full, short = ReachableMember(1, "one.example.org", 7450), ReachableMember(2, "locks-0.locks.default.svc", 7450)
    at, domain = HostResolver(), dns.name.from_text("locks.example.org")
    system.update({"one.example.org": ["192.0.2.1"], "one.example.org.": ["192.0.2.1"], short.host: ["192.0.2.2"]})

    def targets() -> set[str]:
        looked_up(at, full, short)
        zone = zone_of(domain, View("1f2e", 1, (full, short), leads=False), at.addresses, at.private)
        return {str(record.target) for record in zone.names[domain][RdataType.NS]}

    assert targets() == {"one.example.org.", "replica-2.locks.example.org."}
    system["one.example.org."] = socket.gaierror(socket.EAI_AGAIN, "later")
    assert targets() == {"one.example.org.", "replica-2.locks.example.org."}, "it is not known to be otherwise"


def test_source_address_is_local_address_towards_peer() -> None:
    assert dns_main._source_address(["127.0.0.9"]) == ("127.0.0.1",)


def test_hung_lookup_does_not_block_others(system: Found, monkeypatch: pytest.MonkeyPatch) -> None:
    system.update(two=["192.0.2.2"])

    async def look_up(self: Any, host: str, port: int, **_: Any) -> Any:
        if host == "one":
            await asyncio.Event().wait()
        return socket.getaddrinfo(host, port)

    monkeypatch.setattr(asyncio.BaseEventLoop, "getaddrinfo", look_up)
    monkeypatch.setattr(dns_main, "LOOK_UP_S", 0.01)
    assert looked_up(HostResolver(), ONE, TWO) == [(), ("192.0.2.2",)]


def test_source_address_skips_family_that_kernel_lacks(monkeypatch: pytest.MonkeyPatch) -> None:
    real_socket = socket.socket

    def without_ipv6(family: int, kind: int) -> socket.socket:
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        return real_socket(family, kind)

    monkeypatch.setattr(socket, "socket", without_ipv6)
    assert dns_main._source_address(["::1", "127.0.0.1"]) == ("127.0.0.1",)
