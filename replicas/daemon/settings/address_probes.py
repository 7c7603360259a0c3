# SPDX-License-Identifier: Apache-2.0
"""Asks the operating system about addresses: what a name resolves to, and which addresses are this machine's."""

import contextlib
import os
import socket

from dthreading.wire.sockets.unix_sockets import AF_UNIX
from replicas.daemon.settings.address import Address, BadOptions

__all__ = ["inherited_address", "is_on_this_machine", "resolve", "source_address_for"]


def is_on_this_machine(address: Address) -> bool:
    """Whether the address belongs to this machine, which is so if a socket can be bound to it."""
    for family, host in resolve(address):
        # The address may be another machine's, or the kernel may lack its family.
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.bind((host, 0))
            return True
    return False


def source_address_for(server: Address) -> str:
    """The source address for the route to `server`; "" if there is none. No packet is sent."""
    for family, host in resolve(server):
        # There may be no route, or the kernel may lack the address family.
        with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, server.port))
            source, *_ = probe.getsockname()
            return str(source)
    return ""


def resolve(address: Address) -> list[tuple[int, str]]:
    """The (family, numeric host) pairs of the address; none for a Unix socket or a name that does not resolve."""
    if address.path:
        return []
    try:
        results = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return []
    return [(family, str(host)) for family, _, _, _, (host, *_) in results]


def inherited_address(descriptor: int) -> Address:
    """The address of an inherited listening socket. Raises BadOptions if it has none that clients could use."""
    try:
        with socket.socket(fileno=os.dup(descriptor)) as listening:
            family = listening.family
            name = listening.getsockname()
    except OSError as error:
        raise BadOptions(f"--listen-fd {descriptor} is not a bound socket: {error.strerror}") from None
    has_path = isinstance(name, str) and name != ""  # an abstract socket's name is bytes
    if family == AF_UNIX and has_path:
        return Address.parse(f"unix:{name}")
    if family in {socket.AF_INET, socket.AF_INET6}:
        host, port, *_ = name
        return Address(host, port)
    what = "no such socket"
    if isinstance(name, bytes) and name:
        what = f"the abstract socket @{os.fsdecode(name[1:])}"  # its name begins with a NUL
    raise BadOptions(f"--listen-fd {descriptor} takes a TCP socket, or a Unix socket with a path, and this is {what}")
