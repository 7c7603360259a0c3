# SPDX-License-Identifier: Apache-2.0
"""Answers DNS queries for the group's names, over UDP and TCP.

`Responder` turns a query's packet into its answer's packet, without a socket or a clock. dnspython reads and writes the
packets. `NameServer` has the sockets.

Anybody may send anything to a name server. So the counts in a packet's header are checked before it is parsed, since a
packet that claims 800 questions takes milliseconds. A response is never answered, or two servers might talk for ever.
Answers are cached, so that a repeated query is not parsed again.
"""

import asyncio
import contextlib
import re
import socket
import struct
from collections.abc import Hashable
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

# --- making the answers

UDP_BYTES_MAX: Final = 1232
"""The largest answer by UDP, even if the client accepts more: it fits one packet on any path. More goes by TCP."""

PLAIN_BYTES_MAX: Final = 512
"""The largest answer by UDP for a client without EDNS."""

TCP_BYTES_MAX: Final = 65535

CACHED_MAX: Final = 4096
"""How many answers are cached, half a kilobyte each. A full cache is cleared."""

DEPTH_MAX: Final = 8
"""The most labels below the domain in a name that is parsed. Ours have two at most, and a name of a hundred labels
takes dnspython as long as a dozen others.
"""

HEADER: Final = struct.Struct("!HHHHHH")
"""The id, the flags, and the numbers of questions, answers, authority records and additional records."""

ID_BYTES: Final = 2
OPCODE_MASK: Final = 0x7800

QUESTION_TAIL_BYTES: Final = 4
"""The size of the type and class that follow a question's name."""

EDNS_HEAD_BYTES: Final = 9
"""The size of the EDNS record's fixed part, which has the payload size, version and flags.

The options that follow are not part of the cache key: they do not affect the answer, and a cookie varies.
"""

_OPT_START: Final = re.compile(rb"\x00\x00\x29....(..)..", re.DOTALL)
"""Finds an OPT record without parsing those before it: the root's name and the type 41. The group has its flags."""

_BARE_OPT: Final = struct.Struct("!xHH2xH2x")
"""An OPT record of version 0 without options: its type, payload size and flags."""


class Responder:
    """Answers the queries for one zone.

    Args:
        domain: the zone's name.
        zone: the zone's records; None while this replica does not know the group.

    """

    def __init__(self, domain: Name, zone: Zone | None) -> None:
        self._domain = domain
        self._zone = zone
        self._cache: dict[Hashable, bytes] = {}
        """Encoded responses, by all those parts of the query that they depend on."""

    def answer(self, packet: bytes, *, udp: bool) -> bytes | None:
        """Returns the response to a query's packet, or None if the packet is to be ignored."""
        if len(packet) < HEADER.size:
            return None
        _, flags, questions, answers, authorities, additional = HEADER.unpack_from(packet)
        if flags & dns.flags.QR:  # it is a response
            return None
        opcode = dns.opcode.from_flags(flags)
        if opcode != dns.opcode.QUERY:
            return _error_response(packet, dns.rcode.NOTIMP)
        if (questions, answers, authorities) != (1, 0, 0) or additional > 1:  # the one additional record is for EDNS
            return _error_response(packet, dns.rcode.FORMERR)
        name_end, depth = _end_of_name(packet)
        if depth > len(self._domain.labels) + DEPTH_MAX:
            return _error_response(packet, dns.rcode.REFUSED)
        key = (flags, additional, udp, *_question_key(packet, name_end))
        response = self._cache.get(key)
        if response is None:
            try:
                query = dns.message.from_wire(packet)
            except Exception:  # noqa: BLE001 - whatever a parser raises, the packet is malformed
                return _error_response(packet, dns.rcode.FORMERR)
            response = self._build_response(query, udp=udp)
            if len(self._cache) >= CACHED_MAX:
                self._cache.clear()
            self._cache[key] = response
        # The response may have been made for another query. Put in this one's id, and its spelling of the name.
        name = packet[HEADER.size : name_end]
        return packet[:ID_BYTES] + response[ID_BYTES : HEADER.size] + name + response[name_end:]

    def _build_response(self, query: Message, *, udp: bool) -> bytes:
        """Builds and encodes the response, truncated to the size that the client can receive."""
        # Padding is only for encrypted transports (RFC 7830), and the cache would give it to other clients.
        response = dns.message.make_response(query, our_payload=UDP_BYTES_MAX, pad=0)
        if query.ednsflags & dns.flags.DO:  # even a server without DNSSEC must copy it (RFC 3225)
            response.want_dnssec()
        if query.edns > 0:  # only version 0 of EDNS exists
            response.set_rcode(dns.rcode.BADVERS)
        else:
            self._fill(response)
        if not udp:
            max_size = TCP_BYTES_MAX
        elif query.edns < 0:  # the client does not use EDNS
            max_size = PLAIN_BYTES_MAX
        else:
            max_size = min(max(query.payload, PLAIN_BYTES_MAX), UDP_BYTES_MAX)
        return response.to_wire(max_size=max_size, prefer_truncation=True)

    def _fill(self, response: Message) -> None:
        """Adds the records that answer the response's question, or sets an error code."""
        (question,) = response.question
        name = question.name
        kind = question.rdtype
        is_in_zone = question.rdclass == dns.rdataclass.IN and name.is_subdomain(self._domain)
        is_zone_transfer = kind in {RdataType.AXFR, RdataType.IXFR}
        if not is_in_zone or is_zone_transfer:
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
            response.answer.append(next(iter(records.values())))  # only one type, against amplification attacks
        elif kind in records:
            response.answer.append(records[kind])
        if response.answer:
            _add_target_addresses(response, self._zone, name)
        else:
            # The SOA record tells resolvers how long they may cache a negative answer.
            response.authority.append(names[self._domain][RdataType.SOA])


