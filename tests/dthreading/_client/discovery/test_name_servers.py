# SPDX-License-Identifier: Apache-2.0
"""DNS queries: the order of SRV records, the search list, and which name servers are asked."""

import os
import socket
import threading
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import dns.flags
import dns.message
import dns.name
import dns.query
import dns.rdatatype
import dns.resolver
import dns.rrset
import pytest

from dthreading._client.discovery import name_servers, resolve
from dthreading.errors import GroupUnreachable
from tests.dthreading._client.discovery.lookups import names
from tests.fake_name_server import Answering, name_server, records


@pytest.fixture
def quick_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes a malformed reply count as silence does, without the wait."""
    receive = dns.query.receive_udp
    monkeypatch.setattr(dns.query, "receive_udp", lambda udp, **more: receive(udp, **more | {"ignore_errors": False}))


def test_srv_records_are_ordered_by_priority_and_weight(serve: Callable[..., None]) -> None:
    serve(
        "_dthreading._tcp 30 SRV 10 0 7452 three",
        "_dthreading._tcp 30 SRV 0 1 7451 two",
        "_dthreading._tcp 30 SRV 0 9 7450 one",
        "one 60 A 192.0.2.1",
        "two 60 AAAA 2001:db8::2",
        "three 60 A 192.0.2.3",
        "three 60 A 192.0.2.4",
    )
    assert names()[:2] == ["192.0.2.1:7450", "[2001:db8::2]:7451"]
    assert set(names()[2:]) == {"192.0.2.3:7452", "192.0.2.4:7452"}
    first = resolve.endpoints("locks.example.org")[0]
    assert (first.host, first.ttl_s) == ("one.locks.example.org", 30)


def test_refused_dns_query_raises_unreachable(serve: Callable[..., None]) -> None:
    with pytest.raises(GroupUnreachable, match=r"for example\.com\. failed: REFUSED"):
        resolve.endpoints("example.com")


@pytest.mark.parametrize(
    ("name", "written", "environment"),
    [
        ("locks", "search example.com example.org", {}),
        ("locks.example", "search com org.\noptions timeout:1 ndots:5", {}),
        ("locks.example", "# caf\xe9\nnameserver nowhere\nsearch com\ndomain org\noptions ndots:x", {}),
        ("locks", "search example.com", {"LOCALDOMAIN": "example.org"}),
        ("locks.example.org.", "search example.com", {}),
    ],
)
def test_search_list_continues_after_failed_name(
    name: str,
    written: str,
    environment: dict[str, str],
    serve: Callable[..., None],
    etc: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The name server refuses all names but those of its zone."""
    (etc / "resolv.conf").write_text(written, encoding="latin-1")
    for variable, value in environment.items():
        monkeypatch.setenv(variable, value)
    serve("_dthreading._tcp 30 SRV 0 0 7451 one", "one 60 A 192.0.2.1")
    assert names(name) == ["192.0.2.1:7451"]
    serve("@ 60 A 192.0.2.2")
    assert (names(name), names(f"{name}:7")) == (["192.0.2.2:7450"], ["192.0.2.2:7"])


