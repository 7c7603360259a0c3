# SPDX-License-Identifier: Apache-2.0
"""Works out a replica's advertised address, the address that it binds, and its group's members.

The same command may be given on every host of a group. So a replica that is not told which member it is checks which of
their addresses is this machine's. That resolves names, but connects to nobody.
"""

from __future__ import annotations

import ipaddress
import os
import socket
from pathlib import Path
from typing import Any, Final, NamedTuple

from dthreading._system.text import is_numeric
from replicas.daemon.settings.address import ADDRESS_BYTES_MAX, Address, BadOptions

__all__ = [
    "DEFAULT_LISTEN",
    "EMBEDDED_SOCKET",
    "Placement",
    "explicit_place",
    "for_rejoining",
    "is_wildcard",
    "listening_for",
    "locate",
]

DEFAULT_LISTEN: Final = "127.0.0.1:7450"
"""Where a replica without options listens, and where a client's documentation says to look."""

DEFAULT_PORT: Final = 7450

EMBEDDED_SOCKET: Final = "socket"
"""The name of the embedded group's Unix socket in its directory."""

LONE_ADDRESS_BYTES_MAX: Final = 7 * ADDRESS_BYTES_MAX
"""The limit for the embedded group's address, which shares its frame with no other member's."""

GROUP_SIZES: Final = (1, 3, 5, 7)
"""The sizes a group may be formed with. An even group survives no more losses than the odd one below it."""


class Placement(NamedTuple):
    """A replica's addresses, and those of its group."""

    address: Address
    """The address that others know it by."""
    listen: Address
    """The address that its socket is bound to."""
    cluster: tuple[Address, ...]
    """All members in the order of their ids; just `address` for a group of one."""
    join: tuple[Address, ...]


def locate(values: dict[str, Any]) -> Placement:
    """Combines the options `listen`, `advertise`, `cluster`, `join`, `listen-fd` and `embedded`.

    Raises:
        BadOptions: with the one sentence that says what to change.

    """
    members, servers = _members(values), _servers(values)
    if values.get("replace") and not servers:
        raise BadOptions("--replace says whose place a learner takes, so it goes with --join")
    advertised = _advertised(values)
    listen = _listen(values) or _default_listen(members, servers)
    address = advertised or (_own_address(members, servers, listen) if is_wildcard(listen) else listen)
    if members and address not in members:
        name = "--listen" if advertised is None else "--advertise"
        raise BadOptions(f"{name} {address} is not one of the members in --cluster {values['cluster']}")
    others = tuple(server for server in servers if server != address)  # the same list may be given to each replica
    if servers and not others:
        raise BadOptions(f"--join names {address}, which is this replica's own address: name one that is in the group")
    if address.is_local and (far := [str(server) for server in servers if not server.is_local]):
        raise BadOptions(
            f"--join names {far[0]}, and {address} is this machine's alone: nobody there could reach this replica;"
            " --listen takes an address that others can reach"
        )
    return Placement(address, _bindable(listen), members or (address,), others)


def explicit_place(values: dict[str, Any]) -> Placement | None:
    """The place that the options give explicitly, ignoring `cluster` and `join`; None if they give none."""
    listen = _listen(values)
    if listen is None:
        return None
    address = _advertised(values) or listen
    return Placement(address, _bindable(listen), (address,), ())


def listening_for(address: Address, listen: Address | None) -> Address | None:
    """What to bind to in order to be reached at `address`: `listen`, if the operator gave it. None: that would not
    reach it.
    """
    if listen is None:
        return _bindable(address)
    if listen.port != address.port:
        return None
    if is_wildcard(listen):
        return listen if _is_here(address) else None
    return listen if listen == address or set(_resolved(listen)) & set(_resolved(address)) else None


def _advertised(values: dict[str, Any]) -> Address | None:
    return Address.parse(values["advertise"]) if values.get("advertise") else None


def _listen(values: dict[str, Any]) -> Address | None:
    text, advertised = values.get("listen"), _advertised(values)
    if text is None and values.get("embedded"):
        text = f"unix:{Path(values['embedded']).absolute() / EMBEDDED_SOCKET}"
    if text is not None:
        return Address.parse(text, LONE_ADDRESS_BYTES_MAX if values.get("embedded") else ADDRESS_BYTES_MAX)
    if values.get("listen_fd") is not None:
        return _address_of(values["listen_fd"])
    return None if advertised is None else _wildcard(advertised)


def for_rejoining(written: dict[str, Any]) -> dict[str, Any]:
    """A member's file as used with `--join` after a lost disk: without `cluster`, but with its own address from that
    list.
    """
    own = [str(member) for member in _members(written) if _is_here(member)]
    others = {name: value for name, value in written.items() if name != "cluster"}
    return {"listen": own[0], **others} if len(own) == 1 and "advertise" not in others else others


