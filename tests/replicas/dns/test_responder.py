# SPDX-License-Identifier: Apache-2.0
"""DNS responses to valid and invalid query packets, without sockets."""

import random
import struct
from typing import Any

import dns.edns
import dns.flags
import dns.message
import dns.name
import dns.rcode
import pytest
from dns.message import Message

from dthreading._system.config_files import is_numeric
from replicas.dns.name_server import CACHED_MAX, PLAIN_BYTES_MAX, UDP_BYTES_MAX, Responder
from replicas.dns.view import ReachableMember, View
from replicas.dns.zone import zone_of

DOMAIN = dns.name.from_text("locks.example.org")
SERVICE = "_dthreading._tcp.locks.example.org"

FOUR = View(
    "1f2e",
    7,
    (
        ReachableMember(1, "192.0.2.1", 7450),
        ReachableMember(3, "2001:db8::3", 7451),
        ReachableMember(5, "five.example.net", 7452),
        ReachableMember(6, "six", 7453),
    ),
    leads=False,
)
"""Members named by an IPv4 address, an IPv6 address, a fully qualified name, and a short name."""

KNOWN = {"five.example.net": ["198.51.100.5"], "six": ["198.51.100.6", "2001:db8::6"]}


def responder(view: View = FOUR) -> Responder:
    return Responder(DOMAIN, zone_of(DOMAIN, view, lambda host: [host] if is_numeric(host) else KNOWN.get(host, [])))


def ask(at: Responder, name: str, kind: str, *, udp: bool = True, **more: Any) -> Message:
    """Returns the response, after checking that the cached one is the same."""
    query = dns.message.make_query(name, kind, **more)
    first, second = (at.answer(query.to_wire(), udp=udp) for _ in range(2))
    assert first is not None
    assert first == second
    answer = dns.message.from_wire(first)
    assert query.is_response(answer)
    assert not answer.flags & dns.flags.RA
    return answer


def texts(answer: Message) -> set[str]:
    return {record.to_text() for records in answer.answer for record in records}


@pytest.mark.parametrize(
    ("name", "kind", "records"),
    [
        ("locks.example.org", "A", {"192.0.2.1", "198.51.100.5", "198.51.100.6"}),
        ("locks.example.org", "AAAA", {"2001:db8::3", "2001:db8::6"}),
        ("LOCKS.Example.org", "AAAA", {"2001:db8::3", "2001:db8::6"}),
        (
            SERVICE,
            "SRV",
            {
                "0 0 7450 replica-1.locks.example.org.",
                "0 0 7451 replica-3.locks.example.org.",
                "0 0 7452 five.example.net.",
                "0 0 7453 replica-6.locks.example.org.",
            },
        ),
        (
            "locks.example.org",
            "NS",
            {f"replica-{number}.locks.example.org." for number in (1, 3, 6)} | {"five.example.net."},
        ),
        (
            "locks.example.org",
            "SOA",
            {"replica-1.locks.example.org. hostmaster.locks.example.org. 7 3600 600 86400 30"},
        ),
        (
            "locks.example.org",
            "TXT",
            {
                '"group=1f2e epoch=7"',
                '"replica=1 address=192.0.2.1:7450"',
                '"replica=3 address=[2001:db8::3]:7451"',
                '"replica=5 address=five.example.net:7452"',
                '"replica=6 address=six:7453"',
            },
        ),
        ("replica-6.locks.example.org", "A", {"198.51.100.6"}),
    ],
)
def test_each_record_type_is_answered_authoritatively(name: str, kind: str, records: set[str]) -> None:
    answer = ask(responder(), name, kind)
    assert answer.rcode() == dns.rcode.NOERROR
    assert answer.flags & dns.flags.AA
    assert texts(answer) == records


def test_concoord_srv_name_returns_same_members() -> None:
    ours, theirs = (texts(ask(responder(), name, "SRV")) for name in (SERVICE, "_concoord._tcp.locks.example.org"))
    assert theirs == ours


def test_srv_answer_includes_addresses_of_in_zone_targets() -> None:
    """Otherwise a client would need three more queries."""
    answer = ask(responder(), SERVICE, "SRV")
    found = {(str(records.name).split(".")[0], record.to_text()) for records in answer.additional for record in records}
    one, three = ("replica-1", "192.0.2.1"), ("replica-3", "2001:db8::3")
    assert found == {one, three, ("replica-6", "198.51.100.6"), ("replica-6", "2001:db8::6")}