def test_search_list_respects_dots_and_skips_srv_targets(
    serve: Callable[..., None], etc: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (etc / "resolv.conf").write_text("search locks.example.org")
    serve(
        "_dthreading._tcp 30 SRV 0 0 1 one",
        "_dthreading._tcp.locks.example.org 30 SRV 0 0 2 one",
        "one 60 A 192.0.2.1",
        "one.locks.example.org 60 A 192.0.2.99",
    )
    assert names() == ["192.0.2.1:1"]
    monkeypatch.setenv("RES_OPTIONS", "ndots:5")
    assert names() == ["192.0.2.1:2"]
    assert [names(server) for server in resolve.each(["locks.example.org"])] == [["192.0.2.1:2"]]


@pytest.mark.usefixtures("quick_silence")
def test_system_name_servers_are_tried_in_order(etc: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If resolv.conf names no server, the one on this machine is used."""
    (etc / "hosts").write_text("192.0.2.8 locks.example.org\n")
    with name_server(records("locks.example.org", "_dthreading._tcp 30 SRV 0 0 7 192.0.2.1.")) as address:
        monkeypatch.setattr(name_servers, "PORT", int(address.rpartition(":")[2]))
        assert names() == ["192.0.2.1:7"]
        (etc / "resolv.conf").write_text("nameserver 127.0.0.1\n" * 2)
        assert names() == ["192.0.2.1:7"]
    with name_server(lambda _: b"no DNS at all") as address:
        monkeypatch.setattr(name_servers, "PORT", int(address.rpartition(":")[2]))
        assert names() == ["192.0.2.8:7450"]
        with pytest.raises(GroupUnreachable, match=r"no address for the server other:7450: .*name server 127\.0\.0\.1"):
            names("other")


def test_invalid_lines_of_resolv_conf_are_skipped(etc: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lines = b"# caf\xe9\nnameserver\nnameserver dns.example.org\nsearch a..b example.org # ours\nnameserver 127.0.0.1\n"
    (etc / "resolv.conf").write_bytes(lines)
    with name_server(records("locks.example.org", "_dthreading._tcp 30 SRV 0 0 7 192.0.2.1.")) as address:
        monkeypatch.setattr(name_servers, "PORT", int(address.rpartition(":")[2]))
        assert names("locks") == ["192.0.2.1:7"]


@pytest.mark.usefixtures("etc")
def test_name_servers_come_from_registry_on_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    def read_registry(resolver: dns.resolver.Resolver) -> None:
        resolver.nameservers, resolver.search = ["127.0.0.1"], [dns.name.from_text("example.org")]

    monkeypatch.setattr(dns.resolver, "sys", SimpleNamespace(platform="win32"))
    monkeypatch.setattr(dns.resolver.Resolver, "read_registry", read_registry)
    with name_server(records("locks.example.org", "_dthreading._tcp 30 SRV 0 0 7 192.0.2.1.")) as address:
        monkeypatch.setattr(name_servers, "PORT", int(address.rpartition(":")[2]))
        assert names("locks") == ["192.0.2.1:7"]


@pytest.mark.usefixtures("quick_silence")
def test_failed_name_server_is_skipped_for_later_queries(
    serve: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    serve(*(f"_dthreading._tcp 30 SRV 0 0 7 h{n}" for n in (1, 2, 3)), *(f"h{n} 60 A 192.0.2.{n}" for n in (1, 2, 3)))
    asked: list[bytes] = []
    with name_server(lambda packet: asked.append(packet) or b"?") as broken:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", f"{broken},{os.environ['DTHREADING_NAMESERVERS']}")
        assert len(names()) == 3
    assert len(asked) == 1


ONE_REPLICA = ("_dthreading._tcp 30 SRV 0 0 7 one", "one 60 A 192.0.2.1")


def without_records(*authority: tuple[str, str], flags: int = 0) -> Answering:
    """Answers each query with no error and no records, but with these types and values in the authority section."""

    def answer(packet: bytes) -> bytes:
        reply = dns.message.make_response(dns.message.from_wire(packet))
        reply.flags |= flags
        reply.authority += [dns.rrset.from_text("locks.example.org.", 30, "IN", *record) for record in authority]
        return reply.to_wire()

    return answer


NS = ("NS", "one.example.org.")


def test_next_name_server_is_asked_after_referral(serve: Callable[..., None], monkeypatch: pytest.MonkeyPatch) -> None:
    serve(*ONE_REPLICA)
    with name_server(without_records(NS)) as referring:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", f"{referring},{os.environ['DTHREADING_NAMESERVERS']}")
        assert names() == ["192.0.2.1:7"]
        monkeypatch.setenv("DTHREADING_NAMESERVERS", referring)
        with pytest.raises(GroupUnreachable, match="failed: it only refers to other name servers"):
            names()


@pytest.mark.parametrize(
    "answer",
    [without_records(), without_records(NS, ("SOA", ". . 1 1 1 1 1")), without_records(NS, flags=dns.flags.AA)],
    ids=["empty", "with SOA", "authoritative"],
)
def test_answer_that_there_are_no_records_is_final(
    answer: Answering, serve: Callable[..., None], monkeypatch: pytest.MonkeyPatch
) -> None:
    serve(*ONE_REPLICA)
    with name_server(answer) as first:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", f"{first},{os.environ['DTHREADING_NAMESERVERS']}")
        with pytest.raises(GroupUnreachable, match="the name has no SRV records"):
            names()


@pytest.mark.usefixtures("etc")
@pytest.mark.parametrize("stray", ["malformed", "other id", "other id, truncated"])
def test_stray_datagram_before_the_reply_is_ignored(stray: str) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(("127.0.0.1", 0))

        def answer_once() -> None:
            packet, asker = udp.recvfrom(512)
            other = dns.message.make_response(dns.message.from_wire(packet))
            other.id ^= 1
            if "truncated" in stray:
                other.flags |= dns.flags.TC
            udp.sendto(b"?" if stray == "malformed" else other.to_wire(), asker)
            udp.sendto(records("locks.example.org", *ONE_REPLICA)(packet), asker)

        server = threading.Thread(target=answer_once)
        server.start()
        found = name_servers.NameServers((udp.getsockname(),)).services("locks.example.org")
        server.join()
    assert found == [("one.locks.example.org.", 7, 30)]


@pytest.mark.usefixtures("etc")
def test_silent_name_server_is_given_up_and_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(name_servers, "CHOSEN_TRY_S", 0.01)
    with name_server(lambda _: None) as silent:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", silent)
        with pytest.raises(GroupUnreachable, match=r"name server 127\.0\.0\.1 .* timed out"):
            names()


THREE_SERVICES = [f"_dthreading._tcp 30 SRV {n} 0 7 h{n}" for n in (1, 2, 3)]
THREE_IPV4 = [f"h{n} 60 A 192.0.2.{n}" for n in (1, 2, 3)]
THREE_IPV6 = [f"h{n} 60 AAAA 2001:db8::{n}" for n in (1, 2, 3)]


def failing_aaaa(lines: list[str], failed: list[bytes], count: int = 100) -> Answering:
    """Fails the first `count` AAAA queries. Use it with `quick_silence`."""
    answer = records("locks.example.org", *THREE_SERVICES, *lines)

    def answer_or_fail(packet: bytes) -> bytes | None:
        if dns.message.from_wire(packet).question[0].rdtype == dns.rdatatype.AAAA and len(failed) < count:
            failed.append(packet)
            return b"?"
        return answer(packet)

    return answer_or_fail


@pytest.mark.usefixtures("etc", "quick_silence")
@pytest.mark.parametrize("server_count", [1, 3])
def test_name_servers_that_drop_aaaa_queries_find_all_replicas(
    server_count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    failed: list[bytes] = []
    with name_server(failing_aaaa(THREE_IPV4, failed)) as address:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", ",".join([address] * server_count))
        assert names() == ["192.0.2.1:7", "192.0.2.2:7", "192.0.2.3:7"]
    assert len(failed) == name_servers.ATTEMPTS


@pytest.mark.usefixtures("etc", "quick_silence")
def test_search_list_continues_if_aaaa_queries_are_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOCALDOMAIN", "a.locks.example.org b.locks.example.org locks.example.org")
    failed: list[bytes] = []
    with name_server(failing_aaaa(THREE_IPV4, failed)) as address:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", address)
        assert names("h1:7") == ["192.0.2.1:7"]
    assert len(failed) == name_servers.ATTEMPTS


@pytest.mark.usefixtures("etc", "quick_silence")
def test_one_lost_aaaa_query_loses_no_address(monkeypatch: pytest.MonkeyPatch) -> None:
    with name_server(failing_aaaa(THREE_IPV4 + THREE_IPV6, [], count=1)) as address:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", address)
        assert len(names()) == 6


@pytest.mark.usefixtures("etc", "quick_silence")
def test_hosts_without_ipv4_are_looked_up_at_every_name_server(monkeypatch: pytest.MonkeyPatch) -> None:
    failed: list[bytes] = []
    with name_server(failing_aaaa([], failed)) as broken, name_server(failing_aaaa(THREE_IPV6, [], count=0)) as good:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", f"{broken},{broken},{good}")
        assert names() == ["[2001:db8::1]:7", "[2001:db8::2]:7", "[2001:db8::3]:7"]
    assert len(failed) == 2


@pytest.mark.usefixtures("etc", "quick_silence")
def test_dead_name_server_and_one_lost_aaaa_query_lose_no_address(monkeypatch: pytest.MonkeyPatch) -> None:
    with name_server(lambda _: b"?") as dead, name_server(failing_aaaa(THREE_IPV4 + THREE_IPV6, [], count=1)) as good:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", f"{dead},{good}")
        assert len(names()) == 6


@pytest.mark.usefixtures("etc", "quick_silence")
def test_hosts_with_ipv4_are_looked_up_at_every_name_server(monkeypatch: pytest.MonkeyPatch) -> None:
    with (
        name_server(failing_aaaa(THREE_IPV4, [])) as first,
        name_server(failing_aaaa(THREE_IPV4, [])) as second,
        name_server(failing_aaaa(THREE_IPV4 + THREE_IPV6, [], count=0)) as good,
    ):
        monkeypatch.setenv("DTHREADING_NAMESERVERS", f"{first},{second},{good}")
        assert len(names()) == 6


@pytest.mark.usefixtures("etc", "quick_silence")
def test_lost_aaaa_queries_between_answers_lose_no_address(monkeypatch: pytest.MonkeyPatch) -> None:
    answer = records("locks.example.org", *THREE_SERVICES, *THREE_IPV4, *THREE_IPV6)
    asked = set()

    def fail_once_for_each_host(packet: bytes) -> bytes | None:
        (question,) = dns.message.from_wire(packet).question
        if question.rdtype == dns.rdatatype.AAAA and question.name not in asked:
            asked.add(question.name)
            return b"?"
        return answer(packet)

    with name_server(fail_once_for_each_host) as address:
        monkeypatch.setenv("DTHREADING_NAMESERVERS", address)
        assert len(names()) == 6