def _members(values: dict[str, Any]) -> tuple[Address, ...]:
    text = values.get("cluster")
    if text is None:
        return ()
    members = tuple(Address.parse(part.strip()) for part in text.split(","))
    if len(set(members)) != len(members):
        raise BadOptions(f"--cluster {text} names an address twice")
    if len(members) not in GROUP_SIZES:
        raise BadOptions(f"--cluster has {len(members)} members; a group is formed with 1, 3, 5 or 7")
    if any(member.port == 0 and not member.path for member in members):
        raise BadOptions("--cluster needs real ports: with port 0 the others could not find this replica")
    near = [str(member) for member in members if member.is_local]
    if near and len(near) < len(members):
        raise BadOptions(
            f"--cluster names {near[0]}, which means another replica on each machine: write addresses that all of them"
            " can reach"
        )
    if any(is_wildcard(member) for member in members):
        raise BadOptions(f"--cluster {text}: 0.0.0.0 is where a replica may listen, and no address to find it at")
    return members


def _servers(values: dict[str, Any]) -> tuple[Address, ...]:
    text = values.get("join")
    if text is None:
        return ()
    if values.get("cluster"):
        raise BadOptions("--cluster forms a new group and --join enters one that runs: give one of the two")
    return tuple(Address.parse(part.strip()) for part in text.split(","))


def _default_listen(members: tuple[Address, ...], servers: tuple[Address, ...]) -> Address:
    usual = Address.parse(DEFAULT_LISTEN)
    far = [address for address in members or servers if not address.is_local]
    if not far:
        return usual
    return _own_address(members, servers, Address("0.0.0.0", DEFAULT_PORT))  # noqa: S104 - only a port is meant


def _own_address(members: tuple[Address, ...], servers: tuple[Address, ...], listen: Address) -> Address:
    """The address at which others reach a replica that listens on all addresses."""
    if members:
        own = [member for member in members if _is_here(member)]
        if len(own) == 1:
            return own[0]
        if own:
            raise BadOptions(
                f"--cluster names {' and '.join(map(str, own))}, which are all this machine's: say with --listen which"
                " of them this replica is"
            )
        raise BadOptions(
            f"none of the members in --cluster is an address of this machine ({', '.join(map(str, members))}): say with"
            " --advertise which of them this replica is, or mend the list"
        )
    for server in servers:
        host = _source_address_for(server)
        if host:
            return Address(host, listen.port)
    raise BadOptions(
        f"--listen {listen} is every address of this machine: name with --advertise the one that others are to use"
    )


def _is_here(member: Address) -> bool:
    """Whether it is an address of this machine: then a socket can be bound to it."""
    for family, host in _resolved(member):
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            try:
                probe.bind((host, 0))
            except OSError:
                continue
            return True
    return False


def _source_address_for(server: Address) -> str:
    """The source address for the route to `server`; "" if there is none. No packet is sent."""
    for family, host in _resolved(server):
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            try:
                probe.connect((host, server.port))
            except OSError:
                continue
            return str(probe.getsockname()[0])
    return ""


def _resolved(address: Address) -> list[tuple[int, str]]:
    if address.path:
        return []
    try:
        found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):
        return []
    return [(family, str(place[0])) for family, _, _, _, place in found]


def _bindable(listen: Address) -> Address:
    """The address to bind. Many systems resolve a machine's own name to loopback (127.0.1.1); then it binds all
    addresses, so that others reach it by that name.
    """
    if listen.is_local or is_numeric(listen.host):
        return listen
    found = _resolved(listen)
    far = [host for _, host in found if not Address(host, 0).is_local]
    return _wildcard(listen) if found and not far else listen


def _wildcard(address: Address) -> Address:
    """Every address of this machine, at that port."""
    return Address("::" if ":" in address.host else "0.0.0.0", address.port)  # noqa: S104 - encrypted, and asked for


def is_wildcard(address: Address) -> bool:
    """Whether it is the wildcard address, which can be bound but not dialed."""
    return is_numeric(address.host) and ipaddress.ip_address(address.host).is_unspecified


def _address_of(descriptor: int) -> Address:
    """The address of an inherited listening socket."""
    try:
        with socket.socket(fileno=os.dup(descriptor)) as listening:
            family, name = listening.family, listening.getsockname()
    except OSError as error:
        raise BadOptions(f"--listen-fd {descriptor} is not a bound socket: {error.strerror}") from None
    if family == socket.AF_UNIX and name and isinstance(name, str):
        return Address.parse(f"unix:{name}")
    if family in {socket.AF_INET, socket.AF_INET6}:
        return Address(*name[:2])
    what = f"the abstract socket @{os.fsdecode(name[1:])}" if isinstance(name, bytes) and name else "no such socket"
    raise BadOptions(f"--listen-fd {descriptor} takes a TCP socket, or a Unix socket with a path, and this is {what}")