@pytest.mark.parametrize(
    ("name", "kind", "code"),
    [
        ("locks.example.org", "MX", dns.rcode.NOERROR),
        ("_tcp.locks.example.org", "A", dns.rcode.NOERROR),
        (SERVICE, "A", dns.rcode.NOERROR),
        ("replica-2.locks.example.org", "A", dns.rcode.NXDOMAIN),
        ("a.replica-1.locks.example.org", "A", dns.rcode.NXDOMAIN),
    ],
)
def test_negative_answer_is_authoritative_with_soa(name: str, kind: str, code: int) -> None:
    """The SOA says how long the answer may be cached. A name with other names below it does exist."""
    answer = ask(responder(), name, kind)
    assert answer.rcode() == code
    assert not answer.answer
    assert answer.flags & dns.flags.AA
    assert [records.rdtype.name for records in answer.authority] == ["SOA"]


@pytest.mark.parametrize(
    ("name", "kind", "more"),
    [
        ("example.org", "A", {}),
        ("notlocks.example.org", "A", {}),
        (".", "NS", {}),
        ("locks.example.org", "AXFR", {}),
        ("locks.example.org", "IXFR", {}),
        ("version.bind", "TXT", {"rdclass": "CH"}),
        ("locks.example.org", "TXT", {"rdclass": "CH"}),
    ],
)
def test_unsupported_or_out_of_zone_query_is_refused(name: str, kind: str, more: dict[str, Any]) -> None:
    answer = ask(responder(), name, kind, **more)
    assert answer.rcode() == dns.rcode.REFUSED
    assert not any((answer.answer, answer.authority, answer.additional))


def test_name_with_too_many_labels_is_refused() -> None:
    packet = dns.message.make_query(f"{'a.' * 100}locks.example.org", "A").to_wire()
    answer = responder().answer(packet, udp=True)
    assert answer is not None
    assert dns.message.from_wire(answer).rcode() == dns.rcode.REFUSED


def test_replica_without_zone_answers_servfail() -> None:
    """A learner knows only former members, and resolvers would cache an empty answer."""
    assert ask(Responder(DOMAIN, None), SERVICE, "SRV").rcode() == dns.rcode.SERVFAIL
    assert ask(Responder(DOMAIN, None), "example.com", "SRV").rcode() == dns.rcode.REFUSED


def test_any_query_returns_one_record_set() -> None:
    """A small query with a forged source address must not cause a large response."""
    assert len(ask(responder(), "locks.example.org", "ANY").answer) == 1


def test_large_answer_is_truncated_over_udp_and_whole_over_tcp() -> None:
    members = tuple(
        ReachableMember(number, f"{'long' * 15}.{'name' * 15}.{number}.example.net", 7450) for number in range(1, 12)
    )
    large = responder(View("1f2e", 1, members, leads=False))
    for most, more in ((PLAIN_BYTES_MAX, {}), (1000, {"payload": 1000}), (UDP_BYTES_MAX, {"payload": 4096})):
        answer = ask(large, SERVICE, "SRV", **more)
        assert answer.flags & dns.flags.TC
        assert len(answer.to_wire()) <= most
        whole = ask(large, SERVICE, "SRV", udp=False, **more)
        assert not whole.flags & dns.flags.TC
        assert len(whole.answer[0]) == len(members)


def test_do_bit_is_copied_to_response() -> None:
    at = responder()
    for is_set in (True, False, True):
        answer = ask(at, "locks.example.org", "A", use_edns=0, want_dnssec=is_set)
        assert bool(answer.ednsflags & dns.flags.DO) == is_set


def test_padding_of_one_query_is_in_no_response() -> None:
    at = responder()
    for options in ([dns.edns.GenericOption(dns.edns.PADDING, b"")], []):
        assert not ask(at, "locks.example.org", "A", use_edns=0, options=options).options


def test_srv_target_is_not_compressed() -> None:
    packet = responder().answer(dns.message.make_query(SERVICE, "SRV").to_wire(), udp=True)
    assert packet is not None
    assert struct.pack("!H", 7450) + dns.name.from_text("replica-1", DOMAIN).to_wire() in packet


def test_unsupported_edns_version_gets_badvers() -> None:
    answer = ask(responder(), "locks.example.org", "A", use_edns=1)
    assert (answer.rcode(), answer.edns) == (dns.rcode.BADVERS, 0)


