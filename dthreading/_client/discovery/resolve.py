# SPDX-License-Identifier: Apache-2.0
"""Resolves an entry of `servers` to socket addresses: host:port, unix:/path, or a DNS name for the whole group.

The only place that looks names up. A group's name stands for the targets of its SRV records, or else for a host. A
host's addresses come from /etc/hosts, else from the configured name servers, else from getaddrinfo.

It blocks, so no thread that others wait for calls it. Nothing is cached, since addresses move.
"""

import socket
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from dthreading._client.settings import config
from dthreading._system.modules.lazy_import import loading
from dthreading._system.text import family_of, is_numeric, rows_of
from dthreading.errors import GroupUnreachable
from dthreading.wire.auth.handshake import is_loopback
from dthreading.wire.sockets.unix_sockets import AF_UNIX

if TYPE_CHECKING:
    from dthreading._client.discovery.name_servers import NameServers

__all__ = ["LOOPBACK", "Endpoint", "each", "endpoints", "numeric"]

LOOPBACK: Final = ("127.0.0.1", "::1")

DEFAULT_PORT: Final = 7450
"""The port of a group's name that has no SRV records."""

HOSTS: Final = "/etc/hosts"

SocketAddress: TypeAlias = tuple[str, int] | tuple[str, int, int, int] | str


class Endpoint(NamedTuple):
    """Where one replica listens."""

    name: str
    """`address:port` or `unix:/path`."""
    family: int
    address: SocketAddress
    sealed: bool = False
    """Whether to use TLS even on loopback: the port is forwarded, or a certificate is required."""
    host: str = ""
    """The name or address that the server's certificate must have."""
    lives_s: float = 0.0
    """The TTL of the SRV record that it was found by; 0: none."""
    target: str = ""
    """`host:port` of the SRV record that it was found by."""

    @property
    def guarded(self) -> bool:
        """Whether the handshake needs the secret. A Unix socket is protected by its folder instead."""
        return self.family != AF_UNIX

    @property
    def encrypted(self) -> bool:
        """Whether the connection uses TLS."""
        return self.guarded and (self.sealed or not is_loopback(self.address[0]))


def numeric(server: str) -> Endpoint | None:
    """The endpoint of a path or a numeric address, which needs no look-up; None for anything else."""
    if server.startswith("unix:"):
        if not hasattr(socket, "AF_UNIX"):
            raise GroupUnreachable(f"{server} cannot be reached: this system has no Unix sockets. Name host:port")
        return Endpoint(server, AF_UNIX, server.removeprefix("unix:"))
    host, colon, port = server.rpartition(":")
    if not colon:
        return None
    host = host.removeprefix("[").removesuffix("]")
    family = family_of(host)
    if family is None:
        return None
    address = (host, int(port)) if family == socket.AF_INET else (host, int(port), 0, 0)
    return Endpoint(server, family, address, host=host)


def endpoints(server: str) -> list[Endpoint]:
    """All endpoints that `server` stands for, in the order to try them. May block for seconds.

    Raises:
        GroupUnreachable: the name does not resolve, or no name server answers.

    """
    known = numeric(server)
    if known is not None:
        return [known]
    host, colon, port = server.rpartition(":")
    if colon:
        return _of_host(host, int(port), _name_servers() if config.current().nameservers else None)
    return _of_group(server)


def each(servers: Iterable[str]) -> Iterator[str]:
    """Expands each group's name to its replicas, so that each can be asked by itself. May block."""
    for server in servers:
        try:
            found = [] if ":" in server else _of_group(server)
        except GroupUnreachable:
            found = []  # connecting to it reports the reason
        # The target of an SRV record is one replica, however many addresses it has, and its certificate names it.
        yield from dict.fromkeys(endpoint.target or endpoint.name for endpoint in found) or [server]


def _of_group(domain: str) -> list[Endpoint]:
    asked = _name_servers()
    if asked is None:
        raise GroupUnreachable(
            f"the servers are given as the DNS name {domain!r}, which needs dnspython: pip install dnspython,"
            " or give host:port"
        )
    services = asked.services(domain)
    if not services:
        try:
            return _of_host(domain, DEFAULT_PORT, asked if config.current().nameservers else None)
        except GroupUnreachable as error:
            raise GroupUnreachable(f"{error}; and {asked.last_error or 'the name has no SRV records'}") from None
    found: list[Endpoint] = []
    failure = GroupUnreachable(f"the SRV record of {domain} says that no group is there")
    for host, port, lives_s in services:
        try:
            known = _of_host(host, port, asked) if host != "." else []
        except GroupUnreachable as error:  # the records of a removed machine linger, and expire one by one
            failure = error
        else:
            found += [endpoint._replace(lives_s=lives_s, target=f"{host}:{port}") for endpoint in known]
    if not found:
        raise failure
    return found


def _of_host(host: str, port: int, asked: "NameServers | None") -> list[Endpoint]:
    """`asked`: the name servers to try before getaddrinfo."""
    bare = host.removesuffix(".")
    if is_numeric(bare) or bare == "localhost" or _is_listed(bare):
        places = [bare]  # no final dot: /etc/hosts would not match it, and it disables the search list
    else:
        places = (asked.addresses(host) if asked else []) or [host]
    return [endpoint._replace(host=bare) for place in places for endpoint in _ask_system(place, port)]


def _is_listed(host: str) -> bool:
    return any(host.lower() in map(str.lower, names) for _, *names in rows_of(HOSTS))


def _ask_system(host: str, port: int) -> list[Endpoint]:
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        if host == "localhost":  # a container without /etc/hosts
            return [endpoint for address in LOOPBACK for endpoint in _ask_system(address, port)]
        why = error.strerror or error if isinstance(error, OSError) else "a part of the name is empty or too long"
        raise GroupUnreachable(f"no address for the server {host}:{port}: {why}") from None
    known: list[Endpoint] = []
    for family, _, _, _, address in found:
        numeric_host = f"[{address[0]}]" if ":" in str(address[0]) else address[0]
        known.append(Endpoint(f"{numeric_host}:{port}", family, address))  # type: ignore[arg-type]
    return known


def _name_servers() -> "NameServers | None":
    """None: dnspython is not installed."""
    try:
        with loading():
            from dthreading._client.discovery.name_servers import NameServers  # noqa: PLC0415 - takes 150 ms, and few need it
    except ImportError:
        return None
    return NameServers(config.current().nameservers)
