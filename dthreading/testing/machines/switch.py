# SPDX-License-Identifier: Apache-2.0
"""A network switch in user space: it creates the hosts' namespaces, and forwards every packet between them itself.

So it can delay or drop packets, or cut one direction of a link, without kernel support for that. A host is a network
namespace with one TUN device, whose other end is a descriptor here. The namespaces have no names, so once this process
has exited they vanish with their last program.

It reads commands as lines of JSON on standard input, and answers each with a line. See `hosts`.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import heapq
import ipaddress
import itertools
import json
import os
import random
import select
import socket
import struct
import sys
import time
from typing import Any, NamedTuple

CLONE_NEWUSER, CLONE_NEWUTS, CLONE_NEWNET = 0x10000000, 0x04000000, 0x40000000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
SIOCSIFADDR, SIOCSIFNETMASK, SIOCSIFFLAGS, SIOCSIFMTU = 0x8916, 0x891C, 0x8914, 0x8922
IFF_UP_RUNNING = 0x41
MTU = 1500
DEVICE = b"net0"
PLAIN_IPV4 = 0x45
"""The first byte of a packet without options."""

BACKLOG_S = 1.0
"""A packet that would queue for longer than this at a rate-limited link is dropped, as by a router's full buffer."""


class Link(NamedTuple):
    """The properties of the link from one host to another."""

    delay_s: float = 0.0
    jitter_s: float = 0.0
    lose: float = 0.0
    overtake: float = 0.0
    """The fraction of packets that do not wait for earlier ones."""
    rate: float = 0.0
    """Bytes a second; 0 for no limit."""
    cut: bool = False


PLAIN = Link()


