# SPDX-License-Identifier: Apache-2.0
"""Resolves the host names of members to the addresses that their DNS records are to have."""

import asyncio
import contextlib
import ipaddress
import socket
from collections.abc import Sequence
from typing import Final

from dthreading._system.text import is_numeric
from replicas.dns.view import ReachableMember

__all__ = ["HostResolver"]

LOOK_UP_S: Final = 5.0
"""How long one look-up may delay the other members' records. A slow one is tried again the next time."""

NO_SUCH_NAME: Final = frozenset({socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)})
"""The errors which mean that a name has no address. Not every system has EAI_NODATA."""

DISCARD_PORT: Final = 9
"""An arbitrary port for finding a route. Nothing is sent to it."""


class _ResolverFailed(Exception):
    """A look-up has failed or timed out, so it is unknown whether the name exists."""


class HostResolver:
    """Resolves host names and caches the results, so that a name keeps its addresses while look-ups fail."""

    def __init__(self) -> None:
        self._cache: dict[str, tuple[str, ...]] = {}
        self.private: set[str] = set()
        """Names that do not exist as absolute names. They resolve only by /etc/hosts or a search domain, if at all."""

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
            try:
                addresses = await _resolve(host)
            except _ResolverFailed:
                return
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
        others: list[str] = []
        for node in nodes:
            if node.host not in own_names:
                others += self.addresses(node.host)
        self._cache.update(dict.fromkeys(own_names, _source_address(others)))

    async def _update_private(self, host: str) -> None:
        """Notes whether the name belongs in `private`. If the resolver fails, the last result stands."""
        try:
            addresses = await _resolve(f"{host}.")  # with a final dot, no search domain is tried
        except _ResolverFailed:
            return
        if addresses:
            self.private.discard(host)
        else:
            self.private.add(host)


def _usable_addresses(host: str, addresses: list[str]) -> tuple[str, ...]:
    """Drops loopback addresses, except for `localhost`, where they are intended."""
    if host == "localhost":
        return tuple(addresses)
    return tuple(address for address in addresses if not ipaddress.ip_address(address).is_loopback)


async def _resolve(host: str) -> list[str]:
    """The host's addresses, which are none if the name does not exist. Raises `_ResolverFailed`."""
    try:
        async with asyncio.timeout(LOOK_UP_S):
            results = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        if error.errno in NO_SUCH_NAME:
            return []
        raise _ResolverFailed from error
    except (OSError, UnicodeError) as error:
        raise _ResolverFailed from error
    addresses = []
    for _family, _kind, _protocol, _name, (scoped, *_) in results:
        address, _percent, _scope = str(scoped).partition("%")
        addresses.append(address)
    return addresses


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
