# SPDX-License-Identifier: Apache-2.0
"""The name server's UDP and TCP sockets."""

from __future__ import annotations

import asyncio
import contextlib
import socket
from typing import Any, Final

from replicas.dns.responder import TCP_BYTES_MAX, Responder

__all__ = ["NameServer"]

PACKETS_AT_ONCE: Final = 64
"""How many packets are answered before the event loop runs anything else."""

CONNECTIONS_MAX: Final = 200
"""The most TCP connections at one time. Further clients are turned away, and ask another replica."""

IDLE_S: Final = 10.0
"""How long a TCP client may take to send a query and read the answer."""

IP_PKTINFO: Final = 8
"""Its value on Linux; not every version of `socket` has it."""

PACKET_INFO: Final = {
    socket.AF_INET: (socket.IPPROTO_IP, IP_PKTINFO),
    socket.AF_INET6: (socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO),
}


class NameServer:
    """Answers on these two sockets.

    Args:
        udp: bound.
        tcp: bound to the same port.
        responder: makes the answers; replaced when the zone changes.

    """

    def __init__(self, udp: socket.socket, tcp: socket.socket, responder: Responder) -> None:
        self.responder = responder
        self._udp = udp
        self._tcp = tcp
        self._connections = 0

    async def start(self) -> None:
        """Starts answering."""
        # A machine has several addresses: an answer must come from the one that was asked, which only the system knows.
        self._udp.setsockopt(*PACKET_INFO[socket.AddressFamily(self._udp.family)], 1)
        self._udp.setblocking(False)
        asyncio.get_running_loop().add_reader(self._udp, self._answer_udp)
        await asyncio.start_server(self._answer_tcp, sock=self._tcp, limit=TCP_BYTES_MAX + 2)

    def _answer_udp(self) -> None:
        for _ in range(PACKETS_AT_ONCE):
            try:
                packet, ancillary, _, client = self._udp.recvmsg(TCP_BYTES_MAX, 128)
            except OSError:  # no more packets, or an ICMP error for an earlier answer
                return
            answer = self.responder.answer(packet, udp=True)
            if answer is not None:
                with contextlib.suppress(OSError):  # the client asks again
                    self._udp.sendmsg([answer], [_reply_info(*about) for about in ancillary], 0, client)

    async def _answer_tcp(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections += 1
        try:
            while self._connections <= CONNECTIONS_MAX:
                async with asyncio.timeout(IDLE_S):
                    packet = await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
                    answer = self.responder.answer(packet, udp=False)
                    if answer is None:
                        break
                    writer.write(len(answer).to_bytes(2) + answer)
                    await writer.drain()
        except TimeoutError:
            writer.transport.abort()
        except (OSError, EOFError):
            pass
        finally:
            self._connections -= 1
            writer.close()


def _reply_info(level: int, kind: int, data: Any) -> tuple[int, int, Any]:
    """Turns a received packet's info into that for its answer, which leaves from the address that was asked."""
    if level == socket.IPPROTO_IP:
        # struct in_pktinfo: the interface, the address to send from, the address that was asked.
        return level, kind, bytes(4) + data[4:8] + bytes(4)
    return level, kind, data
