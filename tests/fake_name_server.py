# SPDX-License-Identifier: Apache-2.0
"""A DNS server on loopback for one test. A function that the test supplies answers every query."""

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator

import dns.name
import dns.rrset

from replicas.dns.name_server import Responder
from replicas.dns.zone import Zone

Answering = Callable[[bytes], bytes | None]


@contextlib.contextmanager
def name_server(answer: Answering) -> Iterator[str]:
    """Run a name server, and yield its address in the format of DTHREADING_NAMESERVERS."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp:
        udp.bind(("127.0.0.1", 0))

        def serve() -> None:
            while True:
                packet, asker = udp.recvfrom(65535)
                if not packet:
                    return
                reply = answer(packet)
                if reply is not None:
                    udp.sendto(reply, asker)

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield "{}:{}".format(*udp.getsockname())
        finally:
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as last:
                last.sendto(b"", udp.getsockname())
            thread.join()


def records(domain: str, *lines: str) -> Answering:
    """Return a function that answers queries from these records.

    Each is written as `name ttl type value`, where `name` is relative to the domain, or `@`.
    """
    origin = dns.name.from_text(domain)
    zone = Zone(origin, {origin: {}})
    for line in ("@ 60 SOA . . 1 1 1 1 1", *lines):
        name, ttl, kind, value = line.split(" ", 3)
        owner = dns.name.from_text(name, origin)
        one = dns.rrset.from_text_list(owner, int(ttl), "IN", kind, [value], origin=origin, relativize=False)
        known = zone.names.setdefault(owner, {}).setdefault(one.rdtype, one)
        known.update(one)
    responder = Responder(origin, zone)
    return lambda packet: responder.answer(packet, udp=True)
