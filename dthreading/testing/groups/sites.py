# SPDX-License-Identifier: Apache-2.0
"""The *site* of a replica: a name and an address that outlive its process, and the way to start a process there."""

import random
import socket
import subprocess
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

from dthreading._system.platforms import IS_POSIX
from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.groups.signals import send_signal

__all__ = ["Loopback", "PortableLoopback", "Site"]

PORTABLE_PORTS: Final = range(20_000, 32_000)
"""Ports that neither macOS nor Windows gives to outgoing connections."""

PORT_ATTEMPTS_MAX: Final = 100
"""How many of those ports are tried, at random, before the range is taken to be full."""


class Site:
    """Where a replica runs. The address, HOST:PORT, stays the same while the replica is down."""

    def __init__(self, name: str, address: str) -> None:
        self.name = name
        self._address = address

    @property
    def address(self) -> str:
        return self._address

    def listening(self) -> AbstractContextManager[socket.socket | None]:
        """The socket to pass to the replica; None if it binds the address itself."""
        return nullcontext()

    def start(self, keeper: Reaper, command: list[str], **options: Any) -> subprocess.Popen[Any]:
        """Starts a process at this site. The options are those of `subprocess.Popen`."""
        return keeper.start(command, **options)

    def signal(self, process: subprocess.Popen[Any], number: int) -> None:
        """Sends a signal to a process that `start` returned."""
        send_signal(process, number)

    def close(self) -> None:
        """Releases the address."""


class Loopback(Site):
    """A free port of this machine, reserved until `close`.

    A socket with SO_REUSEPORT keeps the port bound. That socket never listens, so connections are refused while the
    replica is down. Each start passes the replica a new socket on the same port.
    """

    def __init__(self, name: str) -> None:
        self._reservation = _bind(port=0)
        host, self._port = self._reservation.getsockname()
        super().__init__(name, f"{host}:{self._port}")

    def listening(self) -> socket.socket:
        return _bind(self._port)

    def close(self) -> None:
        self._reservation.close()


class PortableLoopback(Site):
    """A free port outside Linux, which the replica binds itself.

    The reservation of `Loopback` does not work there: macOS does not refuse connections to a port that is only bound,
    and Windows cannot share a port. Instead, the UDP port with the same number serves as a lock between tests.
    """

    def __init__(self, name: str) -> None:
        self._reservation = _reserve_port()
        host, port = self._reservation.getsockname()
        super().__init__(name, f"{host}:{port}")

    def close(self) -> None:
        self._reservation.close()


def _reserve_port() -> socket.socket:
    """Returns a UDP socket that is bound to a port whose number is free for TCP too."""
    for port in random.SystemRandom().sample(PORTABLE_PORTS, PORT_ATTEMPTS_MAX):
        reservation = socket.socket(type=socket.SOCK_DGRAM)
        try:
            reservation.bind(("127.0.0.1", port))
            with socket.socket() as probe:
                probe.bind(("127.0.0.1", port))
        except OSError:
            reservation.close()
        else:
            return reservation
    raise OSError(f"no free port was found from {PORTABLE_PORTS.start} to {PORTABLE_PORTS.stop}")


def _bind(port: int) -> socket.socket:
    """Returns a loopback socket that may share its port with others. Port 0 selects a free one."""
    assert IS_POSIX  # Windows has no SO_REUSEPORT
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    sock.bind(("127.0.0.1", port))
    return sock