def header(packet: bytes, **fields: int) -> bytes:
    """The packet with these fields of its header replaced."""
    names = ("id", "flags", "questions", "answers", "authorities", "more")
    values = dict(zip(names, struct.unpack_from("!6H", packet), strict=True))
    return struct.pack("!6H", *{**values, **fields}.values()) + packet[12:]


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"questions": 0}, dns.rcode.FORMERR),
        ({"questions": 800}, dns.rcode.FORMERR),
        ({"answers": 1}, dns.rcode.FORMERR),
        ({"authorities": 65535}, dns.rcode.FORMERR),
        ({"more": 1}, dns.rcode.FORMERR),
        ({"more": 800}, dns.rcode.FORMERR),
        ({"flags": 2 << 11}, dns.rcode.NOTIMP),
        ({"flags": 0x8000}, None),
    ],
)
def test_invalid_header_is_dropped_or_gets_error_code(fields: dict[str, int], code: int | None) -> None:
    """A response gets no response, or two servers could answer each other for ever."""
    query, at = dns.message.make_query("locks.example.org", "A").to_wire(), responder()
    assert at.answer(query, udp=True), "which is remembered"
    answer = at.answer(header(query, **fields), udp=True)
    if code is None:
        assert answer is None
    else:
        assert answer is not None
        assert dns.message.from_wire(answer).rcode() == code
        assert answer[:2] == query[:2]


@pytest.mark.parametrize("edns", [{}, {"use_edns": 0}, {"want_dnssec": True}])
@pytest.mark.parametrize(
    ("name", "fields", "code"),
    [
        ("locks.example.org", {"answers": 1}, dns.rcode.FORMERR),
        ("locks.example.org", {"flags": 2 << 11}, dns.rcode.NOTIMP),
        ("a." * 20 + "locks.example.org", {}, dns.rcode.REFUSED),
    ],
)
def test_error_has_opt_record_if_query_has_one(name: str, fields: dict[str, int], code: int, edns: Any) -> None:
    query = dns.message.make_query(name, "A", **edns)
    answer = dns.message.from_wire(responder().answer(header(query.to_wire(), **fields), udp=True))
    assert (answer.rcode(), answer.edns, answer.ednsflags) == (code, query.edns, query.ednsflags)


def test_error_for_malformed_edns_option_has_opt_record() -> None:
    query = dns.message.make_query("locks.example.org", "A", options=[dns.edns.GenericOption(8, b"x")])
    answer = dns.message.from_wire(responder().answer(query.to_wire(), udp=True))
    assert (answer.rcode(), answer.edns, answer.options) == (dns.rcode.FORMERR, 0, ())


def packets(chance: random.Random, count: int) -> Any:
    """Some random bytes, and mostly corrupted queries."""
    names = ["locks.example.org", SERVICE, "x.locks.example.org", "example.com", "a." * 100 + "example.org", "."]
    kinds = ["A", "SRV", "TXT", "SOA", "ANY", "AXFR", "OPT", "TYPE65280"]
    edns: list[dict[str, Any]] = [{}, *({"payload": size} for size in (0, 512, 65535))]
    queries = [
        dns.message.make_query(name, kind, **more).to_wire() for name in names for kind in kinds for more in edns
    ]
    for _ in range(count):
        if chance.random() < 0.2:
            yield chance.randbytes(chance.randrange(80))
            continue
        packet = bytearray(chance.choice(queries))
        for _ in range(chance.randrange(4)):
            packet[chance.randrange(len(packet))] = chance.randrange(256)
        if chance.random() < 0.2:
            del packet[chance.randrange(len(packet)) :]
        elif chance.random() < 0.2:
            packet += chance.randbytes(chance.randrange(600))
        yield bytes(packet)


@pytest.mark.parametrize("count", [3_000, pytest.param(60_000, marks=pytest.mark.deep)])
def test_fuzzed_packets_do_not_break_responder(count: int) -> None:
    """No response exceeds the allowed size, and the next valid query is still answered."""
    at = responder()
    answered = 0
    for number, packet in enumerate(packets(random.Random(count), count)):
        answer = at.answer(packet, udp=True)
        if answer is not None:
            answered += 1
            assert len(answer) <= UDP_BYTES_MAX
            assert answer[:2] == packet[:2]
            assert answer[2] & 0x80
            if number % 20 == 0:
                dns.message.from_wire(answer)
        assert len(at._cache) <= CACHED_MAX
    assert answered > count // 2
    assert texts(ask(at, "locks.example.org", "AAAA")) == {"2001:db8::3", "2001:db8::6"}


def test_cached_answer_keeps_query_id_and_letter_case(monkeypatch: pytest.MonkeyPatch) -> None:
    """Responses are cached because parsing and encoding take twenty times as long as the lookup."""
    at = responder()
    ask(at, "locks.example.org", "A", use_edns=0)
    monkeypatch.setattr(dns.message, "from_wire", None)
    query = dns.message.make_query("lOcKs.eXaMpLe.oRg", "A", use_edns=0, id=4711).to_wire()
    answer = at.answer(query, udp=True)
    assert answer is not None
    monkeypatch.undo()
    parsed = dns.message.from_wire(answer)
    assert (parsed.id, str(parsed.question[0].name)) == (4711, "lOcKs.eXaMpLe.oRg.")
