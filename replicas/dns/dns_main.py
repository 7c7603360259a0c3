# SPDX-License-Identifier: Apache-2.0
"""The DNS process beside a replica. The replica starts it, and it exits with the replica.

It reads views of the membership from standard input, one a line, and writes log lines to standard output.
"""

import argparse
import asyncio
import logging
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Sequence

import dns.name

from replicas.dns.addresses import HostResolver
from replicas.dns.name_server import NameServer
from replicas.dns.responder import Responder
from replicas.dns.route53_sync import Route53Sync
from replicas.dns.view import View
from replicas.dns.zone import TTL_S, zone_of

__all__ = ["main"]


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
