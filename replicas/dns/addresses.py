# SPDX-License-Identifier: Apache-2.0
"""Resolves the host names of members, periodically."""

from __future__ import annotations

import asyncio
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


class HostResolver:
    """Caches the last result: a name that cannot be looked up for a moment keeps its address."""

    def __init__(self) -> None:
        self._found: dict[str, tuple[str, ...]] = {}
        self.private: set[str] = set()
        """Names that resolve only here: from /etc/hosts, or by this machine's search domains."""

    def addresses(self, host: str) -> Sequence[str]:
        """The host's numeric addresses, as far as they are known."""
        return (host,) if is_numeric(host) else self._found.get(host, ())

    async def look_up(self, nodes: Sequence[ReachableMember]) -> None:
        """Resolves all nodes that have a host name."""
        named = [node.host for node in nodes if not is_numeric(node.host)]
        answers = await asyncio.gather(*map(_resolve, named), *(_resolve(f"{host}.") for host in named))
        own = []
        for host, found, found_absolute in zip(named, answers, answers[len(named) :], strict=False):
            if found_absolute:
                self.private.discard(host)
            elif found_absolute is not None:
                self.private.add(host)
            # Many systems give a machine's own name an address that it alone can reach (127.0.1.1).
            routable = tuple(
                one for one in found or () if host == "localhost" or not ipaddress.ip_address(one).is_loopback
            )
            if routable:
                self._found[host] = routable
            elif found:
                own.append(host)
        others = [address for node in nodes if node.host not in own for address in self.addresses(node.host)]
        self._found.update(dict.fromkeys(own, _source_address(others)))


async def _resolve(host: str) -> list[str] | None:
    """The host's addresses; None if the resolver failed."""
    try:
        async with asyncio.timeout(LOOK_UP_S):
            found = await asyncio.get_running_loop().getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except socket.gaierror as error:
        return [] if error.errno in NO_SUCH_NAME else None
    except (OSError, UnicodeError):
        return None
    return [str(place[0]).partition("%")[0] for *_, place in found]


def _source_address(others: Sequence[str]) -> tuple[str, ...]:
    """The local address from which this machine reaches the others. Connecting a UDP socket sends nothing."""
    for other in others:
        with socket.socket(socket.AF_INET6 if ":" in other else socket.AF_INET, socket.SOCK_DGRAM) as probe:
            try:
                probe.connect((other, 9))
            except OSError:
                continue
            return (str(probe.getsockname()[0]),)
    return ()
