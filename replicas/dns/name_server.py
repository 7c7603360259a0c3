# SPDX-License-Identifier: Apache-2.0
"""The name server's UDP and TCP sockets."""

import asyncio
import contextlib
import socket
import struct
from typing import Final

from replicas.dns.responder import TCP_BYTES_MAX, Responder

__all__ = ["NameServer"]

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
