# SPDX-License-Identifier: Apache-2.0
"""A TCP proxy whose connections can die without being closed, and a group whose replicas are behind such proxies."""

import contextlib
import re
import socket
import subprocess
import threading
from itertools import permutations
from typing import Any

from dthreading.testing.groups import Group
from dthreading.testing.groups.reaper import Reaper
from dthreading.testing.groups.replicas import Loopback, Replica, Site

READ_BYTES = 65536
LINKED = "linked"


class SilentProxy:
    """Forwards connections to a port on loopback. Like a simple proxy, it does not pass on a half-close."""

    def __init__(self, target_port: int) -> None:
        self._target_port = target_port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self.connections = 0
        """How many it has accepted."""
        self.swallows = False
        """Whether new connections are accepted, but lead nowhere."""
        self._silenced = 0
        """The connections up to this number carry nothing."""
        self._sockets: list[socket.socket] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def silence(self) -> None:
        """Make the present connections carry nothing from now on, not even their end."""
        self._silenced = self.connections

    def cut(self) -> None:
        """End the present connections."""
        sockets, self._sockets = self._sockets, []
        _close(*sockets)

    def close(self) -> None:
        _close(self._listener)
        self.cut()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):  # the listener was closed
            while True:
                near, _ = self._listener.accept()
                self._sockets.append(near)
                is_swallowed = self.swallows
                self.connections += 1
                if not is_swallowed:
                    self._forward(near, self.connections)

    def _forward(self, near: socket.socket, number: int) -> None:
        try:
            far = socket.create_connection(("127.0.0.1", self._target_port))
        except OSError:
            _close(near)
            return
        self._sockets.append(far)
        for source, target in (near, far), (far, near):
            threading.Thread(target=self._copy, args=(source, target, number), daemon=True).start()

    def _copy(self, source: socket.socket, target: socket.socket, number: int) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(READ_BYTES):
                if number > self._silenced:
                    target.sendall(data)
        _close(source)
        if number > self._silenced:
            _close(target)


def _close(*sockets: socket.socket) -> None:
    for sock in sockets:
        with contextlib.suppress(OSError):  # it has ended already
            sock.shutdown(socket.SHUT_RDWR)  # wakes the thread that reads it
        sock.close()


class ProxiedSite(Loopback):
    """A site whose address is that of its proxy."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.proxy = SilentProxy(self._port)
        self._address = f"127.0.0.1:{self.proxy.port}"

    def start(self, keeper: Reaper, command: list[str], **options: Any) -> subprocess.Popen[Any]:
        return super().start(keeper, [*command, "--advertise", self.address], **options)

    def close(self) -> None:
        self.proxy.close()
        super().close()


class ProxiedGroup(Group):
    """A group in which clients and the other replicas reach each replica through its `site.proxy`."""

    def _make_site(self, name: str) -> Site:
        return ProxiedSite(name)

    @property
    def proxies(self) -> list[SilentProxy]:
        return [replica.site.proxy for replica in self.replicas if isinstance(replica.site, ProxiedSite)]

    def wait_until_linked(self) -> None:
        """Wait until each replica has a link to every other and has logged it, and until they have a leader."""
        others = len(self.replicas) - 1
        self.until(lambda: [len(status["linked"]) for _, status in self.ask("status")] == [others] * (others + 1))
        pairs = list(permutations(self.replicas, 2))
        self.until(lambda: all(link_events(*pair)[-1:] == [LINKED] for pair in pairs))
        self.wait_until_ready()


def link_events(dialer: Replica, peer: Replica) -> list[str]:
    """Return what a replica has logged about its link to a peer."""
    return re.findall(rf"({LINKED}|lost the link|no link) to replica \d+ at {peer.address}\b", dialer.log())
