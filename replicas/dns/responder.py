# SPDX-License-Identifier: Apache-2.0
"""Answers a DNS query, from packet to packet, without a socket or a clock. dnspython reads and writes the packets.

An unauthenticated peer may send anything. So the header's counts are checked before parsing (a packet that claims 800
questions takes milliseconds), responses are never answered (two servers might talk for ever), and answers are cached.
"""

from __future__ import annotations

import struct
from typing import Final

import dns.flags
import dns.message
import dns.opcode
import dns.rcode
import dns.rdataclass
from dns.message import Message
from dns.name import Name
from dns.rdatatype import RdataType

from replicas.dns.zone import Zone

__all__ = ["TCP_BYTES_MAX", "UDP_BYTES_MAX", "Responder"]

UDP_BYTES_MAX: Final = 1232
"""The largest answer by UDP, even if the client accepts more: it fits one packet on any path. More goes by TCP."""

PLAIN_BYTES_MAX: Final = 512
"""The same for a client without EDNS."""

TCP_BYTES_MAX: Final = 65535

CACHED_MAX: Final = 4096
"""How many answers are cached, half a kilobyte each. A full cache is cleared."""

DEPTH_MAX: Final = 8
"""The most labels below the domain in a name that is parsed. Ours have two at most, and a name of a hundred labels
takes dnspython as long as a dozen others.
"""

HEADER: Final = struct.Struct("!HHHHHH")

QUESTION_TAIL: Final = 4
"""Type and class, behind the name of a question."""

OPTIONS_HEAD: Final = 9
"""The fixed part of the EDNS record: payload size, version and flags. The options after it change nothing here, and one
of them differs in each query.
"""


class Responder:
    """Answers for one zone.

    Args:
        domain: its name.
        zone: its records; None while this replica does not know the group.

    """

    def __init__(self, domain: Name, zone: Zone | None) -> None:
        self._domain = domain
        self._zone = zone
        self._cache: dict[tuple[int, int, bool, bytes, bytes, bytes], bytes] = {}

    def answer(self, packet: bytes, *, udp: bool) -> bytes | None:
        """The response packet; None if the packet is to be ignored."""
        if len(packet) < HEADER.size:
            return None
        number, flags, questions, answers, authorities, more = HEADER.unpack_from(packet)
        if flags & dns.flags.QR:
            return None
        opcode = dns.opcode.from_flags(flags)
        if opcode != dns.opcode.QUERY:
            return _error_response(number, flags, dns.rcode.NOTIMP)
        if (questions, answers, authorities) != (1, 0, 0) or more > 1:
            return _error_response(number, flags, dns.rcode.FORMERR)
        name_end, depth = _end_of_name(packet)
        if depth > len(self._domain.labels) + DEPTH_MAX:
            return _error_response(number, flags, dns.rcode.REFUSED)
        tail = name_end + QUESTION_TAIL
        name = packet[HEADER.size : name_end]
        # Names match without case, but the answer has to echo the client's spelling.
        key = (flags, more, udp, name.lower(), packet[name_end:tail], packet[tail : tail + OPTIONS_HEAD])
        known = self._cache.get(key)
        if known is None:
            try:
                query = dns.message.from_wire(packet)
            except Exception:  # noqa: BLE001 - whatever a parser raises, the packet is malformed
                return _error_response(number, flags, dns.rcode.FORMERR)
            known = self._response(query, udp=udp)
            if len(self._cache) >= CACHED_MAX:
                self._cache.clear()
            self._cache[key] = known
        return packet[:2] + known[2 : HEADER.size] + name + known[name_end:]

    def _response(self, query: Message, *, udp: bool) -> bytes:
        response = dns.message.make_response(query, our_payload=UDP_BYTES_MAX)
        if query.edns > 0:
            response.set_rcode(dns.rcode.BADVERS)
        else:
            self._fill(response)
        most = TCP_BYTES_MAX
        if udp:
            most = min(max(query.payload, PLAIN_BYTES_MAX), UDP_BYTES_MAX) if query.edns >= 0 else PLAIN_BYTES_MAX
        return response.to_wire(max_size=most, prefer_truncation=True)

    def _fill(self, response: Message) -> None:
        (question,) = response.question
        name, kind = question.name, question.rdtype
        within = question.rdclass == dns.rdataclass.IN and name.is_subdomain(self._domain)
        if not within or kind in {RdataType.AXFR, RdataType.IXFR}:
            response.set_rcode(dns.rcode.REFUSED)
            return
        if self._zone is None:
            response.set_rcode(dns.rcode.SERVFAIL)
            return
        response.flags |= dns.flags.AA
        names = self._zone.names
        records = names.get(name)
        if records is None:
            response.set_rcode(dns.rcode.NXDOMAIN)
        elif kind == RdataType.ANY and records:
            response.answer.append(next(iter(records.values())))  # one kind is enough: all would be an amplifier
        elif kind in records:
            response.answer.append(records[kind])
        if not response.answer:
            response.authority.append(names[self._domain][RdataType.SOA])
            return
        targets = [getattr(record, "target", None) for record in response.answer[0]]
        for target in dict.fromkeys(targets):
            known = names.get(target, {}) if target not in {None, name} else {}
            response.additional += [known[kind] for kind in (RdataType.A, RdataType.AAAA) if kind in known]


def _end_of_name(packet: bytes) -> tuple[int, int]:
    """Where the question's name ends, and how many labels it has. Meaningless for a malformed packet."""
    at, labels = HEADER.size, 0
    while at < len(packet) and packet[at]:
        at += packet[at] + 1
        labels += 1
    return at + 1, labels


def _error_response(number: int, flags: int, code: dns.rcode.Rcode) -> bytes:
    """An error response without a question section, for a query that was not parsed."""
    kept = flags & (dns.flags.RD | 0x7800)
    return HEADER.pack(number, dns.flags.QR | kept | code, 0, 0, 0, 0)