class Switch:
    def __init__(self) -> None:
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._devices: dict[str, int] = {}
        self._names: dict[int, str] = {}
        self._owners: dict[bytes, str] = {}
        """The host that has each address."""
        self._flows: set[bytes] = set()
        """The TCP connections seen so far. Packets of those in `_forgotten` are dropped."""
        self._forgotten: set[bytes] = set()
        self._links: dict[tuple[str, str], Link] = {}
        self._free_at: dict[tuple[str, str], float] = {}
        """When each rate-limited link will have sent its backlog."""
        self._last_at: dict[tuple[str, str], float] = {}
        """When the last packet in flight on each link arrives. Later ones arrive after it, unless they overtake."""
        self._delayed: list[tuple[float, int, int, bytes]] = []
        self._sequence = itertools.count()
        self._rng = random.Random(7)
        self._poll = select.epoll()

    # --- commands

    def host(self, name: str, addresses: list[str]) -> dict[str, Any]:
        """Creates a host, and returns the paths of its namespaces."""
        self._unshare(CLONE_NEWNET | CLONE_NEWUTS, "no namespace of a network can be made")
        namespaces = {kind: os.open(f"/proc/self/ns/{kind}", os.O_RDONLY) for kind in ("net", "uts")}
        socket.sethostname(name)
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE, IFF_TUN | IFF_NO_PI))
        _configure(struct.pack("16sH22x", b"lo", IFF_UP_RUNNING), SIOCSIFFLAGS)
        self._devices[name], self._names[device] = device, name
        self._assign(name, addresses)
        self._poll.register(device, select.EPOLLIN)
        return {kind: f"/proc/{os.getpid()}/fd/{descriptor}" for kind, descriptor in namespaces.items()}

    def user(self) -> dict[str, Any]:
        """Makes a user namespace, in which any user may make networks, and returns its path."""
        owner, group = os.geteuid(), os.getegid()
        self._unshare(CLONE_NEWUSER, "this user may make no namespace of users")
        for file, line in (("setgroups", "deny"), ("uid_map", f"{owner} {owner} 1"), ("gid_map", f"{group} {group} 1")):
            with open(f"/proc/self/{file}", "w", encoding="ascii") as map_:  # noqa: PTH123 - one write, as it must be
                map_.write(line)
        return {"user": f"/proc/{os.getpid()}/ns/user"}

    def move(self, name: str, namespace: str, addresses: list[str]) -> None:
        """Changes the host's addresses. Packets to the old ones are dropped."""
        descriptor = int(namespace.rpartition("/")[2])
        if self._libc.setns(descriptor, CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "the namespace cannot be entered")
        self._owners = {address: owner for address, owner in self._owners.items() if owner != name}
        self._assign(name, addresses)

    def change_links(self, sources: list[str], targets: list[str], **changes: Any) -> None:
        """Changes the link from each of `sources` to each of `targets`. Fields that are not given stay as they are."""
        for source in sources:
            for target in targets:
                changed = self._links.get((source, target), PLAIN)._replace(**changes)
                self._links[source, target] = PLAIN if changed == PLAIN else changed

    def forget(self) -> None:
        """Drops all further packets of existing connections, as a NAT does that has lost its table."""
        self._forgotten |= self._flows

    def _unshare(self, kinds: int, message: str) -> None:
        if self._libc.unshare(kinds):
            number = ctypes.get_errno()
            raise OSError(number, f"{message} ({os.strerror(number)})")

    def _assign(self, name: str, addresses: list[str]) -> None:
        parsed = [ipaddress.ip_address(text) for text in addresses]
        for address in parsed:
            self._owners[address.packed] = name
            if address.version == 4:
                inet = struct.pack("16sHH4s16x", DEVICE, socket.AF_INET, 0, address.packed)
                mask = struct.pack("16sHH4s16x", DEVICE, socket.AF_INET, 0, bytes((255, 255, 0, 0)))
                _configure(inet, SIOCSIFADDR)
                _configure(mask, SIOCSIFNETMASK)
        _configure(struct.pack("16si20x", DEVICE, MTU), SIOCSIFMTU)
        _configure(struct.pack("16sH22x", DEVICE, IFF_UP_RUNNING), SIOCSIFFLAGS)
        for address in parsed:
            if address.version == 6:
                index = socket.if_nametoindex(DEVICE.decode())
                with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as control:
                    fcntl.ioctl(control, SIOCSIFADDR, struct.pack("16sIi", address.packed, 64, index))

    # --- packets

    def run(self) -> None:
        """Forwards packets until the end of standard input."""
        self._poll.register(0, select.EPOLLIN)
        unread = b""
        while True:
            if self._delayed:
                # select() has an exact timeout; epoll would be up to a millisecond late for each packet.
                select.select([self._poll], [], [], max(0.0, self._delayed[0][0] - time.monotonic()))
            for descriptor, _ in self._poll.poll(0 if self._delayed else None):
                if descriptor:
                    self._forward(descriptor)
                    continue
                data = os.read(0, 65536)
                if not data:
                    return
                *lines, unread = (unread + data).split(b"\n")
                for line in lines:
                    self._execute(json.loads(line))
            now = time.monotonic()
            while self._delayed and self._delayed[0][0] <= now:
                _, _, target, packet = heapq.heappop(self._delayed)
                _deliver(target, packet)

    def _execute(self, command: dict[str, Any]) -> None:
        try:
            answer = getattr(self, command.pop("do"))(**command) or {}
        except OSError as error:
            answer = {"error": error.strerror or str(error)}
        print(json.dumps(answer), flush=True)

    def _forward(self, source: int) -> None:
        for _ in range(64):
            try:
                packet = os.read(source, 65536)
            except BlockingIOError:
                return
            owner = self._owners.get(packet[16:20] if packet[0] >> 4 == 4 else packet[24:40])
            if owner is None or self._is_forgotten(packet):
                continue
            pair = self._names[source], owner
            link = self._links.get(pair, PLAIN)
            if link is PLAIN:
                _deliver(self._devices[owner], packet)
            elif not link.cut and not (link.lose and self._rng.random() < link.lose):
                self._send_delayed(pair, link, packet)

    def _send_delayed(self, pair: tuple[str, str], link: Link, packet: bytes) -> None:
        now = at = time.monotonic()
        if link.rate:
            at = max(now, self._free_at.get(pair, 0.0))
            if at - now > BACKLOG_S:
                return
            self._free_at[pair] = at = at + len(packet) / link.rate
        at += link.delay_s
        if not (link.overtake and self._rng.random() < link.overtake):
            at = self._last_at[pair] = max(at + self._rng.random() * link.jitter_s, self._last_at.get(pair, 0.0))
        _, receiver = pair
        heapq.heappush(self._delayed, (at, next(self._sequence), self._devices[receiver], packet))

    def _is_forgotten(self, packet: bytes) -> bool:
        """Registers the packet's connection, and returns whether that is forgotten."""
        ends = (packet[12:16] + packet[20:22], packet[16:20] + packet[22:24])
        if packet[0] != PLAIN_IPV4 or packet[9] != socket.IPPROTO_TCP:
            return False
        flow = b"".join(sorted(ends))
        self._flows.add(flow)
        return flow in self._forgotten


def _configure(request: bytes, number: int) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        fcntl.ioctl(control, number, request)


def _deliver(target: int, packet: bytes) -> None:
    with contextlib.suppress(BlockingIOError):  # its queue is full: dropped, as on any network
        os.write(target, packet)


if __name__ == "__main__":
    sys.excepthook = lambda kind, error, _: print(json.dumps({"error": f"{kind.__name__}: {error}"}), flush=True)
    Switch().run()
