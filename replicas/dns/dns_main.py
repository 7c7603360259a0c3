# SPDX-License-Identifier: Apache-2.0
"""The DNS process beside a replica, which resolves the members' addresses and publishes them.

The replica starts this process (`replicas/daemon/dns_process.py`), and writes a `View` of the membership to its
standard input after each change, one on each line. For each view, the process resolves the members' host names, builds
the zone, and passes that to the name server and to Route 53. It writes its log lines to standard output, and exits when
its input ends.
"""

import argparse
import asyncio
import contextlib
import ipaddress
import logging
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Sequence
from typing import Final

import dns.name

from dthreading._system.config_files import is_numeric
from replicas.dns.name_server import NameServer, Responder
from replicas.dns.route53 import Route53Sync
from replicas.dns.view import ReachableMember, View
from replicas.dns.zone import TTL_S, zone_of

# --- resolving the members' host names

LOOK_UP_S: Final = 5.0
"""How long one look-up may delay the other members' records. A slow one is tried again the next time."""

NO_SUCH_NAME: Final = frozenset({socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)})
"""The errors which mean that a name has no address. Not every system has EAI_NODATA."""

DISCARD_PORT: Final = 9
"""An arbitrary port for finding a route. Nothing is sent to it."""


class HostResolver:
    """Resolves host names and caches the results, so that a name keeps its addresses while look-ups fail."""

    def __init__(self) -> None:
        self._cache: dict[str, tuple[str, ...]] = {}
        self.private: set[str] = set()
        """The names that resolve only by /etc/hosts or a search domain, if at all, and so are of no use to others."""

    def addresses(self, host: str) -> Sequence[str]:
        """The host's numeric addresses, as far as they are known."""
        if is_numeric(host):
            return (host,)
        return self._cache.get(host, ())

    async def look_up(self, nodes: Sequence[ReachableMember]) -> None:
        """Resolves all nodes that have a host name. A name that no longer exists keeps its last addresses."""
        hosts = [node.host for node in nodes if not is_numeric(node.host)]
        own_names: list[str] = []  # the hosts that resolve only to loopback, and so name this machine

        async def update_addresses(host: str) -> None:
            addresses = await _resolve(host) or []
            if usable := _usable_addresses(host, addresses):
                self._cache[host] = usable
            elif addresses:  # all are loopback addresses
                own_names.append(host)

        await asyncio.gather(*map(update_addresses, hosts), *map(self._update_private, hosts))
        self._replace_loopback(own_names, nodes)

    def _replace_loopback(self, own_names: list[str], nodes: Sequence[ReachableMember]) -> None:
        """Gives this machine's names the address from which it reaches the other members.

        Many systems resolve the machine's own name to loopback (127.0.1.1), which is useless to others.
        """
        others = [address for node in nodes if node.host not in own_names for address in self.addresses(node.host)]
        self._cache.update(dict.fromkeys(own_names, _source_address(others)))

    async def _update_private(self, host: str) -> None:
        """Notes whether the name belongs in `private`. If the resolver fails, the last result stands."""
        addresses = await _resolve(f"{host}.")  # with a final dot, no search domain is tried
        if addresses:
            self.private.discard(host)
        elif addresses is not None:
            self.private.add(host)


def _usable_addresses(host: str, addresses: list[str]) -> tuple[str, ...]:
    """Drops loopback addresses, except for `localhost`, where they are intended."""
    if host == "localhost":
        return tuple(addresses)
    return tuple(address for address in addresses if not ipaddress.ip_address(address).is_loopback)


async def _resolve(host: str) -> list[str] | None:
    """Returns the host's addresses, which are an empty list if the name does not exist.

    Returns None if the look-up has failed or timed out, so that it is unknown whether the name exists.
    """
    try:
        async with asyncio.timeout(LOOK_UP_S):
            results = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        return [] if error.errno in NO_SUCH_NAME else None
    except OSError, UnicodeError:
        return None
    return [str(address).partition("%")[0] for *_, (address, *_) in results]  # without the scope of an IPv6 address


def _source_address(others: Sequence[str]) -> tuple[str, ...]:
    """The local address from which this machine reaches the others, as a cache entry; () without a route."""
    for other in others:
        family = socket.AF_INET6 if ":" in other else socket.AF_INET
        # There may be no route, or the kernel may lack the address family.
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((other, DISCARD_PORT))  # connecting a UDP socket sends nothing
            host, *_ = probe.getsockname()
            return (host,)
    return ()


# --- the main program


def main(argv: Sequence[str]) -> None:
    """Serves and syncs the records until standard input ends."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--domain", required=True)
    parser.add_argument("--sockets", type=int, nargs=2, metavar=("UDP", "TCP"), help="descriptors of bound sockets")
    parser.add_argument("--route53", metavar="ZONE", help="the hosted zone to keep the records in")
    arguments = parser.parse_args(argv)
    logging.basicConfig(stream=sys.stdout, format="%(levelname)s %(message)s")
    logging.getLogger("dthreading").setLevel(logging.INFO)
    # Signals for the replica may reach this process too, which has to answer while the replica hands over.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    asyncio.run(_run(dns.name.from_text(arguments.domain), arguments.sockets, arguments.route53))


async def _run(domain: dns.name.Name, sockets: list[int] | None, hosted_zone: str | None) -> None:
    """Builds the zone for each view, and passes it to the name server and to Route 53.

    `sockets` has the name server's UDP and TCP descriptors. If it or `hosted_zone` is None, that service is disabled.
    """
    server = None
    if sockets is not None:
        udp, tcp = (socket.socket(fileno=number) for number in sockets)
        server = NameServer(udp, tcp, Responder(domain, zone=None))  # there is no zone until the first view
        await server.start()
    sync = None
    if hosted_zone is not None:
        sync = Route53Sync(hosted_zone)
        task = asyncio.create_task(sync.run())
        task.add_done_callback(asyncio.Task.result)  # raises the task's error, so the loop logs it at once
    hosts = HostResolver()
    async for view in _views():
        await hosts.look_up(view.nodes)
        zone = zone_of(domain, view, hosts.addresses, hosts.private)
        if server is not None:
            server.responder = Responder(domain, zone)
        if sync is not None:
            sync.update(zone, view)


async def _views() -> AsyncIterator[View]:
    """Yields each view from the replica, and repeats it after a while, since host names may resolve differently."""
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    view: View | None = None
    while True:
        try:
            async with asyncio.timeout(TTL_S):
                line = await lines.readline()
        except TimeoutError:
            pass  # a cancelled `readline` leaves a partial line in the buffer, so nothing is lost
        else:
            if not line:
                # The replica has exited. A normal exit would wait for threads that are blocked in DNS or Route 53.
                os._exit(0)
            view = View.of_line(line)
        if view is not None:
            yield view


if __name__ == "__main__":
    main(sys.argv[1:])
