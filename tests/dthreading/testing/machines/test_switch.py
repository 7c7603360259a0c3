# SPDX-License-Identifier: Apache-2.0
"""How the switch forwards, drops and delays packets. Socket pairs stand for the hosts' devices."""

import contextlib
import functools
import socket
import struct
import sys
from types import SimpleNamespace

import pytest

from dthreading.testing.machines import switch as module

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs epoll")

ADDRESSES = {"a": bytes([10, 77, 0, 1]), "b": bytes([10, 77, 0, 2]), "nobody": bytes([10, 77, 0, 3])}
IPV6_ADDRESSES = {name: address.rjust(16, b"\xfd") for name, address in ADDRESSES.items()}


class Bench(module.Switch):
    """A switch with the hosts a and b."""

    def __init__(self, cleanup):
        super().__init__()
        cleanup.enter_context(self._poll)
        self.hosts = {}
        for name in "ab":
            self.hosts[name], device = map(cleanup.enter_context, socket.socketpair(type=socket.SOCK_DGRAM))
            device.setblocking(False)
            self._device_by_host[name], self._host_by_device[device.fileno()] = device.fileno(), name
            self._host_by_address[ADDRESSES[name]] = name
            self._host_by_address[IPV6_ADDRESSES[name]] = name

    def send(self, source, target, port=1000, ip_version=4):
        """Sends a TCP packet of 100 bytes, and returns whether it has arrived at once."""
        head = struct.pack("!B8xB2x4s4sHH", 0x45, socket.IPPROTO_TCP, ADDRESSES[source], ADDRESSES[target], port, port)
        if ip_version == 6:
            addresses = IPV6_ADDRESSES[source], IPV6_ADDRESSES[target]
            head = struct.pack("!B5xBx16s16sHH", 0x60, socket.IPPROTO_TCP, *addresses, port, port)
        self.hosts[source].send(head.ljust(100))
        self._forward(self._device_by_host[source])
        for host in self.hosts.values():
            with contextlib.suppress(BlockingIOError):
                return host.recv(200, socket.MSG_DONTWAIT) == head.ljust(100)
        return False

    def arrivals(self):
        """When the delayed packets are due, in the order in which they were sent."""
        return [at for _, at in sorted((number, at) for at, number, *_ in self._delayed)]


@pytest.fixture
def switch(monkeypatch):
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: 0.0))
    with contextlib.ExitStack() as cleanup:
        yield Bench(cleanup)


def test_packet_to_unknown_address_is_dropped(switch):
    assert switch.send("a", "b")
    assert not switch.send("a", "nobody")


@pytest.mark.parametrize(("fault", "healed"), [({"cut": True}, {"cut": False}), ({"lose": 1}, {"lose": 0})])
def test_fault_drops_packets_in_one_direction_until_undone(switch, fault, healed):
    switch.change_links(["a"], ["b"], **fault)
    assert (switch.send("a", "b"), switch.send("b", "a"), switch.arrivals()) == (False, True, [])
    switch.change_links(["a"], ["b"], **healed)
    assert switch.send("a", "b")


@pytest.mark.parametrize("ip_version", [4, 6])
def test_forget_drops_both_directions_of_existing_connections_only(switch, ip_version):
    send = functools.partial(switch.send, ip_version=ip_version)
    assert send("a", "b")
    switch.forget()
    assert (send("a", "b"), send("b", "a"), send("a", "b", port=1001)) == (False, False, True)


@pytest.mark.parametrize("overtake", [0, 0.5])
def test_jitter_keeps_order_unless_packets_may_overtake(switch, overtake):
    switch.change_links(["a"], ["b"], delay_s=2, jitter_s=1, overtake=overtake)
    assert not any(switch.send("a", "b") for _ in range(30))
    arrivals = switch.arrivals()
    assert 2 <= min(arrivals) < max(arrivals) <= 3
    assert (arrivals == sorted(arrivals)) is not bool(overtake)


def test_rate_spaces_packets_and_drops_those_beyond_backlog(switch):
    switch.change_links(["a"], ["b"], rate=200)
    for _ in range(5):
        switch.send("a", "b")
    assert switch.arrivals() == [0.5, 1.0, 1.5]
