# SPDX-License-Identifier: Apache-2.0
"""A network of hosts in one process: it makes their namespaces, and carries each packet from one to another itself.

So it may be late, lose packets, or cut one direction of a link, whatever the kernel has for that. A host is a network
namespace with one device (TUN), whose other end is a descriptor here. Nothing is named and nothing is left: when this
process ends, however that happens, the namespaces are gone as soon as nobody runs in them.

It is told what to do by lines of JSON on standard input, and answers each with a line. See `hosts`.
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
"""What would wait for longer than this before a slow link is lost, as where a router's memory is full."""


class Route(NamedTuple):
    """From one host to another."""

    delay_s: float = 0.0
    jitter_s: float = 0.0
    lose: float = 0.0
    overtake: float = 0.0
    """This part of the packets does not wait for those before it."""
    rate: float = 0.0
    """Bytes a second; 0: as many as come."""
    cut: bool = False


PLAIN = Route()


class Switch:
    """See above."""

    def __init__(self) -> None:
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._devices: dict[str, int] = {}
        self._names: dict[int, str] = {}
        self._at: dict[bytes, str] = {}
        """Who has an address."""
        self._flows: set[bytes] = set()
        """The connections that packets were seen of, and those of them that are forgotten."""
        self._forgotten: set[bytes] = set()
        self._ways: dict[tuple[str, str], Route] = {}
        self._free_at: dict[tuple[str, str], float] = {}
        """When a link that has a rate has sent what it was given."""
        self._last_at: dict[tuple[str, str], float] = {}
        """When the last packet arrives that is on its way there: who does not overtake comes after it."""
        self._late: list[tuple[float, int, int, bytes]] = []
        self._sequence = itertools.count()
        self._luck = random.Random(7)
        self._poll = select.epoll()

    # --- what it is told

    def host(self, name: str, addresses: list[str]) -> dict[str, Any]:
        """A new host: where its namespaces are."""
        self._unshare(CLONE_NEWNET | CLONE_NEWUTS, "no namespace of a network can be made")
        namespaces = {kind: os.open(f"/proc/self/ns/{kind}", os.O_RDONLY) for kind in ("net", "uts")}
        socket.sethostname(name)
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE, IFF_TUN | IFF_NO_PI))
        _configure(struct.pack("16sH22x", b"lo", IFF_UP_RUNNING), SIOCSIFFLAGS)
        self._devices[name], self._names[device] = device, name
        self._addressed(name, addresses)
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
        """The host has other addresses from now on; what was sent to the old ones is lost."""
        descriptor = int(namespace.rpartition("/")[2])
        if self._libc.setns(descriptor, CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "the namespace cannot be entered")
        self._at = {address: owner for address, owner in self._at.items() if owner != name}
        self._addressed(name, addresses)

    def ways(self, sources: list[str], targets: list[str], **way: Any) -> None:
        """How it is to get from each of some hosts to each of others. What is left out stays as it is."""
        for source in sources:
            for target in targets:
                changed = self._ways.get((source, target), PLAIN)._replace(**way)
                self._ways[source, target] = PLAIN if changed == PLAIN else changed

    def forget(self) -> None:
        """Every connection that there is by now: its packets are lost, as where a router translated its addresses."""
        self._forgotten |= self._flows

    def _unshare(self, kinds: int, complaint: str) -> None:
        if self._libc.unshare(kinds):
            number = ctypes.get_errno()
            raise OSError(number, f"{complaint} ({os.strerror(number)})")

    def _addressed(self, name: str, addresses: list[str]) -> None:
        parsed = [ipaddress.ip_address(text) for text in addresses]
        for address in parsed:
            self._at[address.packed] = name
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
        """Carry packets until nobody gives orders any more."""
        self._poll.register(0, select.EPOLLIN)
        orders = b""
        while True:
            if self._late:
                # Which is exact, where poll would be late by up to a millisecond at each packet.
                select.select([self._poll], [], [], max(0.0, self._late[0][0] - time.monotonic()))
            for descriptor, _ in self._poll.poll(0 if self._late else None):
                if descriptor:
                    self._carry(descriptor)
                    continue
                came = os.read(0, 65536)
                if not came:
                    return
                *lines, orders = (orders + came).split(b"\n")
                for line in lines:
                    self._obey(json.loads(line))
            now = time.monotonic()
            while self._late and self._late[0][0] <= now:
                _, _, target, packet = heapq.heappop(self._late)
                _deliver(target, packet)

    def _obey(self, order: dict[str, Any]) -> None:
        try:
            answer = getattr(self, order.pop("do"))(**order) or {}
        except OSError as error:
            answer = {"error": error.strerror or str(error)}
        print(json.dumps(answer), flush=True)

    def _carry(self, source: int) -> None:
        for _ in range(64):
            try:
                packet = os.read(source, 65536)
            except BlockingIOError:
                return
            owner = self._at.get(packet[16:20] if packet[0] >> 4 == 4 else packet[24:40])
            if owner is None or self._is_forgotten(packet):
                continue
            link = self._names[source], owner
            way = self._ways.get(link, PLAIN)
            if way is PLAIN:
                _deliver(self._devices[owner], packet)
            elif not way.cut and not (way.lose and self._luck.random() < way.lose):
                self._send_late(link, way, packet)

    def _send_late(self, link: tuple[str, str], way: Route, packet: bytes) -> None:
        now = at = time.monotonic()
        if way.rate:
            at = max(now, self._free_at.get(link, 0.0))
            if at - now > BACKLOG_S:
                return
            self._free_at[link] = at = at + len(packet) / way.rate
        at += way.delay_s
        if not (way.overtake and self._luck.random() < way.overtake):
            at = self._last_at[link] = max(at + self._luck.random() * way.jitter_s, self._last_at.get(link, 0.0))
        heapq.heappush(self._late, (at, next(self._sequence), self._devices[link[1]], packet))

    def _is_forgotten(self, packet: bytes) -> bool:
        """Whether it belongs to a connection that is; notes that there is such a one."""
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
    with contextlib.suppress(BlockingIOError):  # its queue is full: lost, as on any network
        os.write(target, packet)


if __name__ == "__main__":
    sys.excepthook = lambda kind, error, _: print(json.dumps({"error": f"{kind.__name__}: {error}"}), flush=True)
    Switch().run()