def _add_target_addresses(response: Message, zone: Zone, name: Name) -> None:
    """Adds the addresses of the hosts that the answer for `name` points to, which saves the client a query."""
    (answer,) = response.answer
    if answer.rdtype not in {RdataType.SRV, RdataType.NS}:  # our other records have no target
        return
    for target in dict.fromkeys(record.target for record in answer):
        if target == name:
            continue
        records = zone.names.get(target, {})
        response.additional += [records[kind] for kind in (RdataType.A, RdataType.AAAA) if kind in records]


def _end_of_name(packet: bytes) -> tuple[int, int]:
    """Returns where the question's name ends, and how many labels it has. Meaningless for a malformed packet."""
    offset = HEADER.size
    labels = 0
    # Each label begins with its length, and a length of 0 ends the name.
    while offset < len(packet) and packet[offset]:
        offset += packet[offset] + 1
        labels += 1
    return offset + 1, labels


def _question_key(packet: bytes, name_end: int) -> tuple[bytes, bytes, bytes]:
    """Returns the parts of a query, after its header, on which the response depends."""
    question_end = name_end + QUESTION_TAIL_BYTES
    name = packet[HEADER.size : name_end]
    type_and_class = packet[name_end:question_end]
    edns_head = packet[question_end : question_end + EDNS_HEAD_BYTES]
    return name.lower(), type_and_class, edns_head


def _error_response(packet: bytes, code: dns.rcode.Rcode) -> bytes:
    """An error response without a question section, for a query that was not parsed.

    If the query has an OPT record, so must the response (RFC 6891), or the client would conclude that we lack EDNS.
    """
    query_id, flags, questions, _, _, additional = HEADER.unpack_from(packet)
    question_end = _end_of_name(packet)[0] + QUESTION_TAIL_BYTES if questions else HEADER.size
    records = []
    if additional and (asked := _OPT_START.search(packet, question_end)):
        edns_flags = int.from_bytes(asked[1]) & dns.flags.DO
        records.append(_BARE_OPT.pack(RdataType.OPT, UDP_BYTES_MAX, edns_flags))
    copied_flags = flags & (dns.flags.RD | OPCODE_MASK)
    return HEADER.pack(query_id, dns.flags.QR | copied_flags | code, 0, 0, 0, len(records)) + b"".join(records)


# --- the sockets

PACKETS_AT_ONCE: Final = 64
"""How many packets are answered before the event loop runs anything else."""

CONNECTIONS_MAX: Final = 200
"""The most TCP connections at one time. Further clients are turned away, and ask another replica."""

IDLE_S: Final = 10.0
"""How long a TCP client may take to send a query and read the answer."""

LENGTH_BYTES: Final = 2
"""The size of the length that precedes each message on TCP."""

ANCILLARY_BYTES: Final = 128
"""Room for the packet info of either address family."""

IP_PKTINFO: Final = 8
"""The socket option's number on Linux. Not every version of `socket` defines it."""

IN_PKTINFO: Final = struct.Struct("i4s4s")
"""`struct in_pktinfo`: the interface, the address to answer from, and the packet's destination."""

PACKET_INFO: Final = {
    socket.AF_INET: (socket.IPPROTO_IP, IP_PKTINFO),
    socket.AF_INET6: (socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO),
}
"""For each address family, the level and socket option that make `recvmsg` report a packet's destination."""


class NameServer:
    """Answers DNS queries over UDP and TCP.

    Args:
        udp: a bound datagram socket.
        tcp: a stream socket that is bound to the same port.
        responder: makes the answers; replaced when the zone changes.

    """

    def __init__(self, udp: socket.socket, tcp: socket.socket, responder: Responder) -> None:
        self.responder = responder
        self._udp = udp
        self._tcp = tcp
        self._connections = 0

    async def start(self) -> None:
        """Starts answering."""
        # On a machine with several addresses, an answer must come from the address that its query was sent to.
        self._udp.setsockopt(*PACKET_INFO[socket.AddressFamily(self._udp.family)], 1)
        self._udp.setblocking(False)
        asyncio.get_running_loop().add_reader(self._udp, self._answer_udp)
        await asyncio.start_server(self._answer_tcp, sock=self._tcp, limit=TCP_BYTES_MAX + LENGTH_BYTES)

    def _answer_udp(self) -> None:
        """Answers the waiting datagrams, but at most `PACKETS_AT_ONCE`."""
        for _ in range(PACKETS_AT_ONCE):
            try:
                packet, ancillary, _, client = self._udp.recvmsg(TCP_BYTES_MAX, ANCILLARY_BYTES)
            except OSError:  # no more packets, or an ICMP error for an earlier answer
                return
            answer = self.responder.answer(packet, udp=True)
            if answer is not None:
                with contextlib.suppress(OSError):  # the client asks again
                    self._udp.sendmsg([answer], [_reply_info(*item) for item in ancillary], 0, client)

    async def _answer_tcp(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answers the queries on one connection, until it ends, is idle, or sends a message that gets no answer."""
        if self._connections >= CONNECTIONS_MAX:
            writer.close()
            return
        self._connections += 1
        try:
            while True:
                async with asyncio.timeout(IDLE_S):
                    length = int.from_bytes(await reader.readexactly(LENGTH_BYTES))
                    packet = await reader.readexactly(length)
                    answer = self.responder.answer(packet, udp=False)
                    if answer is None:
                        break
                    writer.write(len(answer).to_bytes(LENGTH_BYTES) + answer)
                    await writer.drain()
        except TimeoutError:
            writer.transport.abort()  # `close` would keep the socket until the client has read all answers
        except OSError, EOFError:  # the client has gone
            pass
        finally:
            self._connections -= 1
            writer.close()


def _reply_info(level: int, kind: int, data: bytes) -> tuple[int, int, bytes]:
    """Turns a received packet's info into that for its answer, which leaves from the address that was asked."""
    if level == socket.IPPROTO_IP:
        _interface, source, _destination = IN_PKTINFO.unpack(data)
        return level, kind, IN_PKTINFO.pack(0, source, b"")  # interface 0 lets the kernel choose the route
    return level, kind, data  # IPv6 has one field for the destination when receiving and the source when sending
